"""Client for HealthService."""

from typing import TYPE_CHECKING

from kvorum.v1 import health_pb2 as pb
from kvorum.v1.health_pb2_grpc import HealthServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class HealthApi:
    """The cluster's current problems."""

    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = HealthServiceStub(connection.channel)

    def get(self) -> pb.GetHealthResponse:
        """Return the problems of the objects that the caller may see. Needs no quorum."""
        return self._call(self._stub.GetHealth, pb.GetHealthRequest())

    def acknowledge(self, *ids: str, comment: str = "") -> None:
        """Mark problems as known until they end or get worse. Raises NotFound."""
        self._call(self._stub.AcknowledgeProblems, pb.AcknowledgeProblemsRequest(ids=ids, comment=comment))

    def reopen(self, *ids: str) -> None:
        """Withdraw acknowledgements. Raises NotFound."""
        self._call(self._stub.ReopenProblems, pb.ReopenProblemsRequest(ids=ids))

    def check_failover(self, sid: str) -> pb.GetFailoverCheckResponse:
        """Return what would prevent the recovery of a guest such as `vm:100`, which need not be under HA yet."""
        request = pb.GetFailoverCheckRequest(sid=sid)
        return self._call(self._stub.GetFailoverCheck, request)
