"""A node for guest operations with real directory storage, a fake store and driver, and crash injection."""

from functools import partial

from agent.guests.clone import REMOVE_CLONED_FIREWALL, remove_cloned_firewall
from agent.guests.quiesce import RELEASE_GUEST, release_guest
from agent.guests.reservation import REMOVE_CONFIG, remove_reserved
from agent.guests.templates import FINISH_TEMPLATE, finish_template
from agent.guests.volume_access import free_abandoned
from agent.guests.volume_allocation import FREE_VOLUME
from agent.snapshots.maintenance import recover
from agent.storage import Storages
from kvorum.config import GuestConfig

from support.guest_fakes import FakeDriver, FakeHandle, FakeStore, fake_host

DISKS = "scsi0: local:100/vm-100-disk-0.raw\nscsi1: local:100/vm-100-disk-1.raw\n"
_MUTATIONS = {
    "write", "delete", "allocate", "free", "clone", "make_base", "create_snapshot", "delete_snapshot", "rollback_snapshot",
    "pause", "resume", "stop", "save_memory", "freeze_filesystems", "thaw_filesystems",
}  # fmt: skip


class Crash(BaseException):
    """The agent has died: nothing that it attempts afterwards takes effect."""


class LiveDriver(FakeDriver):
    is_frozen = False
    live_error = None

    async def apply_live(self, old, new, key):
        if self.live_error:
            raise self.live_error
        self.calls.append(f"live {key}")
        return key != "memory"

    async def freeze_filesystems(self, guest):
        self.is_frozen = True
        return True

    async def thaw_filesystems(self, vmid):
        self.is_frozen = False

    def memory_state_bytes(self, guest):
        return 4096

    async def save_memory(self, guest, path, *, progress):
        assert self.states[guest.vmid] == "paused"
        path.write_bytes(b"ram")

    async def snapshot_disks(self, *arguments, **more):
        raise AssertionError("open qcow2 images and saved RAM need QEMU; see tests/cluster")

    delete_disk_snapshot = restore_memory = snapshot_disks


class GuestNode:
    """Guest 100 on n1, with two raw volumes."""

    def __init__(self, root, text=DISKS, directory="qemu-server"):
        self.root, self.path = root, f"nodes/n1/{directory}/100.conf"
        (root / "images/100").mkdir(parents=True)
        self.fill(b"old")
        self.store, self.driver, self.handle = FakeStore({self.path: text}), LiveDriver(), FakeHandle()
        self.storages = Storages.parse(f"dir: local\n\tpath {root}\n\tcontent images,rootdir,iso,snippets\n", "n1")
        self.host = fake_host(self.store, driver=self.driver, storages=self.storages)
        self._steps_left, self._error, self._recorded = None, Crash, []
        for target in (self.store, self.driver, self.storages):
            for name in _MUTATIONS.intersection(dir(target)):
                setattr(target, name, partial(self._mutate, getattr(target, name)))

    def config(self, vmid=100):
        return GuestConfig.load(self.store.text(self.path.replace("100", str(vmid))))

    def fill(self, data):
        for number in (0, 1):
            (self.root / f"images/100/vm-100-disk-{number}.raw").write_bytes(data.ljust(4096))

    def data(self, vmid=100):
        return [self.storages.path(value).read_bytes()[:3] for value in self.config(vmid).numbered("scsi").values()]

    def files(self):
        return {str(path.relative_to(self.root)) for path in self.root.rglob("*") if path.is_file()}

    async def run(self, operation, *arguments, **more):
        self.handle = FakeHandle()
        return await operation(self.host, self.handle, *arguments, **more)

    async def interrupt(self, step, error, operation, *arguments):
        """Crash or cancel before or after one of the operation's changes, and recover. Return False if it finished."""
        self._steps_left, self._error = step, error
        try:
            await self.run(operation, *arguments)
            return False
        except error:
            pass
        finally:
            self._steps_left = None
        if error is not Crash:
            await self.handle.roll_back()
            return True
        handlers = {
            REMOVE_CLONED_FIREWALL: remove_cloned_firewall,
            RELEASE_GUEST: release_guest,
            FINISH_TEMPLATE: finish_template,
            FREE_VOLUME: free_abandoned,
            REMOVE_CONFIG: lambda host, given: remove_reserved(host, given["path"]),
        }
        for recorded in reversed(self._recorded):
            await handlers[recorded.kind](self.host, recorded.arguments)
        await self.run(recover, 100)
        return True

    async def _mutate(self, method, *arguments, **more):
        self._step()
        result = await method(*arguments, **more)
        self._step()
        return result

    def _step(self):
        if self._steps_left is None or (self._error is not Crash and self.handle.is_committed):
            return
        self._steps_left -= 1
        if self._steps_left == -1:
            self._recorded = [*self.handle.left, *(step for _, step in self.handle.undos if step)]
        if self._steps_left == -1 or (self._steps_left < 0 and self._error is Crash):
            raise self._error
