"""Client for NetworkService. Interface changes are staged until `apply`."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from kvorum.v1 import network_pb2 as pb
from kvorum.v1.network_pb2_grpc import NetworkServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class NetworkApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = NetworkServiceStub(connection.channel)

    def get(self, *, node: str = "") -> pb.GetNetworkResponse:
        request = pb.GetNetworkRequest(node=node and f"nodes/{node}")
        return self._call(self._stub.GetNetwork, request)

    def create(self, iface: str, settings: Mapping[str, str], *, node: str = "") -> None:
        request = pb.CreateInterfaceRequest(iface=iface, settings=settings, node=node and f"nodes/{node}")
        self._call(self._stub.CreateInterface, request)

    def update(self, iface: str, settings: Mapping[str, str], *, node: str = "") -> None:
        """Change settings. An empty value removes one."""
        request = pb.UpdateInterfaceRequest(iface=iface, settings=settings, node=node and f"nodes/{node}")
        self._call(self._stub.UpdateInterface, request)

    def delete(self, iface: str, *, node: str = "") -> None:
        request = pb.DeleteInterfaceRequest(iface=iface, node=node and f"nodes/{node}")
        self._call(self._stub.DeleteInterface, request)

    def bridge(self, iface: str = "", bridge: str = "", *, node: str = "") -> None:
        """Stage a bridge that takes over an interface's addresses."""
        request = pb.BridgeInterfaceRequest(iface=iface, bridge=bridge, node=node and f"nodes/{node}")
        self._call(self._stub.BridgeInterface, request)

    def apply(self, *, node: str = "", rollback_seconds: int = 0) -> str:
        """Start the task. With `rollback_seconds`, call `confirm` after it to keep the change."""
        request = pb.ApplyNetworkRequest(node=node and f"nodes/{node}", rollback_seconds=rollback_seconds)
        return str(self._call(self._stub.ApplyNetwork, request).task)

    def confirm(self, *, node: str = "") -> None:
        request = pb.ConfirmNetworkRequest(node=node and f"nodes/{node}")
        self._call(self._stub.ConfirmNetwork, request)

    def revert(self, *, node: str = "") -> None:
        request = pb.RevertNetworkRequest(node=node and f"nodes/{node}")
        self._call(self._stub.RevertNetwork, request)

    def set_dns(self, servers: Sequence[str], search: str, *, node: str = "") -> None:
        request = pb.UpdateDnsRequest(servers=servers, search=search, node=node and f"nodes/{node}")
        self._call(self._stub.UpdateDns, request)

    def hosts(self, *, node: str = "") -> pb.GetHostsFileResponse:
        request = pb.GetHostsFileRequest(node=node and f"nodes/{node}")
        return self._call(self._stub.GetHostsFile, request)

    def set_hosts(self, data: str, *, node: str = "", digest: str = "") -> None:
        request = pb.UpdateHostsFileRequest(data=data, node=node and f"nodes/{node}", digest=digest)
        self._call(self._stub.UpdateHostsFile, request)
