"""Read-only client for StatusService: the status that nodes publish, and the cluster log."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from kvorum.v1 import status_pb2 as pb
from kvorum.v1.status_pb2_grpc import StatusServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class StatusApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stream = connection.stream
        self._stub = StatusServiceStub(connection.channel)

    def get(self, key: str, *, node: str = "") -> pb.GetStatusResponse:
        """Return one status value, by default from the connected node. Raises NotFound."""
        return self._call(self._stub.GetStatus, pb.GetStatusRequest(node=node, key=key))

    def list(self, *, node: str = "", prefix: str = "", with_values: bool = False) -> pb.ListStatusResponse:
        request = pb.ListStatusRequest(node=node, prefix=prefix, with_values=with_values)
        return self._call(self._stub.ListStatus, request)

    def watch(self, *, node: str = "", prefix: str = "") -> Iterator[pb.WatchStatusResponse]:
        """Stream the current status and then each change, until the iterator is closed."""
        return self._stream(self._stub.WatchStatus, pb.WatchStatusRequest(node=node, prefix=prefix))

    def log(self, *, limit: int = 50, user: str = "") -> Sequence[pb.LogLine]:
        """Return cluster log lines, newest first."""
        return self._call(self._stub.ListLog, pb.ListLogRequest(limit=limit, user=user)).lines
