"""NotificationService: edits targets and matchers, and sends test messages. The logic is in `agent.notifications`."""

# ruff: noqa: N802 - the methods are named by the proto

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from agent.access.store_files import StoreFiles
from agent.notifications import config
from agent.notifications.config import PATH, SECRET_PATH, Entry
from agent.notifications.matching import Notification, warnings
from agent.notifications.transports import send
from agent.notifications.watching import NotificationWatcher
from agent.services.registry import Registry
from agent.store import edit as store_edit
from agent.store.connection import LocalClusterfs
from kvorum.errors import InvalidInput, StaleVersion, Timeout
from kvorum.v1 import notification_pb2 as pb
from kvorum.v1 import notification_pb2_grpc

_TEST = "This is a test notification.\nNotifications that match this target will be delivered here.\n"


class NotificationService(notification_pb2_grpc.NotificationServiceServicer):
    def __init__(self, clusterfs: LocalClusterfs, watcher: NotificationWatcher) -> None:
        self._files = StoreFiles(clusterfs)
        self._watcher = watcher

    async def ListNotificationEntries(
        self, request: pb.ListNotificationEntriesRequest, context: Any
    ) -> pb.ListNotificationEntriesResponse:
        public, version = await store_edit.load(self._files, PATH)
        private, _ = await store_edit.load(self._files, SECRET_PATH)
        entries = config.parse(public, private)
        messages = [to_message(entries[name].without_secrets()) for name in sorted(entries)]
        for message in messages:
            message.warnings.extend(warnings(entries, entries[message.name]))
        for message in messages if request.brief else ():
            for option in list(message.options):
                if message.kind != "matcher" and option.key not in ("comment", "disable"):
                    message.options.remove(option)
        return pb.ListNotificationEntriesResponse(entries=messages, version=version)

    async def CreateNotificationEntry(
        self, request: pb.CreateNotificationEntryRequest, context: Any
    ) -> pb.CreateNotificationEntryResponse:
        entry = Entry(request.entry.kind, request.entry.name, options_of(request.entry.options, request.secrets))
        config.check(entry)

        def made(entries: Mapping[str, Entry]) -> Entry:
            config.require_new(entries, entry.name)
            _require_targets(entries, entry)
            return entry

        if request.check_connection:
            await self._test(made)
        await self._put(made, f"notifications: create {entry.kind} {entry.name}")
        return pb.CreateNotificationEntryResponse()

    async def UpdateNotificationEntry(
        self, request: pb.UpdateNotificationEntryRequest, context: Any
    ) -> pb.UpdateNotificationEntryResponse:
        given = options_of(request.entry.options, request.secrets)

        def changed(entries: Mapping[str, Entry]) -> Entry:
            before = config.require(entries, request.entry.name, request.entry.kind)
            entry = config.changed(before, given, request.delete_keys)
            config.check(entry)
            _require_targets(entries, entry)
            return entry

        if request.check_connection:
            await self._test(changed)
        await self._put(changed, f"notifications: {request.entry.name}", expected_version=request.expected_version)
        return pb.UpdateNotificationEntryResponse()

    async def DeleteNotificationEntry(
        self, request: pb.DeleteNotificationEntryRequest, context: Any
    ) -> pb.DeleteNotificationEntryResponse:
        def without(public: bytes) -> tuple[None, bytes]:
            config.require(config.parse(public), request.name, request.kind)
            return None, config.removed(public, b"", request.name)[0]

        reason = f"notifications: delete {request.name}"
        await store_edit.change(self._files, PATH, without, reason=reason)
        # Delete the secrets last: orphaned secrets are harmless, but a target without its secrets is broken.
        await store_edit.change(
            self._files,
            SECRET_PATH,
            lambda private: (None, config.removed(b"", private, request.name)[1]),
            reason=reason,
        )
        return pb.DeleteNotificationEntryResponse()

    async def TestNotificationTarget(
        self, request: pb.TestNotificationTargetRequest, context: Any
    ) -> pb.TestNotificationTargetResponse:
        await self._test(lambda entries: config.require(entries, request.name))
        return pb.TestNotificationTargetResponse()

    async def _test(self, make: Callable[[Mapping[str, Entry]], Entry]) -> None:
        """Send a test notification to the target that `make` returns."""
        entries, sender = await self._watcher.load()
        target = make(entries)
        if target.kind == config.MATCHER:
            raise InvalidInput(f"'{target.name}' is a matcher", field="name", remedy="specify a target")
        notification = Notification(
            severity="info",
            title=f"Test notification from {sender.host}",
            message=_TEST,
            time_s=time.time(),
            fields={"type": "test", "hostname": sender.host},
        )
        try:
            await send(target, notification, sender)
        except TimeoutError:
            raise Timeout(f"target '{target.name}' timed out") from None

    async def _put(
        self, make: Callable[[Mapping[str, Entry]], Entry], reason: str, *, expected_version: int = 0
    ) -> None:
        """Write an entry, secrets first, so that a target never exists without its secrets."""
        public, version = await store_edit.load(self._files, PATH, linearizable=True)
        if expected_version not in (0, version):
            raise StaleVersion(f"{PATH} has changed since it was read", remedy="read it again")

        def edit_private(private: bytes) -> tuple[None, bytes]:
            return None, config.put(public, private, make(config.parse(public, private)))[1]

        await store_edit.change(self._files, SECRET_PATH, edit_private, reason=reason)
        private, _ = await store_edit.load(self._files, SECRET_PATH, linearizable=True)

        def edit(now: bytes) -> tuple[None, bytes]:
            return None, config.put(now, private, make(config.parse(now, private)))[0]

        await store_edit.change(self._files, PATH, edit, reason=reason)


def _require_targets(entries: Mapping[str, Entry], matcher: Entry) -> None:
    """Raise InvalidInput if a matcher refers to an unknown target."""
    known = {name for name, entry in entries.items() if entry.kind != config.MATCHER}
    if unknown := [name for name in matcher.all("target") if name not in known]:
        raise InvalidInput(f"there is no target '{unknown[0][:80]}'", field="target", remedy="create the target first")


def options_of(*groups: Iterable[pb.NotificationOption]) -> dict[str, list[str]]:
    return {option.key: list(option.values) for group in groups for option in group if option.values}


def to_message(entry: Entry) -> pb.NotificationEntry:
    options = [pb.NotificationOption(key=key, values=values) for key, values in sorted(entry.options.items())]
    return pb.NotificationEntry(kind=entry.kind, name=entry.name, options=options)


def register(registry: Registry) -> None:
    watcher = NotificationWatcher(registry.core, registry.events)
    registry.add_loop("notifications", watcher.run)
    notification_pb2_grpc.add_NotificationServiceServicer_to_server(
        NotificationService(registry.core.clusterfs, watcher), registry.server
    )
