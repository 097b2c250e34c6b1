"""Routing, NAT and address assignment of simple zones, with real packets."""

import asyncio
import json
import socket
import struct
import time
from contextlib import suppress
from ipaddress import IPv6Address
from types import SimpleNamespace

from agent.host.paths import Paths
from agent.hypervisors.capabilities import Nic
from agent.network import links, ports
from agent.network.sdn.controller import Controller
from kvorum.config import sdn

from support.network_namespaces import OPEN_VSWITCH, inside, is_blocked, isolated, machine, sh, source_seen

NODE, NODE6, ROUTER, ROUTER6 = "198.51.100.10", "2001:db8::10", "198.51.100.1", "2001:db8::1"


class Files(dict):
    async def get(self, path, **_):
        return SimpleNamespace(content=self.setdefault(path, b""), version=1)

    async def write(self, path, content, **_):
        self[path] = content
        return await self.get(path)


class Node(Controller):
    """A node whose bridge `vmbr0` leads to the namespace `router`."""

    def __init__(self):
        self.files = Files()
        identity = SimpleNamespace(name="n1", address=NODE, witness=False)
        super().__init__(SimpleNamespace(paths=Paths(), require_identity=lambda: identity), self.files)
        machine("router", "eth1", f"{ROUTER}/24", f"{ROUTER6}/64")
        sh(f"""ip link add vmbr0 up type bridge; ip link set eth1 master vmbr0 up
            ip address add {NODE}/24 dev vmbr0; ip address add {NODE6}/64 dev vmbr0 nodad
            ip route add default via {ROUTER}; ip route add default via {ROUTER6}""")

    async def apply(self, subnets, **zone):
        objects = {"zone": {"type": "simple", **zone}}
        for name, settings in subnets.items():
            vnet = name.partition("/")[0]
            objects[f"zone/{vnet}"] = {"type": "vnet", "zone": "zone"}
            objects[f"zone/{name}"] = sdn.checked("subnet", {"type": "subnet", "vnet": vnet, **settings})
        assert not list(sdn.conflicts(objects))
        self.files[sdn.RUNNING] = json.dumps(objects).encode()
        await self.sync()
        return self.errors


async def guest(name, number, bridge, *addresses, gateways=()):
    machine(name, f"veth{number}i0", *addresses, gateways=gateways)
    await ports.attach(f"veth{number}i0", {"bridge": bridge})


@isolated
async def test_vnets_are_routed_and_only_traffic_to_the_uplink_is_translated():
    node = Node()
    subnets = {
        "red/10.10.0.0/24": {"gateway": "10.10.0.1"},
        "red/fd10::/64": {"gateway": "fd10::1"},
        "blue/10.20.0.0/24": {"gateway": "10.20.0.1"},
        "blue/fd20::/64": {"gateway": "fd20::1"},
    }
    assert not await node.apply(subnets)
    await guest("red", 100, "red", "10.10.0.2/24", "fd10::2/64", gateways=["10.10.0.1", "fd10::1"])
    await guest("blue", 101, "blue", "10.20.0.2/24", "fd20::2/64", gateways=["10.20.0.1", "fd20::1"])

    def seen(receiver, *addresses):
        return [source_seen("red", receiver, address) for address in addresses]

    assert seen("blue", "10.20.0.2", "fd20::2") == ["10.10.0.2", "fd10::2"]
    assert is_blocked("red", "router", ROUTER), "the router has no route back"
    # Without this setting, the node would lose a default route that it learned from its router.
    assert links.ipv6_option("vmbr0", "accept_ra") == "2" and links.ipv6_option("red", "accept_ra") == "0"

    for name in ("red/10.10.0.0/24", "red/fd10::/64"):
        subnets[name]["snat"] = "1"
    assert not await node.apply(subnets)
    assert seen("router", ROUTER, ROUTER6) == [NODE, NODE6]
    assert seen("blue", "10.20.0.2", "fd20::2") == ["10.10.0.2", "fd10::2"]

    # With the firewall on, bridged packets pass the NAT chain too.
    sh("echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables")
    await guest("other", 102, "vmbr0", "10.10.0.77/24", gateways=[ROUTER])
    sh("ip -n router route add 10.10.0.77 dev eth0")
    assert source_seen("other", "router", ROUTER) == "10.10.0.77"

    # ifupdown2 does this to a bridge that uses DHCP.
    keeping = asyncio.create_task(node.keep_forwarding())
    await asyncio.sleep(0)
    sh("echo 0 >/proc/sys/net/ipv4/conf/vmbr0/forwarding")
    async with asyncio.timeout(5):
        while sh("cat /proc/sys/net/ipv4/conf/vmbr0/forwarding") == "0":
            await asyncio.sleep(0.1)
    keeping.cancel()
    assert seen("router", ROUTER) == [NODE]
    sh("ip link del veth100i0; ip link del veth101i0")
    assert not await node.apply({}) and sh("nft list ruleset") == ""


@isolated
async def test_single_addresses_are_routed_as_hosting_providers_require():
    node = Node()
    sh(f"ip -n router route add 203.0.113.0/24 via {NODE}")
    subnets = {f"public/203.0.113.{number}/32": {"gateway": NODE} for number in (5, 6)}
    assert not await node.apply(subnets, ipam="pve")
    for number in (5, 6):
        options = {"bridge": "public", "ip": f"203.0.113.{number}/32"}
        await node.plug(Nic(100 + number, "net0", "", f"BC:24:11:00:00:0{number}", options))
        await guest(f"g{number}", 100 + number, "public", options["ip"], gateways=[NODE])
    assert source_seen("router", "g5", "203.0.113.5") == ROUTER
    assert source_seen("g6", "router", ROUTER) == source_seen("g6", "g5", "203.0.113.5") == "203.0.113.6"

    assert not await node.apply(subnets | {"public/2001:db8:1::5/128": {"gateway": NODE6}})
    assert "dev public" in sh("ip route get 2001:db8:1::5")

    del subnets["public/203.0.113.6/32"]
    assert not await node.apply(subnets)
    assert "203.0.113.6" not in sh("ip route") and "db8:1::5" not in sh("ip -6 route")
    assert source_seen("g5", "router", ROUTER)
    for name, gateway in (("203.0.113.9", ROUTER), (ROUTER, NODE), (NODE, "192.0.2.1")):
        errors = await node.apply(subnets | {f"wrong/{name}/32": {"gateway": gateway}})
        assert list(errors) == ["wrong"] and source_seen("", "router", ROUTER) == NODE


@isolated
async def test_a_vlan_zone_uses_an_open_vswitch_bridge():
    node = Node()
    sh(OPEN_VSWITCH)
    objects = {"lan": {"type": "vlan", "bridge": "vmbr1"}, "lan/office": {"type": "vnet", "zone": "lan", "tag": "10"}}
    node.files[sdn.RUNNING] = json.dumps(objects).encode()
    await node.sync()
    await guest("inner", 100, "office", "192.0.2.1/24")
    machine("outer", "veth101i0", "192.0.2.2/24")
    await ports.attach("veth101i0", {"bridge": "vmbr1", "tag": "10"})
    before = links.attribute("pr_office", "ifindex")
    await node.sync()
    assert source_seen("inner", "outer", "192.0.2.2") and links.attribute("pr_office", "ifindex") == before
    sh(f"ip -n inner route add {NODE} dev eth0")
    assert is_blocked("inner", "", NODE) and "lladdr" not in sh(f"ip -n inner neighbour show {NODE}")


def solicit(name, destination, message, kind, protocol=0, port=0):
    """Multicast a message from a guest, and return the first answer of another type."""
    with inside(name):
        client, index = socket.socket(socket.AF_INET6, kind, protocol), socket.if_nametoindex("eth0")
    with client:
        client.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        client.bind(("::", port))
        client.settimeout(0.2)
        for _ in range(50):
            try:
                client.sendto(message, (destination, port and port + 1, 0, index))
            except OSError:
                time.sleep(0.2)
            with suppress(TimeoutError):
                while (answer := client.recv(1500))[0] != message[0] + 1:
                    pass
                return answer
    raise AssertionError("no answer")


@isolated
async def test_guests_get_ipv6_addresses_and_a_router():
    node = Node()
    subnets = {
        "web/10.10.0.0/24": {"gateway": "10.10.0.1", "dhcp-range": "10.10.0.50-10.10.0.59"},
        "web/fd10::/64": {"gateway": "fd10::1", "dhcp-range": "fd10::50-fd10::ffff:0", "dhcp-dns-server": "fd99::53"},
    }
    assert not await node.apply(subnets, dhcp="dnsmasq", mtu="1400")
    await guest("guest", 100, "web")
    mac = sh("ip netns exec guest cat /sys/class/net/eth0/address")
    await node.plug(Nic(100, "net0", "", mac, {"bridge": "web"}))

    advertisement = solicit("guest", "ff02::2", bytes([133]) + bytes(7), socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
    assert advertisement[5] & 0x80, "addresses come from DHCPv6"
    assert struct.pack("!BBHI", 5, 1, 0, 1400) in advertisement and "default via fe80" in sh("ip -n guest -6 route")
    # A client identifier that is not derived from the MAC address, a request for an address, and one for name servers.
    options = [(1, b"\0\4" + bytes(range(16))), (3, bytes(12)), (6, b"\0\x17")]
    message = b"\1abc" + b"".join(struct.pack("!HH", code, len(value)) + value for code, value in options)
    offer = solicit("guest", "ff02::1:2", message, socket.SOCK_DGRAM, port=546)
    assert IPv6Address("fd10::50").packed in offer and IPv6Address("fd99::53").packed in offer
    assert "lease of 10.10.0.50" in sh("ip netns exec guest busybox udhcpc -nq -s /bin/true 2>&1")
