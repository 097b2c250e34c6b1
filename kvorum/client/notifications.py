"""Client for NotificationService: targets, matchers and test messages."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from kvorum.v1 import notification_pb2 as pb
from kvorum.v1.notification_pb2_grpc import NotificationServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection

# Mail servers can be slow.
TEST_TIMEOUT_S = 60.0
SECRET_KEYS = frozenset({"password", "token", "secret"})

Options = Mapping[str, Sequence[str]]


class NotificationApi:
    """Notification targets and matchers. `options` maps keys to lists of values; SECRET_KEYS are write-only."""

    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = NotificationServiceStub(connection.channel)

    def list(self) -> Sequence[pb.NotificationEntry]:
        request = pb.ListNotificationEntriesRequest()
        return self._call(self._stub.ListNotificationEntries, request).entries

    def create(self, kind: str, name: str, options: Options) -> None:
        """Create a target or matcher. `kind` is sendmail, smtp, gotify, webhook or matcher."""
        request = pb.CreateNotificationEntryRequest(
            entry=_entry(kind, name, options), secrets=_select_options(options, True)
        )
        self._call(self._stub.CreateNotificationEntry, request)

    def update(self, kind: str, name: str, options: Options, *, delete_keys: Sequence[str] = ()) -> None:
        request = pb.UpdateNotificationEntryRequest(
            entry=_entry(kind, name, options), secrets=_select_options(options, True), delete_keys=delete_keys
        )
        self._call(self._stub.UpdateNotificationEntry, request)

    def delete(self, name: str, *, kind: str = "") -> None:
        self._call(self._stub.DeleteNotificationEntry, pb.DeleteNotificationEntryRequest(kind=kind, name=name))

    def test(self, name: str) -> None:
        """Send a test notification and wait until the target accepts it. Raises the delivery error otherwise."""
        request = pb.TestNotificationTargetRequest(name=name)
        self._call(self._stub.TestNotificationTarget, request, timeout_s=TEST_TIMEOUT_S)


def _entry(kind: str, name: str, options: Options) -> pb.NotificationEntry:
    return pb.NotificationEntry(kind=kind, name=name, options=_select_options(options, False))


def _select_options(options: Options, are_secret: bool) -> Sequence[pb.NotificationOption]:
    return [
        pb.NotificationOption(key=key, values=values)
        for key, values in options.items()
        if (key in SECRET_KEYS) is are_secret
    ]
