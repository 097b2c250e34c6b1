"""Inventory routes: `/cluster/resources`, `/cluster/status`, `/nodes`, and a node's guests and storages.

The default resource list comes from one agent RPC, so frequent polling is cheap.
"""

import asyncio
import time

from gateway.call import Call
from gateway.errors import ApiError
from gateway.handlers.guests.live_status import LIVE_FIELDS, live_status
from gateway.handlers.networking.sdn import zone_resources
from gateway.handlers.nodes.certificates import served_fingerprint
from gateway.handlers.nodes.node_info import STATUS_FACTS, node_facts, status_facts
from gateway.handlers.nodes.setup import setup_host
from gateway.handlers.nodes.version import MANAGER
from gateway.handlers.shared_parameters import NODE_PATH, STATES, TYPES, name_of
from gateway.operation import HandlingNode, Operation
from gateway.schema import Schema, Value, flag, integer, many, number, record, text
from kvorum.errors import KvorumError
from kvorum.v1 import cluster_pb2, guest_pb2, metrics_pb2
from kvorum.v1 import overview_pb2 as pb

Row = dict[str, Value]

_OFFLINE = "offline"
_FIRST_CHECK_S = 5.0
_POLL_S = 0.25


async def resources(call: Call) -> Value:
    found = await _ask(call)
    wanted = call.text("type")
    rows: list[Value] = []
    if wanted in ("", "vm"):
        rows += [_guest_resource(guest) for guest in found.guests]
    if wanted in ("", "node"):
        rows += [_node_resource(node) for node in found.nodes]
    if wanted in ("", "storage"):
        rows += [_storage_resource(storage) for storage in found.storages]
    if wanted == "":
        rows += _pool_resources(found)
    # Only on request, because every node is asked.
    if wanted == "network":
        rows += await zone_resources(call, [name_of(one.node.name) for one in found.nodes])
    return rows


def _pool_resources(found: pb.ListResourcesResponse) -> list[Row]:
    """Return a row for each pool, with the totals of its running guests that the caller may audit."""
    running: dict[str, list[pb.GuestOverview]] = {pool: [] for pool in found.pools}
    for guest in found.guests:
        if guest.pool in running and guest.uptime_seconds:
            running[guest.pool].append(guest)
    rows = []
    for pool, members in running.items():
        # Clients of released versions expect `node` and `status` in every row.
        row: Row = {"id": f"/pool/{pool}", "type": "pool", "pool": pool, "node": "", "status": ""}
        if cpus := sum(guest.cpus for guest in members):
            row |= {
                "uptime": max(guest.uptime_seconds for guest in members),
                "mem": sum(guest.memory_used_bytes for guest in members),
                "maxmem": sum(guest.memory_bytes for guest in members),
                "cpu": sum(guest.cpu * guest.cpus for guest in members) / cpus,
                "maxcpu": cpus,
            }
        rows.append(row)
    return rows


async def cluster_status(call: Call) -> Value:
    """Return the cluster row, then the nodes. Monitoring tools read the cluster name from the first row."""
    request = cluster_pb2.GetClusterStatusRequest()
    status = await call.agent.ask(request)
    if not (status.cluster_name or status.nodes):
        # Clients recognise a node that is in no cluster by the missing cluster row, or by node ID 0.
        host = await setup_host(call)
        address = host.addresses[0].address if host.addresses else ""
        row = {"type": "node", "id": f"node/{host.name}", "name": host.name, "nodeid": 0, "ip": address}
        return [row | {"local": 1, "online": 1, "level": ""}]
    rows: list[Value] = [
        {
            "type": "cluster",
            "id": "cluster",
            "name": status.cluster_name,
            "version": min(status.applied_index, 2**53),
            "nodes": len(status.nodes),
            "quorate": int(status.quorate),
        }
    ]
    for node in sorted(status.nodes, key=lambda node: node.name):
        name = name_of(node.name)
        rows.append(
            {
                "type": "node",
                "id": f"node/{name}",
                "name": name,
                "nodeid": node.number,
                "ip": node.address,
                "local": int(node.local),
                "online": int(node.state == cluster_pb2.NODE_STATE_ONLINE),
                "level": "",
            }
        )
    return rows


async def nodes(call: Call) -> Value:
    rows: list[Value] = []
    found = (await _ask(call)).nodes
    fingerprints = await asyncio.gather(*(served_fingerprint(call, one.node) for one in found))
    for one, fingerprint in zip(found, fingerprints, strict=True):
        row = _node_resource(one)
        row.pop("hastate", None)
        rows.append(row | {"ssl_fingerprint": fingerprint})
    return rows


async def _load_averages(call: Call, node: pb.NodeOverview) -> list[float]:
    request = metrics_pb2.GetLoadAverageRequest(name=node.node.name)
    try:
        return list((await call.agent.ask(request, timeout_s=2)).averages)
    except KvorumError:
        # For an unreachable or older node only the reported one-minute value is known, but clients expect three.
        return [node.load.load_average] * 3


async def node_status(call: Call) -> Value:
    node = await _node(call)
    if not node.HasField("load"):
        await call.require(f"/nodes/{call.text('node')}", "Sys.Audit")
        raise ApiError(595, f"node {call.text('node')} has not reported its status")
    load = node.load
    averages, facts = await asyncio.gather(_load_averages(call, node), node_facts(call))
    root_available = max(0, load.root_bytes - load.root_used_bytes)
    if facts is not None and facts.HasField("root_available_bytes"):
        root_available = facts.root_available_bytes
    return status_facts(facts, load.cpus) | {
        "uptime": load.uptime_seconds,
        "cpu": load.cpu,
        "wait": load.io_wait,
        "idle": 0,
        "loadavg": [f"{average:.2f}" for average in averages],
        "memory": _space(load.memory_bytes, load.memory_used_bytes)
        | {"available": max(0, load.memory_bytes - load.memory_used_bytes)},
        "swap": _space(load.swap_bytes, load.swap_used_bytes),
        "rootfs": _space(load.root_bytes, load.root_used_bytes) | {"avail": root_available},
        "pveversion": MANAGER,
    }


async def guests(call: Call, kind: str) -> Value:
    found = await _ask(call, node=call.text("node"))
    _require_node(call, found)
    rows = {guest.vmid: _listed_guest(guest) for guest in found.guests if TYPES[guest.kind] == kind}
    if call.flag("full"):
        request = guest_pb2.ListGuestsRequest(node=found.nodes[0].node.name, kind=guest_pb2.GUEST_KIND_VM)
        live = [guest for guest in (await call.agent.ask(request)).guests if guest.vmid in rows]
        for guest, fields in zip(live, await asyncio.gather(*(live_status(call, one) for one in live)), strict=True):
            rows[guest.vmid] |= fields | {"status": STATES[guest.state]}
    return list(rows.values())


async def vms(call: Call) -> Value:
    return await guests(call, "qemu")


async def containers(call: Call) -> Value:
    return await guests(call, "lxc")


async def storages(call: Call) -> Value:
    content = set(call.words("content"))
    return [
        _listed_storage(one)
        for one in await _checked_storages(call)
        if (not content or content & set(one.content)) and (one.enabled or not call.flag("enabled"))
    ]


async def storage_status(call: Call) -> Value:
    for one in await _checked_storages(call):
        row = _listed_storage(one)
        del row["storage"]
        return row
    await call.require(f"/storage/{call.text('storage')}", "Datastore.Audit", "Datastore.AllocateSpace")
    raise ApiError(500, f"storage '{call.text('storage')}' does not exist")


async def _checked_storages(call: Call) -> list[pb.StorageOverview]:
    """Return the node's storages, or the named one. Waits briefly for the first check of one that was just added."""
    deadline = time.monotonic() + _FIRST_CHECK_S
    while True:
        found = await _ask(call, node=call.text("node"))
        _require_node(call, found)
        wanted = [one for one in found.storages if call.text("storage") in ("", one.storage)]
        is_pending = any(one.enabled and not one.active and not one.error for one in wanted)
        if not (is_pending and found.nodes[0].HasField("load")) or time.monotonic() >= deadline:
            return wanted
        await asyncio.sleep(_POLL_S)


async def _ask(call: Call, *, node: str = "") -> pb.ListResourcesResponse:
    request = pb.ListResourcesRequest(node=f"nodes/{node}" if node else "")
    return await call.agent.ask(request)


async def _node(call: Call) -> pb.NodeOverview:
    found = await _ask(call, node=call.text("node"))
    _require_node(call, found)
    return found.nodes[0]


def _require_node(call: Call, found: pb.ListResourcesResponse) -> None:
    if not found.nodes:
        raise ApiError(500, f"no such cluster node '{call.text('node')}': it does not exist")


def _node_resource(one: pb.NodeOverview) -> Row:
    name = name_of(one.node.name)
    is_online = one.node.state == cluster_pb2.NODE_STATE_ONLINE
    row: Row = {
        "id": f"node/{name}",
        "type": "node",
        "node": name,
        "status": "online" if is_online else _OFFLINE,
        "level": "",
    }
    if one.ha_state:
        row["hastate"] = one.ha_state
    if one.HasField("load"):
        row |= {
            "cpu": one.load.cpu,
            "maxcpu": one.load.cpus,
            "mem": one.load.memory_used_bytes,
            "maxmem": one.load.memory_bytes,
            "disk": one.load.root_used_bytes,
            "maxdisk": one.load.root_bytes,
            "uptime": one.load.uptime_seconds,
        }
    return row


def _guest_resource(guest: pb.GuestOverview) -> Row:
    kind = TYPES[guest.kind]
    row = _common(guest) | {
        "id": f"{kind}/{guest.vmid}",
        "type": kind,
        "node": name_of(guest.node),
        "maxcpu": guest.cpus,
        "memhost": guest.memory_host_bytes,
    }
    if guest.state == guest_pb2.GUEST_STATE_PAUSED:
        row["paused"] = 1
    if guest.pool:
        row["pool"] = guest.pool
    if guest.ha_state:
        row["hastate"] = guest.ha_state
    return row


def _listed_guest(guest: pb.GuestOverview) -> Row:
    row = _common(guest) | {"cpus": guest.cpus}
    if not guest.template:
        del row["template"]
    if guest.kind == guest_pb2.GUEST_KIND_CONTAINER:
        row["type"] = "lxc"
    else:
        row["memhost"] = guest.memory_host_bytes
    return row


def _common(guest: pb.GuestOverview) -> Row:
    kind = TYPES[guest.kind]
    row: Row = {
        "vmid": guest.vmid,
        "name": guest.display_name or f"{'VM' if kind == 'qemu' else 'CT'}{guest.vmid}",
        "status": STATES[guest.state],
        "template": int(guest.template),
        "cpu": guest.cpu,
        "mem": guest.memory_used_bytes,
        "maxmem": guest.memory_bytes,
        "disk": guest.root_used_bytes,
        "maxdisk": guest.root_bytes or guest.disk_bytes,
        "uptime": guest.uptime_seconds if guest.state != guest_pb2.GUEST_STATE_STOPPED else 0,
        "netin": guest.received_bytes,
        "netout": guest.sent_bytes,
        "diskread": guest.read_bytes,
        "diskwrite": guest.written_bytes,
    }
    if guest.tags:
        row["tags"] = guest.tags
    if guest.lock:
        row["lock"] = guest.lock
    return row


def _storage_resource(one: pb.StorageOverview) -> Row:
    node = name_of(one.node)
    return {
        "id": f"storage/{node}/{one.storage}",
        "type": "storage",
        "storage": one.storage,
        "node": node,
        "status": "available" if one.active else "unknown",
        "plugintype": one.type,
        "content": ",".join(one.content),
        "shared": int(one.shared),
        "disk": one.used_bytes,
        "maxdisk": one.total_bytes,
        "avail": one.available_bytes,
    }


def _listed_storage(one: pb.StorageOverview) -> Row:
    row: Row = {
        "storage": one.storage,
        "type": one.type,
        "content": ",".join(one.content),
        "shared": int(one.shared),
        "enabled": int(one.enabled),
        "active": int(one.active),
    }
    if one.error:
        row["error"] = one.error
    if one.warnings:
        row["warnings"] = list(one.warnings)
    if one.active:
        row |= {
            "total": one.total_bytes,
            "used": one.used_bytes,
            "avail": one.available_bytes,
            "used_fraction": one.used_bytes / one.total_bytes if one.total_bytes else 0.0,
        }
    return row


def _space(total: int, used: int) -> Row:
    return {"total": total, "used": used, "free": max(0, total - used)}


_OPTIONAL_TEXT, _OPTIONAL_NUMBER = text(optional=True), number(optional=True)
_COUNTS: dict[str, Schema] = {
    name: integer(optional=True)
    for name in ("mem", "maxmem", "disk", "maxdisk", "uptime", "netin", "netout", "diskread", "diskwrite", "memhost")
}
_LISTED_GUEST = record(
    {
        **_COUNTS,
        "vmid": integer(),
        "name": text(),
        "status": text(choices=("running", "stopped", "unknown")),
        "cpu": number(),
        "cpus": number(),
        "template": flag(optional=True),
        "tags": _OPTIONAL_TEXT,
        "lock": _OPTIONAL_TEXT,
        "type": _OPTIONAL_TEXT,
        **LIVE_FIELDS,
    }
)
_LISTED_STORAGE: dict[str, Schema] = {
    "type": text(),
    "content": text(),
    "shared": flag(),
    "enabled": flag(),
    "active": flag(),
    "total": integer(optional=True),
    "used": integer(optional=True),
    "avail": integer(optional=True),
    "error": _OPTIONAL_TEXT,
    "warnings": many(text()).as_optional(),
    "used_fraction": _OPTIONAL_NUMBER,
}
_SPACE: dict[str, Schema] = {"total": integer(), "used": integer(), "free": integer()}

OPERATIONS = (
    Operation(
        method="GET",
        path="/cluster/resources",
        summary="List guests, nodes, storages and pools with their usage",
        handler=resources,
        rpc="OverviewService/ListResources",
        parameters={"type": text(optional=True, choices=("vm", "storage", "node", "sdn", "network"))},
        result=many(
            record(
                {
                    **_COUNTS,
                    "id": text(),
                    "type": text(choices=("qemu", "lxc", "node", "storage", "pool", "network")),
                    "status": text(),
                    "node": text(),
                    "vmid": integer(optional=True),
                    "name": _OPTIONAL_TEXT,
                    "template": flag(optional=True),
                    "cpu": _OPTIONAL_NUMBER,
                    "maxcpu": _OPTIONAL_NUMBER,
                    "level": _OPTIONAL_TEXT,
                    "tags": _OPTIONAL_TEXT,
                    "lock": _OPTIONAL_TEXT,
                    "pool": _OPTIONAL_TEXT,
                    "paused": flag(optional=True),
                    "hastate": _OPTIONAL_TEXT,
                    "storage": _OPTIONAL_TEXT,
                    "avail": integer("Bytes that a storage can still take", optional=True),
                    "plugintype": _OPTIONAL_TEXT,
                    "network": _OPTIONAL_TEXT,
                    "network-type": _OPTIONAL_TEXT,
                    "content": _OPTIONAL_TEXT,
                    "shared": flag(optional=True),
                }
            )
        ),
    ),
    Operation(
        method="GET",
        path="/cluster/status",
        summary="Get the quorum and node status",
        handler=cluster_status,
        rpc="ClusterService/GetClusterStatus",
        result=many(
            record(
                {
                    "id": text(),
                    "name": text(),
                    "type": text(choices=("cluster", "node")),
                    "version": integer("Increases with every change to the cluster store", optional=True),
                    "nodes": integer(optional=True),
                    "quorate": flag(optional=True),
                    "nodeid": integer(optional=True),
                    "ip": _OPTIONAL_TEXT,
                    "local": flag(optional=True),
                    "online": flag(optional=True),
                    "level": _OPTIONAL_TEXT,
                }
            )
        ),
    ),
    Operation(
        method="GET",
        path="/nodes",
        summary="List nodes with their load",
        handler=nodes,
        rpc="OverviewService/ListResources",
        result=many(
            record(
                {
                    **_COUNTS,
                    "id": text(),
                    "type": text(),
                    "node": text(),
                    "status": text(choices=("online", _OFFLINE)),
                    "level": text(),
                    "cpu": _OPTIONAL_NUMBER,
                    "maxcpu": integer(optional=True),
                    "ssl_fingerprint": _OPTIONAL_TEXT,
                }
            )
        ),
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/status",
        summary="Get a node's uptime and resource usage",
        handler=node_status,
        rpc="OverviewService/ListResources",
        privileges="Sys.Audit on /nodes/{node}",
        parameters=NODE_PATH,
        place=HandlingNode.named,
        result=record(
            {
                "uptime": integer(),
                "cpu": number(),
                "wait": number(),
                "idle": integer(),
                "loadavg": many(text()),
                "memory": record({**_SPACE, "available": integer()}),
                "swap": record(_SPACE),
                "rootfs": record({**_SPACE, "avail": integer()}),
                "pveversion": text(),
                **STATUS_FACTS,
            }
        ),
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/qemu",
        summary="List a node's virtual machines",
        handler=vms,
        rpc="OverviewService/ListResources",
        parameters={**NODE_PATH, "full": flag(optional=True)},
        result=many(_LISTED_GUEST),
        place=HandlingNode.named,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/lxc",
        summary="List a node's containers",
        handler=containers,
        rpc="OverviewService/ListResources",
        parameters=NODE_PATH,
        result=many(_LISTED_GUEST),
        place=HandlingNode.named,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/storage",
        summary="List a node's storages",
        handler=storages,
        rpc="OverviewService/ListResources",
        parameters={
            **NODE_PATH,
            "storage": text(optional=True),
            "content": text(optional=True),
            "enabled": flag(default=False),
            "format": flag(optional=True),
            "target": text(optional=True),
        },
        result=many(record({**_LISTED_STORAGE, "storage": text()})),
        place=HandlingNode.named,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/storage/{storage}/status",
        summary="Get a storage's status on a node",
        handler=storage_status,
        rpc="OverviewService/ListResources",
        privileges="Datastore.Audit or Datastore.AllocateSpace on /storage/{storage}",
        parameters={**NODE_PATH, "storage": text()},
        result=record(_LISTED_STORAGE),
        place=HandlingNode.named,
    ),
)
