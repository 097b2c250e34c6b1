import asyncio
import random
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from agent.access.guest_cleanup import remove_permissions
from agent.guests import power
from agent.guests.create import create_guest, plan_create
from agent.guests.delete import delete_guest
from agent.guests.inventory import GuestKind
from agent.guests.power import shutdown_guest, start_guest, stop_guest
from agent.guests.update import update_guest
from agent.hypervisors.driver import Guest, Permit, RunState
from agent.storage import VolumeInfo
from agent.store import ha_resources
from agent.tasks import TaskRunner, TaskState, undoing
from agent.tasks.queue import Queues
from ha.lease_state import LeaseState
from kvorum.errors import (
    AlreadyExists,
    ConfigError,
    Fenced,
    Locked,
    NoQuorum,
    NotFound,
    OutcomeUnknown,
    Refused,
    StaleVersion,
    Timeout,
    Unreachable,
)
from kvorum.ids import Vmid, Volid

from support.guest_fakes import FakeDriver, FakeEntry, FakeHandle, FakeStorages, FakeStore, fake_host

PATH = "nodes/n1/qemu-server/100.conf"
VMID = Vmid(100)
HA = {"ha/resources.cfg": "vm: 100\n\tstate started\n"}
LIVE = LeaseState(phase="live", valid_until_boottime=101.0, sids=("vm:100",))


async def test_iso_volumes_are_attached_read_only() -> None:
    driver, lines = FakeDriver(), "scsi0: local:100/vm-100-disk-0.raw\nscsi1: local:iso/debian.img.raw\n"
    await start_guest(fake_host(FakeStore({PATH: lines}), driver=driver), FakeHandle(), VMID)
    assert [volume.read_only for volume in driver.started[0].volumes] == [False, True]


async def test_container_cannot_mount_uploaded_image() -> None:
    store = FakeStore({"nodes/n1/lxc/100.conf": "mp0: local:iso/made-up.raw,mp=/x\n"})
    with pytest.raises(ConfigError, match="not a container volume"):
        await start_guest(fake_host(store), FakeHandle(), VMID)


async def test_a_guest_starts_with_its_volumes_and_its_generation() -> None:
    driver = FakeDriver()
    store = FakeStore({"x": "", PATH: "scsi0: shared:100/vm-100-disk-0.qcow2\nide2: none,media=cdrom\n"})
    await start_guest(fake_host(store, driver=driver), FakeHandle(), VMID)
    (guest,) = driver.started
    assert (guest.generation, guest.node) == (2, "n1")
    assert [(volume.key, volume.is_shared) for volume in guest.volumes] == [("scsi0", True)]


async def test_start_on_hung_storage_never_reaches_shared_driver_threads() -> None:
    driver, storages = FakeDriver(), FakeStorages()
    storages.silent, touched = "shared", []
    driver.before_permit = lambda: touched.append("a disk")
    store = FakeStore({PATH: "scsi0: shared:100/vm-100-disk-0.qcow2\n"})
    with pytest.raises(Unreachable):
        await start_guest(fake_host(store, driver=driver, storages=storages), FakeHandle(), VMID)
    assert not touched


async def test_create_does_not_access_hung_storage_from_shared_threads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    touched: list[str] = []
    monkeypatch.setattr(Path, "is_file", lambda path: not touched.append(str(path)))
    storages = FakeStorages()
    storages.silent = "shared"
    image = plan_create(VMID, GuestKind.vm, {"scsi0": "local:0,import-from=shared:import/a.raw"}, rng=random.Random(1))
    template = plan_create(
        VMID, GuestKind.container, {"rootfs": "local:1"}, template="shared:vztmpl/a.tar.gz", rng=random.Random(1)
    )
    for plan in (image, template):
        with pytest.raises(Unreachable):
            await create_guest(fake_host(FakeStore(), storages=storages), FakeHandle(), plan)
    assert not [path for path in touched if "shared" in path]


async def test_start_waits_for_hung_storage_to_recover(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise storage that boots more slowly than the nodes would exhaust HA's retries in a minute."""
    monkeypatch.setattr(power, "STORAGE_HANG_S", 0.0)
    driver, storages, handle = FakeDriver(), FakeStorages(), FakeHandle()
    storages.silent = "shared"
    asyncio.get_running_loop().call_later(0.05, setattr, storages, "silent", "")
    describe = storages.describe

    async def slow(volid: Volid) -> VolumeInfo:
        await asyncio.sleep(0.01)
        return await describe(volid)

    storages.describe = slow  # type: ignore[method-assign]
    store = FakeStore({PATH: "scsi0: shared:100/vm-100-disk-0.qcow2\n"})
    await start_guest(fake_host(store, driver=driver, storages=storages), handle, VMID)
    assert driver.started and "storage shared: no answer" in handle.phases


async def test_only_hung_start_reports_remedy_in_task(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(power, "HANG_S", 0.01)
    driver, handle, gate = FakeDriver(), FakeHandle(), asyncio.Event()
    start = driver.start

    async def hanging(guest: Guest, permit: Permit) -> None:
        await gate.wait()
        await start(guest, permit)

    monkeypatch.setattr(driver, "start", hanging)
    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        group.create_task(start_guest(fake_host(FakeStore({PATH: ""}), driver=driver), handle, VMID))
        while not any("switch this node off" in phase for phase in handle.phases):
            await asyncio.sleep(0.01)
        gate.set()
    assert driver.states == {VMID: RunState.running}
    quick = FakeHandle()
    await start_guest(fake_host(FakeStore({PATH: ""}), driver=FakeDriver()), quick, VMID)
    await asyncio.sleep(0.05)
    assert quick.phases == ["start"]


@pytest.mark.parametrize(("path", "kind"), [(PATH, "vm"), ("nodes/n1/lxc/100.conf", "ct")])
async def test_start_records_undo_step_in_case_agent_crashes(path: str, kind: str) -> None:
    handle, driver = FakeHandle(), FakeDriver()
    driver.on_start = Refused("no")
    with pytest.raises(Refused):
        await start_guest(fake_host(FakeStore({path: ""}), driver=driver), handle, VMID)
    ((_, step),) = handle.undos
    assert step is not None and (step.kind, step.arguments) == (power.END_LATE_START, {"vmid": "100", "kind": kind})
    await handle.roll_back()


async def test_without_quorum_start_fails_but_stop_works() -> None:
    driver, store = FakeDriver(), FakeStore({PATH: ""})
    host = fake_host(store, driver=driver)
    store.is_quorate = False
    with pytest.raises(NoQuorum):
        await start_guest(host, FakeHandle(), VMID)
    assert not driver.started
    driver.states[VMID] = RunState.running
    await stop_guest(host, FakeHandle(), VMID)
    assert not driver.states


async def test_a_guest_of_another_node_is_not_started_here() -> None:
    driver = FakeDriver()
    with pytest.raises(Refused, match="moved to n2"):
        await start_guest(
            fake_host(FakeStore({"nodes/n2/qemu-server/100.conf": ""}), driver=driver), FakeHandle(), VMID
        )
    assert not driver.started


@pytest.mark.parametrize(
    "lease",
    [
        LeaseState(),
        LeaseState(phase="paused", valid_until_boottime=101.0, sids=("vm:100",)),
        LeaseState(phase="live", valid_until_boottime=100.0, sids=("vm:100",)),
        LeaseState(phase="live", valid_until_boottime=101.0, sids=("vm:101",)),
    ],
)
async def test_ha_start_needs_live_lease_covering_guest(lease: LeaseState) -> None:
    driver = FakeDriver()
    with pytest.raises(Fenced):
        await start_guest(
            fake_host(FakeStore({PATH: "", **HA}), driver=driver, lease=lease), FakeHandle(), VMID, by_ha=True
        )
    assert not driver.started
    await start_guest(fake_host(FakeStore({PATH: "", **HA}), driver=driver, lease=LIVE), FakeHandle(), VMID, by_ha=True)
    assert driver.started


async def test_direct_start_defers_to_ha_once_guest_is_managed() -> None:
    """HA may consider it stopped here and start it elsewhere."""
    driver, handle = FakeDriver(), FakeHandle()
    await start_guest(fake_host(FakeStore({PATH: "", **HA}), driver=driver, lease=LIVE), handle, VMID)
    assert not driver.started
    store = FakeStore({PATH: ""})
    host = fake_host(store, driver=driver, lease=LIVE)
    driver.on_running = lambda: store._put("ha/resources.cfg", HA["ha/resources.cfg"].encode(), placed=True)
    with pytest.raises(Refused, match="added to HA"):
        await start_guest(host, handle, VMID)
    assert driver.started and VMID not in driver.states


async def test_start_from_earlier_lease_is_fenced() -> None:
    driver = FakeDriver()
    host = fake_host(FakeStore({PATH: "", **HA}), driver=driver)
    host.lease = lambda: replace(LIVE, incarnation=6)
    with pytest.raises(Fenced):
        await start_guest(host, FakeHandle(), VMID, by_ha=True, lease=5)
    assert not driver.started
    await start_guest(host, FakeHandle(), VMID, by_ha=True, lease=6)
    assert driver.started


async def test_ha_guest_is_stopped_if_lease_changes_during_start() -> None:
    driver = FakeDriver()
    host = fake_host(FakeStore({PATH: "", **HA}), driver=driver)
    host.lease = lambda: LIVE

    def overtaken() -> None:
        host.lease = lambda: replace(LIVE, incarnation=LIVE.incarnation + 1)

    driver.on_running = overtaken
    with pytest.raises(Fenced):
        await start_guest(host, FakeHandle(), VMID, by_ha=True)
    assert driver.started and VMID not in driver.states


async def test_lease_lost_before_hypervisor_call_prevents_start() -> None:
    driver = FakeDriver()
    host = fake_host(FakeStore({PATH: "", **HA}), driver=driver)
    host.lease = lambda: LIVE

    def overtaken() -> None:
        host.lease = lambda: replace(LIVE, incarnation=LIVE.incarnation + 1)

    driver.before_check = overtaken
    with pytest.raises(Fenced):
        await start_guest(host, FakeHandle(), VMID, by_ha=True)
    assert not driver.started


def _go_round(store: FakeStore, *, back: bool = True) -> None:
    """Move the guest to n2 and optionally back."""
    entry = store.entries.pop(PATH)
    store._put(PATH if back else "nodes/n2/qemu-server/100.conf", entry.content, placed=True)


@pytest.mark.parametrize("back", [True, False])
async def test_guest_moved_during_hung_start_does_not_run_here(back: bool) -> None:
    """Also without HA, e.g. a manual move while this node's storage hung."""
    driver, store = FakeDriver(), FakeStore({PATH: ""})
    driver.before_permit = lambda: _go_round(store, back=back)
    with pytest.raises(Refused, match="changed owner" if back else "moved to n2"):
        await start_guest(fake_host(store, driver=driver), FakeHandle(), VMID)
    assert not driver.started
    late, store = FakeDriver(), FakeStore({PATH: ""})
    late.on_running = lambda: _go_round(store, back=back)
    with pytest.raises(Refused):
        await start_guest(fake_host(store, driver=late), FakeHandle(), VMID)
    assert late.started and not late.states


async def test_started_guest_keeps_running_if_quorum_is_lost() -> None:
    driver, store = FakeDriver(), FakeStore({PATH: ""})

    def lose_quorum() -> None:
        store.is_quorate = False

    driver.on_running = lose_quorum
    await start_guest(fake_host(store, driver=driver), FakeHandle(), VMID)
    assert driver.states == {VMID: RunState.running}
    deleted = FakeDriver()
    gone = FakeStore({PATH: ""})
    deleted.on_running = gone.entries.clear
    with pytest.raises(NotFound):
        await start_guest(fake_host(gone, driver=deleted), FakeHandle(), VMID)
    assert not deleted.states


@pytest.mark.parametrize("is_ours", [True, False])
async def test_cancel_during_ownership_check_stops_guest(is_ours: bool) -> None:
    driver, store, late = FakeDriver(), FakeStore({PATH: ""}), asyncio.Event()
    get, stop = store.get, driver.stop

    async def slow_get(path: str, *, linearizable: bool = False) -> FakeEntry:
        if driver.started and is_ours:
            late.set()
            await asyncio.Event().wait()
        return await get(path, linearizable=linearizable)

    async def slow_stop(vmid: Vmid) -> None:
        late.set()
        await asyncio.sleep(0.01)
        await stop(vmid)

    store.get, driver.stop = slow_get, slow_stop  # type: ignore[method-assign]
    if not is_ours:
        driver.on_running = lambda: _go_round(store, back=False)
    starting = asyncio.ensure_future(start_guest(fake_host(store, driver=driver), FakeHandle(), VMID))
    await late.wait()
    starting.cancel()
    with pytest.raises(asyncio.CancelledError if is_ours else Refused):
        await starting
    assert driver.started and not driver.states


async def test_start_is_idempotent_only_for_ha() -> None:
    driver = FakeDriver()
    host = fake_host(FakeStore({PATH: ""}), driver=driver)
    await start_guest(host, FakeHandle(), VMID)
    await start_guest(host, FakeHandle(), VMID, by_ha=True)
    with pytest.raises(Refused):
        await start_guest(host, FakeHandle(), VMID)
    assert len(driver.started) == 1


async def test_lock_blocks_start_but_stale_lock_is_cleared() -> None:
    driver = FakeDriver()
    backup = fake_host(FakeStore({PATH: "lock: backup\n"}), driver=driver)
    with pytest.raises(Locked, match="backup"):
        await start_guest(backup, FakeHandle(), VMID)
    store = FakeStore({PATH: "cores: 1\nlock: migrate\n"})
    host = fake_host(store, driver=driver)
    host.is_migrating = lambda vmid: True
    with pytest.raises(Locked):
        await start_guest(host, FakeHandle(), VMID)
    host.is_migrating = lambda vmid: False
    await start_guest(host, FakeHandle(), VMID)
    assert store.text(PATH) == "cores: 1\n"


async def test_shutdown_is_forced_only_when_asked_for() -> None:
    driver = FakeDriver()
    driver.states[VMID], driver.ignores_power_button = RunState.running, True
    host = fake_host(FakeStore({PATH: ""}), driver=driver)
    with pytest.raises(Timeout):
        await shutdown_guest(host, FakeHandle(), VMID, timeout_s=3)
    assert VMID in driver.states
    await shutdown_guest(host, FakeHandle(), VMID, timeout_s=3, force_stop=True)
    assert VMID not in driver.states


async def test_create_writes_the_config_with_its_volumes_and_no_lock() -> None:
    store, storages = FakeStore(), FakeStorages()
    plan = plan_create(VMID, GuestKind.vm, {"name": "web", "scsi0": "local:4"}, rng=random.Random(1))
    handle = FakeHandle()
    await create_guest(fake_host(store, storages=storages), handle, plan, start=False)
    text = store.text(PATH)
    assert "scsi0: local:100/vm-100-disk-0.qcow2,size=4G\n" in text
    assert "lock" not in text
    assert handle.is_committed


async def test_a_create_that_fails_leaves_neither_volumes_nor_a_config() -> None:
    store, storages = FakeStore(), FakeStorages()
    storages.fail_at = "shared"
    plan = plan_create(VMID, GuestKind.vm, {"scsi0": "local:4", "scsi1": "shared:4"}, rng=random.Random(1))
    handle = FakeHandle()
    with pytest.raises(Refused, match="no space"):
        await create_guest(fake_host(store, storages=storages), handle, plan)
    assert storages.volumes and PATH in store.entries
    assert [step.kind for _, step in handle.undos if step] == ["remove-config", "free-volume"]
    await handle.roll_back()
    assert not storages.volumes and PATH not in store.entries


async def test_rollback_frees_vmid_after_lost_reservation_reply() -> None:
    store, handle = FakeStore(), FakeHandle()
    write = store.write

    async def unanswered(path: str, content: bytes, **options: Any) -> FakeEntry:
        await write(path, content, **options)
        raise OutcomeUnknown("no answer in time")

    store.write = unanswered  # type: ignore[method-assign]
    with pytest.raises(OutcomeUnknown):
        await create_guest(fake_host(store), handle, plan_create(VMID, GuestKind.vm, {}, rng=random.Random(1)))
    assert "lock: create" in store.text(PATH)
    await handle.roll_back()
    assert not store.entries


async def test_create_with_used_vmid_leaves_existing_guest(tmp_path: Path) -> None:
    store = FakeStore({"nodes/n2/lxc/100.conf": "hostname: theirs\n"})
    plan = plan_create(VMID, GuestKind.vm, {}, rng=random.Random(1))
    handle = FakeHandle()
    with pytest.raises(AlreadyExists, match="n2"):
        await create_guest(fake_host(store), handle, plan)
    await handle.roll_back()
    assert list(store.entries) == ["nodes/n2/lxc/100.conf"]


async def test_purge_frees_volumes_and_removes_ha_resource() -> None:
    store = FakeStore({PATH: "scsi0: local:100/vm-100-disk-0.qcow2\n", **HA})
    storages, driver = FakeStorages(), FakeDriver()
    storages.volumes["local:100/vm-100-disk-0.qcow2"] = 1
    host = fake_host(store, storages=storages, driver=driver)
    with pytest.raises(Refused, match="HA"):
        await delete_guest(host, FakeHandle(), VMID)
    driver.states[VMID] = RunState.running
    with pytest.raises(Refused, match="running"):
        await delete_guest(host, FakeHandle(), VMID, purge=True)
    assert storages.volumes
    driver.states.clear()
    await delete_guest(host, FakeHandle(), VMID, purge=True)
    assert not storages.volumes and PATH not in store.entries
    assert store.text("ha/resources.cfg").strip() == ""
    assert driver.calls == ["forget 100"]


async def test_delete_in_progress_cannot_be_cancelled(tmp_path: Path) -> None:
    storages, begun, gate = FakeStorages(), asyncio.Event(), asyncio.Event()

    async def free(_: Volid, **options) -> None:
        begun.set()
        await gate.wait()

    storages.free = free  # type: ignore[method-assign]
    store = FakeStore({PATH: "scsi0: local:100/vm-100-disk-0.qcow2\nscsi1: local:100/vm-100-disk-1.qcow2\n"})
    host, runner = fake_host(store, storages=storages), TaskRunner("n1", tmp_path)
    upid = runner.start("qmdestroy", "100", "root@pam", lambda handle: delete_guest(host, handle, VMID))
    await begun.wait()
    with pytest.raises(Refused, match="can no longer be cancelled"):
        runner.cancel(upid)
    gate.set()
    assert (await runner.wait(upid, timeout_s=5)).state is TaskState.ok
    assert not [path for path in store.entries if path.startswith("nodes/")]


async def test_delete_removes_guest_permissions() -> None:
    users = "pool:web::100,101::\nacl:1:/vms/100:alice@pve:PVEVMAdmin:\nacl:1:/vms/101:alice@pve:PVEVMAdmin:\n"
    store = FakeStore({PATH: "memory: 1\n", "user.cfg": users})
    await delete_guest(fake_host(store), FakeHandle(), VMID, hooks=[remove_permissions])
    assert store.text("user.cfg") == "pool:web::101::\nacl:1:/vms/101:alice@pve:PVEVMAdmin:\n"
    damaged = FakeStore({PATH: "memory: 1\n", "user.cfg": "\0"})
    await delete_guest(fake_host(damaged), FakeHandle(), VMID, hooks=[remove_permissions])
    assert PATH not in damaged.entries


async def test_a_protected_guest_is_not_deleted() -> None:
    with pytest.raises(Refused, match="protected"):
        await delete_guest(fake_host(FakeStore({PATH: "protection: 1\n"})), FakeHandle(), VMID)


async def test_an_update_with_an_old_version_changes_nothing() -> None:
    store = FakeStore({PATH: "cores: 1\n"})
    with pytest.raises(StaleVersion):
        await update_guest(fake_host(store), FakeHandle(), VMID, {"cores": "2"}, [], expected_version=99)
    assert store.text(PATH) == "cores: 1\n"
    await update_guest(fake_host(store), FakeHandle(), VMID, {"cores": "2"}, [], expected_version=1)
    assert store.text(PATH) == "cores: 2\n"


async def test_an_update_that_fails_frees_the_volume_it_made() -> None:
    store, storages = FakeStore({PATH: "cores: 1\n"}), FakeStorages()
    storages.fail_at = "shared"
    with pytest.raises(Refused):
        async with undoing() as handle:
            await update_guest(
                fake_host(store, storages=storages), handle, VMID, {"scsi0": "local:1", "scsi1": "shared:1"}, []
            )
    assert not storages.volumes
    assert store.text(PATH) == "cores: 1\n"


async def test_a_volume_of_a_running_guest_is_not_freed() -> None:
    store, driver, storages = (
        FakeStore({PATH: "scsi0: local:100/vm-100-disk-0.qcow2\n"}),
        FakeDriver(),
        FakeStorages(),
    )
    driver.states[VMID] = RunState.running
    storages.volumes["local:100/vm-100-disk-0.qcow2"] = 1
    for key in ("scsi0", "unused0"):
        await update_guest(
            fake_host(store, driver=driver, storages=storages), FakeHandle(), VMID, {}, [key], erase=True
        )
    assert store.text(PATH) == "scsi0: local:100/vm-100-disk-0.qcow2\n\n[PENDING]\ndelete: scsi0\n"
    assert storages.volumes


@pytest.mark.parametrize("use", ["scsi1: {}\n", "[before]\nscsi1: {}\n"])
async def test_deleting_unused_entry_keeps_reattached_volume(use: str) -> None:
    """Proxmox VE's clients attach an unused volume by naming it for a disk."""
    storages, volid = FakeStorages(), "local:100/vm-100-disk-0.qcow2"
    storages.volumes[volid] = 4096
    store = FakeStore({PATH: f"unused0: {volid}\n{use.format(volid)}"})
    await update_guest(fake_host(store, storages=storages), FakeHandle(), VMID, {}, ["unused0"])
    assert "unused0" not in store.text(PATH) and storages.volumes


async def test_delete_keeps_disk_used_by_another_guest() -> None:
    storages, handle = FakeStorages(), FakeHandle()
    shared, own = "shared:100/vm-100-disk-0.qcow2", "shared:100/vm-100-disk-1.qcow2"
    storages.volumes = {shared: 4096, own: 4096}
    store = FakeStore({PATH: f"scsi0: {shared}\nscsi1: {own}\n", "nodes/n2/qemu-server/101.conf": f"scsi3: {shared}\n"})
    await delete_guest(fake_host(store, storages=storages), handle, VMID)
    assert list(storages.volumes) == [shared] and PATH not in store.entries
    assert f"keeping {shared}: it is used by guest 101 (scsi3)" in handle.lines


async def test_guest_queue_is_fifo_and_reports_holder() -> None:
    queue, order, gate = Queues(), [], asyncio.Event()

    async def work(name: str) -> None:
        async with queue.queue_slot(VMID, name):
            order.append(name)
            await gate.wait()

    async with asyncio.TaskGroup() as group:
        for name in ("first", "second", "third"):
            group.create_task(work(name))
            await asyncio.sleep(0)
        with pytest.raises(Locked, match="first"):
            async with queue.queue_slot(VMID, "hurried", timeout_s=0.01):
                raise AssertionError("got a turn")
        async with queue.queue_slot(Vmid(101), "another guest", timeout_s=0.01):
            pass
        gate.set()
    assert order == ["first", "second", "third"]
    assert queue.holder(VMID) is None


async def test_editing_ha_resources_preserves_other_content() -> None:
    store = FakeStore({"ha/resources.cfg": "# ours\nvm: 100\n\tstate started\n\tmax_restart 3\n"})
    await ha_resources.change(store, ha_resources.updated("vm:100", state="stopped"), reason="test")
    await ha_resources.change(store, ha_resources.added("ct:101", "started", "hello"), reason="test")
    with pytest.raises(AlreadyExists):
        await ha_resources.change(store, ha_resources.added("ct:101", "started"), reason="test")
    text = store.text("ha/resources.cfg")
    assert text.startswith("# ours\nvm: 100\n\tstate stopped\n\tmax_restart 3\n")
    assert "ct: 101\n\tstate started\n\tcomment hello\n" in text
    found = await ha_resources.HaResources.load(store)
    assert dict(found.states) == {"vm:100": "stopped", "ct:101": "started"}


@pytest.mark.parametrize("resources", ["", "vm: 100\n\tstate ignored\n"])
async def test_stale_ha_request_does_not_start_an_unmanaged_guest(resources):
    host = fake_host(FakeStore({PATH: "", "ha/resources.cfg": resources}))
    with pytest.raises(Refused, match="no longer managed by HA"):
        await start_guest(host, FakeHandle(), VMID, by_ha=True, lease=1)
