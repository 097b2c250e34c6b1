"""`/cluster/sdn` and `/nodes/{node}/sdn`: zones, vnets, subnets and addresses."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from gateway.call import Call
from gateway.handlers.shared_parameters import NODE_PATH, TASK, digest_of, version_of
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import NULL, Schema, Value, flag, integer, many, record, text, words
from gateway.setting_maps import changes, typed
from kvorum.config.sdn import Name, dhcp_ranges
from kvorum.errors import NotFound, PermissionDenied
from kvorum.ids import node_resource
from kvorum.v1 import sdn_pb2 as pb

Row = dict[str, Value]

_text, _flag, _integer = partial(text, optional=True), partial(flag, optional=True), partial(integer, optional=True)
_SETTINGS: Mapping[str, dict[str, Schema]] = {
    "zone": {
        "type": _text("simple, vlan, qinq or vxlan"),
        "nodes": words("Nodes that have the zone; default: all", optional=True),
        "mtu": _integer("MTU of the vnets", minimum=576, maximum=65520),
        "ipam": _text("pve, to record the addresses of containers"),
        "dhcp": _text("dnsmasq, to serve DHCP in a simple zone"),
        "bridge": _text("Bridge that carries a vlan or qinq zone"),
        "tag": _integer("Outer VLAN ID of a qinq zone", minimum=1, maximum=4094),
        "vlan-protocol": _text("Type of the outer tag: 802.1q (default) or 802.1ad"),
        "peers": words("Addresses of all nodes of a vxlan zone", optional=True),
        "vxlan-port": _integer("UDP port; default: 4789", minimum=1, maximum=65535),
    },
    "vnet": {
        "type": _text("vnet"),
        "zone": _text("Zone"),
        "tag": _integer("VLAN or VXLAN ID", minimum=1, maximum=16777215),
        "alias": _text("Description"),
        "vlanaware": _flag("Carry the VLANs of guests"),
        "isolate-ports": _flag("Block traffic between guests on the same node"),
    },
    "subnet": {
        "type": _text("subnet"),
        "gateway": _text("Address of the router"),
        "snat": _flag("Translate outgoing traffic to the node's address"),
        "dhcp-range": many(text(), "start-address=FIRST,end-address=LAST", optional=True),
        "dhcp-dns-server": _text("Name server for DHCP clients; default: the gateway"),
        "dnszoneprefix": _text("Kept, but has no effect: there are no DNS plugins"),
    },
}
VIEWS = {
    "pending": _flag("Show applied settings, with changes in `pending`"),
    "running": _flag("Show applied settings"),
}
_VNET = {"vnet": text("Vnet")}
LOCK = {"lock-token": _text("Token of the SDN lock, if it is held")}
_FINISH = LOCK | {"release-lock": _flag("Release the lock afterwards; default: 1")}


async def _objects(kind: str, call: Call) -> dict[Name, pb.SdnObject]:
    found = {Name.parse(one.name): one for one in (await call.agent.ask(pb.ListSdnObjectsRequest())).objects}
    return {name: one for name, one in found.items() if name.kind == kind and call.text("vnet") in ("", name.vnet)}


async def _name(kind: str, call: Call) -> str:
    for name, one in (await _objects(kind, call)).items():
        if name.id == call.text(kind) and one.settings:
            return one.name
    raise NotFound(f"sdn '{call.text(kind)}' does not exist")


def _values(kind: str, settings: Mapping[str, str]) -> dict[str, Value]:
    row = typed(settings, _SETTINGS[kind])
    if ranges := dhcp_ranges(settings.get("dhcp-range", "")):
        row["dhcp-range"] = [{"start-address": str(first), "end-address": str(last)} for first, last in ranges]
    return row


def viewed(call: Call, one: pb.SdnObject, values: Callable[[Mapping[str, str]], Row], type_key: str) -> Row:
    """Return an object as the parameters `pending` and `running` ask for it. It is empty if that view lacks it."""
    new, old = values(one.settings), values(one.running)
    if call.flag("pending") and one.state:
        pending = {key: new.get(key, "deleted") for key in {**old, **new} if new and new.get(key) != old.get(key)}
        return {type_key: (old or new)[type_key], **old, "state": one.state, "pending": pending}
    return old if call.flag("running") else new


async def _rows(kind: str, call: Call) -> list[dict[str, Value]]:
    rows = []
    for name, one in (await _objects(kind, call)).items():
        row = viewed(call, one, partial(_values, kind), "type")
        if row and call.text("type") in ("", row["type"]):
            if name.cidr:
                network, _, mask = name.cidr.partition("/")
                row |= {"id": name.id, "cidr": name.cidr, "network": network, "mask": mask, "zone": name.zone}
            rows.append(row | {kind: name.id, "digest": digest_of(one.version)})
    return rows


async def _list(kind: str, call: Call) -> Value:
    return [*await _rows(kind, call)]


async def _get(kind: str, call: Call) -> Value:
    if kind == "zone":
        await call.require(f"/sdn/zones/{call.text('zone')}", "SDN.Allocate")
    for row in await _rows(kind, call):
        if row[kind] == call.text(kind):
            return row
    raise NotFound(f"sdn '{call.text(kind)}' does not exist")


async def _create(kind: str, call: Call) -> None:
    parent = [await _name("vnet", call)] if kind == "subnet" else [call.text("zone")] if kind == "vnet" else []
    name = "/".join([*parent, call.text(kind)])
    await call.agent.ask(
        pb.CreateSdnObjectRequest(
            lock_token=call.text("lock-token"), name=name, settings=changes(call, _SETTINGS[kind])
        )
    )


async def _update(kind: str, call: Call) -> None:
    settings, version = changes(call, _SETTINGS[kind]), version_of(call.text("digest"))
    await call.agent.ask(
        pb.UpdateSdnObjectRequest(
            lock_token=call.text("lock-token"),
            name=await _name(kind, call),
            settings=settings,
            expected_version=version,
        )
    )


async def _delete(kind: str, call: Call) -> None:
    await call.agent.ask(pb.DeleteSdnObjectRequest(lock_token=call.text("lock-token"), name=await _name(kind, call)))


async def _ipams(call: Call) -> Value:
    await call.agent.ask(pb.ListSdnObjectsRequest())
    return [{"ipam": "pve", "type": "pve"}] if call.text("type") in ("", "pve") else []


async def _addresses(call: Call) -> Value:
    return [
        {**_place(one.name), "subnet": one.subnet, "ip": one.ip}
        | {key: value for key, value in (("mac", one.mac.upper()), ("vmid", str(one.vmid or ""))) if value}
        for one in (await call.agent.ask(pb.ListSdnAddressesRequest())).addresses
    ]


async def _change_address(
    request_type: type[pb.ReserveSdnAddressRequest | pb.ReleaseSdnAddressRequest], call: Call
) -> None:
    fields: dict[str, Any] = {name: call.parameters[name] for name in ("ip", "mac", "vmid") if call.has(name)}
    await call.agent.ask(request_type(name=f"{call.text('zone')}/{call.text('vnet')}", **fields))


def _place(name: str) -> dict[str, Value]:
    zone, _, vnet = name.partition("/")
    return {"zone": zone, "vnet": vnet}


async def _vnet_status(call: Call) -> list[Any]:
    if call.has("zone"):
        await call.require(f"/sdn/zones/{call.text('zone')}", "SDN.Audit")
    response = await call.agent.ask(
        pb.GetSdnStatusRequest(node=node_resource(call.text("node")) if call.has("node") else "")
    )
    rows = [
        {**_place(one.name), "node": one.node, "status": "error" if one.error else "available", "statusmsg": one.error}
        for one in response.vnets
    ]
    return [row for row in rows if call.text("zone") in ("", row["zone"])]


async def zone_resources(call: Call, nodes: list[str]) -> list[Value]:
    """Return the rows of `/cluster/resources` for each node's own bridges, and for its zones that have vnets."""
    zones: dict[tuple[str, str], str] = {}
    with suppress(PermissionDenied):
        await call.require("/sdn/zones/localnetwork", "SDN.Audit")
        zones = {(node, "localnetwork"): "ok" for node in nodes}
    # Sorted so that an error comes last, and wins.
    for row in sorted(await _vnet_status(call), key=lambda row: row["statusmsg"]):
        zones[row["node"], row["zone"]] = "error" if row["statusmsg"] else "ok"
    return [
        {"id": f"network/{node}/zone/{zone}", "type": "network", "network-type": "zone", "network": zone}
        | {"node": node, "status": status}
        for (node, zone), status in sorted(zones.items())
    ]


async def _zone_status(call: Call) -> Value:
    zones = {row["zone"]: row["status"] for row in sorted(await _vnet_status(call), key=lambda row: row["statusmsg"])}
    return [{"zone": zone, "status": status} for zone, status in sorted(zones.items())]


def operation(
    route: str, summary: str, handler: Any, rpc: str, parameters: Mapping[str, Schema], *, result: Schema = NULL
) -> Operation:
    method, path = route.split()
    return Operation(
        method=method,
        path=path,
        summary=summary,
        handler=handler,
        rpc=f"SdnService/{rpc}",
        parameters=parameters,
        result=result,
        place=HandlingNode.named if "node" in parameters else HandlingNode.any,
    )


def _texts(*names: str, **others: Schema) -> Schema:
    return many(record({name: text() for name in names} | others))


# fmt: off
def _collection(kind: str, path: str, parent: dict[str, Schema]) -> Iterator[Operation]:
    item, key, settings = f"{path}/{{{kind}}}", parent | {kind: text(f"ID of the {kind}")}, _SETTINGS[kind]
    row = record({kind: text(), "type": text(), "state": _text(), "digest": text()}, is_open=True)
    edit = LOCK | {"delete": words("Settings to remove", optional=True), "digest": _text("Fail if the file has changed")}
    filters = parent | VIEWS | ({"type": settings["type"]} if kind == "zone" else {})
    yield operation(f"GET {path}", f"List {kind}s", partial(_list, kind), "ListSdnObjects", filters, result=many(row))
    yield operation(f"POST {path}", f"Add a {kind}", partial(_create, kind), "CreateSdnObject", settings | key | LOCK)
    yield operation(f"GET {item}", f"Get a {kind}", partial(_get, kind), "ListSdnObjects", key | VIEWS, result=row)
    yield operation(f"PUT {item}", f"Change a {kind}", partial(_update, kind), "UpdateSdnObject", settings | key | edit)
    yield operation(f"DELETE {item}", f"Remove a {kind}", partial(_delete, kind), "DeleteSdnObject", key | LOCK)


_IPS = "/cluster/sdn/vnets/{vnet}/ips"
_ADDRESS = _VNET | {"zone": text("Zone"), "ip": text("IP address"), "mac": _text("MAC address")}
_STATUS = _texts("node", "zone", "vnet", "status", "statusmsg")
_reserve = partial(_change_address, pb.ReserveSdnAddressRequest)
_release = partial(_change_address, pb.ReleaseSdnAddressRequest)

OPERATIONS = (
    *_collection("zone", "/cluster/sdn/zones", {}),
    *_collection("vnet", "/cluster/sdn/vnets", {}),
    *_collection("subnet", "/cluster/sdn/vnets/{vnet}/subnets", _VNET),
    rpc_operation("PUT", "/cluster/sdn", "SdnService/ApplySdn", "Apply the pending SDN changes", parameters=_FINISH, result=TASK),
    rpc_operation("POST", "/cluster/sdn/rollback", "SdnService/RevertSdn", "Discard the pending SDN changes", parameters=_FINISH),
    rpc_operation("POST", "/cluster/sdn/lock", "SdnService/LockSdn", "Take the SDN lock",
                  parameters={"allow-pending": _flag("Lock even if there are pending changes")},
                  result=text("Token").source("lock_token")),
    rpc_operation("DELETE", "/cluster/sdn/lock", "SdnService/UnlockSdn", "Release the SDN lock",
                  parameters=LOCK | {"force": _flag("Release it without the token")}),
    operation(f"POST {_IPS}", "Reserve an address", _reserve, "ReserveSdnAddress", _ADDRESS),
    operation(f"PUT {_IPS}", "Change the address of a MAC address", _reserve, "ReserveSdnAddress",
               _ADDRESS | {"vmid": _integer("Guest that owns the address", minimum=100, maximum=999_999_999)}),
    operation(f"DELETE {_IPS}", "Free an address", _release, "ReleaseSdnAddress", _ADDRESS),
    operation("GET /cluster/sdn/ipams", "List address databases", _ipams, "ListSdnObjects", {"type": _text("Filter by type")},
               result=_texts("ipam", "type")),
    operation("GET /cluster/sdn/ipams/{ipam}/status", "List addresses", _addresses, "ListSdnAddresses",
               {"ipam": text("Address database", choices=("pve",))},
               result=_texts("zone", "vnet", "subnet", "ip", mac=_text(), vmid=_text())),
    operation("GET /cluster/sdn/status", "Get the state of all vnets", _vnet_status, "GetSdnStatus", {}, result=_STATUS),
    operation("GET /nodes/{node}/sdn/zones", "Get the state of a node's zones", _zone_status, "GetSdnStatus",
               NODE_PATH, result=_texts("zone", "status")),
    operation("GET /nodes/{node}/sdn/zones/{zone}/content", "Get the state of a zone's vnets", _vnet_status,
               "GetSdnStatus", {**NODE_PATH, "zone": text("Zone")}, result=_STATUS),
)
# fmt: on
