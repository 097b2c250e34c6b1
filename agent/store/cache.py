"""Cache for frequently read store files and listings, invalidated whenever the local replica changes.

Every read checks the replica's change counter (`clusterfs.change_counter`), so results are never older than the replica.
Linearizable reads bypass the cache.
"""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Protocol, TypeVar

from clusterfs.change_counter import NO_COUNTER, ChangeCounterReader
from kvorum.errors import NotFound

from .reader import GuestStore, StoredEntry

FILES_MAX = 2000
K = TypeVar("K")
V = TypeVar("V")


class ConnectedStore(GuestStore, Protocol):
    """The subset of the store client that the cache needs."""

    @property
    def is_connected(self) -> bool: ...


class CachedStore:
    def __init__(self, store: ConnectedStore, mark: ChangeCounterReader) -> None:
        self._store = store
        self._mark = mark
        self._seen = NO_COUNTER
        self._files: dict[str, StoredEntry | NotFound] = {}
        self._listings: dict[tuple[str, bool, bool], Iterable[StoredEntry] | NotFound] = {}

    async def get(self, path: str, *, linearizable: bool = False) -> StoredEntry:
        """Return the entry, from the cache if it is current. Raises NotFound."""
        if linearizable:
            return await self._store.get(path, linearizable=True)
        self._drop_outdated()
        return await _cached(self._files, path, lambda: self._store.get(path))

    async def list(
        self, path: str = "", *, recursive: bool = False, with_content: bool = False
    ) -> Iterable[StoredEntry]:
        """Return the listing, which is the same object while it is current. Raises NotFound."""
        self._drop_outdated()
        read = partial(self._store.list, path, recursive=recursive, with_content=with_content)
        return await _cached(self._listings, (path, recursive, with_content), read)

    def _drop_outdated(self) -> None:
        # A killed daemon leaves a stale counter, so trust it only while connected.
        value = self._mark.value() if self._store.is_connected else NO_COUNTER
        if value == NO_COUNTER or value != self._seen or len(self._files) + len(self._listings) > FILES_MAX:
            self._files, self._listings, self._seen = {}, {}, value


async def _cached(cache: dict[K, V | NotFound], key: K, read: Callable[[], Awaitable[V]]) -> V:
    """Return the cached result or read it. Absence is cached too, since most optional files do not exist."""
    if key not in cache:
        try:
            # This read is at least as recent as the counter value that `cache` belongs to.
            cache[key] = await read()
        except NotFound as error:
            cache[key] = error.with_traceback(None)
    if isinstance(found := cache[key], NotFound):
        raise NotFound(found.message, remedy=found.remedy, details=found.details)
    return found
