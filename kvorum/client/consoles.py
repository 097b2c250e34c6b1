"""Client for ConsoleService: console tickets and streams."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from kvorum.ids import guest_resource, node_resource
from kvorum.v1 import console_pb2 as pb
from kvorum.v1.console_pb2_grpc import ConsoleServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection

# Effectively no timeout: a console stays open until the user disconnects.
_MONTH_S = 30 * 24 * 3600.0


class ConsoleApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stream = connection.stream
        self._stub = ConsoleServiceStub(connection.channel)

    def open_guest(
        self,
        vmid: int,
        kind: pb.ConsoleKind.ValueType = pb.CONSOLE_KIND_UNSPECIFIED,
        *,
        port: int = 0,
        read_only: bool = False,
    ) -> pb.Console:
        """Request a guest console ticket, valid for 30 seconds. `port` selects a VM's serial port."""
        request = pb.OpenGuestConsoleRequest(name=guest_resource(vmid), kind=kind, port=port, read_only=read_only)
        return self._call(self._stub.OpenGuestConsole, request).console

    def open_viewer(self, vmid: int, protocol: str = "spice", *, proxy: str = "") -> pb.OpenViewerResponse:
        """Let one desktop viewer connect to a VM within 30 seconds. `protocol` is "spice" or "vnc".

        `proxy` is the viewer's address for the connected node, which then relays SPICE to the VM's node.
        """
        request = pb.OpenViewerRequest(name=guest_resource(vmid), protocol=protocol, proxy=proxy)
        return self._call(self._stub.OpenViewer, request)

    def open_node(self, node: str, *, read_only: bool = False) -> pb.Console:
        request = pb.OpenNodeConsoleRequest(name=node_resource(node), read_only=read_only)
        return self._call(self._stub.OpenNodeConsole, request).console

    def attach(self, ticket: str, requests: Iterator[pb.AttachConsoleRequest]) -> Iterator[pb.AttachConsoleResponse]:
        """Stream console output until the console closes or `requests` is exhausted. The first response has no data."""

        def output() -> Iterator[pb.AttachConsoleRequest]:
            yield pb.AttachConsoleRequest(ticket=ticket)
            yield from requests

        return self._stream(self._stub.AttachConsole, output(), timeout_s=_MONTH_S)
