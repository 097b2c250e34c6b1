"""`/nodes/{node}/network`, and changes to a node's DNS settings and hosts file."""

from contextlib import suppress
from functools import partial
from ipaddress import ip_interface

from gateway.call import Call
from gateway.handlers.shared_parameters import NODE_PATH, TASK
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, flag, integer, many, record, text, words
from gateway.setting_maps import changes, typed
from kvorum.errors import InvalidInput, PermissionDenied
from kvorum.ids import node_resource
from kvorum.v1 import network_pb2 as pb
from kvorum.v1 import node_pb2

_text, _flag, _integer = partial(text, optional=True), partial(flag, optional=True), partial(integer, optional=True)
_TYPES = ("bridge", "bond", "eth", "alias", "vlan", "fabric", "OVSBridge", "OVSBond", "OVSPort", "OVSIntPort", "vnet",
          "any_bridge", "any_local_bridge", "include_sdn")  # fmt: skip
_TYPE_GROUPS = {"any_bridge": ("bridge", "OVSBridge", "vnet"), "any_local_bridge": ("bridge", "OVSBridge")}
_SETTINGS = {
    "type": _text("bridge, bond, vlan or eth"),
    "autostart": _flag("Start at boot"),
    "mtu": _integer("MTU in bytes", minimum=1280, maximum=65520),
    "method": _text("manual, static or dhcp"),
    "cidr": _text("IPv4 address and prefix length"),
    "address": _text("IPv4 address"),
    "netmask": _text("IPv4 prefix length; a netmask is also accepted"),
    "gateway": _text("IPv4 default gateway"),
    "comments": _text("Comment"),
    "method6": _text("manual, static, dhcp or auto"),
    "cidr6": _text("IPv6 address and prefix length"),
    "address6": _text("IPv6 address"),
    "netmask6": _integer("IPv6 prefix length", minimum=0, maximum=128),
    "gateway6": _text("IPv6 default gateway"),
    "comments6": _text("Comment of the IPv6 settings"),
    "bridge_ports": _text("Ports of a bridge"),
    "bridge_vlan_aware": _flag("Filter VLANs on the bridge"),
    "bridge_vids": _text("VLANs on the ports of a VLAN-aware bridge"),
    "slaves": _text("Members of a bond"),
    "bond_mode": _text("Bonding mode"),
    "bond-primary": _text("Preferred member of a bond"),
    "bond_xmit_hash_policy": _text("layer2, layer2+3 or layer3+4"),
    "vlan-id": _integer("VLAN ID", minimum=1, maximum=4094),
    "vlan-raw-device": _text("Interface that carries the VLAN"),
}
# Returned only.
_DETAILS = {
    "priority": _integer("Position in the file"),
    "bridge_stp": _text("on or off"),
    "bridge_fd": _text("Forwarding delay in seconds"),
    "bond_miimon": _text("Link check interval in milliseconds"),
    "ovs_type": _text("Type of an Open vSwitch interface"),
    "ovs_bridge": _text("Bridge of an Open vSwitch port"),
    "ovs_ports": _text("Ports of an Open vSwitch bridge"),
    "ovs_bonds": _text("Members of an Open vSwitch bond"),
    "ovs_tag": _text("VLAN of an Open vSwitch port"),
    "ovs_options": _text("Other Open vSwitch settings"),
    "options": many(text(), "Other lines of the stanza", optional=True),
    "options6": many(text(), "Other lines of the IPv6 stanza", optional=True),
}
# Proxmox VE returns these numbers as strings, and its Go clients accept nothing else.
_RETURNED = _SETTINGS | _DETAILS | {key: _text(_SETTINGS[key].description) for key in ("mtu", "vlan-id", "netmask6")}


async def _rows(call: Call) -> dict[str, dict[str, Value]]:
    """Return the kernel's interfaces, overlaid with their configuration if the caller may read it."""
    request = node_pb2.ListNetworkInterfacesRequest(node=node_resource(call.text("node")))
    live = await call.agent.ask(request)
    rows = {one.name: _live_row(one) for one in live.interfaces}
    # An unreadable file must not hide the bridges; `network-status` reports it.
    with suppress(PermissionDenied, InvalidInput):
        for one in (await call.agent.ask(pb.GetNetworkRequest(node=node_resource(call.text("node"))))).interfaces:
            if one.settings:
                rows[one.name] = _configured_row(one, rows.get(one.name, {}))
            if one.locked and one.name in rows:
                rows[one.name]["locked"] = one.locked
    return rows


def _configured_row(one: pb.HostInterface, live: dict[str, Value]) -> dict[str, Value]:
    row = typed({**one.details, **one.settings}, _RETURNED)
    row |= {key: list(lines) for key, lines in (("options", one.options), ("options6", one.options6)) if lines}
    row["families"] = ["inet"] if row["method6"] == "manual" else ["inet", "inet6"]
    # The kernel supplies dynamic addresses, but not the MTU: Terraform would take that for a change.
    dynamic = [suffix for suffix in ("", "6") if row[f"method{suffix}"] in ("dhcp", "auto")]
    kept = [key + suffix for key in ("cidr", "address", "netmask", "gateway") for suffix in dynamic]
    row |= {"iface": one.name, "active": int(one.active), "exists": int(bool(live))}
    if row["type"] == "bridge":
        row.setdefault("bridge_ports", "")
    return {key: live[key] for key in kept if key in live} | row


def _live_row(one: node_pb2.NetworkInterface) -> dict[str, Value]:
    row: dict[str, Value] = {"iface": one.name, "type": one.type, "active": int(one.active), "exists": 1}
    families: list[Value] = []
    for suffix, family, cidr, gateway in (
        ("", "inet", one.ipv4_cidr, one.ipv4_gateway),
        ("6", "inet6", one.ipv6_cidr, one.ipv6_gateway),
    ):
        row[f"method{suffix}"] = "static" if cidr else "manual"
        if cidr:
            address = ip_interface(cidr)
            mask = str(address.network.prefixlen)
            row |= {f"address{suffix}": str(address.ip), f"netmask{suffix}": mask, f"cidr{suffix}": cidr}
            families.append(family)
        if gateway:
            row[f"gateway{suffix}"] = gateway
    if one.type in ("bridge", "bond"):
        row["bridge_ports" if one.type == "bridge" else "slaves"] = " ".join(one.ports)
    if one.vlan_id:
        row |= {"vlan-id": str(one.vlan_id), "vlan-raw-device": one.vlan_device}
    return row | {"families": families or ["inet"], "mtu": str(one.mtu)}


async def _list(call: Call) -> Value:
    wanted, rows = call.text("type"), [row for _, row in sorted((await _rows(call)).items())]
    if wanted in ("", "include_sdn"):
        return [row for row in rows if wanted or row["type"] != "vnet"]
    return [row for row in rows if row["type"] in _TYPE_GROUPS.get(wanted, (wanted,))]


async def _get(call: Call) -> Value:
    name = call.text("iface")
    for one in (await call.agent.ask(pb.GetNetworkRequest(node=node_resource(call.text("node"))))).interfaces:
        if one.name == name and one.settings:
            return _configured_row(one, {"exists": 1} if one.active else {})
    if row := (await _rows(call)).get(name):
        return row
    raise InvalidInput("interface does not exist", field="iface")


async def _stage(request_type: type[pb.CreateInterfaceRequest | pb.UpdateInterfaceRequest], call: Call) -> None:
    await call.agent.ask(
        request_type(node=node_resource(call.text("node")), iface=call.text("iface"), settings=changes(call, _SETTINGS))
    )


async def _set_dns(call: Call) -> None:
    await call.agent.ask(
        pb.UpdateDnsRequest(
            node=node_resource(call.text("node")),
            servers=filter(None, map(call.text, _SERVERS)),
            search=call.text("search"),
        )
    )


_NODE = "/nodes/{node}"
_ALL, _ONE = f"{_NODE}/network", f"{_NODE}/network/{{iface}}"
_IFACE = {**NODE_PATH, "iface": text("Interface name")}
_SERVERS = {f"dns{number}": _text("Name server") for number in (1, 2, 3)}
_on_node = partial(Operation, place=HandlingNode.named)

# fmt: off
_INTERFACE = record({**_RETURNED, "iface": text(), "type": text(), "active": flag(), "exists": flag(),
                     "families": many(text()), "locked": _text("Why the interface cannot be edited")})

OPERATIONS = (
    _on_node(method="GET", path=_ALL, summary="List a node's network interfaces", handler=_list, result=many(_INTERFACE),
             rpc="NodeService/ListNetworkInterfaces",
             parameters={**NODE_PATH, "type": _text("Filter by interface type", choices=_TYPES)}),
    _on_node(method="GET", path=_ONE, summary="Get an interface's settings", handler=_get, result=_INTERFACE,
             rpc="NetworkService/GetNetwork", parameters=_IFACE),
    _on_node(method="POST", path=_ALL, summary="Stage a new interface", handler=partial(_stage, pb.CreateInterfaceRequest),
             rpc="NetworkService/CreateInterface", parameters=_IFACE | _SETTINGS),
    _on_node(method="PUT", path=_ONE, summary="Stage a change to an interface",
             handler=partial(_stage, pb.UpdateInterfaceRequest), rpc="NetworkService/UpdateInterface",
             parameters=_IFACE | _SETTINGS | {"delete": words("Settings to remove", optional=True)}),
    rpc_operation("DELETE", _ONE, "NetworkService/DeleteInterface", "Stage an interface's removal", parameters=_IFACE),
    rpc_operation("POST", f"{_ONE}/bridge", "NetworkService/BridgeInterface", "Stage a bridge that takes over the addresses",
                  parameters=_IFACE | {"bridge": _text("Name of the bridge; default: vmbr0")}),
    rpc_operation("PUT", _ALL, "NetworkService/ApplyNetwork", "Apply the staged network changes", result=TASK,
                  parameters={"rollback": _integer("Seconds to wait for a confirmation", minimum=0, maximum=3600)},
                  fields={"rollback": "rollback_seconds"}),
    rpc_operation("DELETE", _ALL, "NetworkService/RevertNetwork", "Discard staged or unconfirmed network changes"),
    rpc_operation("POST", f"{_ALL}-confirm", "NetworkService/ConfirmNetwork", "Keep an unconfirmed network change"),
    rpc_operation("GET", f"{_ALL}-status", "NetworkService/GetNetwork", "Get the staged changes and the last result",
                  result=record({"changes": text("Unified diff").source("diff"), "phase": text(), "messages": many(text())})),
    _on_node(method="PUT", path=f"{_NODE}/dns", summary="Set a node's DNS resolvers", handler=_set_dns,
             rpc="NetworkService/UpdateDns", parameters={**NODE_PATH, **_SERVERS, "search": _text("Search domains")}),
    rpc_operation("GET", f"{_NODE}/hosts", "NetworkService/GetHostsFile", "Get a node's hosts file",
                  result=record({"data": text(), "digest": text()})),
    rpc_operation("POST", f"{_NODE}/hosts", "NetworkService/UpdateHostsFile", "Replace a node's hosts file",
                  parameters={"data": text("File content"), "digest": _text("Fail if the file has changed")},
                  fields={"digest": "digest"}),
)
# fmt: on
