"""The decisions and formats of incremental backups."""

import json
import random
from array import array
from pathlib import Path, PurePosixPath
from types import SimpleNamespace

import msgspec
import pytest

from agent.backup.copies import plan_copy
from agent.backup.incremental import image_server, layout, planning, segments
from agent.backup.incremental.container import Volume, exclude_patterns
from agent.backup.incremental.segments import HOLE, SEGMENT_BYTES
from agent.backup.servers import serving
from agent.backup.storage_jobs import runners
from agent.backup.vm_files.appliance import place_of
from agent.guests.disk_config import parse_disk
from agent.host.commands import run
from agent.hypervisors.capabilities import BITMAP_GRANULARITY
from agent.storage.driver import VolumeInfo
from kvorum.config.backup import check_jobs
from kvorum.errors import CommandFailed, InvalidInput, Unsupported

DAY = 86_400
NOW = 1000 * DAY
BEFORE = layout.Disk(100, "a:1", NOW - DAY)


def test_one_flag_of_a_bitmap_is_one_segment():
    assert SEGMENT_BYTES == BITMAP_GRANULARITY


@pytest.mark.parametrize(
    ("disk", "before", "token", "reason"),
    [
        ((100, "a:1", "", {"t"}), BEFORE, "t", ""),
        ((100, "b:1", "", {"t", "u"}), BEFORE, "t", ""),
        ((100, "a:1", "shared", {"t"}), BEFORE, "t", "shared"),
        ((100, "a:1", "", ()), None, None, "no earlier"),
        ((100, "a:1", "", {"u"}), BEFORE, "t", "not in this repository"),
        ((100, "a:1", "", {"t"}), None, "t", "not in the previous"),
        ((200, "a:1", "", {"t"}), BEFORE, "t", "resized"),
        ((100, "b:1", "", ()), BEFORE, "t", "moved"),
        ((100, "a:1", "", ()), BEFORE, "t", "restart"),
        ((100, "a:1", "", ()), BEFORE, "", "restart"),
        ((100, "a:1", "", {"t"}), layout.Disk(100, "a:1", NOW - 30 * DAY + 60), "t", "full-read-days"),
        ((100, "a:1", "", {"t"}), layout.Disk(100, "a:1", NOW + 9 * DAY), "t", "full-read-days"),
    ],
)
def test_a_full_read_has_a_reason(disk, before, token, reason):
    found = planning.why_full(planning.DiskState(*disk), before, token, now_s=NOW, days=30)
    assert reason in found and bool(found) == bool(reason)


@pytest.mark.parametrize(
    ("value", "is_tracked"),
    [
        ("aa:vm-100-disk-0", True),
        ("aa:vm-100-disk-0,shared=1", False),
        ("aa:vm-101-disk-0", False),
        ("/dev/sdb", False),
    ],
)
def test_only_a_disk_that_nothing_else_writes_is_tracked(value, is_tracked):
    assert bool(planning.why_untracked(parse_disk("scsi0", value), 100)) != is_tracked


def test_the_parent_is_the_newest_backup_with_a_bitmap():
    assert [planning.choose_parent("abc", tracked) for tracked in ("ab", "", "x")] == [1, 2, 2]
    assert planning.choose_parent([], "a") is None


@pytest.mark.parametrize("seed", range(20))
def test_exactly_the_dirty_segments_get_the_new_time(seed):
    rng = random.Random(seed)
    old = [rng.choice([HOLE, 5, 6]) for _ in range(rng.randint(1, 50))]
    dirty, size = bytes(rng.getrandbits(1) for _ in old), len(old) * SEGMENT_BYTES - rng.randrange(SEGMENT_BYTES)
    new = planning.next_map(segments.encode_map(array("I", old)), dirty, size, 7)
    assert [*new] == [7 if flag else time for time, flag in zip(old, dirty, strict=True)]
    assert planning.unchanged_segments({"d": new}, 7) == [
        ("d", n) for n, time in enumerate(old) if time and not dirty[n]
    ]
    assert [*planning.next_map(None, b"", size, 7)] == [7] * len(old)


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"version": 2}, Unsupported),
        ({"disks": {"../x": {"size": 1}}}, InvalidInput),
        ({"disks": {"d": {"size": SEGMENT_BYTES + 1}}}, InvalidInput),
        ({"volumes": {"mp0": "a/../.."}}, InvalidInput),
        ({"time": "now"}, InvalidInput),
    ],
)
def test_an_invalid_manifest_is_refused(changes, error):
    def parse(**more):
        manifest = {"version": 1, "time": 1, "disks": {"d": {"size": 1}}, **more}
        return layout.parse_manifest({layout.MANIFEST: msgspec.json.encode(manifest), "d.map": bytes(4)})

    assert parse().disks["d"].size == 1
    with pytest.raises(error):
        parse(**changes)


async def test_qemu_reads_the_segments_and_holes_of_a_snapshot(tmp_path):
    rng = random.Random(1)
    parts = {0: rng.randbytes(SEGMENT_BYTES), 2: rng.randbytes(SEGMENT_BYTES), 3: rng.randbytes(512)}
    for number, data in parts.items():
        (path := tmp_path / segments.segment_path("d", number)).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
    (tmp_path / "d.map").write_bytes(segments.encode_map(array("I", [5, HOLE, 5, 6])))
    sizes = {"d": 3 * SEGMENT_BYTES + 512}
    here = str(tmp_path)
    stage = image_server.stage(f"{here}/nbd", 0, snapshot=here, config=here, sizes=sizes, on_line=lambda _: False)
    async with serving(stage) as server:
        assert (tmp_path / "nbd").stat().st_mode & 0o777 == 0o600
        source = f"nbd+unix:///d?socket={tmp_path}/nbd"
        convert = ["qemu-img", "convert", "-f", "raw", source, tmp_path / "copy"]
        await run(convert, timeout_s=60)
        assert (tmp_path / "copy").read_bytes() == parts[0] + bytes(SEGMENT_BYTES) + parts[2] + parts[3]
        extents = json.loads((await run(["qemu-img", "map", "--output=json", "-f", "raw", source], timeout_s=60)).text)
        assert [extent["start"] for extent in extents if extent["zero"]] == [SEGMENT_BYTES]
        path.write_bytes(b"short")
        with pytest.raises(CommandFailed, match="truncated"):
            await server.guard(run(convert, timeout_s=60))


def test_excluded_paths_stay_inside_the_volumes():
    volumes = [Volume("rootfs", PurePosixPath(), Path()), Volume("mp0", PurePosixPath("srv"), Path())]
    found = set(exclude_patterns(Path("/t[1]"), volumes, ["/srv/[!a]*", "config"]))
    assert {r"/t\[1]/volumes/mp0/[^a]*", r"/t\[1]/volumes/rootfs/srv", r"/t\[1]/volumes/*/**/config"} <= found


@pytest.mark.parametrize(
    ("device", "place"),
    [
        (b"/dev/sdb12", (b"virtio0", b"part12")),
        (b"/dev/sda", (b"scsi0", b"disk")),
        (b"/dev/pve/root", (b"lvm", b"pve", b"root")),
        (b"/dev/md127", (b"raid", b"md127")),
        (b"btrfsvol:/dev/sda2/@home", None),
    ],
)
def test_file_systems_are_named_by_their_disks(device, place):
    assert place_of(device, {b"/dev/sda": b"scsi0", b"/dev/sdb": b"virtio0"}) == place


def test_a_copy_skips_what_the_target_would_prune():
    def volumes(storage, *days, **more):
        names = (f"{storage}:backup/vzdump-qemu-100-2026_01_0{day}-00_00_00.vma" for day in days)
        return [VolumeInfo(name, "backup", "", 0, 0, **more) for name in names]

    source = [*volumes("aa", 1, is_protected=True), *volumes("aa", 2, 3, 4)]
    assert [name[-15:-13] for name in plan_copy(source, volumes("bb", 4), {"keep-last": 2}, bool, "bb")] == ["01", "03"]
    assert len(plan_copy(source, [], {}, bool, "bb")) == 4 and not plan_copy(source, [], {}, lambda _: False, "bb")


@pytest.mark.parametrize(
    ("is_shared", "nodes", "node", "expected"),
    [(True, (), "", ["n2"]), (False, (), "", ["n2", "n3"]), (True, ("n3",), "", ["n3"]), (True, (), "n1", [])],
)
def test_a_job_runs_once_for_each_repository(is_shared, nodes, node, expected):
    storages = [SimpleNamespace(is_shared=is_shared, nodes=()), SimpleNamespace(is_shared=True, nodes=nodes)]
    assert runners(storages, node, {"n1": False, "n2": True, "n3": True}) == expected


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("verify: v\n\tschedule daily\n\tstorage aa\n\toutdated-after 7\n", ""),
        ("copy: c\n\tschedule daily\n\tstorage aa\n\ttarget bb\n\tvmid 100,101\n", ""),
        ("verify: v\n\tschedule daily\n", "needs 'storage'"),
        ("verify: v\n\tschedule daily\n\tstorage aa\n\tmode stop\n", "unknown"),
        ("copy: c\n\tschedule daily\n\tstorage aa\n\ttarget aa\n", "another storage"),
    ],
)
def test_verification_and_copy_jobs_are_checked(text, problem):
    found = "".join(map(str, check_jobs(text.encode(), "jobs.cfg")))
    assert problem in found and bool(found) == bool(problem)
