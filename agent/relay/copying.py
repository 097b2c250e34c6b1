"""Copies data between a local socket or pipe and a TLS connection."""

import contextlib
import mmap
import select
import ssl
from collections.abc import Callable, Sequence
from typing import Protocol

from .nbd_filter import MESSAGE_MAX, RequestFilter

BUFFER_BYTES = 512 * 1024
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class End(Protocol):
    def fileno(self) -> int: ...
    def recv_into(self, buffer: memoryview, /) -> int: ...
    def send(self, data: memoryview, /) -> int: ...


class Direction:
    """A buffered copy from one end to another."""

    def __init__(self, source: End, sink: End) -> None:
        self.source = source
        self.sink = sink
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self.pending = self._buffer[:0]
        self.is_at_end = False

    def advance(self) -> bool:
        """Read if the buffer is empty, then write. Return whether any data was written."""
        if not self.pending:
            self.pending = self._read()
        before = len(self.pending)
        with contextlib.suppress(*_WOULD_BLOCK):
            while self.pending:
                self.pending = self.pending[self.sink.send(self.pending) :]
        return len(self.pending) < before

    def _read(self) -> memoryview:
        size = 0
        with contextlib.suppress(*_WOULD_BLOCK):
            # TLS returns one record per call.
            while size < BUFFER_BYTES and not self.is_at_end:
                received = self.source.recv_into(self._buffer[size:])
                size += received
                self.is_at_end = not received
        return self._buffer[:size]


class FilteredDirection(Direction):
    """A copy of whole NBD messages through a filter."""

    def __init__(self, source: End, sink: End, requests: RequestFilter) -> None:
        super().__init__(source, sink)
        # Unlike a bytearray, this uses only the memory that is written.
        self._buffer = memoryview(mmap.mmap(-1, MESSAGE_MAX))
        self._requests = requests
        self._size = 0

    def _read(self) -> memoryview:
        with contextlib.suppress(*_WOULD_BLOCK):
            while not self.is_at_end:
                if self._size == (wanted := self._requests.message_size(self._buffer[: self._size])):
                    self._size = 0
                    message = self._requests.rewrite(self._buffer[:wanted])
                    self.is_at_end = not message
                    return message
                received = self.source.recv_into(self._buffer[self._size : wanted])
                self._size += received
                self.is_at_end = not received
        return self._buffer[:0]


def copy(directions: Sequence[Direction], on_idle: Callable[[], None]) -> None:
    """Copy until any direction has ended. One thread does all, because a TLS socket is not thread-safe."""
    while True:
        moved = [direction.advance() for direction in directions]
        if any(direction.is_at_end and not direction.pending for direction in directions):
            return
        if any(moved):
            continue
        readers = [direction.source for direction in directions if not direction.pending]
        writers = [direction.sink for direction in directions if direction.pending]
        if not any(select.select(readers, writers, [], 1.0)):
            on_idle()
