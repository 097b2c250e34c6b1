"""Client for SdnService. Objects are named `ZONE[/VNET[/CIDR]]` or `fabric:FABRIC[/NODE]`."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from kvorum.v1 import sdn_pb2 as pb
from kvorum.v1.sdn_pb2_grpc import SdnServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class SdnApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = SdnServiceStub(connection.channel)

    def list(self) -> pb.ListSdnObjectsResponse:
        request = pb.ListSdnObjectsRequest()
        return self._call(self._stub.ListSdnObjects, request)

    def create(self, name: str, settings: Mapping[str, str]) -> None:
        request = pb.CreateSdnObjectRequest(name=name, settings=settings)
        self._call(self._stub.CreateSdnObject, request)

    def update(self, name: str, settings: Mapping[str, str], *, expected_version: int = 0) -> None:
        """Change settings. An empty value removes one."""
        request = pb.UpdateSdnObjectRequest(name=name, settings=settings, expected_version=expected_version)
        self._call(self._stub.UpdateSdnObject, request)

    def delete(self, name: str) -> None:
        request = pb.DeleteSdnObjectRequest(name=name)
        self._call(self._stub.DeleteSdnObject, request)

    def apply(self) -> str:
        """Start the task that applies the pending changes on all nodes."""
        request = pb.ApplySdnRequest()
        return str(self._call(self._stub.ApplySdn, request).task)

    def revert(self) -> None:
        request = pb.RevertSdnRequest()
        self._call(self._stub.RevertSdn, request)

    def unlock(self) -> None:
        """Release the SDN lock that another client left behind."""
        self._call(self._stub.UnlockSdn, pb.UnlockSdnRequest(force=True))

    def status(self, *, node: str = "") -> pb.GetSdnStatusResponse:
        request = pb.GetSdnStatusRequest(node=node and f"nodes/{node}")
        return self._call(self._stub.GetSdnStatus, request)

    def addresses(self) -> pb.ListSdnAddressesResponse:
        request = pb.ListSdnAddressesRequest()
        return self._call(self._stub.ListSdnAddresses, request)

    def reserve(self, name: str, ip: str, mac: str = "") -> None:
        request = pb.ReserveSdnAddressRequest(name=name, ip=ip, mac=mac)
        self._call(self._stub.ReserveSdnAddress, request)

    def release(self, name: str, ip: str) -> None:
        request = pb.ReleaseSdnAddressRequest(name=name, ip=ip)
        self._call(self._stub.ReleaseSdnAddress, request)
