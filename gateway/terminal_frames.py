"""Pure parser for the terminal WebSocket protocol that Proxmox VE clients use.

The client first sends `USER:TICKET` and a line feed. Frames follow, split across messages at any point: `0:LENGTH:`
plus that many input bytes, `1:COLUMNS:ROWS:` to resize, and `2` as a keepalive. Output to the client is not framed.
"""

from dataclasses import dataclass

LOGIN_MAX = 1024
# Long enough for `1:99999:99999:`.
_HEAD_MAX = 16
_LENGTH_DIGITS_MAX = 9


class FrameError(Exception):
    """The client violated the terminal protocol."""


@dataclass(frozen=True, slots=True)
class Size:
    columns: int
    rows: int


class LoginParser:
    """Incremental parser for the `USER:TICKET` line. After parsing, `rest` holds the bytes that followed it."""

    def __init__(self) -> None:
        self.rest = b""

    def feed(self, data: bytes) -> tuple[str, str] | None:
        """Add data and return (user, ticket), or None if the line is incomplete. Raises FrameError."""
        self.rest += data
        line, line_feed, behind = self.rest.partition(b"\n")
        if len(line) > LOGIN_MAX:
            raise FrameError("invalid terminal login: expected USER:TICKET")
        if not line_feed:
            return None
        user, colon, ticket = line.decode(errors="replace").rstrip("\r").partition(":")
        if not colon:
            raise FrameError("invalid terminal login: expected USER:TICKET")
        self.rest = behind
        return user, ticket


class FrameParser:
    def __init__(self) -> None:
        self._head = b""
        # Payload bytes remaining in the current input frame.
        self._left = 0

    def feed(self, data: bytes) -> list[bytes | Size]:
        """Parse data into input bytes and resize events, in order.

        Partial input is returned immediately. Raises FrameError.
        """
        found: list[bytes | Size] = []
        place = 0
        while place < len(data):
            if self._left:
                typed = data[place : place + self._left]
                place += len(typed)
                self._left -= len(typed)
                found.append(typed)
                continue
            self._head += data[place : place + 1]
            place += 1
            size = self._read_head()
            if size is not None:
                found.append(size)
        return found

    def _read_head(self) -> Size | None:
        """Consume `_head` if it is a complete frame header. Return the new size for a resize frame."""
        parts = self._head.split(b":")
        match parts:
            case [b"2"]:
                self._head = b""
            case [b"0"] | [b"1"] | [b"1", _] | [b"0", _] | [b"1", _, _] if len(self._head) <= _HEAD_MAX:
                pass
            case [b"0", length, b""]:
                self._left = _number(length)
                self._head = b""
            case [b"1", b"-1", b"-1", b""]:
                # go-proxmox sends this size if it has no terminal.
                self._head = b""
            case [b"1", columns, rows, b""]:
                self._head = b""
                return Size(_number(columns), _number(rows))
            case _:
                raise FrameError("invalid terminal frame")
        return None


def _number(digits: bytes) -> int:
    if not digits.isdigit() or len(digits) > _LENGTH_DIGITS_MAX:
        raise FrameError("invalid number in terminal frame")
    return int(digits)
