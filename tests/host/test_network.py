"""VLANs, bonds, rate limits and rollback with Debian's kernel and ifupdown2.

The namespace `switch` stands for the physical network. It is connected to the host's `lan1` and `lan2`, and has the
address ROUTER in VLAN 10.
"""

import re

import pytest
from proxmoxer import ResourceException

from host import guests
from host.machine import wait_for

ROUTER, GUEST = "192.0.2.1", "192.0.2.50"
NIC = f"name=eth0,hwaddr=BC:24:11:00:05:00,ip={GUEST}/24"


def apply(host, **parameters):
    host.finish(host.node.network.put(**parameters))


@pytest.fixture(scope="module")
def guest(host):
    """A container in VLAN 10 of a plain bridge on an active-backup bond."""
    host.run(f"""cp /etc/network/interfaces /root/interfaces
        ip netns add switch
        ip -n switch link add br0 up type bridge
        for n in 1 2; do
            ip link add lan$n type veth peer name port$n netns switch
            ip -n switch link set port$n master br0 up
        done
        ip -n switch link add link br0 name br0.10 up type vlan id 10
        ip -n switch address add {ROUTER}/24 dev br0.10""")
    try:
        bond = {"slaves": "lan1 lan2", "bond_mode": "active-backup", "bond-primary": "lan1"}
        host.node.network.post(iface="bond0", type="bond", autostart=1, **bond)
        host.node.network.post(iface="vmbr1", type="bridge", autostart=1, bridge_ports="bond0")
        apply(host)
        with guests.container(host, 500, net0=f"{NIC},bridge=vmbr1,tag=10") as container:
            yield container
    finally:
        host.node.network.delete()
        host.run("cp /root/interfaces /etc/network/interfaces; ifreload -a; ip netns del switch")


def answers(host, address=GUEST):
    return host.attempt(f"ip -n switch neigh flush all; ip netns exec switch ping -c1 -W1 {address}").returncode == 0


def test_a_tagged_guest_follows_the_ports_of_a_plain_bridge(host, guest):
    host.node.network("vmbr1").put(type="bridge", delete="bridge_ports")
    apply(host)
    assert not answers(host) and host.attempt("ip link show bond0.10").returncode
    host.node.network("vmbr1").put(type="bridge", bridge_ports="bond0")
    apply(host)
    assert answers(host)


@pytest.mark.parametrize("vlan_aware", [0, 1])
def test_vlans_isolate(host, guest, vlan_aware):
    if vlan_aware:
        host.node.network("vmbr1").put(type="bridge", bridge_vlan_aware=1)
        host.node.network.post(iface="vmbr1.10", type="vlan", autostart=1, cidr="192.0.2.2/24")
        apply(host)
        assert answers(host, "192.0.2.2")
    assert answers(host)
    guest.config.put(net0=f"{NIC},bridge=vmbr1,tag=20")
    assert not answers(host)
    guest.config.put(net0=f"{NIC},bridge=vmbr1,tag=10")
    assert answers(host)


def test_the_tag_survives_a_reboot_from_inside(host, guest):
    before = guests.boot_id(host, 500)
    host.attempt("lxc-attach -n 500 -- reboot -nf")
    wait_for(lambda: guests.boot_id(host, 500) != before, "the reboot")
    assert answers(host)


def test_trunks_and_rate_limits(host, guest):
    guest.config.put(net0=f"{NIC},bridge=vmbr1,tag=10,trunks=30-31,rate=1")
    assert host.run("bridge vlan show dev veth500i0").split()[3:] == ["10", "PVID", "Egress", "Untagged", "30", "31"]
    limits = "tc qdisc show dev veth500i0; tc filter show dev veth500i0 ingress"
    assert host.run(limits).count("rate 8388Kbit") == 2 and answers(host)
    guest.config.put(net0=f"{NIC},bridge=vmbr1,tag=10")
    assert "rate" not in host.run(limits)


@pytest.mark.parametrize(
    ("zone", "vnet", "nic", "outer"),
    [
        ({"type": "qinq", "tag": 40, "vlan-protocol": "802.1ad"}, {"tag": 10}, "", "802.1ad"),
        ({"type": "qinq", "tag": 40}, {"vlanaware": 1}, ",tag=10", "802.1q"),
        ({"type": "vlan"}, {"tag": 40, "vlanaware": 1}, ",tag=10", "802.1q"),
    ],
    ids=["qinq", "qinq-vlanaware", "vlan-vlanaware"],
)
def test_a_vnet_with_two_tags(host, guest, zone, vnet, nic, outer):
    host.run(f"""ip -n switch link add link br0 name outer up type vlan protocol {outer} id 40
        ip -n switch link add link outer name inner up mtu 1496 type vlan id 10
        ip -n switch address add 192.0.2.3/24 dev inner metric 100""")
    sdn = host.api.cluster.sdn
    sdn.zones.post(zone="carrier", bridge="vmbr1", **zone)
    sdn.vnets.post(vnet="tenant", zone="carrier", **vnet)
    try:
        host.finish(sdn.put())
        guest.config.put(net0=f"{NIC},bridge=tenant{nic}")
        # The largest packet that the vnet's MTU allows.
        assert answers(host, f"-I inner -M do -s 1468 {GUEST}")
    finally:
        guest.config.put(net0=f"{NIC},bridge=vmbr1,tag=10")
        sdn.vnets("tenant").delete()
        sdn.zones("carrier").delete()
        host.finish(sdn.put())
        host.run("ip -n switch link del outer")
    assert "tenant" not in host.run("ip -brief link")


def test_a_fabric_survives_a_network_reload_and_starts_without_the_agent(host):
    fabrics = host.api.cluster.sdn.fabrics
    fabrics.fabric.post(id="mesh", protocol="openfabric", ip_prefix="10.15.0.0/24")
    fabrics.node("mesh").post(node_id="n1", ip="10.15.0.1", interfaces=["name=eth2"])

    def is_routing():
        state = host.attempt("ip -brief address; vtysh -c 'show openfabric interface'").stdout
        return state.count("10.15.0.1/32") == 2 and re.search(r"eth2 .* Up ", state)

    try:
        host.finish(host.api.cluster.sdn.put())
        wait_for(is_routing, "the fabric")
        host.run("ifreload -a")
        wait_for(is_routing, "the fabric after a reload")
        host.run(
            "systemctl stop kvorum-agent frr; for name in lo eth2; do ip address flush dev $name scope global; done"
        )
        host.run("ip link set eth2 down; systemctl is-enabled frr; systemctl start frr")
        wait_for(is_routing, "the fabric without the agent", 180)
    finally:
        host.run("systemctl start kvorum-agent")
        wait_for(fabrics.all.get, "the agent")
        fabrics.node("mesh")("n1").delete()
        fabrics.fabric("mesh").delete()
        host.finish(host.api.cluster.sdn.put())
    assert "10.15.0.1" not in host.run("ip -brief address")


def test_a_bond_survives_a_link_failure(host, guest):
    active = "cat /sys/class/net/bond0/bonding/active_slave"
    assert host.run(active) == "lan1"
    host.run("ip -n switch link set port1 down")
    wait_for(lambda: host.run(active) == "lan2", "the failover")
    assert answers(host)


def test_bonds_come_up_in_all_modes(host, guest):
    modes = ["balance-rr", "active-backup", "balance-xor", "broadcast", "802.3ad", "balance-tlb", "balance-alb"]
    bonds = dict(enumerate(modes, 10))
    host.run("; ".join(f"ip link add left{number} type veth peer name right{number}" for number in bonds))
    try:
        for number, mode in bonds.items():
            host.node.network.post(
                iface=f"bond{number}", type="bond", autostart=1, slaves=f"left{number}", bond_mode=mode
            )
        apply(host)
        for number, mode in bonds.items():
            state = host.run(f"cd /sys/class/net/bond{number}/bonding; cat mode slaves").split()
            assert (state[0], state[2]) == (mode, f"left{number}")
            host.node.network(f"bond{number}").delete()
        apply(host)
        assert host.run("cat /sys/class/net/bonding_masters") == "bond0" and answers(host)
    finally:
        host.node.network.delete()
        host.run("; ".join(f"ip link del left{number}" for number in bonds))


def test_a_confined_vm_is_in_its_vlan_after_start_and_hotplug(host, guest):
    def vlans(tap):
        return host.run(f"bridge vlan show dev {tap}").split()[3:]

    host.node.network("vmbr1").put(type="bridge", bridge_vlan_aware=1)
    apply(host)
    with guests.vm(host, 501, net0="virtio,bridge=vmbr1,tag=10,rate=1") as vm:
        guests.assert_confined(host, 501)
        assert vlans("tap501i0") == ["10", "PVID", "Egress", "Untagged"]
        assert "rate 8" in host.run("tc class show dev tap501i0")
        vm.config.put(net1="virtio,bridge=vmbr1,trunks=20;30")
        assert vlans("tap501i1") == ["1", "PVID", "Egress", "Untagged", "20", "30"]


@pytest.fixture(params=["bridge=vmbr1,tag=10", "bridge=office"])
def vlan(host, guest, request):
    """NIC options for VLAN 10: a tag, or a vnet of a VLAN zone."""
    sdn = host.api.cluster.sdn
    sdn.zones.post(zone="lan", type="vlan", bridge="vmbr1")
    sdn.vnets.post(vnet="office", zone="lan", tag=10)
    host.finish(sdn.put())
    yield request.param
    host.api.cluster.firewall.options.put(enable=0, delete="policy_in")
    guest.config.put(net0=f"{NIC},bridge=vmbr1,tag=10")
    sdn.vnets("office").delete()
    sdn.zones("lan").delete()
    host.finish(sdn.put())


def test_the_firewall_filters_and_logs_on_a_vlan(host, guest, vlan):
    host.api.cluster.firewall.options.put(enable=1, policy_in="ACCEPT")
    guest.firewall.options.put(enable=1, log_level_in="info")
    guest.config.put(net0=f"{NIC},{vlan},firewall=1")
    before = guest.firewall.log.get()
    assert not answers(host)
    wait_for(lambda: any(f"SRC={ROUTER}" in row["t"] for row in guest.firewall.log.get()[len(before) :]), "a log line")
    assert host.attempt(f"lxc-attach -n 500 -- ping -c1 -W2 {ROUTER}").returncode == 0, "replies pass"
    guest.firewall.rules.post(type="in", action="ACCEPT", macro="Ping", enable=1)
    assert answers(host)
    guest.firewall.rules(0).delete()


def test_open_vswitch_tags_limits_and_filters(host, guest):
    host.run("""ip link add lan3 up type veth peer name port3 netns switch
        ip -n switch link set port3 master br0 up
        ovs-vsctl add-br vmbr7 -- add-port vmbr7 lan3""")
    host.api.cluster.firewall.options.put(enable=1, policy_in="ACCEPT")
    guest.firewall.options.put(enable=1)
    try:
        for options, is_reached in (("tag=20", False), ("tag=10,firewall=1", False), ("tag=10,rate=1", True)):
            guest.config.put(net0=f"{NIC},bridge=vmbr7,{options}")
            assert answers(host) == is_reached, options
            if "firewall" in options:
                assert host.attempt(f"lxc-attach -n 500 -- ping -c1 -W2 {ROUTER}").returncode == 0, "replies pass"
        assert host.run("tc qdisc show dev veth500i0; tc filter show dev veth500i0 ingress").count("rate 8388Kbit") == 2
        host.run("ovs-vsctl del-port veth500i0")
        wait_for(lambda: answers(host), "the port to return")
    finally:
        host.api.cluster.firewall.options.put(enable=0, delete="policy_in")
        guest.config.put(net0=f"{NIC},bridge=vmbr1,tag=10")
        host.run("ovs-vsctl del-br vmbr7; ip link del lan3")
    assert answers(host)


def test_tracking_options_and_bridge_filtering_are_set_and_restored(host, guest):
    def sysctls():
        names = "netfilter/nf_conntrack_max netfilter/nf_conntrack_buckets bridge/bridge-nf-call-iptables"
        return host.run(f"cd /proc/sys/net; cat {names}").split()

    options = {
        "nf_conntrack_max": "1000000",
        "nf_conntrack_helpers": "amanda,ftp,irc,netbios-ns,pptp,sane,sip,snmp,tftp",
    }
    try:
        host.api.cluster.firewall.options.put(enable=1, policy_in="ACCEPT")
        guest.firewall.options.put(enable=1)
        guest.config.put(net0=f"{NIC},bridge=vmbr1,tag=10,firewall=1")
        before = sysctls()
        host.node.firewall.options.put(**options)
        assert sysctls() == ["1000000", "524288", "1"] and host.node.firewall.status.get()["problems"] == []
        assert host.run("nft list table inet kvorum").count("ct helper helper-") == 9
        assert host.attempt(f"lxc-attach -n 500 -- ping -c1 -W2 {ROUTER}").returncode == 0
        host.run("nft flush ruleset")
        wait_for(lambda: "veth500i0-in" in host.run("nft list ruleset"), "the rules")
    finally:
        host.node.firewall.options.put(delete=",".join(options))
        host.api.cluster.firewall.options.put(enable=0, delete="policy_in")
        guest.config.put(net0=f"{NIC},bridge=vmbr1,tag=10")
    assert sysctls() == [*before[:2], "0"]


def test_an_unconfirmed_change_is_rolled_back(host, guest):
    before = host.run("cat /etc/network/interfaces")
    host.node.network("vmbr1").put(type="bridge", delete="bridge_ports")
    apply(host, rollback=8)
    assert not answers(host)
    wait_for(lambda: host.node("network-status").get()["phase"] == "failed", "the rollback")
    assert host.run("cat /etc/network/interfaces") == before and answers(host)
    host.node.network.delete()


def test_a_rollback_restores_the_address_even_if_ifupdown2_fails(host):
    state = "ip -br -4 address show vmbr0; ls /sys/class/net/vmbr0/brif"
    before = host.run(state)
    host.node.network("vmbr0").put(type="bridge", cidr="198.51.100.1/24", delete="bridge_ports")
    # The first reload works. The one that rolls back does not.
    host.run("""printf '#!/bin/sh\\nmkdir /run/reloaded || exit 1\\nexec /sbin/ifreload "$@"\\n' >/usr/local/sbin/ifreload
        chmod +x /usr/local/sbin/ifreload""")
    try:
        done = host.attempt("kvorum network apply 2>&1")
        assert done.returncode and "restored" in done.stdout
        assert before.split()[2] in host.run(state).split() and "eth1" in host.run(state).split()
    finally:
        host.run("rm -r /usr/local/sbin/ifreload /run/reloaded; kvorum network revert; ifreload -a")
    assert host.run(state) == before


def test_starting_the_network_restores_the_file_of_an_unconfirmed_change(host):
    before = host.run("cat /etc/network/interfaces")
    host.run("""cd /etc/network; cp interfaces interfaces.rollback; echo '# unconfirmed' >>interfaces
        systemctl restart networking""")
    assert host.run("cat /etc/network/interfaces") == before


def test_an_interface_of_networkd_is_not_edited(host):
    with pytest.raises(ResourceException, match="eth0 is managed by systemd-networkd"):
        host.node.network("eth0").bridge.post(bridge="vmbr9")
