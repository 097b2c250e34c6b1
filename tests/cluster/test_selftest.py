"""`kvorum selftest` in a real cluster."""

import contextlib
import json
import signal
import subprocess

import pytest

from kvorum.errors import KvorumError, Locked, Refused
from kvorum.v1.guest_pb2 import GUEST_KIND_VM
from kvorum.v1.task_pb2 import TASK_STATE_RUNNING

from cluster.guest_lab import beats, client_of, cluster_lab, micro, until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(420)]

ONE_VM = ("--node", "n1", "--storage", "local", "--backup-storage", "local", "--type", "vm")


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("self", 3) as lab:
        with client_of(lab.node("n1")) as client:
            client.ha.set_profile("patient")
        yield lab


@pytest.fixture
def client(lab):
    with client_of(lab.node("n1")) as client:
        yield client


def selftest(node, *arguments):
    """Return the exit code, the report and its checks by name, node and storage."""
    done = node.run(["kvorum", "selftest", *arguments, "-o", "json"], is_checked=False, timeout_s=400)
    print(done.stderr)
    report = json.loads(done.stdout)
    return done.returncode, report, {(one["name"], one["node"], one["storage"]): one for one in report["checks"]}


def remains(lab):
    """Return the test's guests, volumes, backups and images that exist."""
    roots = [lab.shared, *(node.layout.disk / "var/lib/vz" for node in lab.nodes)]
    files = [path for root in roots for path in root.rglob("*") if "selftest" in path.name or "-998" in path.name]
    with client_of(lab.nodes[0]) as client:
        guests = [guest.vmid for guest in client.guests.list().guests if guest.vmid > 1000]
        return files + guests + json.loads(client.store.get("selftest.json", linearizable=True).content)


def wait_for_log(client, text):
    def has_line():
        tasks = [task for task in running_tests(client) if task.state == TASK_STATE_RUNNING]
        return any(text in "".join(client.tasks.log(task.upid)) for task in tasks)

    until(has_line, text, max_wait_s=180)


def running_tests(client):
    return client.tasks.list(types=["selftest"], running_only=True)


def test_a_single_node_passes_what_it_can_and_reports_the_rest():
    with cluster_lab("alone", 1) as lab:
        code, report, checks = selftest(lab.node("n1"), "--storage", "local", "--backup-storage", "local")
        assert (code, report["result"]) == (0, "incomplete")
        for kind in ("vm", "ct"):
            for step in ("start", "backup", "restore", "snapshot"):
                assert checks[f"{kind} {step}", "n1", "local"]["status"] == "passed"
        assert checks["vm migration", "n1", "local"]["status"] == "skipped"
        with client_of(lab.node("n1")) as client:
            has_kvm = client.cluster.nodes()[0].acceleration == "kvm"
        assert checks["kvm", "n1", ""]["status"] == ("passed" if has_kvm else "warning")
        assert not remains(lab)


@pytest.mark.soak
def test_migrations_pass_and_a_users_guest_and_backups_are_untouched(lab, client):
    client.tasks.wait(client.guests.create(100, GUEST_KIND_VM, micro("local"), node="n1", start=True))
    for _ in range(2):
        client.tasks.wait(client.backups.create({"vmid": "100", "storage": "local"}))
    client.store.write("vzdump.conf", b"prune-backups: keep-last=1\nprotected: 1\nscript: /bin/false\n")

    def users_state():
        backups = [one.volid for one in client.volumes.list("local", content="backup")]
        return client.guests.get(100).version, {boot for boot, _ in beats(client, 100)}, backups

    before = users_state()
    code, _, checks = selftest(
        lab.node("n2"),
        "--node",
        "n1",
        "--node",
        "n2",
        "--type",
        "vm",
        "--storage",
        "shared",
        "--backup-storage",
        "local",
    )
    assert code == 0
    for node in ("n1", "n2"):
        migration = checks["vm migration", node, "shared"]
        assert migration["status"] == "passed" and f"{migration['pause_ms']} ms" in migration["message"]
    assert users_state() == before and len(before[2]) == 2
    assert not remains(lab)
    with pytest.raises(Refused, match="would reset n1, which has guest 100"):
        client.selftest.start(node="n2", failover_node="n1")
    with pytest.raises(Refused, match="not the VM of a failover drill"):
        client.selftest.suspend_keeper("n1", 100)


@pytest.mark.soak
def test_a_restic_storage_is_checked_and_left_empty(lab, client):
    client.storages.add("vault", "restic", {"repository": "/srv/shared/vault", "password": "hunter2"})
    try:
        code, report, checks = selftest(lab.node("n1"), *ONE_VM[:4], "--backup-storage", "vault")
        assert not client.volumes.list("vault")
    finally:
        client.storages.remove("vault")
    assert code == 0 and "hunter2" not in json.dumps(report)
    for kind in ("vm", "ct"):
        assert checks[f"{kind} restore", "n1", "local"]["message"].startswith("from storage vault;")


@pytest.mark.soak
def test_a_broken_storage_fails_with_its_name_and_cause(lab, client):
    node = lab.node("n1")
    node.run(["sh", "-ec", "mkdir /var/lib/vz/broken; mount -t tmpfs none /var/lib/vz/broken"])
    client.storages.add("broken", "dir", {"path": "/var/lib/vz/broken", "content": "images,backup", "nodes": "n1"})
    node.run(["mount", "-o", "remount,ro", "/var/lib/vz/broken"])
    try:
        code, report, checks = selftest(
            node,
            "--node",
            "n1",
            "--type",
            "vm",
            "--storage",
            "broken",
            "--storage",
            "local",
            "--backup-storage",
            "broken",
        )
    finally:
        client.storages.remove("broken")
    assert (code, report["result"]) == (1, "failed")
    assert "Read-only file system" in checks["vm start", "n1", "broken"]["message"]
    assert checks["vm snapshot", "n1", "local"]["status"] == "passed"
    message = checks["vm backup", "n1", "local"]["message"]
    assert "to storage broken" in message and "Read-only file system" in message
    assert checks["vm restore", "n1", "local"]["status"] == "skipped"
    assert not remains(lab)


@pytest.mark.soak
def test_blocked_migration_ports_fail_and_are_named(lab):
    rule = "chain input { type filter hook input priority -10; tcp dport 60000-60050 tcp flags == syn drop; }"
    lab.node("n2").run(["nft", "-f", "-"], stdin=f"table inet blocked {{\n{rule}\n}}\n")
    try:
        code, _, checks = selftest(lab.node("n1"), *ONE_VM, "--node", "n2", "--check-timeout", "90")
    finally:
        lab.node("n2").run(["nft", "delete", "table", "inet", "blocked"])
    assert code == 1
    assert [key for key, one in checks.items() if one["status"] == "failed"] == [("vm migration", "n1", "local")]
    assert "60000-60050 of n2" in checks["vm migration", "n1", "local"]["message"]
    assert not remains(lab)


@pytest.mark.soak
def test_ctrl_c_removes_everything(lab, client):
    with lab.node("n1").popen(
        ["sh", "-c", f"echo $$; exec kvorum selftest {' '.join(ONE_VM)}"], stdout=subprocess.PIPE
    ) as cli:
        pid = cli.stdout.readline().decode().strip()
        wait_for_log(client, "passed: vm start")
        with pytest.raises(Locked, match="another self-test"):
            client.selftest.start(node="n2")
        wait_for_log(client, "passed: vm backup")
        lab.node("n1").run(["kill", f"-{signal.SIGINT.value}", pid])
        assert b"result: interrupted" in cli.communicate(timeout=120)[0]
    assert cli.returncode == 130
    assert not remains(lab)


@pytest.mark.soak
@pytest.mark.parametrize("cleaner", ["the restarted node", "the next run"])
def test_what_a_power_cut_leaves_is_removed(lab, client, cleaner):
    # The test runs on n3, and its guests on the node that the cleaner can reach.
    node = "n3" if cleaner == "the restarted node" else "n1"
    client.selftest.start(node="n3", nodes=[node], storages=["local"], backup_storages=["local"], guest_type="vm")
    wait_for_log(client, "passed: vm backup")
    lab.node("n3").kill()
    assert remains(lab)
    if cleaner == "the next run":
        until(lambda: all(task.state != TASK_STATE_RUNNING for task in running_tests(client)), "n3 to be offline")
        code, report, _ = selftest(lab.node("n1"), *ONE_VM)
        assert code == 0 and any("left by an earlier run" in one["message"] for one in report["checks"])
        assert not remains(lab)
    lab.node("n3").start()
    until(lambda: not remains(lab), "the cleanup", max_wait_s=180)

    def result():
        with contextlib.suppress(KvorumError):
            return client.selftest.report("n3").result

    assert until(result, "the report") == "interrupted"


@pytest.mark.soak
def test_the_drill_resets_the_node_and_the_vm_restarts_elsewhere(lab, client):
    options = ("--node", "n3", "--storage", "shared", "--backup-storage", "local", "--type", "vm")
    code, _, checks = selftest(lab.node("n1"), *options, "--failover", "n3", "--yes")
    assert (code, checks["failover", "n3", "shared"]["status"]) == (0, "passed")
    assert not lab.node("n3").is_on
    assert not remains(lab) and not client.ha.resources()
