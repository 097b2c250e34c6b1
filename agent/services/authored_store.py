"""A store wrapper that records the current caller as the author of each change.

Tasks inherit the caller of the request that started them. Background changes have the author "agent".

A change finishes before a cancellation takes effect. The store applies what has been sent, so an undo step that ran
earlier would find nothing to undo.
"""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from agent.access.caller import current_caller
from agent.background import uninterrupted
from agent.store.reader import GuestStore, StoredEntry
from kvorum.errors import PermissionDenied

if TYPE_CHECKING:
    from clusterfs.client import StoreClient

SOURCE = "agent"


class AuthoredStore:
    """`reader` serves the reads, by default from `store`."""

    def __init__(self, store: "StoreClient", reader: GuestStore | None = None) -> None:
        self._store = store
        self._reader = reader or store

    async def get(self, path: str, *, linearizable: bool = False) -> StoredEntry:
        return await self._reader.get(path, linearizable=linearizable)

    async def list(
        self, path: str = "", *, recursive: bool = False, with_content: bool = False
    ) -> Iterable[StoredEntry]:
        return await self._reader.list(path, recursive=recursive, with_content=with_content)

    async def write(
        self,
        path: str,
        content: bytes,
        *,
        expected_version: int | None = None,
        absent: bool = False,
        parents: bool = False,
        reason: str = "",
    ) -> StoredEntry:
        return await uninterrupted(
            lambda: self._store.write(
                path,
                content,
                expected_version=expected_version,
                absent=absent,
                parents=parents,
                reason=reason,
                author=author(),
                source=SOURCE,
            )
        )

    async def write_all(self, files: Mapping[str, tuple[bytes, int]], *, reason: str = "") -> int:
        return await uninterrupted(lambda: self._store.write_all(files, reason=reason, author=author(), source=SOURCE))

    async def move(self, path: str, new_path: str, *, expected_version: int = 0, reason: str = "") -> StoredEntry:
        return await uninterrupted(
            lambda: self._store.move(
                path, new_path, expected_version=expected_version, reason=reason, author=author(), source=SOURCE
            )
        )

    async def delete(self, path: str, *, expected_version: int = 0, reason: str = "") -> None:
        await uninterrupted(
            lambda: self._store.delete(
                path, expected_version=expected_version, reason=reason, author=author(), source=SOURCE
            )
        )


def author() -> str:
    try:
        return current_caller().author
    except PermissionDenied:
        return "agent"
