"""The trash on a directory storage. tests/cluster/test_trash.py covers the other types and boots the guests."""

import random
import subprocess
import time
from dataclasses import replace

import pytest

from agent.guests import trash
from agent.guests.delete import delete_guest
from agent.guests.reservation import REMOVE_CONFIG, remove_reserved
from agent.guests.update import update_guest
from agent.guests.volume_access import free_if_unreferenced, orphaned_volumes, remove_volume
from agent.storage import Status, Storages
from agent.storage.schema import make_section
from agent.storage.trash_records import DAY_S, TrashedVolume, TrashEntry, TrashRecords, items_on, select_for_purge
from agent.tasks.handle import run_as
from kvorum.errors import InvalidInput, NotFound, QuotaExceeded, Refused, Unsupported

from support.guest_fakes import FakeHandle, FakeStore, fake_host

SIZE = 64 << 10
DISK = "local:100/vm-100-disk-0.raw"
PATH = "nodes/n1/qemu-server/100.conf"


class Crash(BaseException):
    pass


class Node:
    def __init__(self, root, name="n1", store=None):
        self.root, self.name, self.store = root, name, store or FakeStore()
        text = f"dir: local\n\tpath {root}/{name}\n\ttrash-days 2\n\ndir: plain\n\tpath {root}/plain\n\n"
        self.storages = Storages.parse(f"{text}dir: nas\n\tpath {root}/nas\n\tshared 1\n\ttrash-days 1\n", name)
        self.host = fake_host(self.store, node=name, storages=self.storages)
        self.storages.environment = replace(self.storages.environment, trash=TrashRecords(self.store))
        self.trash, self.free_bytes = self.storages.trash, 900 * SIZE
        self.storages.status = self.status

    async def status(self, storage):
        return Status(1000 * SIZE, 1000 * SIZE - self.free_bytes, self.free_bytes)

    async def disk(self, data, vmid=100, storage="local", **more):
        volid = await self.storages.allocate(storage, vmid, SIZE, "raw", **more)
        self.storages.path(volid).write_bytes(data.ljust(SIZE))
        return volid

    def data(self, volid):
        return self.storages.path(volid).read_bytes().strip()

    def guest(self, text, vmid=100):
        self.store._put(f"nodes/{self.name}/qemu-server/{vmid}.conf", text.encode(), placed=True)

    def files(self):
        return {str(path.relative_to(self.root)) for path in self.root.rglob("*") if path.is_file()}

    async def run(self, operation, *arguments, **more):
        self.handle = FakeHandle()
        run_as(self.handle)
        await operation(self.host, self.handle, *arguments, **more)
        return self.handle.lines

    async def entry(self, vmid=100):
        (found,) = [one for one in await self.trash.records.all() if one.vmid == vmid]
        return found.id

    async def sweep(self, storage, days=0):
        items = items_on(await self.trash.records.all(), self.name, storage)
        await self.trash.sweep(storage, items, time.time() + days * DAY_S)

    async def vm_with_snapshot(self):
        await self.disk(b"old")
        await self.storages.create_snapshot(DISK, "s1")
        self.storages.path(DISK).write_bytes(b"new".ljust(SIZE))
        ram, second = await self.disk(b"ram", name="100/vm-100-state-s1.raw"), await self.disk(b"two", storage="nas")
        text = f"#note\nname: web\nscsi0: {DISK},ssd=1\nscsi1: {second}\n\n[s1]\nscsi0: {DISK}\nvmstate: {ram}\n"
        self.guest(text)
        self.store._put("firewall/100.fw", b"[OPTIONS]\nenable: 1\n", placed=True)
        return text


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


async def test_a_deleted_guest_comes_back_unchanged(node):
    text = await node.vm_with_snapshot()
    files, inode = node.files(), node.storages.path(DISK).stat().st_ino
    lines = await node.run(delete_guest, 100)
    assert f"moved {DISK} to the trash for 2 day(s), as entry {await node.entry()}" in lines
    assert await node.storages.list("local") == await orphaned_volumes(node.host, "local") == []
    await node.run(trash.recover, await node.entry(), 100)
    assert (node.store.text(PATH), node.files()) == (text, files) and node.storages.path(DISK).stat().st_ino == inode
    assert await node.trash.records.all() == []


async def test_a_guest_whose_id_was_reused_comes_back_under_another(node):
    text = await node.vm_with_snapshot()
    await node.run(delete_guest, 100)
    node.guest(f"scsi0: {await node.disk(b'other')}\n")
    id_ = await node.entry()
    with pytest.raises(Refused, match="guest id 100 is taken"):
        await node.run(trash.recover, id_, 100)
    await node.handle.roll_back()
    await node.run(delete_guest, 100, unreferenced=True)
    assert any("saved memory cannot be loaded" in line for line in await node.run(trash.recover, id_, 120))
    assert node.store.text(PATH.replace("100", "120")) == text.replace("100", "120").partition("vmstate")[0]
    assert not [name for name in node.files() if "state" in name]
    assert node.store.text("firewall/120.fw") == "[OPTIONS]\nenable: 1\n"
    await node.storages.rollback_snapshot(disk := DISK.replace("100", "120"), "s1", by=120)
    assert node.data(disk) == b"old"
    await node.run(trash.recover, await node.entry(), 100)
    assert node.data(DISK) == b"other"


async def test_a_volume_that_was_not_kept_is_left_out_of_the_config(node):
    """Its name may lead to another guest's data by now."""
    kept, lost = await node.disk(b"a"), await node.disk(b"b", storage="plain")
    others = "ide2: local:iso/a.iso,media=cdrom\nide0: plain:100/vm-100-cloudinit.raw,media=cdrom\n"
    node.guest(f"scsi0: {kept}\nscsi1: {lost}\nscsi2: plain:101/vm-101-disk-0.raw\n{others}")
    assert f"freed {lost}" in await node.run(delete_guest, 100)
    assert f"scsi1: {lost} is left out: it is not in the trash" in await node.run(
        trash.recover, await node.entry(), 100
    )
    assert node.store.text(PATH) == f"scsi0: {kept}\n{others}"


async def test_an_erased_disk_returns_as_unused_without_replacing_its_successor(node):
    node.guest(f"unused0: {await node.disk(b'first')}\n")
    await node.run(update_guest, 100, {}, ["unused0"])
    node.guest(f"scsi0: {await node.disk(b'second')}\n")
    await node.run(trash.recover, await node.entry(), 100)
    assert node.store.text(PATH) == f"scsi0: {DISK}\nunused0: local:100/vm-100-disk-1.raw\n"
    assert (node.data(DISK), node.data("local:100/vm-100-disk-1.raw")) == (b"second", b"first")


async def test_temporary_volumes_and_storages_without_the_option_bypass_the_trash(node):
    await free_if_unreferenced(node.host, await node.disk(b"copy"))
    await node.run(remove_volume, await node.disk(b"x", storage="plain"))
    node.guest(f"scsi0: {await node.disk(b'test')}\n")
    await node.run(delete_guest, 100, to_trash=False)
    assert node.files() == set() and await node.trash.records.all() == []


async def test_the_next_owner_of_the_id_cannot_reach_a_volume_in_the_trash(node):
    await node.run(remove_volume, await node.disk(b"secret"))
    ((stored,),) = [[one.stored_as for one in entry.volumes] for entry in await node.trash.records.all()]
    for step in (node.storages.activate(stored), node.disk(b"", name=stored.partition(":")[2].replace("-0.", "-1."))):
        with pytest.raises(Refused, match="reserved for the trash"):
            await step
    with pytest.raises(Refused, match="used by trash entry"):
        await node.run(remove_volume, stored)
    # Without its record, it is an orphan.
    await node.store.delete(f"priv/trash/{await node.entry()}.json")
    assert [one.volid for one in await orphaned_volumes(node.host, "local")] == [stored]
    await node.run(remove_volume, stored)
    assert node.files() == set()


async def test_a_volume_chain_comes_back_whole_and_only_under_its_own_name(node):
    directory = node.root / "n1/images/100"
    directory.mkdir(parents=True)
    layer = "snap-s1-vm-100-disk-0.qcow2"
    for arguments in ([layer, "1M"], ["-b", layer, "-F", "qcow2", "vm-100-disk-0.qcow2"]):
        subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", *arguments], cwd=directory, check=True)
    node.guest("scsi0: local:100/vm-100-disk-0.qcow2\n")
    files = node.files()
    await node.run(delete_guest, 100)
    assert not files & node.files()
    with pytest.raises(Refused, match="must keep its name"):
        await node.run(trash.recover, await node.entry(), 120)
    await node.handle.roll_back()
    await node.run(trash.recover, await node.entry(), 100)
    assert node.files() == files


async def template_and_clone(node):
    base = await node.storages.make_base(await node.disk(b"base"))
    node.guest(f"template: 1\nscsi0: {base}\n")
    node.guest(f"scsi0: {await node.storages.clone(base, 101)}\n", 101)
    return node.files()


async def test_a_linked_clone_comes_back_only_after_its_own_template(node):
    files = await template_and_clone(node)
    await node.run(delete_guest, 101)
    await node.run(delete_guest, 100)
    template, clone = await node.entry(100), await node.entry(101)
    # A new base volume of the same name is not the clone's.
    namesake = await node.storages.make_base(await node.disk(b"other"))
    for id_, vmid, cause in ((clone, 101, "base volume is in the trash"), (template, 120, "must keep its name")):
        with pytest.raises(Refused, match=cause):
            await node.run(trash.recover, id_, vmid)
        await node.handle.roll_back()
    await node.storages.free(namesake)
    await node.run(trash.recover, template, 100)
    await node.run(trash.recover, clone, 101)
    assert node.files() == files


@pytest.mark.parametrize("to_trash", [False, True])
async def test_a_linked_clone_is_purged_with_its_base(node, to_trash):
    await template_and_clone(node)
    await node.run(delete_guest, 101)
    await node.run(delete_guest, 100, to_trash=to_trash)
    if to_trash:
        entry = await node.trash.records.get(await node.entry(100))
        await node.trash.purge(entry.id, entry.volumes)
    assert node.files() == set() and await node.trash.records.all() == []


async def test_each_volume_expires_on_a_node_that_sees_it(node, tmp_path):
    other = Node(tmp_path, "n2", node.store)
    await node.vm_with_snapshot()
    await node.run(delete_guest, 100)
    with pytest.raises(Refused, match="local volumes on n1"):
        await other.run(trash.recover, await node.entry(), 100)
    await other.handle.roll_back()
    before = node.files()
    for storage, days in (("local", 3), ("nas", 0.9)):
        await other.sweep(storage, days)
    await node.sweep("local", 1.9)
    assert node.files() == before
    await other.sweep("nas", 1.1)
    assert node.files() == {file for file in before if file.startswith("n1/")}
    await node.sweep("local", 2.1)
    assert node.files() == set() and await node.trash.records.all() == []


async def test_a_node_cannot_purge_what_another_is_recovering(node, tmp_path):
    await node.run(remove_volume, await node.disk(b"x", storage="nas"))
    stale = items_on(await node.trash.records.all(), "n2", "nas")
    await node.trash.claim(await node.entry())
    await Node(tmp_path, "n2", node.store).trash.sweep("nas", stale, time.time() + 2 * DAY_S)
    assert len(node.files()) == 1


async def fill_trash(node, monkeypatch):
    now = time.time()
    for vmid in (102, 100, 101):
        with monkeypatch.context() as patched:
            patched.setattr("clusterfs.cluster_time.now", lambda at=now - 200 + vmid: at)
            await node.run(remove_volume, await node.disk(b"x", vmid))


async def test_the_oldest_entries_go_when_space_runs_short(node, monkeypatch):
    await fill_trash(node, monkeypatch)
    node.free_bytes = 98 * SIZE
    await node.sweep("local")
    assert [one.vmid for one in await node.trash.records.all()] == [102] and len(node.files()) == 1


async def test_a_full_storage_purges_for_a_new_volume_only_if_that_helps(node, monkeypatch):
    await fill_trash(node, monkeypatch)
    driver, node.free_bytes = node.storages.driver("local"), 0
    create = driver.create

    async def create_if_it_fits(name, size_bytes):
        if size_bytes > (3 - len(node.files())) * SIZE:
            raise QuotaExceeded("full")
        await create(name, size_bytes)

    monkeypatch.setattr(driver, "create", create_if_it_fits)
    with pytest.raises(QuotaExceeded):
        await node.storages.allocate("local", 110, 4 * SIZE, "raw")
    assert len(node.files()) == 3
    await node.storages.allocate("local", 110, SIZE, "raw")
    assert {one.vmid for one in await node.trash.records.all()} == {101, 102}


async def crash_at(node, step, operation, *arguments):
    """Run an operation until the agent dies before its `step`th change. Return False if it finished first."""
    driver, left = node.storages.driver("local"), [step]

    def counted(method):
        async def call(*given, **more):
            left[0] -= 1
            if left[0] < 0:
                raise Crash
            return await method(*given, **more)

        return call

    with pytest.MonkeyPatch.context() as patched:
        for target, name in (
            (driver, "rename"),
            (driver, "rename_snapshots"),
            (node.store, "write"),
            (node.store, "delete"),
        ):
            patched.setattr(target, name, counted(getattr(target, name)))
        try:
            await node.run(operation, *arguments)
        except Crash:
            return True
    return False


@pytest.mark.parametrize("is_repeated", [False, True])
async def test_an_interrupted_deletion_can_be_repeated_or_recovered(tmp_path, monkeypatch, is_repeated):
    monkeypatch.setattr("agent.storage.trash.CLAIM_S", 0)
    for step in range(1, 100):
        node = Node(tmp_path / str(step))
        text, files = await node.vm_with_snapshot(), node.files()
        if not await crash_at(node, step, delete_guest, 100):
            break
        if is_repeated:
            await node.run(delete_guest, 100)
        await node.run(trash.recover, await node.entry(), 100)
        assert (node.store.text(PATH), node.files()) == (text, files), step
    assert step > 8


async def test_an_interrupted_recovery_is_undone(tmp_path):
    handlers = {**trash.UNDO_HANDLERS, REMOVE_CONFIG: lambda host, given: remove_reserved(host, given["path"])}
    for step in range(100):
        node = Node(tmp_path / str(step))
        text, files = await node.vm_with_snapshot(), node.files()
        await node.run(delete_guest, 100)
        if not await crash_at(node, step, trash.recover, await node.entry(), 100):
            break
        for _, recorded in reversed(node.handle.undos):
            await handlers[recorded.kind](node.host, recorded.arguments)
        if PATH not in node.store.entries:
            await node.run(trash.recover, await node.entry(), 100)
        assert (node.store.text(PATH), node.files()) == (text, files), step
    assert step > 6


async def test_an_undone_recovery_says_where_the_volume_is(node, monkeypatch):
    await node.vm_with_snapshot()
    await node.run(delete_guest, 100)

    async def refuse(*arguments, **options):
        raise Refused("over the quota")

    monkeypatch.setattr(trash.Reservation, "complete", refuse)
    with pytest.raises(Refused, match="over the quota"):
        await node.run(trash.recover, await node.entry(), 100)
    for undo, _ in reversed(node.handle.undos):
        await undo()
    assert node.handle.lines.index(f"recovered {DISK}") < node.handle.lines.index(f"returned {DISK} to the trash")


async def test_an_edited_record_cannot_purge_a_live_volume(node):
    await node.run(remove_volume, await node.disk(b"x"))
    path, entry = f"priv/trash/{await node.entry()}.json", await node.trash.records.get(await node.entry())
    await node.store.write(path, node.store.text(path).replace(entry.volumes[0].stored_as, DISK).encode())
    for id_ in (entry.id, "../authkey"):
        with pytest.raises(NotFound, match="the trash has no entry"):
            await node.trash.purge(id_, entry.volumes)


def test_the_purge_takes_the_expired_and_then_no_more_than_the_oldest_that_are_needed():
    rng = random.Random(1)
    for _ in range(300):
        entries = []
        for number in range(rng.randrange(6)):
            sizes = {"size_bytes": 9, "used_bytes": rng.randrange(1, 9), "expires_s": rng.randrange(40)}
            volume = TrashedVolume(volid="a:x", stored_as=f"a:{number}", is_shared=True, **sizes)
            times = {"deleted_s": rng.randrange(9), "busy_until_s": rng.choice((0, 0, 0, 11))}
            entries.append(TrashEntry(id=str(number), vmid=100, node="n1", volumes=(volume,), **times))
        items, missing = items_on(entries, "n2", "a"), rng.randrange(-5, 25)
        chosen, idle = select_for_purge(items, 10, missing), [one for one in items if not one[0].busy_until_s]
        early = [one for one in chosen if one[1].expires_s > 10]
        freed = sum(volume.used_bytes for _, volume in chosen)
        assert chosen == [one for one in idle if one[1].expires_s <= 10] + early
        assert early == [one for one in idle if one[1].expires_s > 10][: len(early)]
        assert freed >= missing or len(chosen) == len(idle)
        assert not early or freed - early[-1][1].used_bytes < missing


def test_trash_days_is_checked():
    assert make_section("a", "zfspool", {"pool": "tank", "trash-days": "2"})["trash-days"] == "2"
    for days in ("-1", "1.5", "two", "", "4000"):
        with pytest.raises(InvalidInput) as refusal:
            make_section("a", "dir", {"path": "/a", "trash-days": days})
        assert refusal.value.field == "trash-days"
    with pytest.raises(Unsupported):
        make_section("a", "iscsi", {"portal": "nas", "target": "iqn.a", "trash-days": "2"})


async def test_the_log_promises_no_days_on_a_full_storage(node):
    await node.vm_with_snapshot()
    node.free_bytes = SIZE
    lines = [line for line in await node.run(delete_guest, 100) if line.startswith(f"moved {DISK}")]
    assert "day(s)" not in lines[0] and "storage local is nearly full" in lines[0]
