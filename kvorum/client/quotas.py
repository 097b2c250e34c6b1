"""Client for QuotaService."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from kvorum.v1 import quota_pb2 as pb
from kvorum.v1.quota_pb2_grpc import QuotaServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class QuotaApi:
    """Pool quotas on `guests`, `vcpus`, `memory` and `disk`."""

    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = QuotaServiceStub(connection.channel)

    def list(self, pool: str = "") -> Sequence[pb.PoolQuota]:
        """Return the limits and usage of one pool, or of all pools that have a quota."""
        return self._call(self._stub.ListPoolQuotas, pb.ListPoolQuotasRequest(pool=pool)).quotas

    def update(self, pool: str, limits: Mapping[str, str], *, delete: Sequence[str] = ()) -> None:
        """Set limits such as `{"memory": "64G"}`, and remove those in `delete`."""
        request = pb.UpdatePoolQuotaRequest(pool=pool, limits=limits, delete_keys=delete)
        self._call(self._stub.UpdatePoolQuota, request)
