"""In-memory cache of the store files that HA reads, loaded once and then updated by a watch.

`revision` signals changes, so the cost of an idle round does not grow with the number of guests. The cache may lag
behind the local replica but never moves backwards. It does not parse the files.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from ha.config.options import DATACENTER_CFG
from ha.obstacles import STORAGE_CFG
from kvorum.errors import KvorumError, NotFound
from kvorum.v1 import store_pb2

if TYPE_CHECKING:
    from clusterfs.client import StoreClient

log = logging.getLogger(__name__)

ROOTS = ("ha", "nodes")
FILES = (DATACENTER_CFG, STORAGE_CFG)
RETRY_S = 1.0
# Restart a watch that is idle for this long, because a stream can hang without closing.
IDLE_TIMEOUT_S = 30.0


class StoreCache:
    """`on_change` is called after each change, unless it affects only a file that `is_urgent` rejects."""

    def __init__(
        self, store: "StoreClient", on_change: Callable[[], None], is_urgent: Callable[[str], bool] = lambda _path: True
    ) -> None:
        self._store = store
        self._is_urgent = is_urgent
        self._on_change = on_change
        self.files: dict[str, store_pb2.Entry] = {}
        # Log index up to which the cache is complete; 0 before the first load.
        self.index = 0
        self.revision = 0
        # Log index at which each top-level path was listed. Earlier watch events are already included.
        self._listed: dict[str, int] = {}
        self._frozen: Mapping[str, store_pb2.Entry] | None = None

    async def run(self) -> None:
        """Load and watch the store until cancelled, reloading after errors."""
        while True:
            try:
                await self.load()
                if self.index:
                    await self._follow()
                    continue
            except (KvorumError, TimeoutError) as error:
                log.debug("reloading the store cache: %s", error)
            await asyncio.sleep(RETRY_S)

    def snapshot(self) -> "Mapping[str, store_pb2.Entry]":
        """Return a snapshot of the files. The same object is returned until they change."""
        if self._frozen is None:
            self._frozen = dict(self.files)
        return self._frozen

    async def load(self) -> None:
        """Reload all files, ignoring a listing that is older than the cache. Raises Unreachable or Refused."""
        files: dict[str, store_pb2.Entry] = {}
        listed: dict[str, int] = {}
        # Watch from before the first read: a path that is missing has no index, and may appear before the next read.
        # Events that a listing already includes are skipped.
        index = (await self._store.get_at("")).applied_index
        for top in ROOTS:
            try:
                found = await self._store.list(top, recursive=True, with_content=True)
            except NotFound:
                continue
            files.update((entry.path, entry) for entry in found.entries)
            listed[top] = found.applied_index
        for path in FILES:
            with suppress(NotFound):
                answer = await self._store.get_at(path)
                files[path], listed[path] = answer.entry, answer.applied_index
        if index >= self.index and index:
            has_changed = {path: entry.version for path, entry in files.items()} != {
                path: entry.version for path, entry in self.files.items()
            }
            self.files, self.index, self._listed = files, index, listed
            if has_changed or not self.revision:
                self._changed()

    async def _follow(self) -> None:
        """Apply watch events until a reload is needed. Raises KvorumError if the watch fails, TimeoutError if it is idle."""
        changes = self._store.watch("", from_index=self.index, with_content=True)
        while True:
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                change = await anext(changes, None)
            if change is None:
                return
            if change.index < self.index:
                continue
            self.index = max(self.index, change.index)
            if not self.apply(change):
                return

    def apply(self, change: "store_pb2.WatchEntriesResponse") -> bool:
        """Apply one watch event. Return False if a full reload is needed."""
        match change.WhichOneof("change"):
            case "written":
                entry = change.written
                if self._is_newer(entry.path, change.index):
                    self.files[entry.path] = entry
                    self._changed(entry.path)
            case "deleted":
                path = change.deleted
                gone = [*self._below(path), *([path] if path in self.files else [])]
                if gone and self._is_newer(path, change.index):
                    for name in gone:
                        del self.files[name]
                    self._changed(path)
            case "moved":
                source, entry = change.moved.path, change.moved.entry
                if entry.kind == store_pb2.ENTRY_KIND_DIRECTORY:
                    return False  # the event does not list the directory's files
                if self._is_newer(source, change.index) and self.files.pop(source, None) is not None:
                    self._changed(source)
                if self._is_newer(entry.path, change.index):
                    self.files[entry.path] = entry
                    self._changed(entry.path)
        return True

    def _below(self, path: str) -> list[str]:
        """Return the cached paths inside `path`, without searching if there can be none."""
        entry = self.files.get(path)
        if path.partition("/")[0] not in ROOTS or (entry is not None and entry.kind == store_pb2.ENTRY_KIND_FILE):
            return []
        return [name for name in self.files if name.startswith(f"{path}/")]

    def _is_newer(self, path: str, index: int) -> bool:
        """Return whether an event affects a cached path and is newer than its listing."""
        top = path.partition("/")[0]
        return (top in ROOTS or path in FILES) and index > self._listed.get(top, 0)

    def _changed(self, path: str = "") -> None:
        self.revision += 1
        self._frozen = None
        if self._is_urgent(path):
            self._on_change()
