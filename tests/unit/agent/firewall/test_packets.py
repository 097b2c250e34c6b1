"""The enforcer on a node whose guests are network namespaces, with real connections."""

import asyncio
import contextlib
import select
import socket
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

from agent.firewall import other_firewalls
from agent.firewall.enforcer import Enforcer
from agent.firewall.nftables import guest_mark
from agent.host import netfilter
from agent.host.paths import Paths
from kvorum.config import sdn
from kvorum.firewall.macros import HELPERS

from support.guest_fakes import FakeStore, fake_host
from support.network_namespaces import inside, isolated, machine, sh

ON, OPEN = "[OPTIONS]\nenable: 1\n", "[OPTIONS]\nenable: 1\npolicy_in: ACCEPT\n"
FTP = f"{ON}[RULES]\nIN FTP(ACCEPT)\n"
NODE, A, B, C = (f"10.77.0.{host}" for host in (1, 100, 101, 102))
BRIDGING = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")


class Node(Enforcer):
    """Node n1 with the containers a (100), b (101) and c (102) on the bridge `red`."""

    def __init__(self):
        BRIDGING.write_text("0")
        sh(f"""ip link add red up type bridge; ip link set red address 02:00:00:00:00:01
            ip link set red alias kvorum-sdn-1; ip address add {NODE}/24 dev red""")
        self.store = FakeStore()
        for vmid, name in enumerate("abc", 100):
            mac = f"02:00:00:00:01:{vmid % 100:02}"
            machine(name, f"veth{vmid}i0", f"10.77.0.{vmid}/24", f"fd00::{vmid}/64")
            sh(f"ip -n {name} link set eth0 down address {mac}; ip -n {name} link set eth0 up")
            sh(f"ip -n {name} address replace fd00::{vmid}/64 dev eth0 nodad; ip link set veth{vmid}i0 master red up")
            nic = f"net0: name=eth0,bridge=red,hwaddr={mac},ip=10.77.0.{vmid}/24,firewall=1\n"
            self.store._put(f"nodes/n1/lxc/{vmid}.conf", nic.encode(), placed=True)
        cluster = AsyncMock(
            **{"status.return_value": SimpleNamespace(members=[SimpleNamespace(address=NODE, links=[])])}
        )
        identity = SimpleNamespace(name="n1", address=NODE)
        context = SimpleNamespace(paths=Paths(), require_identity=lambda: identity, store=cluster)
        super().__init__(context, fake_host(self.store))

    async def load(self, cluster=ON, *, host="", a="", b="", vnet=""):
        texts = {"firewall/cluster.fw": cluster, "nodes/n1/host.fw": host, "sdn/firewall/red.fw": vnet}
        for path, text in (texts | {"firewall/100.fw": a, "firewall/101.fw": b}).items():
            await self.store.write(path, text.encode())
        await self.sync()


def tcp(name, address):
    with inside(name):
        return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)


@contextlib.contextmanager
def connection(sender, receiver, address, port=80, source=()):
    """Yield both ends of a new connection. Raises TimeoutError or ConnectionRefusedError."""
    with tcp(sender, address) as client, tcp(receiver, address) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.bind(("", port))
        server.listen()
        if source:
            client.bind(source)
        client.settimeout(0.15)
        client.connect((address, port) if ":" not in address else (address, port, 0, 2 * address.startswith("fe80")))
        with server.accept()[0] as accepted:
            yield client, accepted


def verdict(*arguments, **options):
    try:
        with connection(*arguments, **options):
            return "ACCEPT"
    except ConnectionRefusedError:
        return "REJECT"
    except OSError:
        return "DROP"


def delivers(sender, receiver, wait_s=5):
    sender.send(b"x")
    return bool(select.select([receiver], [], [], wait_s)[0] and receiver.recv(100))


async def errors_never_open(node):
    group = "[group g]\nIN Webmin(DROP)\nIN DROP -p tcp -dport 81 -source +typo\n"
    off = "[OPTIONS]\nenable: 0\n[RULES]\nIN ACEPT\n"
    await node.load(ON + group, a=f"{OPEN}[RULES]\nGROUP g\n|IN ACCEPT -p icmp -icmp-type typo\n", b=off)
    assert [verdict("c", "a", A, port) for port in (10_000, 81, 80)] == ["DROP", "DROP", "ACCEPT"]
    assert verdict("c", "b", B) == "ACCEPT"


async def the_most_specific_entry_decides(node):
    await node.load(f"{ON}[IPSET management]\n192.0.2.0/24\n!{B}\n")
    assert (verdict("a", "", NODE, 8006), verdict("b", "", NODE, 8006)) == ("ACCEPT", "DROP")
    await node.load(f"{ON}[IPSET blacklist]\n10.0.0.0/8\n!10.77.0.0/24\n{B}\n")
    assert (verdict("a", "", NODE, 8006), verdict("b", "", NODE, 8006)) == ("ACCEPT", "DROP")


async def alternative_names_match(node):
    sh("ip link property add dev red altname bridge-of-the-red-vnet altname rouge")
    await node.load(f"{ON}[RULES]\nIN DROP -i rouge -p tcp -dport 22\n")
    assert (verdict("a", "", NODE, 22), verdict("a", "", NODE, 8006)) == ("DROP", "ACCEPT")
    await node.load(f"{ON}[RULES]\nIN ACCEPT -i bridge-of-another-node\nIN REJECT -i bridge-of-the-red-vnet\n")
    assert verdict("a", "", NODE, 22) == "REJECT"


async def management_ports_are_open_outwards(node):
    await node.load(f"{ON}policy_out: DROP\n")
    assert [verdict("", "a", A, port) for port in (22, 3128, 5999, 8006, 6000)] == ["ACCEPT"] * 4 + ["DROP"]


async def an_ip_filter_adds_to_the_configured_address(node):
    sh("ip -n a address add 10.77.0.200/24 dev eth0; ip -n a address add 10.77.0.201/24 dev eth0")
    await node.load(a=f"{OPEN}ipfilter: 1\n[IPSET ipfilter-net0]\n10.77.0.200\n")
    found = [verdict("a", "c", C, source=(one, 0)) for one in (A, "10.77.0.200", "10.77.0.201")]
    assert found == ["ACCEPT", "ACCEPT", "DROP"]


async def an_ip_filter_allows_one_link_local_address(node):
    sh("ip -n a address add fe80::1/64 dev eth0 nodad")
    await node.load(a=f"{OPEN}ipfilter: 1\n")
    assert (verdict("c", "a", "fe80::ff:fe00:100"), verdict("c", "a", "fe80::1")) == ("ACCEPT", "DROP")
    with inside("a"), socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as raw:
        raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        raw.bind(("fe80::ff:fe00:100", 0, 0, 2))
        target = socket.inet_pton(socket.AF_INET6, "fe80::1")
        raw.sendto(b"\x88\0\0\0\x20\0\0\0" + target + bytes.fromhex("0201020000000100"), ("ff02::1", 0, 0, 2))
    assert "lladdr" not in sh("ip -n c neighbour show fe80::1"), "an advertisement from the guest's own address"


async def a_flooded_frame_is_not_answered(node):
    await node.load(a=f"{ON}policy_in: REJECT\n")
    assert (verdict("c", "a", A), verdict("c", "b", B)) == ("REJECT", "ACCEPT")
    sh("ip -n a address add 10.9.0.1/24 dev eth0; ip -n c address add 10.9.0.3/24 dev eth0")
    assert verdict("c", "a", "10.9.0.1") == "DROP", "the node has no route to the sender"
    # Without learning, the bridge floods every frame for these guests.
    sh("for port in veth101i0 veth102i0; do ip link set $port type bridge_slave learning off fdb_flush; done")
    assert (verdict("c", "b", B), verdict("b", "c", C)) == ("ACCEPT", "ACCEPT")


async def invalid_packets_can_be_allowed(node):
    # The node does not see b's SYN, as with an asymmetric route.
    sh("""nft 'add table ip asymmetric; add chain ip asymmetric c { type filter hook prerouting priority raw; };
        add rule ip asymmetric c tcp dport 90 notrack'""")
    await node.load(a=OPEN)
    assert verdict("b", "a", A, 90) == "DROP"
    await node.load(a=OPEN, host="[OPTIONS]\nnf_conntrack_allow_invalid: 1\n")
    assert verdict("b", "a", A, 90) == "ACCEPT"


async def vnets_filter_and_have_sets(node):
    subnet = '{"type": "subnet", "vnet": "red", "gateway": "10.77.0.1", "dhcp-range": "10.77.0.90-10.77.0.100"}'
    objects = f'{{"lan/red": {{"type": "vnet", "zone": "lan"}}, "lan/red/10.77.0.0/24": {subnet}}}'
    await node.store.write(sdn.RUNNING, objects.encode())
    rules = (
        "FORWARD HTTP(ACCEPT) -source +sdn/red-dhcp -dest +sdn/red-no-gateway\nFORWARD SSH(ACCEPT) -dest +red-gateway"
    )
    await node.load(vnet=f"{ON}policy_forward: DROP\n[RULES]\n{rules}\n")
    assert [verdict(name, "c", C) for name in ("a", "b", "")] == ["ACCEPT", "DROP", "DROP"]
    assert (verdict("b", "", NODE, 22), verdict("b", "", NODE, 8006)) == ("ACCEPT", "DROP")
    sh("ip link set red alias uplink")
    await node.sync()
    assert verdict("b", "", NODE, 8006) == "ACCEPT", "the bridge is not the vnet's"


@isolated
async def test_rules_decide():
    node = Node()
    await errors_never_open(node)
    await the_most_specific_entry_decides(node)
    await alternative_names_match(node)
    await management_ports_are_open_outwards(node)
    await an_ip_filter_adds_to_the_configured_address(node)
    await an_ip_filter_allows_one_link_local_address(node)
    await invalid_packets_can_be_allowed(node)
    await a_flooded_frame_is_not_answered(node)
    await vnets_filter_and_have_sets(node)


async def rules_return_after_any_flush(node):
    await node.load(a=ON)
    guard, loaded = asyncio.create_task(node.guard()), sh("nft list ruleset")
    node.store.is_quorate = False
    for command in (
        "flush ruleset",
        "flush ruleset bridge",
        "flush table inet kvorum",
        "flush chain bridge kvorum veth100i0-in",
    ):
        sh(f"nft {command}")
        deadline = time.monotonic() + 5
        while sh("nft list ruleset") != loaded:
            assert time.monotonic() < deadline, command
            await asyncio.sleep(0.02)
        assert verdict("c", "a", A) == "DROP"
    node.store.is_quorate = True
    await node.load(a=OPEN)
    sh("nft add table ip other")
    generation = netfilter.ruleset_generation()
    await asyncio.sleep(0.2)
    assert netfilter.ruleset_generation() == generation and not guard.done(), "no reload after other changes"


async def another_firewall_is_reported_and_sysctls_return(node):
    sh("nft 'add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }'")
    await node.load()
    assert verdict("b", "c", C) == "ACCEPT"
    await node.load(a=ON)
    assert verdict("b", "c", C) == "DROP"
    assert "table ip filter drops the traffic of guests on red" in (await node.conflicts())[0]
    sh("nft add rule ip filter FORWARD iifname red oifname red counter accept")
    assert verdict("b", "c", C) == "ACCEPT" and await other_firewalls.find_conflicts() == []
    sh("nft flush chain ip filter FORWARD")
    await node.load("", a=ON)
    assert verdict("b", "c", C) == "ACCEPT"
    sh("nft delete table ip filter")


def kernel_has_helper(name):
    """Ask with both protocols, so that a wrong entry in `HELPERS` does not pass for a missing helper."""
    script = 'add table ip probe; add ct helper ip probe h { type "%s" protocol %s; }'
    return any(
        subprocess.run(["nft", "--check", script % (name, protocol)], capture_output=True, check=False).returncode == 0
        for protocol in ("tcp", "udp")
    )


def ftp_data_connection():
    with connection("b", "a", A, 21) as (_, server):
        server.send(b"220 ready\r\n")
        server.send(b"227 Entering Passive Mode (10,77,0,100,8,0)\r\n")
        return verdict("b", "a", A, 2048)


def problems(node):
    return [(one.cause, one.is_warning) for one in node.compiled.problems]


async def tracking_options_apply(node):
    timeout = Path("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established")
    before = timeout.read_text()
    helpers = "amanda,ftp,irc,netbios-ns,pptp,sane,sip,snmp,tftp"
    # Debian's kernel has them all, but a container or a small VM may run on another.
    missing = [(f"the kernel has no {one} helper", True) for one in helpers.split(",") if not kernel_has_helper(one)]
    await node.load(a=FTP, host=f"[OPTIONS]\nnf_conntrack_helpers: {helpers}\n{timeout.name}: 8000\n")
    assert (ftp_data_connection(), timeout.read_text(), problems(node)) == ("ACCEPT", "8000\n", missing)
    await node.load(a=FTP)
    assert (ftp_data_connection(), timeout.read_text()) == ("DROP", before)


@isolated
async def test_a_missing_helper_is_reported_and_the_other_rules_apply():
    node = Node()
    # No kernel tracks TFTP over TCP.
    with patch.dict(HELPERS, tftp=("tcp", 69, "inet")):
        await node.load(a=FTP, host="[OPTIONS]\nnf_conntrack_helpers: ftp,tftp\n")
    assert problems(node) == [("the kernel has no tftp helper", True)]
    assert (ftp_data_connection(), verdict("b", "a", A)) == ("ACCEPT", "DROP")


async def connections_leave_and_arrive_with_their_guest(node):
    await node.load(a=ON, b=ON)
    mark = guest_mark(100)
    with (
        connection("a", "c", C) as (client, server),
        connection("a", "c", "fd00::102", 81) as (client6, server6),
        connection("a", "", NODE, 22) as (to_node, on_node),
        connection("b", "c", C, 82) as (neighbour, other),
    ):
        carried = netfilter.list_connections(mark)
        await node.store.move("nodes/n1/lxc/100.conf", "nodes/n2/lxc/100.conf")
        await node.sync()
        assert delivers(on_node, to_node) and delivers(other, neighbour)
        assert not delivers(server, client, 0.1) and not delivers(server6, client6, 0.1)
        netfilter.add_connections(mark, carried)
        assert delivers(server, client) and delivers(server6, client6)
        assert {80, 81} < {one.dport for one in netfilter.list_connections(mark)}


@isolated
async def test_the_kernel_is_kept_in_step():
    node = Node()
    await another_firewall_is_reported_and_sysctls_return(node)
    await tracking_options_apply(node)
    await connections_leave_and_arrive_with_their_guest(node)
    await rules_return_after_any_flush(node)
