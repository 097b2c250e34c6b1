"""Guest ports, host interfaces and SDN on lab nodes. tests/host/test_network.py covers 802.1Q and bonds."""

import re
import subprocess

import pytest
from proxmoxer import ProxmoxAPI, ResourceException

from kvorum.errors import KvorumError
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER, GUEST_KIND_VM
from lab.images import linux

from api.api_lab import served
from cluster.guest_lab import BUSYBOX, MICRO, SHARED_TEMPLATE, client_of, until
from support.network_namespaces import OPEN_VSWITCH

pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("ignore:Unverified HTTPS")]


@pytest.fixture(scope="module")
def one():
    with served(2) as lab:
        yield lab


@pytest.fixture(scope="module")
def cluster(one):
    with client_of(one.lab.node("n1")) as client:
        user, name, secret = one.token
        api = ProxmoxAPI(one.address, user=user, token_name=name, token_value=secret, verify_ssl=False, timeout=60)
        yield api, client, *one.lab.nodes


def start(client, vmid, nic):
    config = {**BUSYBOX, "rootfs": "shared:0.05", "net0": f"name=eth0,{nic}"}
    client.tasks.wait(client.guests.create(vmid, GUEST_KIND_CONTAINER, config, template=SHARED_TEMPLATE))
    client.tasks.wait(client.guests.start(vmid))


def pings(client, vmid, address):
    return list(client.containers.run(vmid, ["ping", "-c1", "-W1", address]))[-1].exit_code == 0


def sysfs(node, path):
    return node.run(["cat", f"/sys/class/net/{path}"], is_checked=False).stdout.strip()


def test_tags_isolate_change_live_and_survive_a_reboot_from_inside(cluster):
    api, client, n1, _ = cluster
    n1.run(["ip", "link", "add", "local0", "up", "type", "bridge"])
    start(client, 100, "bridge=local0,tag=10,ip=192.0.2.100/24")
    start(client, 101, "bridge=local0,tag=20,ip=192.0.2.101/24")
    assert not pings(client, 100, "192.0.2.101")
    config = api.nodes("n1").lxc(101).config
    nic = config.get()["net0"].replace("tag=20", "tag=10")
    config.put(net0=nic)
    until(lambda: pings(client, 100, "192.0.2.101"), "the new tag")

    before = sysfs(n1, "veth101i0/ifindex")
    done = n1.run(["lxc-attach", "-n", "101", "--", "reboot", "-nf"], is_checked=False)
    try:
        until(lambda: sysfs(n1, "veth101i0/ifindex") not in ("", before), "the reboot")
    except AssertionError:
        pytest.fail(done.stderr + n1.path("/var/log/kvorum/lxc/101.log").read_text())
    until(lambda: pings(client, 100, "192.0.2.101"), "the tag after the reboot")
    config.put(net0=f"{nic},link_down=1")
    assert not pings(client, 100, "192.0.2.101")
    with pytest.raises(KvorumError, match="trunks need a VLAN-aware bridge"):
        start(client, 102, "bridge=local0,trunks=5")


def test_a_vm_moves_between_tags_and_bridges(cluster):
    api, client, n1, _ = cluster
    n1.run(["ip", "link", "add", "local1", "up", "type", "bridge"])
    nic = "virtio=BC:24:11:00:00:10,bridge="
    client.tasks.wait(api.nodes("n1").qemu.post(vmid=110, memory=16, net0=f"{nic}local1,tag=10", start=1))
    assert sysfs(n1, "local1v10/brif/tap110i0/port_no")
    for setting, bridge in (("local1,tag=20", "local1v20"), ("vmbr0", "vmbr0")):
        api.nodes("n1").qemu(110).config.put(net0=nic + setting)
        assert sysfs(n1, f"{bridge}/brif/tap110i0/port_no")
    client.tasks.wait(client.guests.stop(110))


def test_guests_get_their_bridges_mtu_and_never_change_it(cluster):
    api, client, n1, n2 = cluster
    n1.run(["sh", "-c", "ip link add local2 up type bridge; ip address add fd00::1/64 dev local2 nodad"])
    n1.run(["sh", "-c", "ip link add jumbo up type bridge; ip link set jumbo mtu 9000"])
    start(client, 112, "bridge=local2,mtu=1200")
    nics = {
        "net0": "virtio,bridge=local2,mtu=1200",
        "net1": "virtio,bridge=jumbo",
        "net2": "virtio,bridge=local2,tag=9",
    }
    client.tasks.wait(api.nodes("n1").qemu.post(vmid=113, memory=16, start=1, **nics))
    assert (sysfs(n1, "local2/mtu"), sysfs(n1, "tap113i0/master/mtu"), sysfs(n1, "tap113i1/master/mtu")) == (
        "1500",
        "1500",
        "9000",
    )
    assert "fd00::1/64" in n1.run(["ip", "address", "show", "local2"]).stdout
    assert "mtu 1200" in n1.run(["lxc-attach", "-n", "112", "--", "ip", "link", "show", "eth0"]).stdout
    assert re.findall(r"host_mtu\W+([0-9]+)", n1.run(["pgrep", "-af", "host_mt[u]"]).stdout) == ["1200", "9000"]
    n2.run(["sh", "-c", "ip link add local2 type veth; ip link add jumbo up type bridge"])
    with pytest.raises(KvorumError, match="net0: local2 is not a bridge"):
        client.tasks.wait(client.guests.migrate(113, "n2"))
    n2.run(["sh", "-c", "ip link del local2; ip link add local2 up type bridge"])
    with pytest.raises(KvorumError, match="net1: mtu=9000 is larger than the MTU of jumbo"):
        client.tasks.wait(client.guests.migrate(113, "n2"))
    client.tasks.wait(client.guests.stop(113))
    api.nodes("n1").qemu(113).config.put(net0="virtio,bridge=local2,mtu=9000")
    with pytest.raises(KvorumError, match="larger than the MTU of local2"):
        client.tasks.wait(client.guests.start(113))


@pytest.mark.parametrize(("kind", "vmid"), [("vm", 114), ("ct", 115)])
def test_a_bridge_keeps_its_uplinks_mac_address_when_a_lower_one_joins(cluster, kind, vmid):
    api, client, n1, _ = cluster
    highest = "fe:ff:ff:ff:ff:ff"
    bridge = f"high{vmid}"
    n1.run(["ip", "link", "add", bridge, "up", "type", "bridge"])
    n1.run(["ip", "link", "add", f"nic{vmid}", "address", highest, "master", bridge, "type", "veth"])
    assert sysfs(n1, f"{bridge}/address") == highest
    if kind == "vm":
        client.tasks.wait(api.nodes("n1").qemu.post(vmid=vmid, memory=16, net0=f"virtio,bridge={bridge}", start=1))
    else:
        start(client, vmid, f"bridge={bridge}")
    assert sysfs(n1, f"{bridge}/address") == highest
    client.tasks.wait(client.guests.stop(vmid))


def interfaces(node):
    return node.run(["cat", "/etc/network/interfaces"]).stdout


def addresses(node, link):
    return node.run(["ip", "-br", "-4", "address", "show", link]).stdout.split()[2:]


def test_staged_changes_apply_and_guests_stay_attached(cluster):
    api, client, n1, n2 = cluster
    start(client, 120, "bridge=vmbr0,ip=10.77.0.120/24")
    assert "condone" not in interfaces(n1)
    n1.run(["sh", "-c", "mkdir -p /run/network && ifreload -a"])
    until(lambda: pings(client, 120, n2.address), "the guest after a plain ifreload")
    network = api.nodes("n1").network
    network.post(iface="vmbr1", type="bridge", address="198.51.100.1", netmask="255.255.255.0", autostart=1, mtu=1400)
    assert "+\taddress 198.51.100.1/24" in client.network.get().diff and not sysfs(n1, "vmbr1/mtu")
    client.tasks.wait(network.put())
    assert (sysfs(n1, "vmbr1/mtu"), addresses(n1, "vmbr1")) == ("1400", ["198.51.100.1/24"])
    assert (
        network("vmbr1").get().items()
        >= {"netmask": "24", "bridge_stp": "off", "bridge_fd": "0", "priority": 4}.items()
    )
    assert network("vmbr1").get()["active"] and not client.network.get().diff
    assert pings(client, 120, n2.address)
    with pytest.raises(ResourceException, match="port of both"):
        network("vmbr1").put(type="bridge", bridge_ports="uplink")
    network("vmbr0").delete()
    with pytest.raises(KvorumError, match="in use by veth120i0"):
        client.tasks.wait(network.put())
    network.delete()


def test_one_command_bridges_a_nic_and_rolls_back_without_the_agent(cluster):
    _, client, _, n2 = cluster
    n2.run(["ip", "link", "add", "eth1", "up", "type", "veth"])
    n2.run(["ip", "address", "add", "203.0.113.2/24", "dev", "eth1"])
    n2.run(["ip", "route", "add", "default", "via", "203.0.113.1"])
    nic = "allow-hotplug eth1\\niface eth1 inet static\\n address 203.0.113.2/24\\n gateway 203.0.113.1"
    n2.run(["sed", "-i", f"$a {nic}", "/etc/network/interfaces"])
    before = interfaces(n2)
    n2.run(["kvorum", "network", "init", "--bridge", "vmbr2", "--rollback", "2"])
    n2.stop_unit("agent")
    until(lambda: "not confirmed" in n2.path("/var/lib/kvorum/network/reload.json").read_text(), "the rollback")
    n2.start_unit("agent")
    n2.wait_ready(["agent"])
    assert (interfaces(n2), addresses(n2, "eth1"), sysfs(n2, "vmbr2/mtu")) == (before, ["203.0.113.2/24"], "")
    assert "dev eth1" in n2.run(["ip", "route", "show", "default"]).stdout

    n2.run(["kvorum", "network", "apply", "--rollback", "600"])
    client.network.confirm(node="n2")
    assert (addresses(n2, "eth1"), addresses(n2, "vmbr2")) == ([], ["203.0.113.2/24"])
    assert "dev vmbr2" in n2.run(["ip", "route", "show", "default"]).stdout


def test_a_failed_rollback_restores_addresses_and_routes(cluster):
    _, _, n1, _ = cluster
    n1.run(["ip", "link", "add", "eth2", "up", "type", "veth"])
    n1.run(["ip", "address", "add", "198.18.0.2/24", "dev", "eth2"])
    n1.run(["ip", "route", "add", "198.19.0.0/24", "via", "198.18.0.1"])
    # ifupdown2 cannot restore an address that the file lacks.
    n1.run(["sed", "-i", "$a iface eth2 inet manual\\niface eth2 inet6 auto", "/etc/network/interfaces"])
    n1.run(["kvorum", "network", "init", "eth2", "--bridge", "vmbr3", "--rollback", "600"])
    assert addresses(n1, "eth2") == []
    assert n1.run(["sysctl", "-n", "net.ipv6.conf.vmbr3.accept_ra"]).stdout == "2\n"
    n1.run(["kvorum", "network", "revert"])
    assert addresses(n1, "eth2") == ["198.18.0.2/24"] and not sysfs(n1, "vmbr3/mtu")
    assert "via 198.18.0.1 dev eth2" in n1.run(["ip", "route", "show", "198.19.0.0/24"]).stdout


def test_bridging_keeps_aliases_and_the_mtu_and_reports_what_it_drops(cluster):
    _, _, _, n2 = cluster
    n2.run(["ip", "link", "add", "eth3", "up", "mtu", "1400", "type", "veth"])
    for host in (1, 2, 3):
        n2.run(["ip", "address", "add", f"198.18.3.{host}/24", "dev", "eth3"])
    for name, host in (("eth3", 1), ("eth3:1", 2)):
        stanza = f"auto {name}\\niface {name} inet static\\n address 198.18.3.{host}/24"
        n2.run(["sed", "-i", f"$a {stanza}", "/etc/network/interfaces"])
    done = n2.run(["kvorum", "network", "init", "eth3", "--bridge", "vmbr4"])
    assert (addresses(n2, "vmbr4"), sysfs(n2, "vmbr4/mtu")) == (["198.18.3.1/24", "198.18.3.2/24"], "1400")
    assert "eth3 lost 198.18.3.3/24" in done.stdout + done.stderr


def test_files_that_ifupdown2_would_not_read_are_refused(cluster):
    _, client, _, n2 = cluster
    n2.run(["sh", "-c", "mkdir /etc/network/more && printf 'auto eth9\\niface eth9\\n' > /etc/network/more/eth9"])
    # ifupdown2 rejects the first line, and takes the last one for an option.
    for position in ("1i", "$a"):
        n2.run(["sed", "-i", f"{position} source-directory more", "/etc/network/interfaces"])
        with pytest.raises(KvorumError, match=r"source-directory|eth9") as raised:
            client.tasks.wait(client.network.apply(node="n2"))
        n2.run(["sed", "-i", "/^source-directory/d", "/etc/network/interfaces"])
        assert "source /etc/network/interfaces.d/*" in f"{raised.value} {raised.value.remedy}"


@pytest.mark.soak
def test_a_vm_on_open_vswitch_is_filtered_changed_and_migrated():
    with served(2) as one, client_of(n1 := one.lab.node("n1")) as client:
        n2 = one.lab.node("n2")
        for node, other in ((n1, n2), (n2, n1)):
            # The tunnel stands for a trunk port. The userspace datapath cannot complete checksums, hence only pings.
            trunk = f"ip link add trunk up type vxlan id 1 dstport 4790 remote {other.address}"
            node.run(["sh", "-ec", f"{OPEN_VSWITCH}\n{trunk}; ovs-vsctl add-port vmbr1 trunk"], timeout_s=120)
        client.firewall.update("cluster", b"[OPTIONS]\nenable: 1\npolicy_in: ACCEPT\n", expected_version=0)
        start(client, 180, "bridge=vmbr1,tag=10,ip=10.20.0.180/24")
        images, options = "/srv/shared/images", f"{linux.COMMAND_LINE} kv.ip=10.20.0.181/24"
        nic = "virtio=BC:24:11:00:01:81,bridge=vmbr1"
        settings = {**MICRO, "memory": "128", "net0": f"{nic},tag=10"}
        settings["args"] = f"-kernel {images}/vmlinux -initrd {images}/initrd.cpio -append '{options}'"
        client.tasks.wait(client.guests.create(181, GUEST_KIND_VM, settings))
        client.firewall.update("guests/181", b"[OPTIONS]\nenable: 1\n", expected_version=0)
        client.tasks.wait(client.guests.start(181))
        until(lambda: pings(client, 180, "10.20.0.181"), "the VM")
        for setting, is_reached in (("tag=20", False), ("tag=10,firewall=1", False), ("tag=10", True)):
            n1.run(["kvorum", "vm", "set", "181", f"net0={nic},{setting}"])
            if is_reached:
                until(lambda: pings(client, 180, "10.20.0.181"), setting)
            else:
                assert not pings(client, 180, "10.20.0.181"), setting
        rules = b"[OPTIONS]\nenable: 1\n[RULES]\nIN Ping(ACCEPT)\n"
        client.firewall.update("guests/181", rules, expected_version=client.firewall.get("guests/181").version)
        n1.run(["kvorum", "vm", "set", "181", f"net0={nic},tag=10,firewall=1"])
        n1.run(["kvorum", "vm", "migrate", "181", "n2"], timeout_s=120)
        until(lambda: pings(client, 180, "10.20.0.181"), "the VM on n2")
        assert sysfs(n2, "fwbr181i0/brif/tap181i0/port_no")
        for vmid in (180, 181):
            client.tasks.wait(client.guests.stop(vmid))
        until(
            lambda: all(node.run(["ovs-vsctl", "list-ports", "vmbr1"]).stdout == "trunk\n" for node in (n1, n2)),
            "the cleanup",
        )


@pytest.mark.soak
def test_onboot_guests_wait_for_a_late_address():
    with served(1) as one:
        with client_of(n1 := one.lab.node("n1")) as client:
            client.tasks.wait(client.guests.create(170, GUEST_KIND_VM, {**MICRO, "onboot": "1"}))
        n1.stop_unit("clusterfs")
        n1.run(["ip", "address", "del", f"{n1.address}/24", "dev", "vmbr0"])
        n1.start_unit("clusterfs")
        n1.kill_unit("agent")
        missing = f"cluster address {n1.address} is not configured"
        with n1.popen(["timeout", "90", "kvorum", "node", "startall", "--boot"], stderr=subprocess.PIPE) as boot:
            assert any(missing in line.decode() for line in boot.stderr)
            for command in (["vm", "list"], ["cluster", "status"], ["doctor"]):
                done = n1.run(["kvorum", *command], is_checked=False)
                assert missing in " ".join((done.stdout + done.stderr).split()), command
            login = ["-d", "username=root@pam", "-d", "password=x", "https://127.0.0.1:8006/api2/json/access/ticket"]
            assert missing in n1.run(["curl", "-sik", *login]).stdout
            n1.run(["ip", "address", "add", f"{n1.address}/24", "dev", "vmbr0"])
            assert boot.wait() == 0
        assert "running" in n1.run(["kvorum", "vm", "list"]).stdout


def test_a_simple_zone_serves_dhcp_and_nat(cluster):
    api, client, n1, n2 = cluster
    sdn = api.cluster.sdn
    sdn.zones.post(zone="nat", type="simple", dhcp="dnsmasq", ipam="pve", nodes="n1")
    sdn.vnets.post(vnet="vnet0", zone="nat")
    pool = {"dhcp-range": ["start-address=10.10.0.1,end-address=10.10.0.9"]}
    sdn.vnets("vnet0").subnets.post(subnet="10.10.0.0/24", type="subnet", gateway="10.10.0.1", snat=1, **pool)
    assert sdn.zones("nat").get(pending=1)["state"] == "new"
    client.tasks.wait(sdn.put())
    assert "vnet0" in [row["iface"] for row in api.nodes("n1").network.get(type="any_bridge")]
    start(client, 130, "bridge=vnet0")
    lease = n1.run(["lxc-attach", "-n", "130", "--", "busybox", "udhcpc", "-nq", "-s", "/bin/true"])
    assert "lease of 10.10.0.2" in lease.stderr
    start(client, 131, "bridge=vnet0,ip=10.10.0.20/24,gw=10.10.0.1")
    assert pings(client, 131, n2.address) and not sysfs(n2, "vnet0/mtu")
    assert {row["vmid"]: row["ip"] for row in sdn.ipams.pve.status.get()} == {"130": "10.10.0.2", "131": "10.10.0.20"}

    n1.run(["lxc-attach", "-n", "130", "--", "ip", "address", "add", "10.10.0.2/24", "dev", "eth0"])
    for is_isolated in (True, False):
        sdn.vnets("vnet0").put(**{"isolate-ports": int(is_isolated)})
        client.tasks.wait(sdn.put())
        assert pings(client, 130, "10.10.0.1") and pings(client, 130, "10.10.0.20") != is_isolated

    sdn.vnets("vnet0").subnets("nat-10.10.0.0-24").delete()
    sdn.vnets("vnet0").delete()
    with pytest.raises(ResourceException, match="used by guest 130"):
        sdn.put()
    for vmid in (130, 131):
        client.tasks.wait(client.guests.stop(vmid))
        client.tasks.wait(client.guests.delete(vmid))
    assert sdn.ipams.pve.status.get() == []
    client.tasks.wait(sdn.put())
    assert not sysfs(n1, "vnet0/mtu") and "masquerade" not in n1.run(["nft", "list", "ruleset"]).stdout


def test_a_vnet_needs_sdn_use_on_its_zone(one, cluster):
    api, client, _, _ = cluster
    client.sdn.create("team", {"type": "simple"})
    client.sdn.create("team/red", {})
    client.tasks.wait(client.sdn.apply())
    client.tasks.wait(api.nodes("n1").qemu.post(vmid=135, memory=16))
    api.access.users.post(userid="tenant@pve")
    secret = api.access.users("tenant@pve").token("test").post(privsep=0)["value"]
    for path, role in (("/vms/135", "PVEVMAdmin"), ("/sdn/zones/localnetwork", "PVESDNUser")):
        api.access.acl.put(path=path, roles=role, users="tenant@pve")
    tenant = ProxmoxAPI(
        one.address, user="tenant@pve", token_name="test", token_value=secret, verify_ssl=False, timeout=60
    )
    with pytest.raises(ResourceException, match="/sdn/zones/team/red"):
        tenant.nodes("n1").qemu(135).config.put(net0="virtio,bridge=red")
    assert tenant.cluster.sdn.vnets.get() == []
    api.access.acl.put(path="/sdn/zones/team", roles="PVESDNUser", users="tenant@pve")
    tenant.nodes("n1").qemu(135).config.put(net0="virtio,bridge=red")
    assert "red" in [row["iface"] for row in tenant.nodes("n1").network.get(type="any_bridge")]


def test_the_sdn_lock_excludes_other_clients_until_the_apply(cluster):
    api, client, _, _ = cluster
    sdn = api.cluster.sdn
    held = {"lock-token": sdn.lock.post()}
    for call in (sdn.lock.post, sdn.put, sdn.rollback.post, sdn.lock.delete):
        with pytest.raises(ResourceException, match="locked by"):
            call()
    with pytest.raises(KvorumError, match="locked by"):
        client.sdn.create("other", {"type": "simple"})
    sdn.zones.post(zone="locked", type="simple", **held)
    task = sdn.put(**held)
    held = {"lock-token": sdn.lock.post()}
    client.tasks.wait(task)
    sdn.zones("locked").delete(**held)
    client.sdn.unlock()
    with pytest.raises(ResourceException, match="has been released"):
        sdn.put(**held)
    with pytest.raises(ResourceException, match="pending changes"):
        sdn.lock.post()
    client.tasks.wait(sdn.put())


def test_a_nodes_address_is_a_gateway_only_on_that_node(cluster):
    _, client, n1, n2 = cluster
    client.sdn.create("routed", {"type": "simple"})
    client.sdn.create("routed/public", {})
    client.sdn.create("routed/public/192.0.2.5/32", {"gateway": n1.address})
    with pytest.raises(KvorumError, match="is the address of node n1"):
        client.sdn.apply()
    client.sdn.update("routed", {"nodes": "n1"})
    client.tasks.wait(client.sdn.apply())
    start(client, 137, f"bridge=public,ip=192.0.2.5/32,gw={n1.address}")
    n2.run(["ip", "route", "add", "192.0.2.5", "via", n1.address])
    assert pings(client, 137, n2.address)


def test_an_import_brings_vnets_and_jobs_unless_a_firewall_rule_is_invalid(one, cluster):
    api, client, n1, _ = cluster
    files = {
        "sdn/zones.cfg": "simple: old\n\tnodes pve\n\nevpn: wan\n\tvrf-vxlan 1\n",
        "sdn/vnets.cfg": "vnet: moved\n\tzone old\n",
        "sdn/subnets.cfg": "",
        "vzdump.cron": "0 2 * * 6 root vzdump --all 1 --storage shared\n",
        "notifications.cfg": "gotify: phone\n\tserver http://127.0.0.1:1\n",
        "priv/notifications.cfg": "gotify: phone\n\ttoken secret\n",
        "nodes/pve/host.fw": "[RULES]\nIN DROP -source +nothing\n",
    }
    for name, text in files.items():
        (path := one.lab.shared / "pve" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    report = client.imports.pve(one.lab.shared / "pve", node_names={"pve": "n1"})
    assert not report.applied and [item.path for item in report.items if item.conflicts] == ["nodes/n1/host.fw"]
    path.write_text("[RULES]\nIN DROP -source +sdn/moved-all\n")
    assert "EVPN" in n1.run(["kvorum", "import", "pve", "/srv/shared/pve", "--node", "pve=n1"]).stdout
    client.tasks.wait(client.sdn.apply())
    assert sysfs(n1, "moved/mtu") and len(api.nodes("n1").firewall.rules.get()) == 1
    assert [(job["schedule"], job["enabled"]) for job in api.cluster.backup.get()] == [("sat 02:00", 0)]
    assert [target["name"] for target in api.cluster.notifications.targets.get()] == ["phone"]


def test_guests_talk_over_vxlan_across_a_migration(cluster):
    api, client, n1, n2 = cluster
    client.sdn.create("overlay", {"type": "vxlan", "peers": f"{n1.address},{n2.address}"})
    client.sdn.create("overlay/blue", {"tag": "100000"})
    assert "n2: overlay/blue: available" in (done := n1.run(["kvorum", "sdn", "apply"])).stdout + done.stderr
    for vmid in (140, 141):
        start(client, vmid, f"bridge=blue,ip=10.20.0.{vmid}/24")
    assert pings(client, 140, "10.20.0.141")
    client.tasks.wait(api.nodes("n1").lxc(141).migrate.post(target="n2", restart=1))
    assert sysfs(n2, "veth141i0/mtu") == "1450"
    until(lambda: pings(client, 140, "10.20.0.141"), "the guest on the other node")

    client.sdn.update("overlay", {"peers": n1.address})
    with pytest.raises(KvorumError, match=r"n2: overlay/blue: .*no address of this node"):
        client.tasks.wait(client.sdn.apply())
    assert {"zone": "overlay", "status": "error"} in api.nodes("n2").sdn.zones.get()


@pytest.mark.soak
def test_a_filtered_vm_stays_reachable_over_vxlan_across_live_migrations():
    with served(2) as one, client_of(n1 := one.lab.node("n1")) as client:
        client.sdn.create("overlay", {"type": "vxlan", "peers": ",".join(node.address for node in one.lab.nodes)})
        client.sdn.create("overlay/blue", {"tag": "100000"})
        client.tasks.wait(client.sdn.apply())
        client.firewall.update("cluster", b"[OPTIONS]\nenable: 1\n", expected_version=0)
        start(client, 160, "bridge=blue,ip=10.20.0.160/24")
        images, options = "/srv/shared/images", f"{linux.COMMAND_LINE} kv.ip=10.20.0.161/24"
        settings = {**MICRO, "memory": "128", "net0": "virtio,bridge=blue,mtu=1450,firewall=1"}
        settings["args"] = f"-kernel {images}/vmlinux -initrd {images}/initrd.cpio -append '{options}'"
        client.tasks.wait(client.guests.create(161, GUEST_KIND_VM, settings))
        client.firewall.update("guests/161", b"[OPTIONS]\nenable: 1\n[RULES]\nIN HTTP(ACCEPT)\n", expected_version=0)
        client.tasks.wait(client.guests.start(161))

        def boot_id():
            fetch = ["timeout", "3", "wget", "-qO-", "http://10.20.0.161/count"]
            return n1.run(["lxc-attach", "-n", "160", "--", *fetch], is_checked=False).stdout.split()[1:2]

        before = until(boot_id, "the VM's web server")
        for target in ("n2", "n1"):
            n1.run(["kvorum", "vm", "migrate", "161", target], timeout_s=120)
            assert sysfs(one.lab.node(target), "blue/brif/tap161i0/port_no")
            assert not pings(client, 160, "10.20.0.161")
            assert until(boot_id, f"the VM on {target}") == before


@pytest.mark.soak
def test_a_drop_all_rule_rolls_back_while_ha_guests_keep_running():
    with served(3) as one, client_of(n1 := one.lab.node("n1")) as client:
        start(client, 150, "bridge=vmbr0,ip=10.77.0.150/24")
        n1.run(["kvorum", "ha", "add", "ct:150"])
        until(lambda: "started" in n1.run(["kvorum", "ha", "status"]).stdout, "HA to manage the guest")
        before = sysfs(n1, "veth150i0/ifindex")
        # Longer than HA needs to fence a disconnected node.
        rules = b"[OPTIONS]\nenable: 1\n[RULES]\nIN DROP\nOUT DROP\nFORWARD DROP\n"
        client.firewall.update("cluster", rules, expected_version=0, rollback_seconds=25)

        def is_open():
            return not n1.run(["timeout", "1", "bash", "-c", ": </dev/tcp/10.77.0.2/8006"], is_checked=False).returncode

        until(lambda: not is_open(), "the rules")
        until(is_open, "the rollback")
        assert all(node.is_on for node in one.lab.nodes) and sysfs(n1, "veth150i0/ifindex") == before
        assert pings(client, 150, one.lab.node("n2").address)


@pytest.mark.soak
@pytest.mark.parametrize("change", [{"cidr": "10.99.0.1/24"}, {"bridge_ports": ""}])
def test_a_disconnecting_change_rolls_back_before_ha_stops_a_guest(change):
    with served(3) as one, client_of(n1 := one.lab.node("n1")) as client:
        start(client, 150, "bridge=vmbr0,ip=10.77.0.150/24")
        n1.run(["kvorum", "ha", "add", "ct:150"])
        until(lambda: "started" in n1.run(["kvorum", "ha", "status"]).stdout, "HA to manage the guest")
        before = interfaces(n1), sysfs(n1, "veth150i0/ifindex")
        client.network.update("vmbr0", change)
        done = n1.run(["kvorum", "network", "apply"], is_checked=False)
        assert "rolled back: the node lost" in done.stdout + done.stderr
        until(lambda: not n1.run(["touch", "/etc/kvorum/quorate"], is_checked=False).returncode, "quorum")
        assert pings(client, 150, one.lab.node("n2").address)
        assert (interfaces(n1), sysfs(n1, "veth150i0/ifindex")) == before
