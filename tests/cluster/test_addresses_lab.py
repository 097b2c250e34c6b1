"""Changes of address, faulty links, and joining and leaving, on real nodes with an HA guest that must keep running.

Link 1 has its own interfaces and bridge. The tests share a lab and run in order.
"""

import re
import secrets

import pytest

from kvorum.errors import KvorumError
from kvorum.v1 import cluster_pb2, guest_pb2
from lab import programs
from lab.cluster import Lab
from lab.switch import Switch

from cluster.guest_lab import BUSYBOX, SHARED_TEMPLATE, client_of, micro, until

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(400)]

LINK_0 = "ip saddr 10.77.0.0/24"
# The probe of a new address passes this filter, and the store's connections do not.
TLS_HANDSHAKE = "meta l4proto tcp @th,256,16 0x1603"


def kvorum(node, line, **options):
    done = node.run(["kvorum", "--timeout", "90", *line.split()], timeout_s=120, **options)
    return done.stdout + done.stderr


def refusal(node, line, **options):
    done = node.run(["kvorum", "--timeout", "90", *line.split()], timeout_s=120, is_checked=False, **options)
    assert done.returncode, done.stdout
    return " ".join(done.stderr.split())


def on_switch(lab, *command, stdin=""):
    programs.run(["nsenter", f"--net=/proc/{Switch(lab.layout).pid}/ns/net", *command], stdin=stdin, timeout_s=15.0)


def drop(lab, *matches):
    rules = "".join(f"{match} drop; " for match in matches)
    table = f"table bridge links {{ chain forward {{ type filter hook forward priority 0; {rules}}}; }}"
    on_switch(lab, "nft", "-f", "-", stdin=f"table bridge links\ndelete table bridge links\n{table}\n")


def container(client, vmid, node):
    config = {**BUSYBOX, "rootfs": "shared:0.1"}
    kind = guest_pb2.GUEST_KIND_CONTAINER
    client.tasks.wait(client.guests.create(vmid, kind, config, node=node, template=SHARED_TEMPLATE))


@pytest.fixture(scope="module")
def lab():
    with Lab(f"adr{secrets.token_hex(2)}") as one:
        one.up(3)
        on_switch(one, "ip", "link", "add", "br1", "up", "type", "bridge")
        for number, node in enumerate(one.nodes, 1):
            peer = ["peer", "name", "eth1", "netns", str(node.pid)]
            on_switch(one, "ip", "link", "add", f"second{number}", "up", "master", "br1", "type", "veth", *peer)
            stanza = f"\nauto eth1\niface eth1 inet static\n\taddress 10.78.0.{number}/24\n"
            node.run(["tee", "-a", "/etc/network/interfaces"], stdin=stanza)
            node.run(["sh", "-c", f"ip address add 10.78.0.{number}/24 dev eth1 && ip link set eth1 up"])
        with client_of(one.node("n1")) as client:
            container(client, 101, "n2")
            client.ha.add("ct:101")
            until(lambda: client.guests.get(101).pid, "the HA guest")
        yield one
    assert one.leftovers() == []


@pytest.fixture
def undisturbed(lab):
    """Check that the HA guest is the same process after the test."""
    with client_of(lab.node("n2")) as client:
        before = client.guests.get(101).pid
        yield
        drop(lab)
        until(lambda: is_whole(lab), "all nodes and links")
        assert client.guests.get(101).pid == before != 0


def links(lab):
    found = []
    for node in lab.nodes:
        with client_of(node) as client:
            found += [link for other in client.cluster.nodes() if not other.local for link in other.links]
    return found


def is_whole(lab):
    try:
        return all(link.state == cluster_pb2.LINK_STATE_UP for link in links(lab))
    except KvorumError:
        return False


def working(lab):
    return {link.number for link in links(lab) if link.state == cluster_pb2.LINK_STATE_UP}


def problems(node):
    with client_of(node) as client:
        return {one.id: one for one in client.health.get().problems}


def test_address_that_no_peer_reaches_is_refused(lab, undisturbed):
    n1, n2, _ = lab.nodes
    n2.run(["sh", "-c", "ip link add spare up type veth && ip address add 192.168.50.2/24 dev spare"])
    expected = "cannot be reached at 192.168.50.2 from n1"
    assert expected in refusal(n1, "node set-address n2 192.168.50.2")
    assert expected in refusal(n2, "cluster readdress --local 192.168.50.2")


def test_address_that_fails_after_the_probe_is_rolled_back(lab, undisturbed):
    n1, n2, _ = lab.nodes
    n2.run(["ip", "address", "add", "10.77.0.22/24", "dev", "vmbr0"])
    drop(lab, f"ip saddr 10.77.0.22 {TLS_HANDSHAKE}", f"ip daddr 10.77.0.22 {TLS_HANDSHAKE}")
    assert "rolled back" in refusal(n1, "node set-address n2 10.77.0.22")
    assert re.search(rf"n2 +{n2.address} +online", kvorum(n1, "cluster status"))
    drop(lab)
    kvorum(n1, "node set-address n2 10.77.0.22")
    assert re.search(r"n2 +10.77.0.22 +online", kvorum(n1, "cluster status"))
    kvorum(n2, f"node set-address n2 {n2.address}")


def test_the_only_working_link_cannot_be_broken(lab, undisturbed):
    n1, n2, _ = lab.nodes
    kvorum(n1, "cluster link set 1 n1=10.78.0.1 n2=10.78.0.2 n3=10.78.0.3")
    until(lambda: len(links(lab)) == 12 and is_whole(lab), "link 1")
    drop(lab, LINK_0)
    until(lambda: working(lab) == {1}, "the loss of link 0")
    assert "cannot be reached" in refusal(n1, "cluster link set 1 n2=192.168.50.2")
    n2.run(["ip", "address", "add", "10.78.0.22/24", "dev", "eth1"])
    drop(lab, LINK_0, f"ip saddr 10.78.0.22 {TLS_HANDSHAKE}", f"ip daddr 10.78.0.22 {TLS_HANDSHAKE}")
    assert "rolled back" in refusal(n1, "cluster link set 1 n2=10.78.0.22")
    assert "10.78.0.22" not in n1.run(["cat", "/etc/kvorum/links.json"]).stdout
    drop(lab, LINK_0)
    for address in ("10.78.0.22", "10.78.0.2"):
        kvorum(n1, f"cluster link set 1 n2={address}")
    n2.run(["ip", "address", "del", "10.78.0.22/24", "dev", "eth1"])
    kvorum(n2, "network set eth1 cidr=10.78.1.2/24")
    assert "lost its cluster address 10.78.0.2" in refusal(n2, "network apply")
    kvorum(n2, "network revert")


def test_vm_migrates_while_link_0_is_down(lab, undisturbed):
    with client_of(lab.node("n1")) as client:
        vm = micro("local", kvm="0")
        client.tasks.wait(client.guests.create(102, guest_pb2.GUEST_KIND_VM, vm, node="n1", start=True))
        drop(lab, LINK_0)
        until(lambda: working(lab) == {1}, "the loss of link 0")
        client.tasks.wait(client.guests.migrate(102, "n3", with_local_disks=True))
        assert client.guests.get(102).node == "nodes/n3"
        assert not any(name.startswith("guest-without-config") for name in problems(lab.node("n1")))
        client.tasks.wait(client.guests.stop(102))


def test_link_that_loses_large_packets_is_avoided_and_reported(lab, undisturbed):
    n1 = lab.node("n1")
    kvorum(n1, "cluster link set 1 n1=10.78.0.1 n2=10.78.0.2 n3=10.78.0.3 --priority 10")
    until(lambda: {link.number for link in links(lab) if link.active} == {1}, "traffic on link 1")
    for node in lab.nodes:
        node.run(["ip", "link", "set", "eth1", "mtu", "9000"])
    for node in lab.nodes:
        node.restart("agent")
        node.wait_ready(["agent"])
    until(lambda: working(lab) == {0}, "link 1 to count as down")
    assert "MTU" in until(lambda: problems(n1).get("link-mtu/1"), "the problem").remedy
    with client_of(n1) as client:
        assert client.guests.get(101).pid
    for node in lab.nodes:
        node.run(["ip", "link", "set", "eth1", "mtu", "1500"])
    until(lambda: "link-mtu/1" not in problems(n1), "the end of the problem")
    kvorum(n1, "cluster link remove 1")


def test_forced_leave_and_join_with_a_running_guest(lab, undisturbed):
    n1, _, n3 = lab.nodes
    with client_of(n1) as client:
        container(client, 103, "n3")
        client.tasks.wait(client.guests.start(103))
    left = kvorum(n3, "cluster leave --force")
    assert "ct:103" in left
    assert "CA key" in left
    kvorum(n3, f"store export --state-dir {re.search(r'/[^ ]+-retired-[^;]+', left)[0]} /run/old")
    assert n3.path("/run/old/storage.cfg").exists()
    assert "third node" in until(lambda: problems(n1).get("quorum-at-risk"), "the problem").remedy

    def join(options):
        return {
            "line": f"cluster join {options} --name new3 {n1.address} -",
            "stdin": kvorum(n1, "cluster token").split()[0],
        }

    assert "ct:103" in refusal(n3, **join(""))
    drop(lab, f"ip daddr {n3.address} tcp dport 8005")
    assert "allow incoming TCP port 8005" in refusal(n3, **join("--force"))
    assert "new3" not in kvorum(n1, "cluster status")
    drop(lab)
    until(lambda: not n1.run(["ls", "/etc/kvorum/priv/admissions"]).stdout, "the name", max_wait_s=10)
    kvorum(n3, **join("--force"))
    until(lambda: "guest-without-config/103" in problems(n1), "the problem")
    n1.run(["mkdir", "-p", "/etc/kvorum/nodes/n1/lxc", "/etc/kvorum/nodes/new3/lxc"])
    kvorum(n1, "store move nodes/n3/lxc/103.conf nodes/n1/lxc/103.conf")
    assert "still running on new3" in refusal(n1, "ct start 103")
    kvorum(n1, "store move nodes/n1/lxc/103.conf nodes/new3/lxc/103.conf")
    until(lambda: "guest-without-config/103" not in problems(n1), "the end of the problem")
    kvorum(n1, "ct stop 103")


def test_node_joins_after_leaving_while_its_store_was_down(lab, undisturbed):
    n1, _, n3 = lab.nodes
    n3.stop_unit("clusterfs")
    kvorum(n3, "cluster leave --force")
    kvorum(n1, "cluster remove new3 --force")
    n3.start_unit("clusterfs")
    n3.wait_ready(["clusterfs"])
    kvorum(n3, f"cluster join {n1.address} -", stdin=kvorum(n1, "cluster token").split()[0])


def test_whole_cluster_moves_to_another_subnet(lab):
    n1 = lab.node("n1")
    for number, node in enumerate(lab.nodes, 1):
        node.run(["sh", "-c", f"ip address flush dev vmbr0 && ip address add 10.79.0.{number}/24 dev vmbr0"])
    assert "n9 is not a node" in refusal(n1, "cluster readdress --local 10.79.0.1 --peer n9=10.79.0.9")
    peers = " ".join(f"--peer n{number}=10.79.0.{number}" for number in (1, 2, 3))
    for number, node in enumerate(lab.nodes, 1):
        kvorum(node, f"cluster readdress --local 10.79.0.{number} {peers}")
        # The peers' addresses must survive a restart.
        node.restart("clusterfs")
    for node in lab.nodes:
        until(
            lambda node=node: (
                len(re.findall(r"10.79.0.\d +online", kvorum(node, "cluster status", is_checked=False))) == 3
            ),
            "the new addresses",
        )
    until(
        lambda: "vmbr0" in kvorum(n1, "network list --node n2", is_checked=False),
        "a call to another agent",
        max_wait_s=30,
    )
