"""Boot, shutdown, diagnostics, certificate renewal and removal of a node, in one two-node lab."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from agent.membership.core import CA_CERTIFICATE, CA_KEY
from agent.pki import certificates
from kvorum.node import IDENTITY_FILE, MOUNT, Pki, load_identity
from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.guest_lab import client_of, cluster_lab, micro, state, until

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("nodeops", 2) as lab:
        yield lab


def kvorum(node, *arguments, stdin=""):
    return node.run(["kvorum", *arguments], is_checked=False, timeout_s=120, stdin=stdin)


def doctor(node, *arguments):
    done = kvorum(node, "doctor", *arguments, "-o", "json")
    assert done.stdout, done.stderr
    return done.returncode, {check["name"]: check for check in json.loads(done.stdout)}


def tasks(client, task_type):
    return sorted(
        (task for task in client.tasks.each() if task.type == task_type),
        key=lambda task: task.start_time.ToNanoseconds(),
    )


def test_config_check_locates_mistakes(lab):
    node = lab.node("n1")
    clean = kvorum(node, "config", "check", "--strict")
    assert clean.returncode == 0, clean.stdout + clean.stderr
    node.path(MOUNT / "datacenter.cfg").write_text("# note\nmac_prefx: 02\nnonsense\n")
    done = kvorum(node, "config", "check")
    node.path(MOUNT / "datacenter.cfg").write_text("")
    assert done.returncode == 2
    assert done.stdout.splitlines()[:2] == [
        "datacenter.cfg:3: expected 'key: value'",
        "datacenter.cfg:2: warning: unknown key 'mac_prefx' (did you mean 'mac_prefix'?)",
    ]
    assert kvorum(node, "config", "check", "user.cfg", "-f", "-", stdin="usr:a@pve:\n").stdout.startswith("user.cfg:1:")


def test_the_rest_routes_reach_another_node(lab):
    def api(*arguments):
        return lab.node("n1").run(["kvorum", "api", *arguments, "-o", "json"]).stdout

    assert "quorum" in api("get", "/nodes/n2/doctor")
    assert '"problems": []' in api("get", "/cluster/config-check")
    for verb in ("startall", "stopall"):
        api("create", f"/nodes/n2/{verb}")
        with client_of(lab.node("n2")) as client:
            (task,) = tasks(client, verb)
            assert client.tasks.wait(task.upid).node == "nodes/n2"


def test_the_status_has_the_root_space_that_df_reports(lab):
    status = json.loads(lab.node("n1").run(["kvorum", "api", "get", "/nodes/n2/status", "-o", "json"]).stdout)
    available = int(lab.node("n2").run(["df", "-B1", "--output=avail", "/"]).stdout.split()[-1])
    # Other labs write to the same file system.
    assert status["rootfs"]["avail"] == pytest.approx(available, abs=1 << 30)


def test_doctor_finds_a_stopped_agent_and_an_expired_certificate_which_the_agent_renews(lab):
    n1, n2 = lab.nodes
    n2.stop_unit("agent")
    identity, key, pki = load_identity(n2.path(IDENTITY_FILE)), certificates.new_key(), Pki(n2.path(Pki().directory))
    ca = certificates.CertificateAuthority(*(n2.path(MOUNT / path).read_bytes() for path in (CA_CERTIFICATE, CA_KEY)))
    issued_at = datetime.now(UTC) - certificates.NODE_LIFETIME - timedelta(days=1)
    request = certificates.make_request(key, "n2")
    pki.key.write_bytes(certificates.key_to_pem(key))
    pki.certificate.write_bytes(
        certificates.sign_node(request, ca, uid=identity.uid, name="n2", address=n2.address, now=issued_at)
    )
    code, checks = doctor(n2)
    n2.start_unit("agent")
    assert code == 1
    assert checks["services"]["message"] == "not running: kvorum-agent"
    assert checks["node-certificate"]["status"] == "failure"

    until(lambda: kvorum(n1, "doctor", "n2").stdout, "n2 to serve its new certificate")
    _, checks = doctor(n1, "n2")
    for name in ("services", "node-certificate", "bridge", "watchdog", "permissions", "hypervisors", "versions"):
        assert checks[name]["status"] == "ok", checks[name]


def test_guests_start_in_order_after_quorum_and_stop_in_reverse_without_it(lab):
    n1, n2 = lab.nodes
    # This storage is missing after the reboot until it is mounted again.
    mount = ["mount", "--bind", "/var/lib/vz/late", "/run/late", "--mkdir"]
    n1.path("/var/lib/vz/late").mkdir()
    n1.run(mount)
    with n1.path(MOUNT / "storage.cfg").open("a") as file:
        file.write("\ndir: late\n\tpath /run/late\n\tcontent images\n\tis_mountpoint 1\n")
    with client_of(n1) as client:
        for vmid, settings in {
            100: {"onboot": "1", "startup": "down=1"},
            101: {"onboot": "1", "startup": "order=2,up=1,down=1"},
            102: {},
        }.items():
            client.tasks.wait(client.guests.create(vmid, GUEST_KIND_VM, micro("late", **settings)))
    broken = "onboot: 1\nstartup: order=1\nscsi0: local:103/vm-103-disk-0.raw\n"
    n1.path(MOUNT / "nodes/n1/qemu-server/103.conf").write_text(broken)
    n2.run(["kvorum", "node", "set", "n1", "startall-onboot-delay=1"])
    n2.kill()
    n1.kill()
    n1.start()
    log = n1.path("/var/log/kvorum/kvorum-guests.log")
    until(lambda: "no quorum" in log.read_text(), "the boot job to wait")
    n2.start()
    until(lambda: "vm:101: start" in log.read_text(), "the start of guest 101")
    with client_of(n1) as client:
        until(lambda: tasks(client, "qmstart")[-1].phase.startswith("waiting:"), "the start to wait for its storage")
    n1.run(mount)
    until(lambda: "cannot start vm:103" in log.read_text(), "the boot job to finish")
    assert "waiting 1 s (startup delay)" in log.read_text()
    assert "waiting 1 s (startall-onboot-delay)" in log.read_text().partition("vm:103: start")[0]
    with client_of(n1) as client:
        assert [state(client, vmid) for vmid in (100, 101, 102)] == ["running", "running", "stopped"]
        assert [task.subject for task in tasks(client, "qmstart")] == ["103", "101", "100"]
        n2.kill()
        until(lambda: not client.cluster.status().quorate, "the loss of quorum")
        done = kvorum(n1, "node", "stopall", "--shutdown")
        assert done.returncode == 0, done.stderr
        assert [state(client, vmid) for vmid in (100, 101)] == ["stopped", "stopped"]
        assert [task.subject for task in tasks(client, "qmshutdown")] == ["100", "101"]


def test_a_removed_node_reports_its_removal(lab):
    n1, n2 = lab.nodes
    if not n2.is_on:
        n2.start()
    n2.wait_ready(["agent", "clusterfs"])
    with client_of(n1) as first, client_of(n2) as second:
        until(lambda: first.cluster.status().quorate and second.cluster.status().quorate, "quorum")
        first.tasks.wait(first.guests.create(200, GUEST_KIND_VM, micro("shared"), node="n2"))
        n1.run(["kvorum", "cluster", "remove", "n2", "--force"])
        until(lambda: "was removed" in second.cluster.status().failure, "n2 to report its removal")
        assert not second.cluster.status().quorate
        first.tasks.wait(first.guests.delete(200))
        assert 200 not in [guest.vmid for guest in first.guests.list().guests]
        assert list(lab.shared.rglob("vm-200-disk-0.raw"))
