import random
import time

import pytest

from agent.guests.delete import delete_guest
from agent.guests.power import start_guest
from agent.guests.update import update_guest
from agent.hypervisors.driver import RunState
from agent.snapshots.create import SnapshotSpec, create_snapshot
from agent.snapshots.delete import delete_snapshot
from agent.snapshots.maintenance import Maintenance
from agent.snapshots.rollback import rollback_snapshot
from agent.snapshots.schedule import Schedule, scheduled_name
from agent.tasks.runner import TaskRunner
from kvorum.config import GuestConfig, snapshots
from kvorum.errors import InvalidInput, KvorumError, Locked, Refused

from support.guest_node import DISKS, GuestNode


@pytest.mark.parametrize("seed", range(5))
def test_the_tree_matches_a_model(seed):
    rng, raw = random.Random(seed), "lxc.idmap: u 0 1 2\nlxc.idmap: g 0 1 2"
    config, parents, values = GuestConfig.parse(f"#notes\n{raw}"), {"": None}, {}
    for step in range(60):
        action = rng.choice("ccdr") if values else "c"
        name = f"s{step}" if action == "c" else rng.choice(list(values))
        if action == "c":
            config = snapshots.committed(snapshots.prepared(config.set("cores", str(step)), name, "a\nb", {}), name)
            parents[name], parents[""], values[name] = parents[""], name, str(step)
        elif action == "d":
            config, above, _ = snapshots.removed(config, name), parents.pop(name), values.pop(name)
            parents = {child: above if parent == name else parent for child, parent in parents.items()}
        else:
            config, parents[""] = snapshots.rolled_back(snapshots.marked(config, name, "rollback"), name), name
            assert config["cores"] == values[name]
        config = GuestConfig.parse(config.render())
        assert {"": config.get("parent"), **{one.name: one.get("parent") for one in config.sections}} == parents
        assert config.render().count(raw) == len(parents)
        assert (config.description, config.get("lock"), snapshots.unfinished(config)) == ("notes", None, {})


@pytest.mark.parametrize("name", ["", "a", "1st", "current", "Pending", "a b", "../x", "x" * 41, "special:x"])
def test_invalid_names_are_refused(name):
    with pytest.raises(InvalidInput):
        snapshots.check_new_name(GuestConfig(), name)


async def test_rollback_keeps_newer_disks_and_protection(tmp_path):
    node = GuestNode(tmp_path)
    await node.run(create_snapshot, 100, SnapshotSpec("one"))
    await node.run(update_guest, 100, {"scsi2": "local:0.001,format=raw", "protection": "1"}, ["scsi1"])
    await node.run(rollback_snapshot, 100, "one")
    assert list(node.config().numbered("unused").values()) == ["local:100/vm-100-disk-2.raw"]
    assert (list(node.config().numbered("scsi")), node.config()["protection"]) == ([0, 1], "1")


async def test_a_disk_that_only_a_snapshot_has_becomes_unused(tmp_path):
    node = GuestNode(tmp_path)
    await node.run(create_snapshot, 100, SnapshotSpec("one"))
    await node.run(update_guest, 100, {}, ["scsi1"], erase=True)
    await node.run(delete_snapshot, 100, "one")
    assert await node.storages.exists(node.config()["unused0"])


async def test_deleting_a_guest_frees_its_snapshots_and_ram(tmp_path):
    node = GuestNode(tmp_path)
    node.driver.states[100] = RunState.paused
    await node.run(create_snapshot, 100, SnapshotSpec("one", with_ram=True))
    assert node.driver.states.pop(100) is RunState.paused
    await node.run(delete_guest, 100)
    assert node.files() == set()


async def test_a_snapshot_needs_free_space(tmp_path):
    node = GuestNode(tmp_path)
    node.driver.states[100], node.driver.memory_state_bytes = RunState.running, lambda guest: 1 << 60
    with pytest.raises(Refused, match=r"storage local has \d+ MiB free"):
        await node.run(create_snapshot, 100, SnapshotSpec("one", with_ram=True))
    assert (node.config().render(), node.driver.calls) == (DISKS, [])


async def test_a_rollback_that_cannot_work_leaves_the_guest_running(tmp_path):
    node = GuestNode(tmp_path)
    await node.run(create_snapshot, 100, SnapshotSpec("one"))
    await node.storages.delete_snapshot(node.config()["scsi1"], "one")
    node.driver.states[100] = RunState.running
    with pytest.raises(KvorumError, match="one"):
        await node.run(rollback_snapshot, 100, "one")
    assert (node.driver.calls, node.config().get("lock")) == ([], None)


async def test_a_partial_rollback_blocks_the_start_even_without_its_lock(tmp_path):
    with pytest.raises(Locked, match="rollback"):
        await GuestNode(tmp_path, f"{DISKS}[one]\nsnapstate: rollback\n").run(start_guest, 100)


def test_retention_keeps_the_first_snapshot_of_each_period_and_all_manual_ones():
    config = GuestConfig.parse("autosnapshot: hourly=2,daily=3\n[auto-mine]\nsnaptime: 1\n")
    schedule = Schedule.of(config)
    for now in range(0, 5 * 86400, 1800):
        if schedule.is_due(config, now):
            config = config.with_section(scheduled_name(now), {"snaptime": str(now), "scheduled": "1"})
        for name in schedule.expired(config):
            config = snapshots.removed(config, name)
    assert config.snapshots == (
        "auto-mine",
        *(f"auto-1970010{at}0000" for at in ("3-00", "4-00", "5-00", "5-22", "5-23")),
    )
    with pytest.raises(InvalidInput, match="did you mean 'daily'"):
        Schedule.of(config.set("autosnapshot", "hourly=2,dayly=3"))


async def test_a_due_schedule_takes_one_snapshot_and_prunes(tmp_path):
    node = GuestNode(tmp_path / "data", f"autosnapshot: daily=1\n{DISKS}[old]\nsnaptime: 1\nscheduled: 1\n")
    tasks = TaskRunner("n1", tmp_path / "tasks")
    maintenance = Maintenance(node.host, tasks)
    await maintenance.check(int(time.time()))
    await maintenance.check(int(time.time()))
    assert (await tasks.wait(tasks.newest_first()[0].upid, timeout_s=30)).exit_status == "OK"
    (section,) = node.config().sections
    await maintenance.check(int(section["snaptime"]))
    assert (section.name[:5], len(tasks.newest_first())) == ("auto-", 1)


async def test_snapshots_do_not_need_the_storage_of_an_iso(tmp_path):
    node, path = GuestNode(tmp_path), "nodes/n1/qemu-server/100.conf"
    node.store._put(path, f"{node.store.text(path)}ide3: gone:iso/a.iso,media=cdrom\n".encode(), placed=True)
    node.driver.states[100] = RunState.running
    await node.run(create_snapshot, 100, SnapshotSpec("one", with_ram=True))
    assert [one.name for one in node.config().sections] == ["one"]
    await node.run(delete_snapshot, 100, "one")
    assert not node.config().sections


@pytest.mark.parametrize("option", ["ro=1", "snapshot=1"])
async def test_a_snapshot_in_a_read_only_image_stays_whole_while_the_vm_runs(tmp_path, option):
    node = GuestNode(tmp_path)
    await node.run(update_guest, 100, {"scsi2": f"local:0.001,format=qcow2,{option}"}, [])
    await node.run(create_snapshot, 100, SnapshotSpec("one"))
    node.driver.states[100], before = RunState.running, (node.config().render(), node.files())
    with pytest.raises(Refused, match="has opened scsi2 read-only"):
        await node.run(delete_snapshot, 100, "one")
    assert (node.config().render(), node.files()) == before
