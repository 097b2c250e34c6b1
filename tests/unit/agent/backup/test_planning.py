"""Schedules, retention, jobs.cfg and restore plans."""

import random
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest

from agent.access.authz.guest_options import HOST_ACCESS, Target
from agent.backup import jobs
from agent.backup.archives import Contents
from agent.backup.guest_config import plan_restore
from agent.backup.permissions import needs_of_plan
from agent.backup.prune import mark
from agent.backup.restore_test import isolate
from agent.guests.inventory import GuestKind
from kvorum.config import vzdump_conf
from kvorum.config.backup import JOB_OPTIONS, OPTIONS, check_jobs, normalised, parse_job, parse_options
from kvorum.config.calendar import parse_schedule
from kvorum.config.retention import select_kept
from kvorum.config.sections import SectionConfig
from kvorum.errors import InvalidInput

VM = "scsi0: lvm:vm-100-disk-0,size=1M\nmeta: ctime=1\nmemory: 64\n#qmdump#map:scsi0:drive-scsi0:lvm:raw:\n"
CT = "rootfs: local:100/vm-100-disk-0.raw,size=1G\nunprivileged: 1\narch: amd64\nostype: debian\n"


def plan(text):
    kind, disks = (GuestKind.vm, {"drive-scsi0": 1 << 20}) if text.startswith(VM) else (GuestKind.container, {})
    return plan_restore(Contents(kind, text.encode(), b"", disks), "", {}, None)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("21:00", "03-28 21:00"),
        ("*/5", "03-28 12:05"),
        ("mon..fri 8..17,22:0/15", "03-30 08:00"),
        ("sat *-1..7 15:00", "04-04 15:00"),
        ("monthly", "04-01 00:00"),
        ("2:30", "03-29 03:30"),
        ("13:00 UTC", "03-28 14:00"),
    ],
)
def test_next_run(text, expected):
    zone = ZoneInfo("Europe/Berlin")
    found = parse_schedule(text).next_after(datetime(2026, 3, 28, 12, tzinfo=zone).timestamp(), zone)
    assert f"{datetime.fromtimestamp(found, zone):%m-%d %R}" == expected


def test_random_schedules_are_refused_or_advance():
    rng = random.Random(1)
    for _ in range(2000):
        text = "".join(rng.choices([*"0139*/,:- ", "..", "mon", "utc"], k=rng.randrange(7)))
        try:
            found = parse_schedule(text).next_after(1e9)
        except InvalidInput:
            continue
        assert found is None or found > 1e9


def test_retention_keeps_the_newest_and_is_idempotent():
    rng, now = random.Random(2), datetime(2026, 1, 31, tzinfo=UTC)
    for _ in range(100):
        times = {now - timedelta(hours=rng.randrange(3000)) for _ in range(40)}
        rules = {f"keep-{one}": rng.randint(1, 4) for one in rng.sample(["last", "daily", "weekly", "monthly"], 2)}
        kept = select_kept(times, rules)
        assert max(times) in kept and len(kept) <= sum(rules.values()) and select_kept(kept, rules) == kept
    days = [now - timedelta(days=age) for age in range(30)]
    assert {one.day for one in select_kept(days, {"keep-daily": 2, "keep-weekly": 2})} == {31, 30, 25, 18}


def test_protected_and_renamed_backups_are_never_pruned():
    names = [
        "100-2026_01_01-00_00_00",
        "100-2026_01_02-00_00_00",
        "100-2026_01_03-00_00_00",
        "100-old",
        "101-2020_01_01-00_00_00",
    ]
    volumes = [
        SimpleNamespace(volid=f"a:backup/vzdump-qemu-{one}.vma", verification=None, is_protected="_03" in one)
        for one in names
    ]
    assert [*mark(volumes, {"keep-last": 1}, bool).values()] == ["remove", "keep", "protected", "renamed", "keep"]


def test_jobs_round_trip_and_report_errors_by_line():
    values = {"schedule": "sun 1:00", "all": "1", "exclude-path": "/a b\n*.log", "comment": "50 %: ä"}
    content = jobs.created(SectionConfig(), "j", values).to_bytes()
    assert parse_job(SectionConfig.load(content).find("j")) == values
    assert "all" not in jobs.updated(SectionConfig.load(content), "j", {"vmid": "100"}, ()).find("j")
    (problem,) = check_jobs(b"vzdump: j\n\tall 1\n\tshedule 1:00\n", "jobs.cfg")
    assert str(problem).startswith("jobs.cfg:3:") and "'schedule'" in str(problem)


async def test_only_jobs_with_repeat_missed_catch_up_after_a_restart(tmp_path):
    content = "".join(f"vzdump: j{flag}\n\tall 1\n\tschedule 1:00 UTC\n\trepeat-missed {flag}\n\n" for flag in "01")
    started = []

    async def get(path, **options):
        return SimpleNamespace(content=content.encode() if path == "jobs.cfg" else b"", version=1)

    async def start(due):
        started.append((due.job, due.time_s, due.is_missed))

    host = SimpleNamespace(store=SimpleNamespace(get=get), node=lambda: "n1")
    for now in (1000, 3605, 3615, 500_000, 500_010):
        await jobs.Scheduler(host, tmp_path / "state", start).tick(now)
    assert started == [("j0", 3600, False), ("j1", 3600, False), ("j0", 90_000, True), ("j1", 500_000, False)]


@pytest.mark.parametrize(
    "text",
    [
        *(
            VM + line
            for line in (
                "args: -S",
                "ide2: /srv/x,media=cdrom",
                "serial0: /dev/ttyS9",
                "hookscript: a:snippets/b",
                "hostpci0: 01:00",
                "unknown: 1",
            )
        ),
        *(CT + line for line in ("lxc.idmap: u 0 0 1", "mp0: /srv,mp=/a", "dev0: /dev/sdz")),
        CT.replace("unprivileged: 1", ""),
    ],
)
def test_host_settings_need_host_access(text):
    assert HOST_ACCESS in [need for _, need in needs_of_plan(plan(text), Target(plan(text).kind, 200), None)]


@pytest.mark.parametrize("text", [VM, CT])
def test_ordinary_settings_need_only_space(text):
    assert {need.privileges for _, need in needs_of_plan(plan(text), Target(plan(text).kind, 200), None)} == {
        ("Datastore.AllocateSpace",)
    }


def test_other_guests_volumes_are_never_attached():
    other = "local:999/vm-999-disk-0.raw"
    config = plan(
        f"{VM}scsi1: {other}\nide0: {other},media=cdrom\nunused0: {other}\nvmstate: {other}\n[PENDING]\nsata0: {other}\n"
    ).config
    assert "999" not in config.render()


def test_mount_points_stay_inside_the_container():
    with pytest.raises(InvalidInput, match="mount point"):
        plan(f"{CT}mp0: local:100/vm-100-disk-1.raw,mp=/../x,backup=1\n")


async def test_a_test_copy_has_no_network_or_host_resources():
    found = await isolate(plan(f"{CT}net0: name=eth0\nmp0: /srv,mp=/a\nlxc.net.1.type: none\nonboot: 1\n"))
    assert set(found.config) == {"rootfs", "unprivileged", "arch", "ostype", "tags"}


def test_vzdump_conf_reports_each_line_that_is_not_applied():
    text = (
        b"# defaults\r\nstorage: nas\r\nexclude-path: /a '/b c'\nexclude-path: *.log\nprotected: yes\n"
        b"dumpdir: /x\ncompres: zstd\nall: 1\nmode: fast\nbwlimit 5\nexclude-path: 'open\nexclude-path: /d # cache\n"
    )
    options, problems = vzdump_conf.parse(text, "vzdump.conf")
    assert options == {"storage": "nas", "exclude-path": "/a\n/b c\n*.log", "protected": "1"}
    assert [(one.line, one.is_warning) for one in problems] == [(line, line < 9) for line in range(6, 13)]
    assert "did you mean 'compress'" in problems[1].cause


def test_random_vzdump_conf_files_yield_only_valid_options():
    rng = random.Random(1)
    words = [*vzdump_conf.DEFAULTABLE, *(": ",) * 20, *("\n",) * 20, *"01/'\\\0#= ", "zstd", "keep-last", "{{"]
    for _ in range(2000):
        options, _ = vzdump_conf.parse("".join(rng.choices(words, k=rng.randrange(12))).encode(), "")
        assert parse_options({**options, "all": "1"}).keys() <= {*options, "all"}


def test_refused_options_name_their_replacement():
    assert parse_options({"all": "1", "stop": "0"}).flag("all")
    with pytest.raises(InvalidInput, match=r"maxfiles=3 is not supported.*prune-backups"):
        parse_options({"all": "1", "maxfiles": "3"})


def test_the_released_option_descriptions_keep_their_form():
    assert (OPTIONS["all"].type, OPTIONS["ionice"].maximum, OPTIONS["script"].is_restricted) == (bool, 8, True)
    assert [normalised(JOB_OPTIONS[key], value) for key, value in (("all", "yes"), ("zstd", "04"))] == ["1", "4"]
    for key, value in (("ionice", "9"), ("mode", "fast"), ("schedule", "25:00")):
        with pytest.raises(InvalidInput):
            normalised(JOB_OPTIONS[key], value)


def test_a_repeated_job_key_is_reported_unless_it_is_a_list():
    content = b"vzdump: a\n\tschedule daily\n\tvmid 100\n\tvmid 101\n\texclude-path /a\n\texclude-path /b\n"
    assert [str(one) for one in check_jobs(content, "jobs.cfg")] == ["jobs.cfg:3: 'vmid' is overridden by line 4"]
