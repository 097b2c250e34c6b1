"""Which retention applies, and which backups it keeps."""

import random
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from agent.backup.defaults import Defaults
from agent.backup.prune import mark, remove
from agent.backup.verifications import Suspicion
from agent.storage import Storages
from agent.storage.driver import Verification
from kvorum.config.backup import BackupOptions
from kvorum.config.retention import select_kept
from kvorum.errors import Refused

from support.guest_fakes import FakeHandle, FakeStore, fake_host


@pytest.mark.parametrize(
    ("job", "storage", "conf", "expected"),
    [
        ("keep-last=1", "keep-last=2", "keep-last=3", "keep-last=1"),
        ("", "keep-last=30", "keep-last=1", "keep-last=30"),
        ("", "keep-all=1", "keep-last=1", "keep-all=1"),
        ("", "", "keep-last=3", "keep-last=3"),
        ("", "", "", "keep-all=1"),
    ],
)
def test_the_job_overrides_the_storage_which_overrides_vzdump_conf(job, storage, conf, expected):
    storages = Storages.parse("dir: nas\n\tpath /x\n\tcontent backup\n" + (storage and f"\tprune-backups {storage}\n"))
    defaults = Defaults(BackupOptions({"storage": "nas", "prune-backups": conf}))
    assert defaults.retention({"prune-backups": job}, storages) == expected


def test_excluded_paths_of_a_job_add_to_those_of_vzdump_conf():
    defaults = Defaults(BackupOptions({"exclude-path": "/a\n/b"}))
    assert defaults.under({"exclude-path": "/c"})["exclude-path"] == "/a\n/b\n/c"
    assert defaults.under({})["exclude-path"] == "/a\n/b"


def test_a_backup_that_one_rule_passes_over_is_eligible_for_the_next():
    # Both days are in one week, which the daily rule already covers.
    times = {datetime(2026, 3, 31, 21, tzinfo=UTC), datetime(2026, 4, 1, 21, tzinfo=UTC)}
    assert select_kept(times, {"keep-daily": 1, "keep-weekly": 1, "keep-monthly": 1}) == times


def test_damaged_and_suspect_backups_never_displace_good_ones():
    rng = random.Random(46)
    results = [None, Verification(True, ""), Verification(False, ""), Suspicion(False, "")]
    for _ in range(200):
        names = [
            f"a:backup/vzdump-qemu-100-2024_01_{day:02}-00_00_00.vma" for day in sorted(rng.sample(range(1, 29), 8))
        ]
        backups = [SimpleNamespace(volid=name, is_protected=False, verification=rng.choice(results)) for name in names]
        rules = {"keep-last": rng.randint(1, 3), "keep-weekly": rng.randint(0, 2)}
        good = [one for one in backups if one.verification in results[:2]]
        marks = mark(backups, rules, bool)
        assert mark(good, rules, bool).items() <= marks.items()
        for one in (one for one in backups if marks[one.volid] == "remove"):
            assert one.verification != results[3] and any(other.volid > one.volid for other in good)


@pytest.mark.parametrize("stem", ["qemu-100-before-upgrade", "qemu-web", "qemu-0100", "qemu-100.old"])
def test_renamed_backups_form_no_group(stem):
    names = [f"a:backup/vzdump-{stem}-2024_01_0{day}-00_00_00.vma" for day in "12"]
    marks = mark(
        [SimpleNamespace(volid=name, is_protected=False, verification=None) for name in names], {"keep-last": 1}, bool
    )
    assert marks == dict.fromkeys(names, "renamed")


def test_a_backup_from_the_future_displaces_none():
    names = [f"a:backup/vzdump-qemu-100-{year}_01_01-00_00_00.vma" for year in (2023, 2024, 2999)]
    marks = mark(
        [SimpleNamespace(volid=name, is_protected=False, verification=None) for name in names], {"keep-last": 1}, bool
    )
    assert [*marks.values()] == ["remove", "keep", "keep"]


async def test_no_backup_is_removed_by_a_clock_that_is_in_doubt(monkeypatch):
    monkeypatch.setattr("clusterfs.cluster_time.is_clock_trusted", lambda: False)
    with pytest.raises(Refused, match="clock"):
        await remove(fake_host(FakeStore()), FakeHandle(), "local", {"local:backup/a.vma": "remove"})
