"""The routes that Terraform, Kubernetes and monitoring tools call, through REST on two nodes with real guests."""

import re
import shutil

import pytest
from proxmoxer import ResourceException

from kvorum.node import GATEWAY_PORT
from lab import admin_user, relay
from lab.images import linux

from cluster.backup_site import backup_lab, empty_site
from cluster.guest_lab import beat_after, state, until
from cluster.rest_client import Rest

pytestmark = pytest.mark.soak


@pytest.fixture(scope="module")
def lab():
    with backup_lab(2) as lab:
        yield lab


@pytest.fixture
def site(lab):
    with empty_site(lab) as site:
        yield site
        site.shell("rm -rf /var/lib/vz/images/9999")


@pytest.fixture(scope="module")
def api(lab):
    lab.start_gateways()
    return Rest(relay.publish(lab.node("n2").layout, GATEWAY_PORT).address, admin_user.make(lab.node("n1"))).by_token()


def attempt(call):
    try:
        return call()
    except ResourceException:
        return None


def test_the_guest_agent_and_copies_of_a_running_vms_disk(lab, site, api):
    shutil.copyfile(linux.build_with_agent().initrd, lab.layout.shared / "images/agent.cpio")
    args = f"-kernel /srv/shared/images/vmlinux -initrd /srv/shared/images/agent.cpio -append '{linux.COMMAND_LINE}'"
    site.vm(memory="128", agent="1", args=args)
    agent = api.nodes("n1").qemu(100).agent
    until(lambda: attempt(agent.ping.post), "the guest agent", max_wait_s=150)
    agent("file-write").post(file="/note", content="grüß\n")
    assert agent("file-read").get(file="/note") == {"content": "grüß\n", "bytes-read": 7}
    assert "MemTotal" in agent("file-read").get(file="/proc/meminfo")["content"]
    assert site.shell("echo b | kvorum vm agent write 100 /note; kvorum vm agent read 100 /note") == "b"
    site.client.guest_agent.write_file(100, "/bin/fake", b"#!/bin/sh\ncat >/note\n")
    site.client.guest_agent.run(100, ["/bin/sh", "-c", "chmod +x /bin/fake; mv /bin/fake /bin/chpasswd"])
    agent("set-user-password").post(username="root", password="correct horse")
    assert agent("file-read").get(file="/note")["content"] == "root:correct horse\n"
    assert "correct horse" not in site.shell("kvorum audit list -o json")
    assert isinstance(agent("fsfreeze-freeze").post()["result"], int) and agent("fsfreeze-thaw").post() == {"result": 0}
    assert agent("fsfreeze-status").post() == {"result": "thawed"} and agent.fstrim.post() == {"result": {"paths": []}}

    source = site.client.guests.get(100).config["scsi1"].split(",")[0]
    path = f"/nodes/n1/storage/local/content/{source.removeprefix('local:')}"
    with pytest.raises(ResourceException, match="403"):
        api(path).post(target="9999/vm-9999-a.raw")
    for node, name in (("n1", "a.raw"), ("n2", "b.raw"), ("n2", "c.qcow2")):
        site.wait(
            re.search(
                r'UPID:[^"\s]+', site.shell(f"kvorum api create {path} target=9999/vm-9999-{name} target_node={node}")
            )[0]
        )
        lab.node(node).run(["qemu-img", "compare", "/srv/shared/data.raw", f"/var/lib/vz/images/9999/vm-9999-{name}"])
    again = site.client.volumes.copy("local:9999/vm-9999-a.raw", "local:9999/vm-9999-b.raw", target_node="n2")
    until(lambda: "already exists" in str(site.client.tasks.log(again)), "the refusal")
    site.shell("kvorum volume copy local:9999/vm-9999-c.qcow2 local:9999/vm-9999-d.raw --node n2 --target-node n1")
    site.shell("cmp /srv/shared/data.raw /var/lib/vz/images/9999/vm-9999-d.raw")
    assert site.shell("ls /var/lib/vz/images/*").count("vm-") == 4
    beat_after(site.client, 100, 3)
    site.client.guest_agent.write_file(100, "/note", b"#!/bin/sh\nexec poweroff -f\n")
    site.client.guest_agent.run(100, ["/bin/sh", "-c", "chmod +x /note; mkdir -p /sbin; mv /note /sbin/shutdown"])
    assert agent.shutdown.post() == {"result": {}}
    until(lambda: state(site.client, 100) == "stopped", "the shutdown")


def test_container_usage_and_the_backup_log(site, api):
    site.container(rootfs="local:0.1")
    row = until(lambda: next((one for one in api.cluster.resources.get(type="vm") if one["disk"]), None), "disk usage")
    assert 0 < row["disk"] < row["maxdisk"] < 110 << 20 and api.nodes("n1").lxc(100).status.current.get()["disk"] > 0
    site.wait(upid := site.begin(mode="stop"))
    text = "\n".join(site.client.tasks.log(upid))
    lines = (
        r"Starting Backup of VM 100 \(lxc\)",
        r"Backup started at [-0-9]{10} [:0-9]{8}",
        r"creating vzdump archive '/srv/shared/nas/dump/.*'",
        r"transferred [.0-9]+ .iB in \d+ seconds \(.*/s\)",
        r"archive file size: [.0-9]+.B",
        r"Finished Backup of VM 100 \(00:\d\d:\d\d\)",
    )
    stored = site.shell("cat /srv/shared/nas/dump/vzdump-lxc-100-*.log")
    assert all(
        re.search(f"(?m)^INFO: {line}$", text) and re.search(f"(?m)^.{{19}} INFO: {line}$", stored) for line in lines
    )
    (archive,) = site.archives()
    site.wait(site.client.volumes.remove(archive))
    site.shell("cd /srv/shared; printf '#!/bin/sh\\n[ $1 != backup-start ]' >hook; chmod +x hook")
    failed = site.begin(script="/srv/shared/hook")
    until(lambda: "TASK ERROR" in str(site.client.tasks.log(failed)), "the failure")
    assert sum(line.startswith("ERROR: Backup of VM 100 failed - ") for line in site.client.tasks.log(failed)) == 1
    assert not site.shell("ls /srv/shared/nas/dump")


def test_ha_groups(site, api):
    site.vm(start=False)
    groups, resource = api.cluster.ha.groups, api.cluster.ha.resources("vm:100")
    groups.post(group="rack", type="group", nodes="n1:2,n2", nofailback=0, restricted=1)
    api.cluster.ha.resources.post(sid="vm:100", state="ignored", group="rack")
    groups("rack").put(nodes="n1", comment="x", digest=groups("rack").get()["digest"])
    assert groups.get()[0].items() >= {"group": "rack", "nodes": "n1", "restricted": 1, "comment": "x"}.items()
    assert resource.get()["group"] == "rack"
    for call, message in (
        (groups("rack").delete, "used by vm:100"),
        (lambda: groups("rack").put(nodes="n9"), "no node n9"),
        (lambda: resource.put(group="other"), "does not exist"),
    ):
        with pytest.raises(ResourceException, match=message):
            call()
    resource.put(delete="group")
    groups("rack").delete()
    assert "group" not in resource.get() and groups.get() == []
    resource.delete()


def test_node_facts_join_information_and_metrics(site, api):
    status = api.nodes("n2").status.get()
    assert status["current-kernel"]["release"] == site.shell("uname -r") and status["cpuinfo"]["model"] != "unknown"
    assert "kernel" in site.shell("kvorum node facts n2; kvorum node time n2")
    nodes = api.cluster.config.join.get()["nodelist"]
    assert [len(one["pve_fp"]) for one in nodes] == [95, 95] and nodes[0]["pve_fp"] != nodes[1]["pve_fp"]
    with pytest.raises(ResourceException, match="does not exist"):
        api.nodes("n2").disks.zfs("missing").get()
    values = api.cluster.metrics.export.get()["data"]
    assert {"node/n1", "node/n2", "storage/n2/local"} <= {one["id"] for one in values}
    site.shell("echo sesame | kvorum metric-server add influxdb main server=127.0.0.1 port=18089 --token")
    server = api.cluster.metrics.server("main")
    until(lambda: len(server.get().get("errors", ())) == 2, "both nodes report the closed port")
    assert "n2: udp://127.0.0.1:18089" in site.shell("kvorum metric-server list")
    with pytest.raises(ResourceException, match="Connection refused"):
        server.put(influxdbproto="http")
    assert site.shell("cat /etc/kvorum/priv/metricserver/main.pw") == "sesame"
    assert "sesame" not in site.shell("cat /etc/kvorum/status.cfg; kvorum audit list -o json") + str(server.get())
    server.delete()
    assert not site.shell("ls /etc/kvorum/priv/metricserver; cat /etc/kvorum/status.cfg")
