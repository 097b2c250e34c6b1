"""Pure stream framing: a four-byte length followed by the payload.

An empty frame is a keepalive. Each side's first frame is a hello with its epoch. An empty hello means epoch 0, a
cluster that has never been recovered.
"""

import struct

_LENGTH = struct.Struct(">I")
HELLO = _LENGTH.pack(0)
_EPOCH = struct.Struct(">cQ")
_EPOCH_TAG = b"E"


class FrameTooLong(ValueError):
    """The peer announced a frame over the size limit, so the connection must be closed."""


def frame(payload: bytes) -> bytes:
    assert payload
    return _LENGTH.pack(len(payload)) + payload


def hello(epoch: int) -> bytes:
    return frame(_EPOCH.pack(_EPOCH_TAG, epoch)) if epoch else HELLO


def epoch_of(payload: bytes) -> int | None:
    """Return the epoch in a hello payload, or None if it is not a valid hello."""
    if not payload:
        return 0
    if len(payload) != _EPOCH.size:
        return None
    tag, epoch = _EPOCH.unpack(payload)
    return epoch if tag == _EPOCH_TAG else None


class FrameReader:
    """An incremental frame parser that rejects oversized frames as soon as it reads their length."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._buffer = bytearray()

    @property
    def is_between_frames(self) -> bool:
        return not self._buffer

    def feed(self, data: bytes) -> list[bytes]:
        """Add received bytes and return the completed payloads, including empty ones. Raises `FrameTooLong`."""
        buffer = self._buffer
        buffer += data
        payloads: list[bytes] = []
        position = 0
        while len(buffer) - position >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer, position)
            if length > self._max_bytes:
                raise FrameTooLong(f"frame of {length} bytes exceeds the limit of {self._max_bytes}")
            end = position + _LENGTH.size + length
            if len(buffer) < end:
                break
            payloads.append(bytes(memoryview(buffer)[position + _LENGTH.size : end]))
            position = end
        if position:
            del buffer[:position]
        return payloads
