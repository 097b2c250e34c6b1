"""SDN configuration, permissions and address assignment."""

import json
import random
from types import SimpleNamespace

import pytest

from agent.access import cache
from agent.hypervisors.capabilities import Nic
from agent.network.sdn import addresses, plan, store
from kvorum.config import sdn
from kvorum.errors import KvorumError, Refused

SUBNET = "nat/web/10.0.0.0/24"
FILES = {
    "sdn/fabrics.cfg": b"",
    "sdn/zones.cfg": b"simple: nat\n\tdhcp dnsmasq\n\tipam pve\n\nvlan: lan\n\tbridge vmbr0\n",
    "sdn/vnets.cfg": b"# note\nvnet: web\n\tzone nat\n\nvnet: office\n\tzone lan\n\ttag 10\n",
    "sdn/subnets.cfg": b"""subnet: nat-10.0.0.0-24
\tvnet web
\tdhcp-range start-address=10.0.0.0,end-address=10.0.0.4
\tdhcp-range start-address=10.0.0.253,end-address=10.0.0.255
\tgateway 10.0.0.1
""",
}


class Files(dict):
    async def get(self, path, **_):
        return SimpleNamespace(content=self.setdefault(path, b""), version=1)

    async def write(self, path, content, **_):
        self[path] = content
        return await self.get(path)


@pytest.mark.parametrize(
    ("name", "changes", "is_new", "message"),
    [
        ("bgp", {"type": "evpn"}, True, "unsupported zone type"),
        ("nat/vmbr0", {}, True, "invalid vnet name"),
        ("lan/web", {"tag": "5"}, True, "already exists"),
        ("lan/two", {"tag": "10"}, True, "both use tag 10"),
        ("lan/two", {}, True, "needs a tag"),
        ("nat/office", {"alias": "wrong zone"}, False, "does not exist"),
        ("nat/office/10.1.0.0/24", {}, True, "needs nat/office"),
        ("nat/web", {"zone": "lan"}, False, "cannot change"),
        ("nat/web/10.0.0.128/25", {}, True, "overlaps"),
        (SUBNET, {"gateway": "10.1.0.1"}, False, "outside"),
        (SUBNET, {"dhcp-range": "10.0.0.9"}, False, "invalid dhcp-range"),
        (SUBNET, {"dhcp-range": "10.0.0.9-fd00::9"}, False, "not a range"),
        (SUBNET, {"dhcp-dns-server": "fd00::53"}, False, "must be an IPv4 address"),
        ("nat/web/fd00::/48", {"gateway": "fd00::1", "dhcp-range": "fd00::2-fd00::9"}, True, "at least 64 bits"),
        ("nat/web/192.0.2.5/32", {"gateway": "fd00::1"}, True, "must be an IPv4 address"),
        ("lan", None, False, "zone lan still contains lan/"),
    ],
)
async def test_mistakes_change_nothing(name, changes, is_new, message):
    files = Files(FILES)
    with pytest.raises(KvorumError, match=message):
        await store.edit(files, name, changes, is_new=is_new)
    assert files == FILES


async def test_revert_restores_the_applied_configuration():
    files = Files(FILES)
    await store.commit(files, await store.pending(files))
    applied = await store.running(files)
    await store.edit(files, SUBNET, {"snat": "1"})
    await store.edit(files, "lan/office", None)
    await store.edit(files, "new", {"type": "simple"}, is_new=True)
    assert files["sdn/subnets.cfg"].count(b"\tdhcp-range") == 2
    await store.revert(files)
    assert (await store.pending(files)).objects == applied and b"# note" in files["sdn/vnets.cfg"]


def test_an_unsupported_setting_is_reported_with_its_line():
    [problem] = sdn.check_file(b"vnet: web\n\tzone nat\n\tvlan-protocol 802.1ad\n", "sdn/vnets.cfg")
    assert str(problem).startswith("sdn/vnets.cfg:3:")


async def test_addresses_are_unique_and_stable():
    vnet = plan.vnets((await store.pending(Files(FILES))).objects)["web"]
    nics = [Nic(100 + number, "net0", "", f"BC:24:11:00:00:0{number}", {}) for number in range(6)]
    known = []
    for nic in random.Random(1).choices(nics[:5], k=50):
        before, known = known, addresses.assign(known, vnet, nic)
        assert set(before) <= set(known)
    assert [one.ip for one in known] == [f"10.0.0.{number}" for number in (2, 3, 4, 253, 254)]
    with pytest.raises(Refused, match="no free address"):
        addresses.assign(known, vnet, nics[5])
    with pytest.raises(Refused, match="overlaps"):
        plan.link_commands(vnet, ["10.0.9.9/16"])


async def test_a_guest_cannot_take_the_address_of_another_with_its_mac_address():
    vnet = plan.vnets((await store.pending(Files(FILES))).objects)["web"]
    known = addresses.assign([], vnet, Nic(100, "net0", "", "BC:24:11:00:00:01", {}))
    assert addresses.assign(known, vnet, Nic(101, "net0", "", "BC:24:11:00:00:01", {"ip": "10.0.0.2/24"})) == known
    with pytest.raises(Refused, match="guest 100 has the same MAC address"):
        addresses.assign(known, vnet, Nic(101, "net0", "", "BC:24:11:00:00:01", {"ip": "10.0.0.77/24"}))


async def test_a_vnet_is_authorised_by_its_zone():
    def index(content):
        return cache.read(dict.fromkeys(cache.FILES, b"") | {sdn.RUNNING: content}).acl_index

    acl_index = index(json.dumps((await store.pending(Files(FILES))).objects).encode())
    assert acl_index.bridge_path("web") == "/sdn/zones/nat/web"
    assert acl_index.bridge_path("vmbr0", "7") == "/sdn/zones/localnetwork/vmbr0/7"
    assert index(b"{").bridge_path("web") == "/sdn"


def test_dhcp_settings_without_a_server_are_accepted_and_reported():
    subnet = {"type": "subnet", "vnet": "web", "gateway": "10.0.0.1", "dhcp-dns-server": "10.0.0.53"}
    objects = {"nat": {"type": "simple"}, "nat/web": {"type": "vnet", "zone": "nat"}, SUBNET: subnet}
    assert not list(sdn.conflicts(objects))
    assert "no DHCP server uses dhcp-dns-server" in plan.unserved(objects)[0]
    assert not plan.unserved(objects | {"nat": {"type": "simple", "dhcp": "dnsmasq"}})


def test_a_switch_that_is_off_is_kept_and_has_no_effect():
    vnet = sdn.checked("vnet", {"type": "vnet", "zone": "lan", "tag": "5", "vlanaware": "off"})
    objects = {"lan": {"type": "vlan", "bridge": "vmbr0"}, "lan/web": vnet}
    assert vnet["vlanaware"] == "0" and not list(sdn.conflicts(objects))
    assert "vlanaware" not in plan.vnets(objects)["web"].settings


def test_a_dns_prefix_is_kept_and_reported():
    subnet = sdn.checked("subnet", {"type": "subnet", "vnet": "web", "dnszoneprefix": "lab.example"})
    [line] = plan.unserved({"nat": {"type": "simple"}, SUBNET: subnet})
    assert "dnszoneprefix has no effect" in line
