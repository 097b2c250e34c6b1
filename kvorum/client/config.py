"""Client for ConfigService: atomic batches of configuration changes."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from kvorum.v1 import config_pb2 as pb
from kvorum.v1 import reference_pb2
from kvorum.v1.config_pb2_grpc import ConfigServiceStub
from kvorum.v1.reference_pb2_grpc import ReferenceServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection

# Each new HA resource triggers a failover capacity check, which takes a second or two in a large cluster.
APPLY_TIMEOUT_S = 300.0


class ConfigApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = ConfigServiceStub(connection.channel)
        self._references = ReferenceServiceStub(connection.channel)

    def apply(
        self, changes: Iterable[pb.ConfigChange], *, dry_run: bool = False, reason: str = ""
    ) -> pb.ApplyConfigResponse:
        """Apply changes atomically. An error is that of the failing change, whose index is in `details["change"]`."""
        request = pb.ApplyConfigRequest(changes=changes, dry_run=dry_run, reason=reason)
        return self._call(self._stub.ApplyConfig, request, timeout_s=APPLY_TIMEOUT_S)

    def check(self, path: str = "", *, content: bytes | None = None) -> pb.ListConfigProblemsResponse:
        """Validate the config files at or below `path`, or `content` as if it were stored there."""
        request = pb.ListConfigProblemsRequest(path=path, content=content)
        return self._call(self._stub.ListConfigProblems, request)

    def used_by(self, kind: str, name: str | int) -> reference_pb2.ListReferencesResponse:
        """List the config entries that refer to an object, such as `used_by("storage", "nas")`."""
        request = reference_pb2.ListReferencesRequest(kind=kind, id=str(name))
        return self._call(self._references.ListReferences, request)
