"""MetricsService: historical graphs from the node that recorded them, and this node's latest metrics."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import math
import os
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from agent.access.authz.authorizer import current_authorizer
from agent.access.authz.health import visibility
from agent.context import AgentContext
from agent.guests.former_guests import present_since
from agent.guests.identity import load_former
from agent.health.monitor import HealthMonitor
from agent.membership.view import view_of
from agent.metrics import cluster_graph
from agent.metrics.recorder import Graph, Recorder
from agent.metrics.series import Subject, Timeframe
from agent.services.forwarding import Forwarding
from agent.services.guest_runtime import GuestRuntime
from agent.services.registry import Registry
from clusterfs import cluster_time
from kvorum import __version__
from kvorum.ids import guest_resource, node_resource, parse_guest_resource, parse_node_resource
from kvorum.v1 import metrics_pb2 as pb
from kvorum.v1 import metrics_pb2_grpc

CLUSTER_GRAPH_CACHE_S = 55.0
_FRAMES = {
    pb.TIMEFRAME_UNSPECIFIED: Timeframe.hour,
    pb.TIMEFRAME_HOUR: Timeframe.hour,
    pb.TIMEFRAME_DAY: Timeframe.day,
    pb.TIMEFRAME_WEEK: Timeframe.week,
    pb.TIMEFRAME_MONTH: Timeframe.month,
    pb.TIMEFRAME_YEAR: Timeframe.year,
    pb.TIMEFRAME_DECADE: Timeframe.decade,
}


def register(registry: Registry) -> None:
    metrics_pb2_grpc.add_MetricsServiceServicer_to_server(
        MetricsService(registry.context, registry.guests, registry.health), registry.server
    )


class MetricsService(metrics_pb2_grpc.MetricsServiceServicer):
    def __init__(self, context: AgentContext, runtime: GuestRuntime, health: HealthMonitor) -> None:
        self._health = health
        # By time frame, with the monotonic time at which each was made.
        self._cluster_graphs: dict[Timeframe, tuple[float, pb.Graph]] = {}
        self._adding = asyncio.Lock()
        self._context = context
        self._recorder: Recorder = runtime.recorder
        self._inventory = runtime.host.inventory
        self._forwarding = Forwarding(context)

    async def GetNodeGraph(self, request: pb.GetNodeGraphRequest, context: Any) -> pb.GetNodeGraphResponse:
        node = parse_node_resource(request.name, field="name")
        if not self._forwarding.is_here(node):
            self._forwarding.require_first_hop(f"node {node}")
            return await self._forwarding.call(node, request)
        graph = await self._graph(Subject.node, "", request.timeframe)
        return pb.GetNodeGraphResponse(graph=to_message(graph, is_maximum=request.maximum))

    async def GetClusterGraph(self, request: pb.GetClusterGraphRequest, context: Any) -> pb.GetClusterGraphResponse:
        frame = _FRAMES.get(request.timeframe, Timeframe.hour)
        # Cached, so that the calls to all nodes do not multiply with the open dashboards.
        async with self._adding:
            made_s, graph = self._cluster_graphs.get(frame, (-math.inf, pb.Graph()))
            if time.monotonic() - made_s > CLUSTER_GRAPH_CACHE_S:
                graph = await self._add_node_graphs(request.timeframe)
                self._cluster_graphs[frame] = time.monotonic(), graph
        return pb.GetClusterGraphResponse(graph=graph)

    async def _add_node_graphs(self, timeframe: "pb.Timeframe.ValueType") -> pb.Graph:
        own = to_message(await self._graph(Subject.node, "", timeframe), is_maximum=False)
        members = [one for one in (await self._context.store.status()).members if not one.witness]
        here = self._forwarding.node
        answers, _ = await self._forwarding.ask_all(
            [one.name for one in members if one.connected and one.name != here],
            lambda node: pb.GetNodeGraphRequest(name=node_resource(node), timeframe=timeframe),
        )
        graphs = [one.graph for one in answers.values()] + [own for one in members if one.name == here]
        by_time = [_rows(graph, cluster_graph.COLUMNS) for graph in graphs]
        total = pb.Graph(start_seconds=own.start_seconds, step_seconds=own.step_seconds, columns=cluster_graph.COLUMNS)
        for time_s in _rows(own, ()):
            total.values.extend(cluster_graph.combined(rows[time_s] for rows in by_time if time_s in rows))
        return total

    async def GetLoadAverage(self, request: pb.GetLoadAverageRequest, context: Any) -> pb.GetLoadAverageResponse:
        if node := self._forwarding.elsewhere(request.name):
            return await self._forwarding.call(node, request)
        return pb.GetLoadAverageResponse(averages=os.getloadavg())

    async def GetStorageGraph(self, request: pb.GetStorageGraphRequest, context: Any) -> pb.GetStorageGraphResponse:
        node = parse_node_resource(request.node)
        if not self._forwarding.is_here(node):
            self._forwarding.require_first_hop(f"node {node}")
            return await self._forwarding.call(node, request)
        graph = await self._graph(Subject.storage, request.storage, request.timeframe)
        return pb.GetStorageGraphResponse(graph=to_message(graph, is_maximum=request.maximum))

    async def GetGuestGraph(self, request: pb.GetGuestGraphRequest, context: Any) -> pb.GetGuestGraphResponse:
        vmid = parse_guest_resource(request.name)
        graph = await self._graph(Subject.guest, str(vmid), request.timeframe)
        since_s = present_since(await load_former(self._context.store), vmid)
        graph = replace(graph, points={time_s: point for time_s, point in graph.points.items() if time_s > since_s})
        found = to_message(graph, is_maximum=request.maximum)
        if request.here:
            return pb.GetGuestGraphResponse(graph=found)
        file = await self._inventory.find(vmid)
        if not self._forwarding.is_here(file.node):
            self._forwarding.require_first_hop(f"guest {vmid}")
            return await self._forwarding.call(file.node, request)
        # If local data covers the whole period, other nodes have nothing to add.
        if not graph.points or min(graph.points) > graph.start_s:
            # Skip offline nodes, which would delay the graph of every guest newer than the time frame.
            members = (await self._context.store.status()).members
            others = [one.name for one in members if one.connected and not one.witness]
            wanted = pb.GetGuestGraphRequest(
                name=guest_resource(vmid), timeframe=request.timeframe, maximum=request.maximum, here=True
            )
            answers, _ = await self._forwarding.ask_all(others, lambda _node: wanted)
            for one in answers.values():
                fill_gaps(found, one.graph)
        return pb.GetGuestGraphResponse(graph=found)

    async def GetMetrics(self, request: pb.GetMetricsRequest, context: Any) -> pb.GetMetricsResponse:
        # Imported on first use, because of the Prometheus library's size.
        from agent.health import exposition as health_exposition
        from agent.metrics import exposition

        status = await self._context.store.status()
        facts = exposition.ClusterMetrics(
            node=self._forwarding.node,
            version=__version__,
            is_quorate=status.quorate,
            is_leader=status.leader_uid == status.self_uid,
            term=status.term,
            applied_index=status.applied_index,
            sync_s=status.sync_seconds,
            lag_entries=status.lag_entries,
            is_disk_full=status.disk_full,
            clock_offset_s=round(cluster_time.read().offset_s(), 3),
            members={one.name: one.connected or one.uid == status.self_uid for one in status.members},
            links=view_of(status).link_states(),
            tasks=Counter(str(record.state) for record in self._context.tasks.newest_first()),
        )
        may_see = visibility(await current_authorizer().principal())
        problems = [one for one in self._health.problems.values() if may_see(one.kind, one.object)]
        text = exposition.render(self._recorder.latest, facts)
        text += health_exposition.render(problems, self._health.acknowledged)
        return pb.GetMetricsResponse(content_type=exposition.CONTENT_TYPE, text=text)

    async def _graph(self, subject: Subject, name: str, timeframe: "pb.Timeframe.ValueType") -> Graph:
        frame = _FRAMES.get(timeframe, Timeframe.hour)
        return await self._recorder.graph(subject, name, frame, now_s=int(time.time()))


def to_message(graph: Graph, *, is_maximum: bool) -> pb.Graph:
    width = len(graph.columns)
    nothing = [math.nan] * width
    values: list[float] = []
    for place in range(graph.count):
        point = graph.points.get(graph.start_s + place * graph.step_s)
        values += (point[width:] if is_maximum else point[:width]) if point is not None else nothing
    return pb.Graph(start_seconds=graph.start_s, step_seconds=graph.step_s, columns=graph.columns, values=values)


def _rows(graph: pb.Graph, names: Sequence[str]) -> dict[int, dict[str, float]]:
    """Return the named columns by the Unix time of each step."""
    width = len(graph.columns)
    columns = {name: graph.values[place::width] for place, name in enumerate(graph.columns) if name in names}
    return {
        graph.start_seconds + step * graph.step_seconds: {name: values[step] for name, values in columns.items()}
        for step in range(len(graph.values) // (width or 1))
    }


def fill_gaps(graph: pb.Graph, other: pb.Graph) -> None:
    """Fill gaps in `graph` from `other`, unless their time ranges or columns differ."""
    if (graph.start_seconds, graph.columns, len(graph.values)) != (
        other.start_seconds,
        other.columns,
        len(other.values),
    ):
        return
    width = len(graph.columns)
    for place in range(0, len(graph.values), width):
        if all(math.isnan(value) for value in graph.values[place : place + width]):
            graph.values[place : place + width] = other.values[place : place + width]
