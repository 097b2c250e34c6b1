"""Data directories written by earlier releases open completely. `record.py` creates them."""

import json
import sqlite3
import subprocess
from contextlib import closing
from fnmatch import fnmatch
from functools import partial

import msgspec
import pytest
from upgrade.release import DATA, RELEASES, lost, since

from agent.access import cache
from agent.access.authz.permissions import may
from agent.backup import results, verifications
from agent.doctor.config_files import CHECKERS, check_file
from agent.guests.quotas.pools import Ledger
from agent.health import acknowledgements
from agent.metrics.archive import Archive
from agent.metrics.series import RESOLUTIONS
from agent.realm_sync import state as realm_sync
from agent.storage.trash_records import TrashEntry
from agent.tasks.files import TaskFiles
from agent.update import plan
from clusterfs.offline import database
from clusterfs.state.tree import File, join, walk
from ha.status import parse_lrm_status, parse_manager_status
from kvorum import audit, cluster_links
from kvorum.node import load_identity


@pytest.fixture(scope="module", params=RELEASES, ids=str)
def data(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("released")
    archive = DATA / f"{request.param}.tar.xz"
    subprocess.run(["tar", "xf", archive], cwd=directory, check=True)
    return directory


def files_of(loaded):
    return {join(parts): node for parts, node in walk(loaded.state.root) if isinstance(node, File)}


def test_the_journal_and_the_snapshot_give_the_recorded_state(data):
    expected = json.loads((data / "expected.json").read_text())
    replayed, restored = database.load(data / "clusterfs"), database.load(data / "with-snapshot")
    assert (replayed.snapshot_index, replayed.index) == (0, expected["index"])
    assert restored.snapshot_index == expected["index"]
    assert {path: [file.version, file.content.hex()] for path, file in files_of(replayed).items()} == expected["files"]
    # The release computed the snapshot, so this also compares history, leases and members with its results.
    assert database.digest(replayed.state) == database.digest(restored.state)
    assert load_identity(data / "node.json").uid == replayed.uid


def test_the_stored_files_keep_their_meaning(data):
    files = {path: file.content for path, file in files_of(database.load(data / "clusterfs")).items()}
    for path in (
        "storage.cfg",
        "user.cfg",
        "ha/resources.cfg",
        "ha/settings.cfg",
        "nodes/n1/qemu-server/100.conf",
        "nodes/n1/lxc/101.conf",
    ):
        assert check_file(files[path], path) == []
    access = cache.read({path: files.get(path, b"") for path in cache.FILES})
    assert may(access.acl_index, "alice@pve", ["VM.PowerMgmt"], "/vms/100", now=0)
    assert "alice" in access.hashes and "alice@pve!ci" in access.tokens
    assert parse_manager_status(files["ha/manager_status"]).service_status["vm:102"].node == "n1"
    assert parse_lrm_status(files["nodes/n1/lrm_status"], "").tracked == ("vm:102",)


def test_tasks_and_the_audit_log_are_readable(data):
    tasks = TaskFiles(data / "tasks")
    records = list(tasks.load_all())
    assert sorted(record.id.type for record in records) == ["qmcreate", "qmcreate", "qmstart", "vzcreate"]
    assert all(tasks.lines(record.upid) for record in records)
    lines = (data / "audit/audit.log").read_bytes().splitlines()
    last, broken = audit.verify(lines)
    assert broken is None and last.render().strip() == lines[-1]


def test_metrics_are_readable(data):
    with closing(sqlite3.connect(data / "graphs.sqlite")) as file:
        chunks = file.execute("SELECT step, start, series FROM chunk").fetchall()
    assert chunks
    for seconds, start, series in chunks:
        step = next(step for step in RESOLUTIONS if step.seconds == seconds)
        assert Archive(data / "graphs.sqlite").read(series, step, since_s=start, until_s=start + step.chunk_s)


def recorded_files(release, directory):
    store = "n1/disk/var/lib/kvorum/clusterfs"
    subprocess.run(["tar", "xf", DATA / f"{release}-cluster.tar.xz", store], cwd=directory, check=True)
    # The nodes were killed, so the last entries may not be marked as committed.
    return files_of(database.load(directory / store, everything=True))


@pytest.mark.parametrize("release", since("0.2.0"), ids=str)
def test_the_config_files_of_a_recorded_cluster_are_valid(release, tmp_path):
    """`test_released_cluster.py` boots this cluster and uses them."""
    files = recorded_files(release, tmp_path)
    known = {path for path in files if any(fnmatch(path, pattern) for pattern in CHECKERS)}
    assert {"jobs.cfg", "replication.cfg", "sdn/zones.cfg", "firewall/101.fw", "nodes/n1/lxc/101.conf"} <= known
    assert [problem for path in known for problem in check_file(files[path].content, path)] == []


@pytest.mark.parametrize("release", since("0.3.0"), ids=str)
def test_the_json_files_of_a_recorded_cluster_are_read_without_loss(release, tmp_path):
    """Most of these readers take an unreadable file for an empty one. `test_released_state.py` uses the data."""
    readers = {
        "priv/trash/*": partial(msgspec.json.decode, type=TrashEntry),
        "quota-ledgers/*": Ledger.load,
        "links.json": cluster_links.parse,
        "health-acknowledgements.json": lambda content: {"version": 1, "problems": acknowledgements.parse(content)},
        "backup-results/verified/*": partial(msgspec.json.decode, type=verifications.Results),
        "backup-results/jobs/*": results.decode,
        "backup-results/guests/*": results.decode,
        "realm-sync/*": realm_sync.decode,
        "update.json": plan.parse,
    }
    files = recorded_files(release, tmp_path)
    for pattern, read in readers.items():
        contents = [file.content for path, file in files.items() if fnmatch(path, pattern)]
        assert contents, pattern
        for content in contents:
            assert lost(json.loads(content), json.loads(msgspec.json.encode(read(content)))) == [], pattern
