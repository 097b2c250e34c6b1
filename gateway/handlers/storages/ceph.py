"""`/cluster/ceph` and `/nodes/{node}/ceph`."""

import json
from collections.abc import Callable, Mapping
from typing import Any

from gateway.call import Call
from gateway.handlers.shared_parameters import NODE_PATH, TASK
from gateway.message_json import message_schema, message_value
from gateway.operation import HandlingNode, Operation
from gateway.parameters import as_settings
from gateway.rpc_operation import rpc_operation
from gateway.schema import NULL, Schema, Value, flag, integer, many, number, record, text, words
from kvorum._internal.ceph import FLAGS
from kvorum.ids import node_resource
from kvorum.v1 import ceph_pb2 as pb

_CLUSTER = "/cluster/ceph"
_NODE = "/nodes/{node}/ceph"
_OSD = f"{_NODE}/osd/{{osdid}}"
_POOL = f"{_NODE}/pool/{{name}}"
_TIMEOUT_S = 60.0

_ID = text("Daemon ID", pattern=r"[a-zA-Z0-9](?:[a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?")
_NAME = {"name": text("Name", pattern=r"[^:/\s]+", max_length=100)}
_OSD_ID = {"osdid": integer("OSD number", minimum=0, maximum=999_999_999)}
_FLAG = {"flag": text(choices=tuple(FLAGS))}
_FORCE = {"force": flag("Do not ask Ceph whether this is safe", optional=True)}
_ALLOW = {"allow-min-size-one": flag("Accept that a min_size of 1 can lose confirmed writes", optional=True)}
_COPIES = {
    "size": integer("Number of copies (3 unless configured)", optional=True, minimum=1, maximum=7),
    "min_size": integer("Copies that a write needs (2 unless configured)", optional=True, minimum=1, maximum=7),
}
_NETWORKS = {
    "network": text("Public network in CIDR notation", optional=True, max_length=128),
    "cluster-network": text("Network for the traffic between OSDs", optional=True, max_length=128),
}
_POOL_OPTIONS = {
    **_COPIES,
    "application": text(optional=True, choices=("rbd", "cephfs", "rgw")),
    "crush_rule": text("Placement rule", optional=True),
    "pg_autoscale_mode": text(optional=True, choices=("on", "off", "warn")),
    "pg_num": integer("Number of placement groups", optional=True, minimum=1, maximum=32768),
    "pg_num_min": integer("Lower limit for the autoscaler", optional=True, minimum=0, maximum=32768),
    "target_size": text("Expected size, for the autoscaler", optional=True, pattern=r"\d+(\.\d+)?[KMGT]?"),
    "target_size_ratio": number(
        "Expected share of the capacity, for the autoscaler", optional=True, minimum=0, maximum=2**32
    ),
}
_SETUP = {
    "disks": words("Empty disks, as NODE:DEVICE"),
    "monitors": words("Nodes for monitors and managers", optional=True),
    "pool": text("Name of the pool and its storage", optional=True),
    "encrypted": flag("Encrypt the disks", optional=True),
    **_NETWORKS,
    **_COPIES,
    **_ALLOW,
}


def _object(**properties: Schema) -> Schema:
    """Define a result that may have further properties, depending on Ceph's release."""
    return record(properties, is_open=True)


def _node(call: Call) -> str:
    return node_resource(call.text("node")) if call.has("node") else ""


def _operation(
    route: str,
    rpc: str,
    summary: str,
    parameters: Mapping[str, Schema],
    make_request: Callable[[Call], Any],
    *,
    result: Schema = TASK,
    respond: Callable[[Call, Any], Value] | None = None,
) -> Operation:
    async def handle(call: Call) -> Value:
        response = await call.agent.ask(make_request(call), timeout_s=_TIMEOUT_S)
        if respond:
            return respond(call, response)
        return response.task if result is TASK else None

    method, path = route.split()
    is_on_node = "{node}" in path
    return Operation(
        method=method,
        path=path,
        summary=summary,
        handler=handle,
        rpc=f"CephService/{rpc}",
        parameters={**(NODE_PATH if is_on_node else {}), **parameters},
        result=result,
        place=HandlingNode.named if is_on_node else HandlingNode.any,
    )


def _report(
    path: str,
    name: str,
    summary: str,
    result: Schema,
    parameters: Mapping[str, Schema] | None = None,
    *,
    convert: Callable[[Call, Any], Value] = lambda _call, found: found,
) -> Operation:
    def make_request(call: Call) -> pb.GetCephReportRequest:
        arguments = as_settings(call.parameters, [key for key in parameters or () if call.has(key)])
        return pb.GetCephReportRequest(node=_node(call), report=name, arguments=arguments)

    def respond(call: Call, response: pb.GetCephReportResponse) -> Value:
        return convert(call, json.loads(response.json))

    return _operation(
        f"GET {path}", "GetCephReport", summary, parameters or {}, make_request, result=result, respond=respond
    )


def _setup(call: Call) -> pb.CephSetup:
    given = {name.replace("-", "_"): call.parameters[name] for name in _SETUP if call.has(name)}
    return pb.CephSetup(**given | {"disks": call.words("disks"), "monitors": call.words("monitors")})  # type: ignore[arg-type]


def _pool(call: Call) -> dict[str, Any]:
    return {
        "node": _node(call),
        "name": call.text("name"),
        "options": as_settings(call.parameters, [name for name in _POOL_OPTIONS if call.has(name)]),
        "allow_min_size_one": call.flag("allow-min-size-one"),
        "add_storage": call.flag("add_storages"),
    }


def _daemon_operations(kind: str, key: str, title: str, more: Mapping[str, Schema]) -> tuple[Operation, ...]:
    path = f"{_NODE}/{kind}/{{{key}}}"
    return (
        _report(f"{_NODE}/{kind}", kind, f"List Ceph's {title}s", many(_object(name=text(), state=text()))),
        _operation(
            f"POST {path}",
            "CreateCephDaemon",
            f"Create a Ceph {title}",
            {key: _ID, **more},
            lambda call: pb.CreateCephDaemonRequest(
                node=_node(call), type=kind, id=call.text(key), address=call.text("mon-address")
            ),
        ),
        _operation(
            f"DELETE {path}",
            "DeleteCephDaemon",
            f"Destroy a Ceph {title}",
            {key: _ID, **_FORCE},
            lambda call: pb.DeleteCephDaemonRequest(
                node=_node(call), type=kind, id=call.text(key), force=call.flag("force")
            ),
        ),
    )


def _control(action: str) -> Operation:
    service = text("A daemon such as osd.3, or a type. Default: all", optional=True, max_length=100)
    return _operation(
        f"POST {_NODE}/{action}",
        "ControlCephDaemons",
        f"{action.capitalize()} a node's Ceph daemons",
        {"service": service, **({} if action == "start" else _FORCE)},
        lambda call: pb.ControlCephDaemonsRequest(
            node=_node(call), action=action, service=call.text("service"), force=call.flag("force")
        ),
    )


def _update_osd(action: str, summary: str, **more: Schema) -> Operation:
    def make_request(call: Call) -> pb.UpdateCephOsdRequest:
        verb = "deep-scrub" if call.flag("deep") else action
        return pb.UpdateCephOsdRequest(node=_node(call), osd=call.integer("osdid"), action=verb)

    return _operation(f"POST {_OSD}/{action}", "UpdateCephOsd", summary, _OSD_ID | more, make_request, result=NULL)


def _direct(route: str, rpc: str, summary: str, parameters: Mapping[str, Schema], result: Schema = TASK) -> Operation:
    method, path = route.split()
    fields = {
        "osdid": "osd", "dev": "device", "db_dev": "db_device", "db_dev_size": "db_size_gib", "wal_dev": "wal_device",
        "wal_dev_size": "wal_size_gib", "crush-device-class": "device_class", "value": "muted", "ttl": "duration",
    }  # fmt: skip
    # Only an erasure-coded pool has a profile, and Ceph lets it stay.
    unsent = ("remove_ecprofile",)
    return rpc_operation(
        method, path, f"CephService/{rpc}", summary, parameters=parameters, fields=fields, unsent=unsent, result=result
    )


def _optional(description: str) -> Schema:
    return flag(description, optional=True)


_WARNING = record({**dict.fromkeys(("code", "severity", "message", "remedy"), text()), "muted": flag()})
_DISK = text("An empty disk or partition", max_length=255)
_ADD_STORAGE = _optional("Also add a storage of the same name")
_REMOVE_STORAGES = _optional("Also remove the storages on it")

# fmt: off
OPERATIONS = (
    *(_report(f"{path}/status", "status", "Get Ceph's status", _object()) for path in (_CLUSTER, _NODE)),
    _report(f"{_CLUSTER}/summary", "summary", "Get Ceph's health with remedies, and its capacity",
            _object(configured=flag(), warnings=many(_WARNING, optional=True))),
    _report(f"{_CLUSTER}/metadata", "metadata", "Get the versions and details of Ceph's daemons", _object(),
            {"scope": text(default="all", choices=("all", "versions"))}),
    _report(f"{_CLUSTER}/flags", "flags", "List Ceph's flags",
            many(record({"name": text(), "description": text(), "value": flag()}))),
    _report(f"{_CLUSTER}/flags/{{flag}}", "flags", "Get one of Ceph's flags", flag(), _FLAG,
            convert=lambda call, rows: int(any(one["value"] for one in rows if one["name"] == call.text("flag")))),
    _report(f"{_CLUSTER}/health-mute", "mutes", "List Ceph's muted warnings", many(_object(code=text(), sticky=flag()))),
    _report(f"{_NODE}/cfg/raw", "config", "Get ceph.conf", text()),
    _report(f"{_NODE}/cfg/db", "config-db", "List the options in the monitors' database", many(_object(name=text()))),
    _report(f"{_NODE}/cfg/value", "config-values", "Get Ceph options from ceph.conf or the monitors", _object(),
            {"config-keys": text("List of SECTION:KEY", max_length=4096)}),
    _report(f"{_NODE}/cmd-safety", "safety", "Ask Ceph whether a daemon can be stopped or destroyed",
            record({"safe": flag(), "status": text(optional=True)}),
            {"service": text(choices=("osd", "mon", "mds")), "id": _ID, "action": text(choices=("stop", "destroy"))}),
    _report(f"{_NODE}/crush", "crush", "Get Ceph's CRUSH map as text", text()),
    _report(f"{_NODE}/rules", "rules", "List Ceph's placement rules", many(record({"name": text()}))),
    _report(f"{_NODE}/log", "log", "Get the recent lines of Ceph's cluster log", many(record({"n": integer(), "t": text()})),
            dict.fromkeys(("start", "limit"), integer(optional=True, minimum=0, maximum=999_999_999))),
    _report(f"{_NODE}/osd", "osd", "Get the tree of Ceph's hosts and OSDs", record({"flags": text(), "root": _object()})),
    _report(f"{_OSD}/metadata", "osd-metadata", "Get an OSD's details",
            record({"osd": _object(), "devices": many(_object())}), _OSD_ID),
    _report(f"{_OSD}/lv-info", "osd-volume", "Get one of an OSD's logical volumes", _object(lv_name=text()),
            {**_OSD_ID, "type": text(default="block", choices=("block", "db", "wal"))}),
    _report(f"{_NODE}/pool", "pool", "List Ceph's pools", many(_object(pool_name=text(), size=integer()))),
    _report(f"{_POOL}/status", "pool-status", "Get a Ceph pool's settings", _object(name=text()),
            {**_NAME, "verbose": _optional("Add its usage")}),
    _report(f"{_NODE}/fs", "fs", "List Ceph's file systems", many(_object(name=text()))),

    _operation(f"GET {_CLUSTER}/setup", "PlanCephSetup", "Check the nodes and plan Ceph's set-up", _SETUP,
               lambda call: pb.PlanCephSetupRequest(setup=_setup(call)),
               result=message_schema(pb.PlanCephSetupResponse.DESCRIPTOR),
               respond=lambda _call, response: message_value(response)),
    _operation(f"POST {_CLUSTER}/setup", "SetUpCeph", "Create Ceph's daemons, a pool and its storage", _SETUP,
               lambda call: pb.SetUpCephRequest(setup=_setup(call))),
    _direct(f"POST {_CLUSTER}/join", "JoinCeph", "Manage an existing Ceph cluster",
            {"config": text("Its ceph.conf"), "keyring": text("The keyring of client.admin")}),
    _direct(f"POST {_NODE}/init", "InitCeph", "Create ceph.conf and the administrator's key",
            _NETWORKS | _COPIES | _ALLOW, NULL),
    _operation(f"PUT {_CLUSTER}/flags", "UpdateCephFlags", "Set or clear Ceph's flags",
               {name: _optional(description) for name, description in FLAGS.items()},
               lambda call: pb.UpdateCephFlagsRequest(
                   flags={name: call.flag(name) for name in FLAGS if call.has(name)}, in_task=True)),
    _operation(f"PUT {_CLUSTER}/flags/{{flag}}", "UpdateCephFlags", "Set or clear one of Ceph's flags",
               {**_FLAG, "value": flag()},
               lambda call: pb.UpdateCephFlagsRequest(flags={call.text("flag"): call.flag("value")}), result=NULL),
    _direct(f"PUT {_CLUSTER}/health-mute/{{code}}", "MuteCephWarning", "Mute or unmute one of Ceph's warnings",
            {"code": text("Such as OSD_DOWN", max_length=100), "value": flag("Mute it"),
             "ttl": text("Duration, such as 2h", optional=True, max_length=100),
             "sticky": _optional("Stay muted if it ends and returns")}, NULL),

    *_daemon_operations("mon", "monid", "monitor", {"mon-address": text("Its address", optional=True, max_length=100)}),
    *_daemon_operations("mgr", "id", "manager", {}),
    *_daemon_operations("mds", "name", "metadata server", {}),
    *map(_control, ("start", "stop", "restart")),

    _direct(f"POST {_NODE}/osd", "CreateCephOsd", "Create an OSD", {
        "dev": _DISK,
        "db_dev": text("Disk for the DB volume", optional=True, max_length=255),
        "db_dev_size": number("Size in GiB. Default: 10% of the OSD", optional=True, minimum=1, maximum=2**30),
        "wal_dev": text("Disk for the WAL volume", optional=True, max_length=255),
        "wal_dev_size": number("Size in GiB. Default: 1% of the OSD", optional=True, minimum=0.5, maximum=2**30),
        "crush-device-class": text("Device class. Default: detected", optional=True),
        "encrypted": _optional("Encrypt the OSD"),
    }),
    _update_osd("in", "Let Ceph put data on an OSD"),
    _update_osd("out", "Move the data off an OSD"),
    _update_osd("scrub", "Compare an OSD's data with the other copies", deep=_optional("Also verify the checksums")),
    _direct(f"POST {_OSD}/replace", "ReplaceCephOsd", "Recreate an OSD on another disk and wait for recovery",
            {**_OSD_ID, "dev": _DISK, **_FORCE}),
    _direct(f"DELETE {_OSD}", "DeleteCephOsd", "Destroy an OSD",
            {**_OSD_ID, "cleanup": _optional("Also erase its volumes"), **_FORCE}),

    _operation(f"POST {_NODE}/pool", "CreateCephPool", "Create a Ceph pool",
               {**_NAME, **_POOL_OPTIONS, **_ALLOW, "add_storages": _ADD_STORAGE,
                "pg_num": integer("Number of placement groups", default=128, minimum=1, maximum=32768),
                "pg_autoscale_mode": text(default="warn", choices=("on", "off", "warn"))},
               lambda call: pb.CreateCephPoolRequest(**_pool(call))),
    _operation(f"PUT {_POOL}", "UpdateCephPool", "Change a Ceph pool",
               {**_NAME, **_POOL_OPTIONS, **_ALLOW, "add_storages": _ADD_STORAGE},
               lambda call: pb.UpdateCephPoolRequest(**_pool(call))),
    _direct(f"DELETE {_POOL}", "DeleteCephPool", "Destroy a Ceph pool",
            {**_NAME, "force": _optional("Also if it holds data"), "remove_storages": _REMOVE_STORAGES,
             "remove_ecprofile": _optional("Has no effect: erasure code profiles are kept")}),
    _direct(f"POST {_NODE}/fs/{{name}}", "CreateCephFs", "Create a Ceph file system",
            {**_NAME, "add-storage": _ADD_STORAGE,
             "pg_num": integer("Placement groups of the data pool", default=128, minimum=8, maximum=32768)}),
    _direct(f"DELETE {_NODE}/fs/{{name}}", "DeleteCephFs", "Destroy a Ceph file system",
            {**_NAME, "force": _optional("Also if it is active and holds files"), "remove-storages": _REMOVE_STORAGES,
             "remove-pools": _optional("Also destroy its pools")}),
)
# fmt: on
