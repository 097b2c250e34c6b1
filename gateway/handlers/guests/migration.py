"""`/nodes/{node}/{qemu,lxc}/{vmid}/migrate`, `/nodes/{node}/migrateall` and `/cluster/cpu-baseline`."""

from functools import partial

from gateway.call import Call
from gateway.errors import invalid_parameters
from gateway.handlers.shared_parameters import GUEST_PATH, NODE_PATH, TASK
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import ask_guest, rpc_operation
from gateway.schema import Schema, Value, flag, integer, many, number, record, text
from kvorum.ids import node_resource, parse_vmid
from kvorum.v1 import drain_pb2 as pb
from kvorum.v1 import guest_pb2


async def migrate(call: Call, kind: str) -> Value:
    if call.text("migration_type") not in ("", "secure"):
        raise invalid_parameters({"migration_type": "migrations always use TLS; use secure"})
    request = guest_pb2.MigrateGuestRequest(
        target_node=node_resource(call.text("target")),
        with_local_disks=call.flag("with-local-disks"),
        bandwidth_limit=int(call.number("bwlimit") * 1024) if call.has("bwlimit") else 0,
        restart=call.flag("restart"),
        target_storage=call.text("targetstorage") or call.text("target-storage"),
        migration_network=call.text("migration_network"),
        shutdown_timeout_seconds=call.integer("timeout"),
        offline_only=call.has("online") and not call.flag("online"),
        force=call.flag("force"),
        without_conntrack_state=call.has("with-conntrack-state") and not call.flag("with-conntrack-state"),
    )
    return (await ask_guest(call, kind, request)).task


async def list_targets(call: Call, kind: str) -> Value:
    found = await ask_guest(call, kind, pb.ListMigrationTargetsRequest())
    allowed: list[Value] = [node for node, why in sorted(found.obstacles.items()) if not why]
    refused: dict[str, Value] = {node: {"reason": why} for node, why in found.obstacles.items() if why}
    if kind == "lxc":
        return {"running": int(found.running), "allowed-nodes": allowed, "not-allowed-nodes": refused}
    return {
        "running": int(found.running),
        "allowed_nodes": allowed,
        "not_allowed_nodes": refused,
        "local_disks": [
            {
                "volid": one.volid,
                "drivename": one.key,
                "size": one.size_bytes,
                "cdrom": int(one.cdrom),
                "is_unused": int(one.key.startswith("unused")),
            }
            for one in found.local_volumes
        ],
        "local_resources": list(found.local_resources),
        "mapped-resources": list(found.mapped_resources),
    }


async def migrate_all(call: Call) -> Value:
    request = pb.DrainNodeRequest(
        node=node_resource(call.text("node")),
        target_node=node_resource(call.text("target")) if call.has("target") else "",
        vmids=[parse_vmid(word, field="vms") for word in call.words("vms")],
        with_local_disks=call.flag("with-local-disks"),
        max_workers=call.integer("max-workers") or call.integer("maxworkers"),
    )
    return (await call.agent.ask(request)).task


_NODE_CPU = record(
    {
        "node": text().source("name"),
        "model": text(),
        "level": text(),
        "extra": many(text()).source("extra_features"),
        "problem": text(),
    }
)
_LOCAL_DISKS = flag("Copy a running VM's disks that are not on shared storage", optional=True)
_STORAGE_MAP = text("Storage for local volumes, or SOURCE:TARGET pairs", optional=True)
_WORKERS = integer("Maximum concurrent migrations, within datacenter.cfg's limit", optional=True, minimum=1, maximum=64)
_COMMON: dict[str, Schema] = {
    **GUEST_PATH,
    "target": text("Name of the destination node"),
    "online": flag("Set to 0 to fail instead of migrating a running VM", optional=True),
    "bwlimit": number("Bandwidth limit in KiB/s", optional=True, minimum=0, maximum=2**40),
}
_PARAMETERS: dict[str, dict[str, Schema]] = {
    "qemu": {
        "force": flag("Move a stopped VM even though it uses host devices", optional=True),
        "migration_network": text("CIDR of the network for live migration", optional=True),
        "migration_type": text("Only secure is supported", optional=True),
        "targetstorage": _STORAGE_MAP,
        "with-conntrack-state": flag("Copy the connections that the firewall tracks. Default: 1", optional=True),
        "with-local-disks": _LOCAL_DISKS,
    },
    "lxc": {
        "restart": flag("Stop the container, migrate it and start it again", optional=True),
        "timeout": integer("Shutdown timeout in seconds", optional=True, minimum=0, maximum=2**31 - 1),
        "target-storage": _STORAGE_MAP,
    },
}
_TARGETS = record(
    {
        "running": flag(),
        **dict.fromkeys(
            ("allowed_nodes", "allowed-nodes", "local_resources", "mapped-resources"), many(text(), optional=True)
        ),
        **dict.fromkeys(("not_allowed_nodes", "not-allowed-nodes"), record({}, is_open=True, optional=True)),
        "local_disks": many(record({"volid": text()}, is_open=True), optional=True),
    }
)


def _guest_operations(kind: str, word: str) -> tuple[Operation, ...]:
    path = f"/nodes/{{node}}/{kind}/{{vmid}}/migrate"
    return (
        Operation(
            method="POST",
            path=path,
            summary=f"Migrate a {word} to another node",
            handler=partial(migrate, kind=kind),
            rpc="GuestService/MigrateGuest",
            parameters=_COMMON | _PARAMETERS[kind],
            result=TASK,
            place=HandlingNode.owner,
        ),
        Operation(
            method="GET",
            path=path,
            summary=f"List possible migration targets for a {word}",
            handler=partial(list_targets, kind=kind),
            rpc="DrainService/ListMigrationTargets",
            parameters={**GUEST_PATH, "target": text("The result always covers all nodes", optional=True)},
            result=_TARGETS,
            place=HandlingNode.owner,
        ),
    )


OPERATIONS = (
    *_guest_operations("qemu", "VM"),
    *_guest_operations("lxc", "container"),
    rpc_operation(
        "GET",
        "/cluster/cpu-baseline",
        "DrainService/GetCpuBaseline",
        "Get the CPU types that all nodes support",
        result=record({"level": text(), "models": many(text()), "features": many(text()), "nodes": many(_NODE_CPU)}),
    ),
    Operation(
        method="POST",
        path="/nodes/{node}/migrateall",
        summary="Migrate all guests off a node",
        handler=migrate_all,
        rpc="DrainService/DrainNode",
        parameters={
            **NODE_PATH,
            "target": text("Destination node; by default, guests are spread over all nodes", optional=True),
            "vms": text("Only these guest IDs, separated by commas", optional=True, max_length=65536),
            "max-workers": _WORKERS,
            "maxworkers": _WORKERS,
            "with-local-disks": _LOCAL_DISKS,
        },
        result=TASK,
        place=HandlingNode.named,
    ),
)
