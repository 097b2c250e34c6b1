"""Files that Debian's ifupdown loads, but that ifupdown2 reads differently."""

import pytest

from agent.network import preflight
from agent.network.host_config import HostConfig
from agent.network.interfaces_file import InterfacesFile
from kvorum.errors import Refused

MAC = "02:00:00:00:00:01"
STATIC = "auto eno1\niface eno1 inet static\n address 192.0.2.1/24\n gateway 192.0.2.254\n"
DHCP = "auto eno1\niface eno1 inet dhcp\n"
ALIAS = "iface eno1:1 inet static\n address 192.0.2.2\n netmask 255.255.255.0\n up ip route add 10.0.0.0/8 dev eno1:1\n"
BOND = "auto bond0\niface bond0 inet dhcp\n bond-slaves none\nauto eno1\niface eno1 inet manual\n bond-master bond0\n"


def load(text, included=""):
    others = [InterfacesFile(included.encode(), "/etc/network/interfaces.d/more")]
    return HostConfig(InterfacesFile(text.encode()), others, {"eno1": ""})


def bridged(text, included="", nic="eno1", **options):
    (config := load(text, included)).bridge_nic(nic, "vmbr0", MAC, **options)
    return load(config.main.to_bytes().decode(), included)


def values(config, name, key):
    return [value for _, _, value in config.main.find(name, key)]


def test_aliases_move_to_the_bridge():
    config = bridged(f"{STATIC}\nauto eno1:1\n{ALIAS}\nauto eno10:1\niface eno10:1 inet manual\n")
    assert values(config, "vmbr0", "address") == ["192.0.2.1/24", "192.0.2.2"]
    assert values(config, "vmbr0", "up") == ["ip route add 10.0.0.0/8 dev vmbr0"]
    assert config.settings().keys() == config.auto() == {"eno1", "eno10:1", "vmbr0"}


@pytest.mark.parametrize(
    ("text", "included", "message"),
    [(STATIC + ALIAS, "", "eno1:1 is not started at boot"), (STATIC, f"auto eno1:1\n{ALIAS}", "interfaces.d/more")],
)
def test_aliases_that_cannot_move_are_refused(text, included, message):
    with pytest.raises(Refused, match=message):
        bridged(text, included)


@pytest.mark.parametrize(("option", "live", "mtu"), [("", "9000", ["9000"]), (" mtu 1400\n", "9000", ["1400"])])
def test_the_bridge_gets_an_mtu_that_a_command_or_dhcp_has_set(option, live, mtu):
    config = bridged(DHCP + option, mtu=live)
    assert values(config, "vmbr0", "mtu") == values(config, "eno1", "mtu") == mtu
    assert not values(bridged(DHCP, mtu="1500"), "vmbr0", "mtu")


@pytest.mark.parametrize(
    "more",
    [
        f"auto eno1:1\n{ALIAS}",
        "iface eno1 inet static\n address 192.0.2.2/24\n",
        "iface eno1 inet6 static\n address 2001:db8::1/64\n",
    ],
)
def test_dhcp_with_a_static_address_is_refused(more):
    with pytest.raises(Refused, match="cannot combine DHCP with static addresses on vmbr0"):
        preflight.require_supported(load(DHCP + more), bridged(DHCP + more))
    # An existing combination does not block other changes.
    preflight.require_supported(load(DHCP + more), load(DHCP + more))


def test_a_bond_must_list_its_slaves():
    with pytest.raises(Refused, match="ignores 'bond-master'") as raised:
        preflight.require_supported(load(BOND), bridged(BOND, nic="bond0"))
    assert "kvorum network set bond0 slaves=eno1'" in raised.value.remedy
    (config := load(BOND)).update("bond0", {"slaves": "eno1"})
    preflight.require_supported(load(BOND), config)
