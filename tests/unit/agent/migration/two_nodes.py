"""A migration's source and target in one process, with a fake store and hypervisor."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from agent.guests.inventory import GuestFile, GuestKind
from agent.hypervisors.driver import RunState
from agent.migration import target as migration_target
from agent.migration.incoming import check_guest, receive_volume
from agent.migration.preflight import MigrationSpec
from agent.migration.records import IncomingMigration, MigrationRecords
from agent.migration.source import MigrationDiskSpec, PreparedTarget, SourceContext
from agent.migration.target import IncomingGuest, TargetContext
from agent.migration.task import migrate_guest
from agent.tasks import TaskRunner, TaskState
from ha.lease_state import LeaseState
from kvorum.errors import Unreachable
from kvorum.ids import NodeName, Vmid

from support.guest_fakes import FakeDriver, FakeStore, fake_host
from support.migration_fakes import MigrationStorages

VMID = Vmid(100)
HERE, THERE = "nodes/n1/qemu-server/100.conf", "nodes/n2/qemu-server/100.conf"
SHARED = "scsi0: shared:100/vm-100-disk-0.qcow2\n"
LOCAL = "scsi0: local:100/vm-100-disk-0.qcow2\n"
SPEC = MigrationSpec(VMID, NodeName("n2"), with_local_disks=True)


class World:
    """Nodes n1 (with the guest, running) and n2, their storages, and one store."""

    def __init__(self, tmp_path: Path, text: str = SHARED, *, lease: LeaseState | None = None, **files: str) -> None:
        self.store = FakeStore({HERE: text, **files})
        self.source, self.target = FakeDriver(), FakeDriver()
        self.source.states[VMID] = RunState.running
        self.source.on_running = self.target.on_running = self.check_where
        self.source_disks, self.target_disks = MigrationStorages(), MigrationStorages()
        self.carry: Callable[[], None] = self.arrive
        self.on_disconnect: Callable[[], None] = lambda: None
        self.is_reachable = True
        self.is_whole = True
        # Older agents do not support `marks`.
        self.has_source_marks = self.has_target_marks = True
        # Older agents ignore `config_version`.
        self.has_target_move = True
        # libvirt's log shows that the migration ended the source process.
        self.is_logged, self.checks_copies = False, True
        self.is_job_active = False
        self.steps: list[str] = []
        self.source_records, self.target_records = MigrationRecords(tmp_path / "out"), MigrationRecords(tmp_path / "in")
        host = fake_host(self.store, driver=self.source, storages=self.source_disks, lease=lease)
        host.is_migrating = self.source_records.is_moving
        self.outgoing = SourceContext(
            host=host,
            records=self.source_records,
            mover=self,
            target=lambda node: self,
            resume=self.source.resume,
            retry_s=0.001,
        )
        self.arrivals = TargetContext(
            host=fake_host(self.store, node="n2", driver=self.target, storages=self.target_disks, lease=lease),
            records=self.target_records,
            address=lambda _source: "10.0.0.2",
            serve_relays=self._serve_relays,
            connect_nics=self._nothing,
            wait_for_process=self._nothing,
            prepare_driver=self._nothing,
            resume=self.target.resume,
            is_whole=self._is_whole,
            listening=frozenset,
        )
        (tmp_path / "in").mkdir(exist_ok=True)
        (tmp_path / "out").mkdir(exist_ok=True)

    def mark(self, migration_id: str) -> None:
        """Set the marker, as the source does once its copy is gone."""
        marked = f"{self.store.text(HERE)}lock: migrate\nmigration: {migration_id}\n"
        self.store._put(HERE, marked.encode(), placed=False)

    def arrive(self) -> None:
        del self.source.states[VMID]
        self.target.states[VMID] = RunState.paused

    async def _nothing(self, guest) -> None:
        return None

    async def _is_whole(self, vmid: Vmid) -> bool:
        return self.is_whole

    @asynccontextmanager
    async def _serve_relays(self, arrival: IncomingMigration) -> AsyncIterator[None]:
        self.steps.append(f"serve {arrival.memory_port} {arrival.disk_port}")
        yield
        self.steps.append("close")

    # Mover API

    async def domain_xml(self, vmid: Vmid) -> str:
        return "<domain/>"

    def log_position(self, vmid):
        return 7

    def has_migrated(self, vmid, position):
        return self.is_logged and position == 7

    async def has_job(self, vmid):
        return self.is_job_active

    async def abort_job(self, vmid):
        self.is_job_active = False

    @asynccontextmanager
    async def connected(self, target: NodeName, prepared: PreparedTarget) -> AsyncIterator["Carrier"]:
        yield Carrier(self)
        self.on_disconnect()

    # Target agent API

    def _reach(self) -> None:
        if not self.is_reachable:
            raise Unreachable("node n2 does not answer")

    async def prepare(
        self,
        vmid: Vmid,
        config: str,
        disks: Sequence[MigrationDiskSpec],
        domain_xml: str,
        *,
        kind: GuestKind,
        network: str = "",
    ) -> PreparedTarget:
        self._reach()
        guest = IncomingGuest(
            vmid,
            kind,
            NodeName("n1"),
            config,
            tuple(disks),
            is_live=bool(domain_xml),
            has_marks=self.has_source_marks,
        )
        prepared = await migration_target.prepare(self.arrivals, guest)
        return replace(prepared, has_marks=self.has_target_marks, checks_copies=self.checks_copies)

    async def check(self, vmid, disks, network):
        await check_guest(self.arrivals.host, await self.arrivals.host.inventory.find(vmid), disks)
        return self.checks_copies

    async def send_volume(self, migration_id, volid, chunks, step):
        self._reach()
        return await receive_volume(self.arrivals.host, self.target_records, migration_id, volid, chunks, step=step)

    async def finish(self, migration_id, *, config_version=0, bitmaps=None):
        self._reach()
        version = config_version if self.has_target_move else 0
        return await migration_target.finish(self.arrivals, migration_id, config_version=version)

    async def abort(self, migration_id: str) -> None:
        self._reach()
        await migration_target.abort(self.arrivals, migration_id)

    async def start(self, vmid: Vmid) -> None:
        self.steps.append("start")
        self.target.states[vmid] = RunState.running

    # Checks

    def check_where(self) -> None:
        """Assert that the starting copy is the only one running and that its node owns the config."""
        self.check_one_copy()
        is_here = self.source.states.get(VMID) is RunState.running
        assert (THERE if not is_here else HERE) in self.store.entries or "nodes/n1/lxc/100.conf" in self.store.entries

    def check_one_copy(self) -> None:
        running = [driver for driver in (self.source, self.target) if driver.states.get(VMID) is RunState.running]
        assert len(running) <= 1

    def is_at_source(self) -> bool:
        self.check_one_copy()
        return (
            HERE in self.store.entries
            and self.source.states.get(VMID) is RunState.running
            and VMID not in self.target.states
        )

    def is_at_target(self) -> bool:
        self.check_one_copy()
        return (
            THERE in self.store.entries
            and self.target.states.get(VMID) is RunState.running
            and VMID not in self.source.states
        )

    def is_clean(self) -> bool:
        left = [arrival for arrival in self.target_records.arrivals() if not arrival.is_finished]
        return not (left or self.source_records.departures() or self.arrivals.ports.holds or self.arrivals.open)


class Carrier:
    def __init__(self, world: World) -> None:
        self._world = world

    async def wait_for_exit(self):
        pass

    def bitmaps(self):
        return None

    def paused_at(self, vmid):
        return 0.0

    async def carry(
        self,
        file: GuestFile,
        copied: Sequence[str],
        shared: Sequence[str],
        paths: Mapping[str, Path],
        *,
        settings,
        progress: Callable[[float, str], None],
    ) -> None:
        self._world.steps.append(f"copied {list(copied)} shared {list(shared)} paths {sorted(paths)}")
        progress(0.5, "memory")
        result = self._world.carry()
        if asyncio.iscoroutine(result):
            await result


async def run(world: World, tmp_path: Path, spec: MigrationSpec = SPEC) -> tuple[TaskState, str]:
    runner = TaskRunner("n1", tmp_path / "tasks")
    upid = runner.start("qmigrate", "100", "root@pam", lambda handle: migrate_guest(world.outgoing, handle, spec))
    record = await runner.wait(upid, timeout_s=10)
    return record.state, record.error
