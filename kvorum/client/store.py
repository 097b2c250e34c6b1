"""Client for StoreService: reading, writing and watching files in the config store."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from kvorum.v1 import store_pb2 as pb
from kvorum.v1.store_pb2_grpc import StoreServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection
    from kvorum.client.locks import HeldLock


class StoreApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stream = connection.stream
        self._stub = StoreServiceStub(connection.channel)

    def get(self, path: str, *, linearizable: bool = False) -> pb.Entry:
        return self._call(self._stub.GetEntry, pb.GetEntryRequest(path=path, linearizable=linearizable)).entry

    def list(self, path: str = "", *, recursive: bool = False, with_content: bool = False) -> Iterator[pb.Entry]:
        """Iterate over a directory's entries in path order, fetching pages as needed."""
        request = pb.ListEntriesRequest(path=path, recursive=recursive, with_content=with_content)
        while True:
            response = self._call(self._stub.ListEntries, request)
            yield from response.entries
            if not response.next_page_token:
                return
            request.page_token = response.next_page_token

    def write(
        self,
        path: str,
        content: bytes,
        *,
        expected_version: int | None = None,
        absent: bool = False,
        parents: bool = False,
        reason: str = "",
        fencing: "HeldLock | None" = None,
    ) -> pb.Entry:
        """Write a file, optionally only if it has `expected_version` or does not exist (`absent`).

        With `fencing`, raise Fenced if that lock has been lost.
        """
        condition = None
        if absent:
            condition = pb.Precondition(absent=True)
        elif expected_version is not None:
            condition = pb.Precondition(expected_version=expected_version)
        request = pb.WriteEntryRequest(
            path=path,
            content=content,
            precondition=condition,
            parents=parents,
            reason=reason,
            fencing=_fencing(fencing),
        )
        return self._call(self._stub.WriteEntry, request).entry

    def mkdir(self, path: str, *, parents: bool = False, reason: str = "") -> pb.Entry:
        request = pb.WriteEntryRequest(
            path=path, directory=True, parents=parents, precondition=pb.Precondition(absent=True), reason=reason
        )
        return self._call(self._stub.WriteEntry, request).entry

    def move(
        self,
        path: str,
        new_path: str,
        *,
        expected_version: int = 0,
        replace: bool = False,
        reason: str = "",
        fencing: "HeldLock | None" = None,
    ) -> pb.Entry:
        request = pb.MoveEntryRequest(
            path=path,
            new_path=new_path,
            expected_version=expected_version,
            replace=replace,
            reason=reason,
            fencing=_fencing(fencing),
        )
        return self._call(self._stub.MoveEntry, request).entry

    def delete(
        self,
        path: str,
        *,
        expected_version: int = 0,
        recursive: bool = False,
        reason: str = "",
        fencing: "HeldLock | None" = None,
    ) -> None:
        request = pb.DeleteEntryRequest(
            path=path,
            expected_version=expected_version,
            recursive=recursive,
            reason=reason,
            fencing=_fencing(fencing),
        )
        self._call(self._stub.DeleteEntry, request)

    def watch(
        self, path: str = "", *, from_index: int = 0, with_content: bool = False
    ) -> Iterator[pb.WatchEntriesResponse]:
        """Stream changes as the connected node applies them, until the iterator is closed."""
        request = pb.WatchEntriesRequest(path=path, from_index=from_index, with_content=with_content)
        return self._stream(self._stub.WatchEntries, request)


def _fencing(lock: "HeldLock | None") -> pb.Fencing | None:
    return pb.Fencing(lock=lock.name, token=lock.token) if lock is not None else None
