"""The commands that restore a host's network when ifupdown2 cannot."""

from agent.network.kernel_state import KernelState, address_commands, link_commands, route_commands

MAC = "02:00:00:00:00:01"
ADDRESS = {"family": "inet", "local": "192.0.2.2", "prefixlen": 32, "scope": "global", "dynamic": True}
ADDRESS |= {"valid_life_time": 3600, "preferred_life_time": 3600}


def link(kind="", data=None, **row):
    return {"address": MAC, "mtu": 1500, "flags": ["UP"], "linkinfo": {"info_kind": kind, "info_data": data}} | row


SAVED = KernelState(
    {
        "vmbr0.5": link("vlan", {"id": 5}, link="vmbr0", addr_info=[ADDRESS]),
        "vmbr0": link("bridge", {"vlan_filtering": 0}),
        "eno1": link(master="vmbr0"),
    },
    [{"dst": "0.0.0.0/0", "gateway": "192.0.2.1", "dev": "vmbr0.5"}, {"dst": "192.0.2.1", "dev": "vmbr0.5"}],
)


def commands(now):
    return [command for plan in (link_commands, address_commands, route_commands) for command in plan(SAVED, now)]


def test_an_unchanged_network_is_left_alone():
    assert commands(SAVED) == []


def test_a_deleted_bridge_is_rebuilt_from_the_bottom_up():
    found = commands(KernelState({"eno1": link(addr_info=[ADDRESS])}))
    assert [command for command in found if " mtu " not in command] == [
        f"link add name vmbr0 address {MAC} type bridge",
        f"link add name vmbr0.5 address {MAC} link vmbr0 type vlan id 5",
        "link set dev eno1 master vmbr0",
        "link set dev vmbr0 up",
        "link set dev eno1 up",
        "link set dev vmbr0.5 up",
        "address del 192.0.2.2/32 dev eno1",
        "address add 192.0.2.2/32 dev vmbr0.5",
        "route replace 192.0.2.1 dev vmbr0.5",
        "route replace 0.0.0.0/0 via 192.0.2.1 dev vmbr0.5",
    ]
