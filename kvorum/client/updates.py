"""Client for UpdateService. `nodes` are updated in the given order; by default all are, by name."""

import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from kvorum.errors import NoQuorum, NotFound, Timeout, Unreachable
from kvorum.ids import node_resource
from kvorum.v1 import update_pb2 as pb
from kvorum.v1.update_pb2_grpc import UpdateServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection

ACTIVE_STATES = ("running", "pausing", "cancelling")
# Every node asks apt and checks its guests.
PLAN_TIMEOUT_S = 120.0
POLL_S = 2.0


class UpdateApi:
    def __init__(self, connection: "Connection") -> None:
        self._call, self._pause = connection.call, connection.pause
        self._stub = UpdateServiceStub(connection.channel)

    def plan(
        self, nodes: Sequence[str] = (), options: pb.ClusterUpdateOptions | None = None
    ) -> list[pb.NodeUpdatePlan]:
        """Predict an update from the nodes' current package lists."""
        request = pb.PlanClusterUpdateRequest(nodes=nodes, options=options)
        return list(self._call(self._stub.PlanClusterUpdate, request, timeout_s=PLAN_TIMEOUT_S).nodes)

    def start(self, nodes: Sequence[str] = (), options: pb.ClusterUpdateOptions | None = None) -> pb.ClusterUpdate:
        """Start an update. Raises Refused if its plan has blockers, or Locked if the previous one has not ended."""
        request = pb.StartClusterUpdateRequest(nodes=nodes, options=options)
        update: pb.ClusterUpdate = self._call(self._stub.StartClusterUpdate, request, timeout_s=PLAN_TIMEOUT_S).update
        return update

    def get(self) -> pb.ClusterUpdate | None:
        """Return the current or latest update."""
        response = self._call(self._stub.GetClusterUpdate, pb.GetClusterUpdateRequest())
        return response.update if response.HasField("update") else None

    def follow(self, update: pb.ClusterUpdate) -> Iterator[pb.ClusterUpdate]:
        """Yield an update each time it changes, until it pauses, fails or ends.

        The connected node may restart meanwhile. Its error is raised only after the update's timeout.
        """
        yield update
        answered_at = time.monotonic()
        while update.state in ACTIVE_STATES:
            self._pause(POLL_S)
            try:
                latest = self.get()
            except (Unreachable, NoQuorum, Timeout):
                if time.monotonic() - answered_at > update.options.timeout_seconds:
                    raise
                continue
            answered_at = time.monotonic()
            # A replica that has just restarted may still show the previous update, or none.
            if latest is None or (latest.id != update.id and latest.start_time < update.start_time):
                continue
            if latest.id != update.id:
                raise NotFound("the update has ended, and another has started")
            if latest != update:
                yield (update := latest)

    def pause(self) -> pb.ClusterUpdate:
        update: pb.ClusterUpdate = self._call(self._stub.PauseClusterUpdate, pb.PauseClusterUpdateRequest()).update
        return update

    def resume(
        self,
        *,
        restart_containers: bool = False,
        stop_guests: bool = False,
        allow_removals: bool = False,
        allow_degraded: bool = False,
    ) -> pb.ClusterUpdate:
        """Continue a paused or failed update. Each argument turns that option on for the rest of it."""
        request = pb.ResumeClusterUpdateRequest(
            restart_containers=restart_containers,
            stop_guests=stop_guests,
            allow_removals=allow_removals,
            allow_degraded=allow_degraded,
        )
        update: pb.ClusterUpdate = self._call(self._stub.ResumeClusterUpdate, request).update
        return update

    def cancel(self, *, force: bool = False) -> pb.ClusterUpdate:
        """End the update once the current node has its guests back, or immediately with `force`."""
        request = pb.CancelClusterUpdateRequest(force=force)
        update: pb.ClusterUpdate = self._call(self._stub.CancelClusterUpdate, request).update
        return update

    def log(self, node: str = "") -> str:
        """Return the end of a node's log of its latest update."""
        request = pb.GetNodeUpdateLogRequest(node=node and node_resource(node))
        return str(self._call(self._stub.GetNodeUpdateLog, request).text)
