"""ConfigHistoryService: the parts of the store's history that users may see and restore."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import re
from collections.abc import Iterable
from itertools import groupby, takewhile
from typing import Any

from agent.access.authz.store_paths import is_private
from agent.services.configuration.store import forward
from agent.services.guest_rpc import GuestRpcService
from agent.services.registry import Registry
from kvorum.config.guest import GuestConfig
from kvorum.config.lines import read_lines
from kvorum.config.options import redact_file
from kvorum.config.pending import effective
from kvorum.errors import InvalidInput, NotFound, StaleVersion
from kvorum.v1 import config_history_pb2 as pb
from kvorum.v1 import config_history_pb2_grpc, history_pb2, store_pb2

VERSIONS_MAX = 200
_CONFIG_FILE = re.compile(r"([\w-]+/)*[\w-]+\.(cfg|fw)|nodes/[\w-]+/config")


def register(registry: Registry) -> None:
    config_history_pb2_grpc.add_ConfigHistoryServiceServicer_to_server(ConfigHistoryService(registry), registry.server)


def is_config_file(path: str) -> bool:
    return bool(_CONFIG_FILE.fullmatch(path)) and not is_private(path)


def file_versions(changes: Iterable[history_pb2.Change]) -> list[pb.ConfigVersion]:
    """Convert changes, newest first, to versions. Omits deletions and content from before a move out of `priv/`."""
    return [
        pb.ConfigVersion(
            path=change.path,
            index=change.index,
            time=change.time.seconds,
            author=change.author,
            reason=change.reason,
            content="".join(f"{line.text}\n" for line in read_lines(change.content)),
        )
        for change in changes
        if not (change.gone or change.directory or is_private(change.path))
    ]


def guest_versions(changes: Iterable[history_pb2.Change]) -> list[pb.ConfigVersion]:
    """Convert a guest file's changes to versions, without those that only set or clear the lock."""
    # Versions before a deletion belong to an earlier guest with this ID, which may have had another owner.
    versions = file_versions(takewhile(lambda change: not change.gone, changes))
    for version in versions:
        version.content = GuestConfig.load(version.content).without("lock").render()
    distinct = [list(equal)[-1] for _, equal in groupby(versions, key=lambda version: version.content)]
    for version in distinct:
        version.content = redact_file(version.content)
        config = GuestConfig.load(version.content)
        version.options.update(dict(effective(config).pairs()))
        if config.description:
            version.options["description"] = config.description
    return [version for version in distinct if version.options]


class ConfigHistoryService(config_history_pb2_grpc.ConfigHistoryServiceServicer):
    def __init__(self, registry: Registry) -> None:
        self._clusterfs = registry.core.clusterfs
        self._guests = GuestRpcService(registry.context, registry.guests)

    async def ListGuestVersions(
        self, request: pb.ListGuestVersionsRequest, context: Any
    ) -> pb.ListGuestVersionsResponse:
        file = await self._guests.find(request.name)
        changes = await self._changes(file.path, context)
        return pb.ListGuestVersionsResponse(versions=await asyncio.to_thread(guest_versions, changes))

    async def ListVersionedFiles(
        self, request: pb.ListVersionedFilesRequest, context: Any
    ) -> pb.ListVersionedFilesResponse:
        response, listing = pb.ListVersionedFilesResponse(), store_pb2.ListEntriesRequest(recursive=True)
        while True:
            page = await forward(self._clusterfs.store.ListEntries, listing, context)
            for entry in page.entries:
                if is_config_file(entry.path):
                    response.versions.add(path=entry.path, index=entry.version, time=entry.modify_time.seconds)
            if not page.next_page_token:
                return response
            listing.page_token = page.next_page_token

    async def ListFileVersions(self, request: pb.ListFileVersionsRequest, context: Any) -> pb.ListFileVersionsResponse:
        return pb.ListFileVersionsResponse(versions=await self._versions(request.path, context))

    async def RestoreFileVersion(
        self, request: pb.RestoreFileVersionRequest, context: Any
    ) -> pb.RestoreFileVersionResponse:
        indexes = [version.index for version in await self._versions(request.path, context)]
        if request.index not in indexes:
            raise NotFound(f"{request.path} has no version {request.index}", remedy="list its versions again")
        if request.latest_index not in (0, indexes[0]):
            raise StaleVersion(f"{request.path} has changed", remedy="review the new version and try again")
        restore = history_pb2.RestoreEntryRequest(path=request.path, index=request.index)
        await forward(self._clusterfs.history.RestoreEntry, restore, context, request.path)
        return pb.RestoreFileVersionResponse()

    async def _versions(self, path: str, context: Any) -> list[pb.ConfigVersion]:
        if not is_config_file(path):
            raise InvalidInput(
                f"{path[:200]!r} is not a cluster configuration file",
                field="path",
                remedy="for other files, run 'kvorum store log' as root",
            )
        return await asyncio.to_thread(file_versions, await self._changes(path, context))

    async def _changes(self, path: str, context: Any) -> list[history_pb2.Change]:
        request = history_pb2.ListChangesRequest(path=path, with_content=True, page_size=VERSIONS_MAX)
        return list((await forward(self._clusterfs.history.ListChanges, request, context, path)).changes)
