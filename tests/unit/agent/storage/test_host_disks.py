"""The state of disks and arrays, the problems that follow from it, and the plans that replace a disk or remove a pool."""

import json
import subprocess
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from agent.health import disk_checks, disk_rules
from agent.health.model import Severity
from agent.storage import arrays, host_disks, zfs_upkeep
from agent.storage.disk_setup import storages_on
from agent.storage.host_disks import HostDisk, Smart, parse_smart
from agent.storage.host_pools import HostPool
from agent.storage.mirror_plan import disk_states, partition_script, plan_replacement, system_arrays
from agent.storage.mounts import Mount
from agent.storage.zpool_status import Device
from kvorum.config import SectionConfig
from kvorum.errors import InvalidInput, Refused, Timeout

A, B, C = "/dev/sda", "/dev/sdb", "/dev/sdc"
DISKS = {path: HostDisk(path, 1, "ssd", "Model X", f"S-{path[-1]}", "", True, False, "") for path in (A, B, C)}


@pytest.fixture
def mirror(tmp_path, monkeypatch):
    """Lay out two arrays as the kernel does. Each argument is a disk's state in both, or a pair of states."""

    def make(action="idle", **states):
        for index in range(2):
            own = {disk: state if isinstance(state, str) else state[index] for disk, state in states.items()}
            md = tmp_path / f"block/md{index}/md"
            md.mkdir(parents=True)
            missing = max(2 - sum("in_sync" in state for state in own.values()), 0)
            values = {"level": "raid1", "degraded": missing, "sync_action": action, "sync_completed": "25 / 100"}
            for name, value in values.items():
                (md / name).write_text(f"{value}\n")
            for disk, state in own.items():
                partition, member = tmp_path / f"devices/{disk}/{disk}{index + 2}", md / f"dev-{disk}{index + 2}"
                partition.mkdir(parents=True)
                (partition / "partition").touch()
                member.mkdir()
                (member / "block").symlink_to(partition)
                (member / "state").write_text(f"{state}\n")
        return system_arrays(arrays.md_arrays(), "/dev/md0")

    monkeypatch.setattr(arrays, "SYSFS", tmp_path)
    return make


@pytest.mark.parametrize(
    ("states", "shown", "cause"),
    [
        ({"sdb": "in_sync"}, {A: "complete", B: "complete"}, ""),
        ({}, {A: "degraded"}, "a disk is missing. Still working: /dev/sda (Model X, serial S-a)"),
        ({"sdb": ("in_sync", "faulty")}, {A: "degraded", B: "failed"}, "/dev/sdb (Model X, serial S-b) has failed"),
        ({"sdb": "spare", "action": "recover"}, {A: "degraded", B: "rebuilding"}, "being rebuilt"),
    ],
)
def test_the_system_mirror_is_one_problem(mirror, states, shown, cause):
    found = mirror(sda="in_sync", **states)
    assert disk_states(found) == shown
    problems = list(disk_rules.of_md("n1", found, found, DISKS))
    assert [(one.id, cause in one.cause) for one in problems] == [("array-degraded/n1/system", True)] * bool(cause)
    assert len(list(disk_rules.of_md("n1", found, [], DISKS))) >= bool(cause)


@pytest.mark.parametrize(
    ("states", "old", "expected"),
    [
        ({}, "", (A, "", False)),
        ({"sdb": ("in_sync", "faulty")}, "", (A, B, False)),
        ({"sdb": "in_sync"}, A, (B, A, False)),
        ({"sdc": ("in_sync", "spare")}, "", (A, "", True)),
        ({"sdb": "in_sync"}, "", "no disk of the system mirror has failed"),
        ({"sdb": "faulty"}, A, "only working disk"),
        ({}, B, "not in the system mirror"),
        ({"sdc": "in_sync"}, "", "already in"),
        ({"sda": "faulty", "sdb": "in_sync", "sdc": "in_sync"}, A, (B, A, True)),
        ({"sdb": "faulty", "sdc": ("in_sync", "spare")}, "", (A, B, True)),
        ({"sdb": ("in_sync", "faulty"), "sdc": "spare"}, "", (A, B, True)),
        ({"sdb": "faulty", "sdc": "in_sync"}, "", (A, B, True)),
        ({"sdb": ("in_sync", "spare"), "action": "recover"}, "", "/dev/sdb is being rebuilt"),
        ({"sda": "faulty", "sdc": "in_sync"}, A, "already in"),
        ({"sdc": "in_sync"}, A, "already in"),
        ({"sdc": "faulty"}, "", "has failed"),
        ({"sda": ("in_sync", "faulty"), "sdb": ("faulty", "in_sync")}, "", "no disk holds all"),
    ],
)
def test_a_replacement_never_takes_out_the_last_copy(mirror, states, old, expected):
    found = mirror(**{"sda": "in_sync", **states})
    if isinstance(expected, str):
        with pytest.raises(Refused, match=expected):
            plan_replacement(found, C, old)
    else:
        plan = plan_replacement(found, C, old)
        assert (plan.source, plan.old, plan.is_resumed) == expected


def test_the_new_disk_gets_the_same_partitions_with_new_uuids(tmp_path):
    def partition(name, script, size):
        with (tmp_path / name).open("wb") as stream:
            stream.truncate(size)
        subprocess.run(["sfdisk", "-q", "--no-tell-kernel", tmp_path / name], input=script, text=True, check=True)
        return json.loads(subprocess.check_output(["sfdisk", "--json", tmp_path / name]))["partitiontable"]

    old = partition("old", "label: gpt\nsize=1MiB\nsize=4MiB, type=uefi\nsize=8MiB, type=lvm\n", 32 << 20)
    size = (14 << 20) + (21 << 10)
    new = partition("new", partition_script(old, C, size, 512), size)
    for before, after in zip(old["partitions"], new["partitions"], strict=True):
        assert {key for key in before if before[key] != after[key]} == {"node", "uuid"}
    for wrong, message in (((14 << 20, 512), "needs 147"), ((size, 4096), "sectors of 4096")):
        with pytest.raises(Refused, match=message):
            partition_script(old, C, *wrong)


@pytest.mark.parametrize(
    ("report", "expected"),
    [
        ({"smart_status": {"passed": False}}, [("disk-failing", Severity.error)]),
        ({"nvme_smart_health_information_log": {"percentage_used": 89}}, []),
        ({"nvme_smart_health_information_log": {"percentage_used": 104}}, [("disk-worn", Severity.error)]),
        ({"scsi_percentage_used_endurance_indicator": 90}, [("disk-worn", Severity.warning)]),
        (
            {"ata_smart_attributes": {"table": [{"name": "Wear_Leveling_Count", "value": 7}]}},
            [("disk-worn", Severity.warning)],
        ),
        ({"ata_smart_attributes": {"table": [{"name": "Spin_Up_Time", "value": 1}]}}, []),
    ],
)
def test_smart_problems_name_the_model_and_serial_number(report, expected):
    found = list(disk_rules.of_smart("n1", DISKS[A], parse_smart({"smartctl": {}, **report})))
    assert [(one.kind, one.severity) for one in found] == expected
    assert all("Model X, serial S-a" in one.cause and one.key == "n1/S-a" for one in found)
    assert parse_smart({"smartctl": {}}) == Smart()


async def test_a_failing_disk_that_does_not_answer_stays_a_problem_after_a_restart(monkeypatch):
    context = SimpleNamespace(require_identity=lambda: SimpleNamespace(name="n1"))
    monkeypatch.setattr(disk_checks.systemd, "is_booted", lambda: True)

    async def after_restart(previous, answer, disk=DISKS[A]):
        monkeypatch.setattr(host_disks, "list_disks", AsyncMock(return_value=[disk]))
        monkeypatch.setattr(host_disks, "smart_report", AsyncMock(side_effect=[answer]))
        return (await disk_checks.SmartCheck(context).run(previous)).findings

    failing = await after_restart([], Smart("FAILED"))
    assert [one.id for one in failing] == ["disk-failing/n1/S-a"]
    assert await after_restart(failing, Smart()) == failing
    assert await after_restart(failing, Timeout("smartctl")) == failing
    assert await after_restart(failing, Smart("PASSED")) == []
    assert await after_restart(failing, Smart(), replace(DISKS[A], serial="new")) == []


def test_a_second_lost_disk_makes_an_array_worse():
    array = arrays.MdArray("/dev/md7", "raid6", 1, ())
    first, second = (next(disk_rules.of_md("n1", [replace(array, missing=count)], [], {})) for count in (1, 2))
    assert second.rank > first.rank


def test_pools_report_their_failed_devices_and_their_usage():
    devices = [Device(A, "ONLINE", 0, 0, 2, ""), Device(B, "FAULTED", 9, 0, 0, "")]
    (degraded,) = disk_rules.of_zfs("n1", HostPool("zfs", "tank", health="DEGRADED"), devices, DISKS)
    assert "Failed: /dev/sdb (Model X, serial S-b)" in degraded.cause
    (damaged,) = disk_rules.of_zfs("n1", HostPool("zfs", "tank", health="ONLINE"), devices[:1], DISKS)
    assert (damaged.kind, "S-a" in damaged.cause) == ("array-errors", True)
    whole = arrays.Btrfs("id", "data", (A,), missing=0, errors=0)
    states = whole, replace(whole, missing=1), replace(whole, errors=1)
    assert [one.kind for state in states for one in disk_rules.of_btrfs("n1", state, DISKS)] == [
        "array-degraded",
        "array-errors",
    ]
    thin = HostPool("lvmthin", "data", 100, 79, volume_group="vg", metadata_size_bytes=100)
    states = thin, replace(thin, used_bytes=80), replace(thin, metadata_used_bytes=96)
    found = [one for state in states for one in disk_rules.of_thin_pool("n1", state, [A], DISKS)]
    assert [(one.severity, "S-a" in one.cause) for one in found] == [(Severity.warning, True), (Severity.error, True)]


def test_the_zfs_device_to_replace_is_named_or_the_only_failed_one():
    devices = [Device(name, "ONLINE", 0, 0, 0, "") for name in ("/dev/sda1", "/dev/nvme0n1p1", "/dev/nvme0n11")]
    assert [zfs_upkeep.select_device("tank", devices, old) for old in (A, "/dev/sda1", "/dev/nvme0n1")] == [0, 0, 1]
    assert zfs_upkeep.select_device("tank", [*devices, Device("123", "UNAVAIL", 0, 0, 0, "")], "") == 3
    for old in ("", B):
        with pytest.raises(InvalidInput, match="in pool tank"):
            zfs_upkeep.select_device("tank", devices, old)


def test_the_storages_on_a_pool_are_found():
    config = SectionConfig.parse(
        "zfspool: a\n\tpool tank/data\n\nzfspool: b\n\tpool tanker\n\nzfspool: c\n\tpool tank\n\tnodes n2\n\n"
        "dir: d\n\tpath /tank/backup\n\ndir: e\n\tpath /mnt/pve/e\n\nlvm: f\n\tvgname vg\n\n"
        "lvmthin: g\n\tvgname vg\n\tthinpool data\n"
    )
    pools = {
        HostPool("zfs", "tank"): "ad",
        HostPool("directory", "/mnt/pve/e"): "e",
        HostPool("lvm", "vg"): "fg",
        HostPool("lvmthin", "data", volume_group="vg"): "g",
        HostPool("lvmthin", "vg", volume_group="other"): "",
    }
    mounted = [Mount("tank", Path("/tank"), "zfs")]
    assert {pool: "".join(one.id for one in storages_on(pool, config, "n1", mounted)) for pool in pools} == pools
