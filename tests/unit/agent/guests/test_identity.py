"""What a deleted guest leaves stays with its pool, and not with the next guest that has its ID."""

import asyncio
import random
import time
from types import SimpleNamespace

import pytest

from agent.access import cache
from agent.access.authz import volumes
from agent.access.authz.authorizer import Authorizer
from agent.access.authz.requirements import PerRequest, Principal, missing_permission
from agent.access.caller import Caller, CallerKind, calling_as
from agent.access.guest_cleanup import remove_permissions
from agent.backup import results
from agent.guests import former_guests, identity, trash
from agent.guests.delete import delete_guest
from agent.guests.former_guests import FormerGuest
from agent.guests.inventory import GuestKind
from agent.guests.orphans import delete_orphan
from agent.guests.update import update_guest
from agent.guests.volume_access import remove_volume
from agent.services.guests.new_guest import checked_reservation
from agent.storage import Storages
from agent.store.edit import load
from kvorum.backup_names import TIME_FORMAT, parse_backup_name
from kvorum.errors import PermissionDenied, Refused

from .test_trash import Node
from support.guest_fakes import fake_host

USERS = "".join(
    f"user:{team}@pve:1:0:::::\nacl:1:/storage:{team}@pve:PVEDatastoreUser:\nacl:1:{path}:{team}@pve:PVEVMAdmin:\n"
    for team, path in (("a", "/pool/a"), ("b", "/pool/b"), ("all", "/vms"))
)


def backup(offset_s):
    return f"local:backup/vzdump-qemu-100-{time.strftime(TIME_FORMAT, time.localtime(time.time() + offset_s))}.vma"


OLD, NEW = backup(-3600), backup(7200)


async def create(node, pool):
    node.guest(f"name: of-{pool}\n")
    pools = "".join(f"pool:{one}::{100 if one == pool else ''}::\n" for one in "ab")
    await node.store.write("user.cfg", (USERS + pools).encode())


async def readers(node, volid):
    index = cache.read({path: (await load(node.store, path))[0] for path in cache.FILES}).acl_index
    request = SimpleNamespace(volid=volid)
    allowed = [
        {
            team
            for team in ("a", "b", "all")
            if not missing_permission(
                PerRequest(need), request, Principal(Caller(CallerKind.user, f"{team}@pve"), index, 0)
            )
        }
        for need in (volumes.read, volumes.needs_to_view, volumes.needs_to_remove)
    ]
    assert allowed[0] == allowed[1] == allowed[2]
    return allowed[0]


@pytest.fixture
async def node(tmp_path):
    """Team a has backed up and deleted guest 100."""
    node = Node(tmp_path)
    await create(node, "a")
    await node.store.write(results.path_of(results.GUESTS, 100), b"{}")
    await node.run(delete_guest, 100, hooks=[remove_permissions])
    return node


async def test_backups_stay_with_the_former_pool(node):
    assert await readers(node, OLD) == {"a", "all"}
    await create(node, "b")
    assert await readers(node, OLD) == await readers(node, OLD.replace(".vma", "-kept.vma")) == {"a", "all"}
    assert await readers(node, NEW) == {"b", "all"}


async def test_a_new_pool_of_the_same_name_does_not_get_them(node):
    records, users = (node.store.text(path).encode() for path in (former_guests.PATH, "user.cfg"))
    await node.store.write(former_guests.PATH, former_guests.without_deleted_pools(records, users, USERS.encode()))
    assert await readers(node, OLD) == {"all"}


async def test_a_new_guests_retention_leaves_them_alone(node):
    assert (await identity.of_last_holder(node.host))(parse_backup_name(OLD))
    await create(node, "b")
    is_subject = await identity.of_last_holder(node.host)
    assert [is_subject(parse_backup_name(one)) for one in (OLD, NEW)] == [False, True]


async def test_a_restore_under_the_same_id_continues_the_guest(node):
    await identity.continue_from_backup(node.host, 101, OLD)
    assert await readers(node, OLD) == {"a", "all"}
    await create(node, "b")
    await identity.continue_from_backup(node.host, 100, OLD)
    assert await readers(node, OLD) == {"b", "all"}
    await node.run(delete_guest, 100, hooks=[remove_permissions])
    await create(node, "a")
    assert await readers(node, OLD) == {"b", "all"}


async def test_a_restore_by_path_continues_the_guest_only_from_a_storage(node):
    await create(node, "b")
    path = (await node.host.storages()).path(OLD)
    await identity.continue_from_backup(node.host, 100, f"/mnt/other-cluster/dump/{path.name}")
    assert await readers(node, OLD) == {"a", "all"}
    await identity.continue_from_backup(node.host, 100, str(path))
    assert await readers(node, OLD) == {"b", "all"}


async def test_only_ids_with_backups_or_trash_are_avoided(node):
    node.guest("name: plain\n", 101)
    node.guest(f"scsi0: {await node.disk(b'x', 102)}\n", 102)
    node.guest("name: imported\n", 103)
    text = (
        f"dir: local\n\tpath {node.root}/n1\n\ttrash-days 2\n\ndir: plain\n\tpath {node.root}/plain\n\tcontent backup\n"
    )
    storages = Storages.parse(text, "n1", node.storages.environment)
    node.host = fake_host(node.store, storages=storages)
    (node.root / "plain/dump").mkdir(parents=True)
    (node.root / "plain/dump/vzdump-qemu-103-2020_01_01-00_00_00.vma").write_bytes(b"x")
    for vmid in (101, 102, 103):
        await node.run(delete_guest, vmid)
    assert await identity.ids_with_data(node.host) == {100, 102, 103}


async def test_ids_with_volumes_or_replicas_left_are_avoided(tmp_path):
    node = Node(tmp_path)
    await node.store.write("replication.cfg", b"local: 103-0\n\ttarget n2\n\tremove_job full\n")
    for vmid in (100, 101):
        node.guest(f"scsi0: {await node.disk(b'x', vmid)}\n", vmid)
    node.guest("scsi0: local:100/vm-100-disk-0.raw\n", 102)
    await node.run(delete_guest, 100)
    await node.run(delete_orphan, file=await node.host.inventory.find(101), hooks=[])
    assert await identity.ids_with_data(node.host) == {100, 101, 103}
    # The volume is still there after another guest has had the ID.
    node.guest("name: next\n", 100)
    await node.run(delete_guest, 100)
    assert 100 in await identity.ids_with_data(node.host)


@pytest.fixture
def take(monkeypatch):
    async def take(node, team, vmid=100):
        index = cache.read({path: (await load(node.store, path))[0] for path in cache.FILES}).acl_index
        caller = Caller(CallerKind.user, f"{team}@pve")

        async def principal(*_arguments, **_more):
            return Principal(caller, index, 0)

        monkeypatch.setattr(Authorizer, "principal", principal)
        with calling_as(caller):
            await checked_reservation(node.host, vmid, GuestKind.vm, "")

    return take


@pytest.mark.parametrize("is_node_removed", [False, True])
@pytest.mark.parametrize("is_erased_first", [False, True])
async def test_another_team_cannot_take_an_id_whose_volume_was_kept(tmp_path, take, is_erased_first, is_node_removed):
    node = Node(tmp_path)
    await create(node, "a")
    volid = await node.disk(b"secret", storage="nas")
    for vmid in (100, 101):
        node.guest(f"scsi0: {volid}\n", vmid)
    if is_erased_first:
        await node.run(update_guest, 100, {}, ["scsi0"], erase=True)
    if is_node_removed:
        await node.run(delete_orphan, file=await node.host.inventory.find(100), hooks=[remove_permissions])
    else:
        await node.run(delete_guest, 100, hooks=[remove_permissions])

    with pytest.raises(PermissionDenied, match="ID 100, under which a deleted guest left volumes") as caught:
        await take(node, "b")
    assert caught.value.remedy == "choose another ID"
    await take(node, "a")
    await take(node, "all")
    # This is also how a directory looks while its file system is not mounted.
    node.storages.path(volid).unlink()
    with pytest.raises(PermissionDenied, match="ID 100, which names a volume of another guest"):
        await take(node, "b")
    await node.run(update_guest, 101, {}, ["scsi0"])
    await take(node, "b")


@pytest.mark.parametrize(
    ("directory", "line"), [("qemu-server", "scsi1: nas:101/data.raw"), ("lxc", "mp0: tank:subvol-101-data,mp=/data")]
)
async def test_another_team_cannot_take_an_id_that_only_names_volumes(tmp_path, take, directory, line):
    node = Node(tmp_path)
    await node.store.write("user.cfg", f"{USERS}pool:a::100::\npool:b::::\n".encode())
    await node.store.write(f"nodes/n2/{directory}/100.conf", line.encode())

    with pytest.raises(PermissionDenied, match="ID 101, which names a volume of another guest"):
        await take(node, "b", 101)
    await take(node, "a", 101)
    await take(node, "all", 101)
    assert await identity.suggest_id(node.host, {100}, range(100, 200)) == 102
    assert await identity.suggest_id(node.host, {100}, range(100, 102)) == 101


async def test_the_volumes_of_a_similar_id_do_not_reserve_an_id(tmp_path):
    node = Node(tmp_path)
    node.guest(f"scsi0: {await node.disk(b'a', storage='plain')}\n")
    node.guest("scsi0: plain:1000/vm-1000-disk-0.raw\nide2: plain:iso/vm-100-disk-0.iso,media=cdrom\n", 1000)
    await node.run(delete_guest, 100)
    assert not await identity.with_volumes_left(node.host, 100)


async def test_an_earlier_guests_backups_are_not_recorded_for_the_next(node):
    storages = Storages.parse(f"dir: local\n\tpath {node.root}/n1\n\tcontent backup\n", "n1")
    node.host = fake_host(node.store, storages=storages)
    (node.root / "n1/dump").mkdir(parents=True)
    (node.root / "n1/dump" / OLD.partition("/")[2]).write_bytes(b"x")
    await node.store.delete(results.path_of(results.GUESTS, 100))
    await create(node, "b")
    assert not any("backups stay" in line for line in await node.run(delete_guest, 100))


async def test_a_volume_in_the_trash_does_not_go_to_the_next_guest_unasked(tmp_path):
    node = Node(tmp_path)
    await create(node, "a")
    await node.run(remove_volume, await node.disk(b"secret"))
    (entry,) = await node.trash.records.all()
    assert await trash.default_vmid(node.host, entry) == 100
    await node.run(delete_guest, 100)
    await create(node, "b")
    with pytest.raises(Refused, match=r"earlier guest 100 \(of-a, pool a\)"):
        await trash.default_vmid(node.host, entry)


async def test_a_volume_that_the_next_guest_deletes_at_once_is_its_own(tmp_path):
    node = Node(tmp_path)
    await create(node, "a")
    await asyncio.sleep(1 - time.time() % 1)
    await node.run(delete_guest, 100)
    await create(node, "b")
    await node.run(remove_volume, await node.disk(b"secret"))
    (entry,) = await node.trash.records.all()
    assert identity.owner_of_entry(await identity.load_former(node.store), entry) is None


async def test_a_guest_from_the_trash_returns_to_its_pool_with_its_backups(tmp_path):
    node = Node(tmp_path)
    await create(node, "a")
    node.guest(f"scsi0: {await node.disk(b'x')}\n")
    await node.run(delete_guest, 100, hooks=[remove_permissions])
    await node.run(trash.recover, await node.entry(), 100, await checked_reservation(node.host, 100, GuestKind.vm, "a"))
    assert "pool:a::100::" in node.store.text("user.cfg")
    assert (await identity.of_last_holder(node.host))(parse_backup_name(OLD))


async def test_an_unreadable_record_is_kept_and_does_not_prevent_a_deletion(node):
    await node.store.write(former_guests.PATH, b"{")
    await create(node, "b")
    assert any("not valid JSON" in line for line in await node.run(delete_guest, 100))
    assert node.store.text(former_guests.PATH) == "{"


@pytest.mark.parametrize("seed", range(20))
def test_each_backup_keeps_its_pool_through_deletions_and_restores(seed):
    generator = random.Random(seed)
    records = []
    # The guest that made the backup at each time, and each guest's pool when it was last deleted.
    made_by = {}
    pools = {}
    for now_s in range(0, 400, 10):
        former = former_guests.parse(former_guests.encode(records))
        guest = now_s
        if made_by and generator.random() < 0.4:
            restored_s = generator.choice(list(made_by))
            guest = made_by[restored_s]
            records = former_guests.with_continued(records, former_guests.owner_at(former, 100, restored_s))
            former = former_guests.parse(former_guests.encode(records))
        for time_s, maker in made_by.items():
            owner = former_guests.owner_at(former, 100, time_s)
            assert (owner and owner.pool) == (None if maker == guest else pools[maker])
        if has_backups := generator.random() < 0.5:
            made_by[now_s + 1] = guest
        pools[guest] = generator.choice("ab")
        new = FormerGuest(vmid=100, generation=now_s, deleted_s=now_s + 5, pool=pools[guest], has_backups=has_backups)
        records = former_guests.with_deleted(records, new, ())


def test_a_trash_entry_keeps_its_guest_through_a_restore_and_another_deletion():
    def owner(generation):
        entry = SimpleNamespace(vmid=100, guest=SimpleNamespace(generation=generation))
        found = identity.owner_of_entry(former_guests.parse(former_guests.encode(records)), entry)
        return found and found.pool

    first = FormerGuest(vmid=100, generation=1, deleted_s=10, pool="a")
    records = [first, FormerGuest(vmid=100, generation=2, deleted_s=20, pool="b")]
    for generation in (3, 4):
        again = FormerGuest(vmid=100, generation=generation, deleted_s=10 * generation, pool="a")
        records = former_guests.with_deleted(former_guests.with_continued(records, records[0]), again, {100})
    assert [owner(generation) for generation in range(5)] == [None, "a", "b", "a", "a"]


def test_guests_without_backups_do_not_displace_those_with_backups():
    records = [FormerGuest(vmid=100, generation=0, deleted_s=0, has_backups=True)]
    for number in range(1, 300):
        new = FormerGuest(vmid=100 + number, generation=number, deleted_s=number)
        records = former_guests.with_deleted(records, new, ())
    assert len(records) == former_guests.RECENT_MAX + 1 and records[0].vmid == 100
