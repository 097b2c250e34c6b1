"""Client for SettingsService: the config store's limits and usage."""

from typing import TYPE_CHECKING

from kvorum.v1 import settings_pb2 as pb
from kvorum.v1.settings_pb2_grpc import SettingsServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class SettingsApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = SettingsServiceStub(connection.channel)

    def get(self) -> pb.GetSettingsResponse:
        return self._call(self._stub.GetSettings, pb.GetSettingsRequest())

    def update(self, *, reason: str = "", **settings: int) -> pb.Settings:
        """Update limits by field name, as in `update(history_days=30)`. Raises InvalidInput."""
        request = pb.UpdateSettingsRequest(settings=pb.Settings(**settings), reason=reason)
        return self._call(self._stub.UpdateSettings, request).settings
