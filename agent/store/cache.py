"""Cache for frequently read store files and listings, each valid until the local replica changes at its path.

Every read checks the replica's change counter (`clusterfs.change_counter`), so results are never older than the replica.
Linearizable reads bypass the cache.
"""

from collections.abc import Awaitable, Callable, Hashable, Iterable
from functools import partial
from typing import Any, Protocol, TypeVar

from clusterfs.change_counter import ChangeCounterReader
from kvorum.errors import NotFound

from .reader import GuestStore, StoredEntry

FILES_MAX = 2000
V = TypeVar("V")


class ConnectedStore(GuestStore, Protocol):
    """The subset of the store client that the cache needs."""

    @property
    def is_connected(self) -> bool: ...


class CachedStore:
    def __init__(self, store: ConnectedStore, mark: ChangeCounterReader) -> None:
        self._store = store
        self._mark = mark
        # By request: the stamp of its path, and the result.
        self._results: dict[Hashable, tuple[Hashable, Any]] = {}

    async def get(self, path: str, *, linearizable: bool = False) -> StoredEntry:
        """Return the entry, from the cache if it is current. Raises NotFound."""
        if linearizable:
            return await self._store.get(path, linearizable=True)
        return await self._cached(path, path, lambda: self._store.get(path))

    async def list(
        self, path: str = "", *, recursive: bool = False, with_content: bool = False
    ) -> Iterable[StoredEntry]:
        """Return the listing, which is the same object while it is current. Raises NotFound."""
        read = partial(self._store.list, path, recursive=recursive, with_content=with_content)
        return await self._cached((path, recursive, with_content), path, read)

    async def _cached(self, key: Hashable, path: str, read: Callable[[], Awaitable[V]]) -> V:
        """Return the cached result or read it. Absence is cached too, since most optional files do not exist."""
        # A killed daemon leaves a stale counter, so trust it only while connected.
        stamp = self._mark.stamp(path.strip("/")) if self._store.is_connected else None
        if stamp is None:
            return await read()
        found: V | NotFound
        if (known := self._results.get(key)) and known[0] == stamp:
            found = known[1]
        else:
            try:
                # This read is at least as recent as the stamp.
                found = await read()
            except NotFound as error:
                found = error.with_traceback(None)
            if len(self._results) >= FILES_MAX:
                self._results.clear()
            self._results[key] = (stamp, found)
        if isinstance(found, NotFound):
            raise NotFound(found.message, remedy=found.remedy, details=found.details)
        return found
