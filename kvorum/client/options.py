"""Client for OptionsService: the settings of the datacenter and of each node."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from kvorum.ids import node_resource
from kvorum.v1 import options_pb2 as pb
from kvorum.v1.options_pb2_grpc import OptionsServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class OptionsApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = OptionsServiceStub(connection.channel)

    def get(self) -> pb.GetClusterOptionsResponse:
        return self._call(self._stub.GetClusterOptions, pb.GetClusterOptionsRequest())

    def update(self, settings: Mapping[str, str], *, expected_version: int | None = None) -> list[str]:
        """Change datacenter settings and return the warnings. An empty value deletes its key. Raises InvalidInput."""
        request = pb.UpdateClusterOptionsRequest(settings=settings, expected_version=expected_version)
        return list(self._call(self._stub.UpdateClusterOptions, request).warnings)

    def get_node(self, node: str) -> pb.GetNodeOptionsResponse:
        request = pb.GetNodeOptionsRequest(node=node_resource(node))
        return self._call(self._stub.GetNodeOptions, request)

    def update_node(self, node: str, settings: Mapping[str, str], *, expected_version: int | None = None) -> list[str]:
        """Like `update`, for a node's settings."""
        request = pb.UpdateNodeOptionsRequest(
            node=node_resource(node), settings=settings, expected_version=expected_version
        )
        return list(self._call(self._stub.UpdateNodeOptions, request).warnings)
