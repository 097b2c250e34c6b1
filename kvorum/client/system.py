"""Client for SystemService. An empty `node` is the connected one."""

from typing import TYPE_CHECKING

from kvorum.ids import node_resource
from kvorum.v1 import system_pb2 as pb
from kvorum.v1.system_pb2_grpc import SystemServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


def _node(name: str) -> str:
    return name and node_resource(name)


class SystemApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = SystemServiceStub(connection.channel)

    def updates(self, node: str = "") -> list[pb.SystemPackage]:
        """Return what a dist-upgrade would change or hold back."""
        return list(self._call(self._stub.ListPackageUpdates, pb.ListPackageUpdatesRequest(node=_node(node))).packages)

    def refresh(self, node: str = "", *, idempotency_key: str = "") -> str:
        """Refresh the package lists and return the task's UPID."""
        request = pb.RefreshPackageListsRequest(node=_node(node))
        return str(self._call(self._stub.RefreshPackageLists, request, idempotency_key=idempotency_key).task)

    def changelog(self, package: str, *, version: str = "", node: str = "") -> str:
        request = pb.GetPackageChangelogRequest(node=_node(node), package=package, version=version)
        return str(self._call(self._stub.GetPackageChangelog, request).text)

    def versions(self, node: str = "") -> pb.ListPackageVersionsResponse:
        request = pb.ListPackageVersionsRequest(node=_node(node))
        return self._call(self._stub.ListPackageVersions, request)

    def reboot_reasons(self, node: str = "") -> list[str]:
        """Return why the node needs a reboot, or an empty list."""
        return list(self._call(self._stub.GetRebootStatus, pb.GetRebootStatusRequest(node=_node(node))).reasons)

    def repositories(self, node: str = "") -> pb.ListAptRepositoriesResponse:
        request = pb.ListAptRepositoriesRequest(node=_node(node))
        return self._call(self._stub.ListAptRepositories, request)

    def set_repository(self, path: str, index: int, *, enabled: bool, digest: str = "", node: str = "") -> None:
        request = pb.UpdateAptRepositoryRequest(
            node=_node(node), path=path, index=index, enabled=enabled, digest=digest
        )
        self._call(self._stub.UpdateAptRepository, request)

    def add_repository(self, handle: str, *, node: str = "") -> None:
        """Add Debian's component `contrib` or `non-free-firmware`."""
        self._call(self._stub.CreateAptRepository, pb.CreateAptRepositoryRequest(node=_node(node), handle=handle))

    def services(self, node: str = "") -> list[pb.SystemServiceState]:
        return list(self._call(self._stub.ListSystemServices, pb.ListSystemServicesRequest(node=_node(node))).services)

    def control_service(self, service: str, action: str, *, node: str = "", idempotency_key: str = "") -> str:
        """Start, stop, restart or reload a service and return the task's UPID."""
        request = pb.ControlSystemServiceRequest(node=_node(node), service=service, action=action)
        return str(self._call(self._stub.ControlSystemService, request, idempotency_key=idempotency_key).task)

    def journal(self, request: pb.ListJournalEntriesRequest) -> pb.ListJournalEntriesResponse:
        return self._call(self._stub.ListJournalEntries, request)

    def syslog(self, request: pb.GetSyslogRequest) -> pb.GetSyslogResponse:
        return self._call(self._stub.GetSyslog, request)
