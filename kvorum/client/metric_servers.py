"""Client for MetricServerService: InfluxDB and Graphite servers, and the export of recent values."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from kvorum.v1 import metric_server_pb2 as pb
from kvorum.v1.metric_server_pb2_grpc import MetricServerServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class MetricServerApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = MetricServerServiceStub(connection.channel)

    def servers(self) -> list[pb.MetricServer]:
        return list(self._call(self._stub.ListMetricServers, pb.ListMetricServersRequest()).servers)

    def add(self, name: str, kind: str, options: Mapping[str, str], *, token: str = "") -> None:
        """Add a server of kind `influxdb` or `graphite`. Raises Refused if it is enabled but cannot be reached."""
        request = pb.CreateMetricServerRequest(id=name, type=kind, options=options, token=token)
        self._call(self._stub.CreateMetricServer, request)

    def update(self, name: str, options: Mapping[str, str], *, token: str | None = None) -> None:
        """Change a server. An empty value deletes an option or the token."""
        self._call(self._stub.UpdateMetricServer, pb.UpdateMetricServerRequest(id=name, options=options, token=token))

    def delete(self, name: str) -> None:
        self._call(self._stub.DeleteMetricServer, pb.DeleteMetricServerRequest(id=name))

    def export(
        self, nodes: Sequence[str] = (), *, history: bool = False, start_time: int = 0
    ) -> pb.ListMetricValuesResponse:
        """Return the latest values of the given nodes, or of all."""
        request = pb.ListMetricValuesRequest(nodes=nodes, history=history, start_time=start_time)
        return self._call(self._stub.ListMetricValues, request)
