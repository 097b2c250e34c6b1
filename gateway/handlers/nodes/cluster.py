"""Miscellaneous `/cluster` and node routes: free guest IDs, cluster log, members, version and subscription."""

import asyncio
import hashlib

from gateway.call import Call
from gateway.errors import ApiError, invalid_parameters
from gateway.handlers.nodes import certificates
from gateway.handlers.nodes.version import version
from gateway.handlers.shared_parameters import NODE, NODE_PATH, name_of
from gateway.operation import Operation
from gateway.schema import Value, integer, many, record, text
from kvorum.errors import AlreadyExists, KvorumError, NotFound
from kvorum.ids import node_resource
from kvorum.v1 import cluster_pb2, guest_pb2, status_pb2
from kvorum.v1.overview_pb2 import ListResourcesRequest


async def next_id(call: Call) -> Value:
    """Return a free guest ID, or `vmid` if it is given and free. Clients expect a string."""
    request = guest_pb2.GetNextGuestIdRequest(vmid=call.integer("vmid"))
    try:
        answer = await call.agent.ask(request)
    except AlreadyExists:
        raise invalid_parameters({"vmid": f"VM {request.vmid} already exists"}) from None
    return str(answer.vmid)


async def log(call: Call) -> Value:
    request = status_pb2.ListLogRequest(limit=call.integer("max"))
    answer = await call.agent.ask(request)
    return [
        {
            "uid": line.uid,
            "time": int(line.time.seconds),
            "node": line.node,
            "pri": line.priority,
            "tag": line.tag,
            "pid": line.pid,
            "user": line.user,
            "msg": line.message,
        }
        for line in answer.lines
    ]


async def config_nodes(call: Call) -> Value:
    answer = await call.agent.ask(cluster_pb2.GetClusterStatusRequest())
    return [
        {
            "node": name,
            "name": name,
            "nodeid": str(node.number),
            "quorum_votes": str(int(node.voter)),
            "ring0_addr": node.address,
            **{f"ring{link.number}_addr": link.address for link in node.links},
        }
        for node in sorted(answer.nodes, key=lambda node: node.name)
        for name in [name_of(node.name)]
    ]


async def join_info(call: Call) -> Value:
    """Return the members' addresses and certificate fingerprints, but never a join token."""
    status = await call.agent.ask(cluster_pb2.GetClusterStatusRequest())
    if not status.cluster_name:
        raise ApiError(424, "node is not in a cluster, no join info available!")
    nodes = {name_of(node.name): node for node in sorted(status.nodes, key=lambda node: node.name)}
    preferred = call.text("node") or next((name for name, node in nodes.items() if node.local), "")
    if call.has("node") and preferred not in nodes:
        raise NotFound(f"unknown node '{preferred}': it does not exist")
    fingerprints = await asyncio.gather(*(certificates.served_fingerprint(call, node) for node in nodes.values()))
    rows = [
        {"name": name, "nodeid": node.number, "quorum_votes": int(node.voter), "pve_addr": node.address}
        | {"ring0_addr": node.address, **{f"ring{link.number}_addr": link.address for link in node.links}}
        for name, node in nodes.items()
    ]
    return {
        "nodelist": [row | {"pve_fp": fingerprint} for row, fingerprint in zip(rows, fingerprints, strict=True)],
        "preferred_node": preferred,
        "totem": {"cluster_name": status.cluster_name},
        "config_digest": hashlib.sha256(repr(rows).encode()).hexdigest()[:40],
    }


async def _require_online(call: Call) -> None:
    """Raise ApiError unless the node in the path is an online member. Monitors use any route of a node as a probe."""
    name = call.text("node")
    try:
        found = await call.agent.ask(ListResourcesRequest(node=node_resource(name)))
    except KvorumError:
        # A host that is in no cluster yet has no members.
        return
    states = {name_of(one.node.name): one.node.state for one in found.nodes}
    if name not in states:
        raise ApiError(500, f"no such cluster node '{name}': it does not exist")
    if states[name] != cluster_pb2.NODE_STATE_ONLINE:
        raise ApiError(595, f"node {name} is offline")


async def node_version(call: Call) -> Value:
    await _require_online(call)
    return await version(call)


async def qdevice_status(_call: Call) -> Value:
    """Return an empty QDevice status. Two-node clusters use a third node as a witness instead."""
    return {}


async def subscription(call: Call) -> Value:
    await _require_online(call)
    return {"status": "notfound", "message": "Kvorum has no subscriptions"}


OPERATIONS = (
    Operation(
        method="GET",
        path="/cluster/nextid",
        summary="Get an unused guest ID",
        handler=next_id,
        rpc="GuestService/GetNextGuestId",
        parameters={"vmid": integer("Check that this ID is unused", optional=True, minimum=100, maximum=999_999_999)},
        result=text(),
    ),
    Operation(
        method="GET",
        path="/cluster/log",
        summary="List cluster log entries, newest first",
        handler=log,
        rpc="StatusService/ListLog",
        parameters={"max": integer(default=50, minimum=1, maximum=10_000)},
        result=many(
            record(
                {
                    **{name: integer() for name in ("uid", "time", "pri", "pid")},
                    **{name: text() for name in ("node", "tag", "user", "msg")},
                }
            )
        ),
    ),
    Operation(
        method="GET",
        path="/cluster/config/nodes",
        summary="List cluster members",
        handler=config_nodes,
        rpc="ClusterService/GetClusterStatus",
        result=many(record({"node": text()}, is_open=True)),
    ),
    Operation(
        method="GET",
        path="/cluster/config/join",
        summary="Get the members' addresses and certificate fingerprints",
        handler=join_info,
        rpc="ClusterService/GetClusterStatus",
        parameters={"node": NODE.as_optional()},
        result=record(
            {
                "nodelist": many(
                    record(
                        dict.fromkeys(("name", "pve_addr", "pve_fp"), text())
                        | {"nodeid": integer(), "quorum_votes": integer()},
                        is_open=True,
                    )
                ),
                "preferred_node": text(),
                "totem": record({"cluster_name": text()}),
                "config_digest": text(),
            }
        ),
    ),
    Operation(
        method="GET",
        path="/cluster/config/qdevice",
        summary="Get the quorum device status (always empty)",
        handler=qdevice_status,
        result=record({}, is_open=True),
        is_local=True,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/version",
        summary="Get a node's API version",
        handler=node_version,
        parameters=NODE_PATH,
        result=record({"release": text(), "version": text(), "repoid": text()}),
        is_local=True,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/subscription",
        summary="Get the subscription status (always `notfound`)",
        handler=subscription,
        parameters=NODE_PATH,
        result=record({"status": text()}, is_open=True),
        is_local=True,
    ),
)
