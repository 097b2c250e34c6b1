"""Fakes of what operations use: a store, a driver, storages. Small, in memory, and strict where the real ones are."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace

from agent.guests.context import OperationContext
from agent.guests.inventory import GuestKind, Inventory
from agent.guests.volume_users import ClusterGuests
from agent.hypervisors.driver import STOPPED, Guest, ObservedState, Permit, RunState
from agent.storage import Storages, VolumeInfo
from agent.storage.environment import Environment
from agent.storage.naming import Content
from agent.storage.sources import FileSource
from agent.storage.users import Users
from agent.tasks import UndoStep
from ha.lease_state import LeaseState
from kvorum.errors import AlreadyExists, NoQuorum, NotFound, Refused, StaleVersion, Timeout, Unreachable
from kvorum.ids import NodeName, Vmid, Volid
from kvorum.v1.status_pb2 import ListStatusResponse, NodeStatus, StatusValue


@dataclass(frozen=True)
class FakeEntry:
    path: str
    content: bytes
    version: int
    placement: int


class FakeStore:
    def __init__(self, files: Mapping[str, str] | None = None) -> None:
        self.entries: dict[str, FakeEntry] = {}
        self.index = 0
        self.is_quorate = True
        self.before_write: list[object] = []
        self.told: dict[str, dict[str, bytes]] = {}
        self.ages: dict[str, float] = {}
        for path, text in (files or {}).items():
            self._put(path, text.encode(), placed=True)

    def _put(self, path: str, content: bytes, *, placed: bool) -> FakeEntry:
        self.index += 1
        placement = self.index if placed else self.entries[path].placement
        self.entries[path] = FakeEntry(path, content, self.index, placement)
        return self.entries[path]

    def _check(self, path: str, expected_version: int | None) -> None:
        if not self.is_quorate:
            raise NoQuorum(missing=["n2"])
        if expected_version and path in self.entries and self.entries[path].version != expected_version:
            raise StaleVersion(f"{path} has changed")

    async def get(self, path: str, *, linearizable: bool = False) -> FakeEntry:
        if linearizable and not self.is_quorate:
            raise NoQuorum(missing=["n2"])
        if path not in self.entries:
            raise NotFound(path)
        return self.entries[path]

    async def list(self, path: str = "", *, recursive: bool = False, with_content: bool = False) -> Sequence[FakeEntry]:
        below = [name for name in sorted(self.entries) if name.startswith(f"{path}/" if path else "")]
        if recursive:
            return [self.entries[name] for name in below]
        depth = path.count("/") + 2 if path else 1
        children = dict.fromkeys("/".join(name.split("/")[:depth]) for name in below)
        return [self.entries.get(name) or FakeEntry(name, b"", 0, 0) for name in children]

    async def write(
        self,
        path: str,
        content: bytes,
        *,
        expected_version: int | None = None,
        absent: bool = False,
        parents: bool = False,
        reason: str = "",
    ) -> FakeEntry:
        self._check(path, expected_version)
        if absent and path in self.entries:
            raise AlreadyExists(path)
        if expected_version and path not in self.entries:
            raise NotFound(path)
        return self._put(path, content, placed=path not in self.entries)

    async def write_all(self, files, *, reason=""):
        if len(files) == 1:
            ((path, (content, version)),) = files.items()
            return (await self.write(path, content, expected_version=version, absent=not version)).version
        for path, (_, version) in files.items():
            self._check(path, None)
            if (self.entries[path].version if path in self.entries else 0) != version:
                raise StaleVersion(f"{path} has changed") if version else AlreadyExists(path)
        self.index += 1
        for path, (content, _) in files.items():
            old = self.entries.get(path)
            if old is None or old.content != content:
                self.entries[path] = FakeEntry(path, content, self.index, old.placement if old else self.index)
        return self.index

    async def move(self, path: str, new_path: str, *, expected_version: int = 0, reason: str = "") -> FakeEntry:
        self._check(path, expected_version)
        if path not in self.entries:
            raise NotFound(path)
        content = self.entries.pop(path).content
        return self._put(new_path, content, placed=True)

    async def delete(self, path: str, *, expected_version: int = 0, reason: str = "") -> None:
        self._check(path, expected_version)
        if path not in self.entries:
            raise NotFound(path)
        del self.entries[path]

    async def list_status(self, *, prefix: str = "", with_values: bool = False) -> ListStatusResponse:
        """Return the status published by other nodes."""
        values = [
            NodeStatus(
                node=node,
                age_seconds=self.ages.get(node, 0.0),
                values=[StatusValue(key=key, value=value) for key, value in sorted(reported.items())],
            )
            for node, reported in sorted(self.told.items())
        ]
        return ListStatusResponse(nodes=values)

    def text(self, path: str) -> str:
        return self.entries[path].content.decode()


class FakeDriver:
    def __init__(self) -> None:
        self.states: dict[Vmid, RunState] = {}
        self.started: list[Guest] = []
        self.calls: list[str] = []
        self.ignores_power_button = False
        self.on_start: Exception | None = None
        # Hooks before and after the permit is requested, to simulate a stalled start.
        self.before_permit: Callable[[], None] = lambda: None
        self.before_check: Callable[[], None] = lambda: None
        # Called whenever a guest starts running, to check for a second copy.
        self.on_running: Callable[[], None] = lambda: None

    async def start(self, guest: Guest, permit: Permit) -> None:
        if self.on_start:
            raise self.on_start
        if guest.vmid in self.states:
            raise Refused("runs already")
        self.before_permit()
        await permit.ask()
        self.before_check()
        permit.check()
        self.started.append(guest)
        self.states[guest.vmid] = RunState.running
        self.on_running()

    async def shutdown(self, vmid: Vmid, *, timeout_s: float) -> None:
        self.calls.append(f"shutdown {vmid} {timeout_s:g}")
        if self.states.get(vmid) is RunState.paused:
            raise Refused("is paused")
        if self.ignores_power_button:
            raise Timeout("still runs")
        self.states.pop(vmid, None)

    async def stop(self, vmid: Vmid) -> None:
        self.calls.append(f"stop {vmid}")
        self.states.pop(vmid, None)

    async def pause(self, vmid: Vmid) -> None:
        self.calls.append(f"pause {vmid}")
        self.states[vmid] = RunState.paused

    async def reset(self, vmid: Vmid) -> None:
        self.calls.append(f"reset {vmid}")

    async def resume(self, vmid: Vmid) -> None:
        self.calls.append(f"resume {vmid}")
        self.states[vmid] = RunState.running
        self.on_running()

    async def observe(self, vmid: Vmid) -> ObservedState:
        return ObservedState(self.states[vmid], pid=1) if vmid in self.states else STOPPED

    async def observe_all(self) -> Mapping[Vmid, ObservedState]:
        return {vmid: ObservedState(state) for vmid, state in self.states.items()}

    async def console_log(self, vmid: Vmid, *, tail_bytes: int) -> bytes:
        return b"READY\n"[-tail_bytes:]

    async def forget(self, vmid: Vmid) -> None:
        self.calls.append(f"forget {vmid}")


class FakeStorages:
    """`local` is node-local; `shared` is cluster-wide."""

    def __init__(self, root: Path = Path("/nowhere")) -> None:
        self.root = root
        self.environment = Environment()
        self.volumes: dict[str, int] = {}
        self.fail_at: str = ""
        # A storage that never responds.
        self.silent: str = ""

    def ids(self):
        return ["local", "shared"]

    def _storage(self, volid: str) -> str:
        storage = volid.partition(":")[0]
        if storage not in ("local", "shared"):
            raise NotFound(f"there is no storage {storage}")
        return storage

    def path(self, volid: Volid) -> Path:
        return self.root / self._storage(volid) / volid.partition(":")[2]

    def rate_limit(self, operation, storages, requested=0):
        return requested

    def locate(self, volid, *, local=False):
        return FileSource(self.path(volid))

    def type_of(self, storage):
        return SimpleNamespace(name="dir", is_zeroed=True)

    async def activate(self, volid, *, local=False):
        return self.locate(volid)

    @asynccontextmanager
    async def opened(self, volid, snapshot="", *, local=False):
        await self.describe(volid)
        yield self.locate(volid)

    async def deactivate(self, volid):
        pass

    async def take_over(self, volid, confirm):
        pass

    def require_usable(self, storage, node=None):
        self._storage(storage)

    def options(self, storage):
        return SimpleNamespace(is_shared=storage == "shared", content=("images", "rootdir"))

    def check_allocation(self, storage, size_bytes, image_format, kind):
        self._storage(storage)

    def is_base(self, volid):
        return volid.rpartition("/")[2].startswith("base-")

    def format(self, volid: Volid) -> str:
        return "raw" if volid.endswith(".raw") else "qcow2"

    def is_shared(self, volid: Volid) -> bool:
        return self._storage(volid) == "shared"

    async def size(self, volid: Volid) -> int:
        if volid not in self.volumes:
            raise NotFound(volid)
        return self.volumes[volid]

    async def describe(self, volid: Volid) -> VolumeInfo:
        if self._storage(volid) == self.silent:
            raise Unreachable(f"storage {self.silent}: no answer")
        return VolumeInfo(volid, Content.images, self.format(volid), self.volumes.get(volid, 0), 0)

    async def allocate(
        self,
        storage: str,
        vmid: Vmid,
        size_bytes: int,
        image_format: str,
        *,
        kind: str = "images",
        name: str | None = None,
        announce=lambda volid: None,
    ) -> Volid:
        image_format = image_format or ("qcow2" if kind == "images" else "raw")
        self._storage(f"{storage}:x")
        if storage == self.fail_at:
            raise Refused("no space left")
        for number in range(100):
            volid = Volid(f"{storage}:{name or f'{vmid}/vm-{vmid}-disk-{number}.{image_format}'}")
            if volid not in self.volumes:
                announce(volid)
                self.volumes[volid] = size_bytes
                return volid
            if name:
                raise AlreadyExists(volid)
        raise AssertionError("too many volumes")

    async def users(self, volid, *, by=None, needs_quorum=True):
        name, is_shared = volid.partition(":")[2], self.is_shared(volid)
        found = await self.environment.guests.references(name, is_shared=is_shared, needs_quorum=needs_quorum)
        return Users(tuple(one for one in found if one.volume == volid and one.vmid != by))

    require_unused = Storages.require_unused

    async def free(self, volid, *, by=None, to_trash=False, needs_quorum=True):
        await self.require_unused(volid, "deleted", by=by, needs_quorum=needs_quorum)
        self.volumes.pop(volid, None)


@dataclass
class FakeHandle:
    upid: str = "UPID:n1:00000001:00000001:66AABBCC:test:100:root@pam:"
    lines: list[str] = field(default_factory=list)
    undos: list[tuple[object, UndoStep | None]] = field(default_factory=list)
    left: list[UndoStep] = field(default_factory=list)
    is_committed: bool = False
    phases: list[str] = field(default_factory=list)

    def log(self, line: str) -> None:
        self.lines.append(line)

    def warn(self, line: str) -> None:
        self.lines.append(line)

    def progress(self, fraction: float, phase: str = "") -> None:
        if phase:
            self.phases.append(phase)

    def undo(self, callback: object, step: UndoStep | None = None) -> None:
        self.undos.append((callback, step))

    def withdraw(self, step: UndoStep) -> None:
        self.undos = [(callback, other) for callback, other in self.undos if other != step]

    def leave(self, step: UndoStep) -> None:
        self.left.append(step)

    def commit(self) -> None:
        self.is_committed = True
        self.undos.clear()
        self.left.clear()

    async def roll_back(self) -> None:
        while self.undos:
            callback, _ = self.undos.pop()
            await callback()  # type: ignore[operator]


def with_guests(storages, store, node="n1"):
    """Make the storages consult the store's guests before they change a volume, as an agent's do."""
    storages.environment = replace(storages.environment, guests=ClusterGuests(store, lambda: node, Inventory(store)))
    return storages


def fake_host(
    store: FakeStore,
    *,
    node: str = "n1",
    driver: FakeDriver | None = None,
    storages: FakeStorages | None = None,
    lease: LeaseState | None = None,
) -> OperationContext:
    driver = driver or FakeDriver()
    volumes = with_guests(storages or FakeStorages(), store, node)

    async def all_storages() -> FakeStorages:
        return volumes

    return OperationContext(
        node=lambda: NodeName(node),
        store=store,
        inventory=Inventory(store),
        drivers={GuestKind.vm: driver, GuestKind.container: driver},
        storages=all_storages,
        lease=lambda: lease or LeaseState(),
        boottime=lambda: 100.0,
        has_bridge=lambda name: name == "vmbr0",
    )
