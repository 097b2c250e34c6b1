"""Client for HistoryService: browsing and restoring earlier versions in the config store."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from kvorum.v1 import history_pb2 as pb
from kvorum.v1 import store_pb2
from kvorum.v1.history_pb2_grpc import HistoryServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class HistoryApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = HistoryServiceStub(connection.channel)

    def changes(self, path: str = "", *, with_content: bool = False, page_size: int = 0) -> Iterator[pb.Change]:
        """Iterate over the changes to a file or directory tree, newest first, fetching pages as needed."""
        request = pb.ListChangesRequest(path=path, with_content=with_content, page_size=page_size)
        while True:
            response = self._call(self._stub.ListChanges, request)
            yield from response.changes
            if not response.next_page_token:
                return
            request.page_token = response.next_page_token

    def version(self, path: str, index: int = 0) -> pb.Change:
        """Return a file with its content at a log index (0: latest). Raises NotFound, HistoryGone."""
        return self._call(self._stub.GetVersion, pb.GetVersionRequest(path=path, index=index)).version

    def blame(self, path: str) -> Sequence[pb.BlameEntryResponse.Line]:
        """Return each line of a file with the change that introduced it. Raises NotFound."""
        return self._call(self._stub.BlameEntry, pb.BlameEntryRequest(path=path)).lines

    def restore(self, path: str, index: int = 0, *, reason: str = "") -> Sequence[store_pb2.Entry]:
        """Atomically restore a file or directory to its content at `index`, and return the written entries."""
        request = pb.RestoreEntryRequest(path=path, index=index, reason=reason)
        return self._call(self._stub.RestoreEntry, request).entries

    def forget(self, path: str, index: int = 0, *, reason: str = "") -> int:
        """Purge a file's old contents up to `index` (0: all) and return the number of versions. Raises NotFound."""
        request = pb.ForgetVersionsRequest(path=path, index=index, reason=reason)
        return self._call(self._stub.ForgetVersions, request).versions
