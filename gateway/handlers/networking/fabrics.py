"""`/cluster/sdn/fabrics`: routed networks between the nodes."""

from collections.abc import Iterator, Mapping
from functools import partial

from gateway.call import Call
from gateway.handlers.shared_parameters import digest_of, version_of
from gateway.operation import Operation
from gateway.schema import Schema, Value, flag, integer, many, record, text, words
from gateway.setting_maps import changes, typed
from kvorum._internal.fabrics import PREFIX, Name
from kvorum.errors import NotFound
from kvorum.v1 import sdn_pb2 as pb

from .sdn import LOCK, VIEWS, Row, operation, viewed

_BASE = "/cluster/sdn/fabrics"
_text = partial(text, optional=True)
_seconds = partial(integer, optional=True, minimum=1, maximum=600)
_PROTOCOL = {"protocol": _text("openfabric or ospf")}
_SETTINGS: Mapping[str, dict[str, Schema]] = {
    "fabric": _PROTOCOL
    | {
        "ip_prefix": _text("Network of the nodes' IPv4 addresses"),
        "ip6_prefix": _text("Network of the nodes' IPv6 addresses; openfabric only"),
        "area": _text("OSPF area"),
        "hello_interval": _seconds("Seconds between OpenFabric's hello packets"),
        "csnp_interval": _seconds("Seconds between OpenFabric's database summaries"),
    },
    "node": _PROTOCOL
    | {
        "ip": _text("IPv4 address of the node"),
        "ip6": _text("IPv6 address of the node"),
        "interfaces": many(
            text(), "name=NAME[,ip=CIDR][,ip6=CIDR][,hello_multiplier=N][,network_type=TYPE]", optional=True
        ),
    },
}
# The bpg provider sends it, and expects the plain settings, as Proxmox VE returns them.
_PENDING = {"pending": flag("The result always includes changes that are not applied yet", optional=True)}
_FABRIC = {"fabric_id": text("Fabric")}
_KEYS = {"fabric": {"id": text("Fabric")}, "node": _FABRIC | {"node_id": text("Node")}}
_ROWS = {
    kind: record(keys | {"protocol": text(), "state": _text(), "digest": text()}, is_open=True)
    for kind, keys in _KEYS.items()
}


def _name(kind: str, call: Call) -> str:
    return str(Name.parse("/".join(map(call.text, _KEYS[kind]))))


def _values(kind: str, settings: Mapping[str, str]) -> Row:
    row = typed(settings, _SETTINGS[kind])
    return row | {"interfaces": [*settings.get("interfaces", "").split()]} if row and kind == "node" else row


async def _rows(kind: str, call: Call, *, has_views: bool = True) -> list[Row]:
    rows = []
    for one in (await call.agent.ask(pb.ListSdnObjectsRequest())).fabrics:
        name = Name.parse(one.name)
        keys = dict(zip(_KEYS[kind], (name.fabric, name.node), strict=False))
        is_selected = name.kind == kind and all(call.text(key) in ("", value) for key, value in keys.items())
        row = viewed(call, one, partial(_values, kind), "protocol") if has_views else _values(kind, one.settings)
        if is_selected and row:
            rows.append(row | keys | {"digest": digest_of(one.version)})
    return rows


async def _list(kind: str, call: Call) -> Value:
    if fabric := call.text("fabric_id"):
        await call.require(Name.parse(fabric).acl_path, "SDN.Audit")
    return [*await _rows(kind, call)]


async def _all(call: Call) -> Value:
    return {f"{kind}s": await _list(kind, call) for kind in _KEYS}


async def _get(kind: str, call: Call) -> Value:
    name = Name.parse(_name(kind, call))
    await call.require(name.acl_path, "SDN.Audit", "SDN.Allocate")
    if name.node:
        await call.require(f"/nodes/{name.node}", "Sys.Audit", "Sys.Modify")
    for row in await _rows(kind, call, has_views=False):
        return row
    raise NotFound(f"{name} does not exist")


async def _write(
    request_type: type[pb.CreateSdnObjectRequest | pb.UpdateSdnObjectRequest], kind: str, call: Call
) -> None:
    request = request_type(
        lock_token=call.text("lock-token"),
        name=_name(kind, call),
        settings=changes(call, _SETTINGS[kind]),
        expected_version=version_of(call.text("digest")),
    )
    await call.agent.ask(request)


async def _delete(kind: str, call: Call) -> None:
    await call.agent.ask(pb.DeleteSdnObjectRequest(lock_token=call.text("lock-token"), name=_name(kind, call)))


async def _status(call: Call) -> Value:
    return [
        {
            "fabric_id": one.name.removeprefix(PREFIX),
            "node": one.node,
            "error": one.error,
            "unreachable": [*one.unreachable],
        }
        for one in (await call.agent.ask(pb.GetSdnStatusRequest())).fabrics
    ]


# fmt: off
def _collection(kind: str, noun: str, path: str, parent: dict[str, Schema]) -> Iterator[Operation]:
    key, row = _KEYS[kind], _ROWS[kind]
    item = f"{path}/{{{[*key][-1]}}}"
    given = _SETTINGS[kind] | key | LOCK | {"digest": _text("Fail if the file has changed")}
    edit = {"delete": words("Settings to remove", optional=True)}
    create = partial(_write, pb.CreateSdnObjectRequest, kind)
    update = partial(_write, pb.UpdateSdnObjectRequest, kind)
    yield operation(f"GET {path}", f"List {noun}s", partial(_list, kind), "ListSdnObjects", parent | VIEWS, result=many(row))
    yield operation(f"POST {path}", f"Add a {noun}", create, "CreateSdnObject", given)
    yield operation(f"GET {item}", f"Get a {noun}", partial(_get, kind), "ListSdnObjects", key | _PENDING, result=row)
    yield operation(f"PUT {item}", f"Change a {noun}", update, "UpdateSdnObject", given | edit)
    yield operation(f"DELETE {item}", f"Remove a {noun}", partial(_delete, kind), "DeleteSdnObject", key | LOCK)


OPERATIONS = (
    *_collection("fabric", "fabric", f"{_BASE}/fabric", {}),
    *_collection("node", "fabric node", f"{_BASE}/node/{{fabric_id}}", _FABRIC),
    operation(f"GET {_BASE}/node", "List the nodes of all fabrics", partial(_list, "node"), "ListSdnObjects", VIEWS,
              result=many(_ROWS["node"])),
    operation(f"GET {_BASE}/all", "List all fabrics and their nodes", _all, "ListSdnObjects", VIEWS,
              result=record({f"{kind}s": many(row) for kind, row in _ROWS.items()})),
    operation(f"GET {_BASE}/status", "Get the state of all fabrics", _status, "GetSdnStatus", {},
              result=many(record({"fabric_id": text(), "node": text(), "error": text(), "unreachable": many(text())}))),
)
# fmt: on
