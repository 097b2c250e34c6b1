"""The life of a Ceph cluster on three lab nodes, with real daemons. The tests build on each other."""

import json
import re
import time

import pytest

from kvorum.errors import TaskFailed
from kvorum.v1 import ceph_pb2 as pb
from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.guest_lab import beat_after, beats, client_of, cluster_lab, micro, until
from support.ceph_nodes import DISKS, boot, equip, kvorum, refusal, result

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(1200)]

INIT = f"ceph init n1:{DISKS}/b n2:{DISKS}/b n3:{DISKS}/b"
KEY = re.compile(r"AQ[A-Za-z0-9+/]{36}==")


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("ceph", 3) as lab:
        for node in lab.nodes:
            equip(node)
        yield lab


def ceph(node, line):
    return json.loads(node.run(["ceph", "--format", "json", *line.split()]).stdout.strip() or "null")


def get(node, path, *options):
    return result(node, " ".join(["api get", path, *options]))


def eventually(check, what):
    return until(lambda: time.sleep(2) or check(), what, max_wait_s=400)


def recover(node):
    with client_of(node) as client:
        eventually(lambda: client.ceph.report("summary").get("recovery") == "", "Ceph's recovery")


def osd_of(node):
    """Return the number of a node's first OSD. The nodes create theirs concurrently."""
    return min(int(path.name[5:]) for path in node.path("/var/lib/ceph/osd").iterdir())


def problems(node):
    return {one["id"]: one for one in result(node, "health")["problems"]}


def test_the_plan_names_every_problem_and_changes_nothing(lab):
    n1, n2, _ = lab.nodes
    with n2.path(f"{DISKS}/d").open("r+b") as disk:
        disk.write(b"precious")
    text = refusal(n1, f"ceph init n1:{DISKS}/b n2:{DISKS}/d n3:/dev/none --network 192.0.2.0/24 --yes")
    for part in (
        f"n2: {DISKS}/d is not empty",
        "n3: '/dev/none' is not a disk",
        "n1: it has no address in 192.0.2.0/24",
    ):
        assert part in text
    assert "min_size 1" in refusal(n1, f"{INIT} --min-size 1")
    plan = result(n1, f"{INIT} --dry-run")
    assert len(plan["steps"]) == 11 and int(plan["usable_bytes"]) == int(0.85 * (6 << 30))
    assert result(n1, "ceph status") == {"configured": 0}


def test_an_interrupted_setup_is_finished_by_repeating_it(lab):
    n1, n2, _ = lab.nodes
    (hang := n2.path("/var/lib/ceph/stand-ins/hang")).touch()
    task = result(n1, f"{INIT} --yes --no-wait")["task"]
    with client_of(n1) as client:
        eventually(lambda: hang.with_name("hanging").exists() or client.tasks.get(task).error, "the second OSD")
        assert not client.tasks.get(task).error, client.tasks.log(task)
        n2.kill_unit("agent")
        hang.unlink()
        eventually(lambda: client.tasks.get(task).error, "the set-up to fail")
        eventually(lambda: client.ceph.report("summary")["osds"] == 2, "the undo")
        n2.wait_ready(["agent"])
        eventually(lambda: not client.ceph.plan(pb.CephSetup(disks=INIT.split()[2:])).problems, "an empty disk")
    print(kvorum(n1, f"{INIT} --yes").stderr)
    # Ceph takes the machine's own disk for that of the OSDs' files, and would query it.
    n1.run(["ceph", "config", "set", "mgr", "mgr/devicehealth/enable_monitoring", "false"])
    assert sorted((one["host"], one["status"]) for one in result(n1, "ceph osd list")) == [
        (f"n{n}", "up") for n in (1, 2, 3)
    ]
    assert result(n1, f"{INIT} --dry-run")["steps"] == []
    assert "no address in" in refusal(n1, "api create /nodes/n1/ceph/init network=192.0.2.0/24")
    assert ceph(n2, "mon dump")["mons"][2]["public_addrs"]["addrvec"][1]["addr"].endswith(":6789")
    assert [code for code in ceph(n2, "health")["checks"] if code != "MON_DISK_LOW"] == []
    for node in lab.nodes:
        logs = [node.log("agent"), *(one for one in node.path("/var/lib/kvorum/tasks").rglob("*") if one.is_file())]
        assert len(logs) > 2 and not [one for one in logs if KEY.search(one.read_text(errors="replace"))]


def test_every_report_matches_its_schema(lab):
    from gateway.routes import OPERATIONS
    from gateway.schema import schema_violation

    values = {"node": "n1", "osdid": osd_of(lab.node("n1")), "name": "ceph", "flag": "noout"}
    options = {
        "value": ["config-keys=global:osd-pool-default-size"],
        "cmd-safety": ["service=osd", "id=0", "action=destroy"],
    }
    found = {}
    for one in OPERATIONS:
        if one.rpc == "CephService/GetCephReport":
            name = one.path.partition("/ceph/")[2]
            found[name] = get(lab.node("n2"), one.path.format(**values), *options.get(name.rpartition("/")[2], ()))
            assert not schema_violation(found[name], one.result), one.path
    assert found["cfg/value"] == {"global": {"osd-pool-default-size": "3"}}
    assert found["cmd-safety"]["safe"] == 0 and "osd" in found["cmd-safety"]["status"].lower()
    assert "type host" in found["crush"] and "fsid" in found["cfg/raw"] and found["log"]
    assert found["osd/{osdid}/metadata"]["osd"]["mem_usage"] > 0
    assert sorted(one["state"] for one in found["mgr"]) == ["active", "standby", "standby"]
    assert not KEY.search(json.dumps(found))


def test_pools_flags_and_file_systems(lab):
    n1, n2, _ = lab.nodes
    assert "min_size 1" in refusal(n1, "ceph pool create two size=2 min_size=1")
    assert "nowhere" in refusal(n1, "ceph pool create two crush_rule=nowhere")
    kvorum(n1, "ceph pool create two size=2 pg_num=8 target_size=1M --add-storage")
    kvorum(n1, "ceph pool set two min_size=1 --allow-min-size-one")
    assert "is for rbd" in refusal(n1, "ceph pool set two size=3 min_size=2 application=rgw")
    assert "nowhere" in refusal(n1, "ceph pool set two size=3 min_size=2 crush_rule=nowhere target_size=2M")
    pool = get(n1, "/nodes/n1/ceph/pool/two/status", "verbose=1")
    assert (pool["size"], pool["min_size"], pool["target_size"], pool["application"]) == (2, 1, "1048576", "rbd")
    n1.run(["rbd", "create", "--size", "1", "two/image"])
    assert "holds image" in refusal(n1, "ceph pool destroy two --remove-storages")
    n1.run(["rbd", "rm", "two/image"])
    assert "no pool absent" in refusal(n1, "storage add cold --type rbd pool=absent")
    for name, options in (("same", "pool=ceph"), ("other", "pool=two data-pool=ceph")):
        kvorum(n1, f"storage add {name} --type rbd {options}")
        kvorum(n1, f"storage remove {name}")
    users = {one["entity"] for one in ceph(n1, "auth ls")["auth_dump"] if "kvorum" in one["entity"]}
    assert users == {"client.kvorum-rbd-ceph", "client.kvorum-rbd-two"}
    kvorum(n1, "storage add cold --type rbd pool=ceph data-pool=two")
    ceph(n1, "osd pool set two nodelete 1")
    assert "nodelete" in refusal(n1, "ceph pool destroy two --remove-storages")
    assert "rbd: cold" in n1.path("/etc/kvorum/storage.cfg").read_text()
    ceph(n1, "osd pool set two nodelete 0")
    kvorum(n1, "ceph pool destroy two --remove-storages")
    assert not [one for one in ceph(n1, "auth ls")["auth_dump"] if one["entity"].endswith("-two")]
    assert "two" not in ceph(n1, "osd pool ls") and "two" not in n1.path("/etc/kvorum/storage.cfg").read_text()

    kvorum(n1, "ceph flags noscrub=1")
    assert "kvorum ceph flags" in eventually(lambda: problems(n2).get("ceph-warning/OSDMAP_FLAGS"), "health")["remedy"]
    kvorum(n1, "api set /cluster/ceph/health-mute/OSDMAP_FLAGS value=1 ttl=1h")
    assert [one["code"] for one in get(n1, "/cluster/ceph/health-mute")] == ["OSDMAP_FLAGS"]
    kvorum(n1, "api set /cluster/ceph/flags noscrub=0")

    assert "no metadata server" in refusal(n1, "ceph fs create files")
    kvorum(n2, "ceph mds create")
    kvorum(n1, "ceph fs create files")
    assert [(one["host"], one["state"]) for one in result(n1, "ceph mds list")] == [("n2", "up:active")]
    assert "cannot destroy mds.n2" in refusal(n1, "ceph mds destroy n2 --node n2")
    kvorum(n1, "ceph fs destroy files --remove-pools")
    kvorum(n1, "ceph mds destroy n2 --node n2")
    assert result(n1, "ceph fs list") == result(n1, "ceph mds list") == []


def test_a_pool_has_one_copy_if_that_is_the_default(lab):
    n1 = lab.node("n1")
    assert "mon_allow_pool_size_one" in refusal(n1, "ceph pool create one size=1")
    # As after `ceph init --size 1`.
    default = ["ceph", "tell", "mon.*", "config", "set", "osd_pool_default_size"]
    n1.run([*default, "1"])
    kvorum(n1, "ceph pool create one size=1 pg_num=1 --allow-min-size-one")
    n1.run([*default, "3"])
    assert ceph(n1, "osd pool get one size")["size"] == 1
    kvorum(n1, "ceph pool destroy one")


def test_ceph_is_asked_before_anything_stops(lab):
    n1, _, n3 = lab.nodes
    recover(n1)
    assert "cannot destroy osd" in refusal(n1, f"ceph osd destroy {osd_of(n1)}")
    assert "belongs to osd." in refusal(n1, f"disk wipe {DISKS}/b --confirm {DISKS}/b")
    assert "mon.n3" in refusal(n1, "node rename n3 other") and "osd." in refusal(n3, "cluster leave")
    assert result(n1, "ha simulate --kill n3")["storage_notes"] == [
        "Ceph's data stays available",
        "Ceph cannot restore all 3 copies on the 2 remaining host(s)",
    ]
    kvorum(n1, "ceph stop --node n3")
    for service in (f"osd.{osd_of(n1)}", "mon"):
        assert "cannot stop" in refusal(n1, f"ceph stop {service}")
    for daemon in (f"osd destroy {osd_of(n3)}", "mon destroy n3", "mgr destroy n3"):
        assert "add --node n3" in refusal(n1, f"ceph {daemon} --force")
    assert "would block Ceph" in refusal(n1, "api create /nodes/n1/status command=reboot")
    assert result(n1, "ha simulate --kill n1")["storage_notes"][0].startswith("Ceph blocks guests")
    kvorum(n1, "ceph start --node n3")
    recover(n1)


def test_maintenance_and_reboots_set_noout(lab):
    n1, n2, _ = lab.nodes

    def flags():
        return ceph(n1, "osd dump")["crush_node_flags"]

    with client_of(n1) as client:
        client.tasks.wait(client.guests.create(100, GUEST_KIND_VM, micro("ceph"), node="n1", start=True))
    kvorum(n1, "ha add vm:100")
    eventually(lambda: not kvorum(n1, "ha maintenance enable n2 --yes", is_checked=False).returncode, "maintenance")
    eventually(lambda: flags() == {"n2": ["noout"]}, "noout")
    kvorum(n1, "ha maintenance disable n2")
    eventually(lambda: flags() == {}, "the end of noout")
    kvorum(n1, "api create /nodes/n2/status command=reboot")
    assert flags() == {"n2": ["noout"]}
    # A lab node keeps the machine's boot ID.
    n2.path("/var/lib/kvorum/ceph-noout").write_text("an earlier boot")
    eventually(lambda: flags() == {}, "the end of noout")


def test_a_failed_disk_is_replaced_and_another_is_added_and_removed(lab):
    n1, _, n3 = lab.nodes
    n3.run(["sh", "-c", "kill -9 $(cat /run/ceph-osd@*.pid)"])
    eventually(lambda: result(n1, "ceph status")["osds_up"] == 2, "the failure")
    assert "is on n3" in refusal(n1, f"ceph osd replace {osd_of(n3)} {DISKS}/c")
    print(kvorum(n1, f"ceph osd replace {osd_of(n3)} {DISKS}/c --node n3").stderr)
    summary = result(n1, "ceph status")
    assert (summary["osds"], summary["osds_up"], summary["recovery"]) == (3, 3, "")

    kvorum(n1, f"ceph osd create {DISKS}/c --db-device {DISKS}/d --class fast")
    recover(n1)
    kvorum(n1, f"ceph osd replace 3 {DISKS}/c")
    details = get(n1, "/nodes/n1/ceph/osd/3/metadata")
    assert [one["device"] for one in details["devices"]] == ["block", "db"]
    assert ceph(n1, "osd crush class ls-osd fast") == [3]
    kvorum(n1, "ceph osd out 3")
    eventually(lambda: not kvorum(n1, "ceph osd destroy 3 --cleanup", is_checked=False).returncode, "an empty OSD")
    assert ceph(n1, "osd ls") == [0, 1, 2]
    assert not result(n1, f"ceph init n1:{DISKS}/c n1:{DISKS}/d --dry-run")["problems"]


def test_a_cluster_is_joined_and_a_monitor_moves(lab):
    n1, _, n3 = lab.nodes
    config = n1.path("/etc/kvorum/ceph.conf").read_text().replace("/etc/kvorum/", "/etc/pve/")
    keyring = n1.path("/etc/kvorum/priv/ceph.client.admin.keyring").read_text()
    n1.run(["rm", "/etc/kvorum/ceph.conf", "/etc/kvorum/priv/ceph.client.admin.keyring"])
    with client_of(n1) as client:
        wrong = KEY.sub("AQBQ8VFnAAAAABAAdGhpcyBpcyBubyBrZXkhIQ==", keyring)
        with pytest.raises(TaskFailed, match="rejects the key"):
            client.tasks.wait(client.ceph.change(pb.JoinCephRequest(config=config, keyring=wrong)))
        assert client.ceph.report("summary") == {"configured": 0}
        client.tasks.wait(client.ceph.change(pb.JoinCephRequest(config=config, keyring=keyring)))
    assert "/etc/pve" not in n1.path("/etc/kvorum/ceph.conf").read_text()
    for kind in ("mon", "mgr"):
        assert "runs on n3" in refusal(n1, f"ceph {kind} destroy n3")
        kvorum(n1, f"ceph {kind} destroy n3 --node n3")
    for name in ("ceph.conf", "storage.cfg"):
        assert n3.address not in n1.path(f"/etc/kvorum/{name}").read_text()
    for kind in ("mon", "mgr"):
        kvorum(n1, f"ceph {kind} create --node n3")
    assert n3.address in n1.path("/etc/kvorum/storage.cfg").read_text()
    recover(n1)


def test_ha_restarts_a_vm_and_waits_for_ceph_after_a_power_loss(lab):
    n1, n2, n3 = lab.nodes
    n1.kill()
    with client_of(n2) as client:
        eventually(lambda: client.guests.get(100).node != "nodes/n1" and beats(client, 100), "the failover")
    for node in (n2, n3):
        node.kill()
    for node in lab.nodes:
        node.start()
        equip(node)
    n2.wait_ready(["agent", "ha"])
    with client_of(n2) as client:
        (waiting,) = eventually(
            lambda: [one for one in client.tasks.list() if one.phase.startswith("Ceph") and not one.exit_status],
            "a start that waits",
        )
        place = client.guests.get(100).node
        # Longer than a start may take.
        time.sleep(125)
        assert not client.tasks.get(waiting.upid).exit_status
        assert any(key.startswith("ceph-down") for key in problems(n2))
        for node in lab.nodes:
            boot(node)
        client.tasks.wait(waiting.upid, timeout_s=300)
        beat_after(client, 100, 1)
        assert client.guests.get(100).node == place
