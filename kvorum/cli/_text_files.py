"""Reads secrets and other short texts from files and standard input, however an editor has saved them."""

import codecs
import io
import sys
from typing import IO, Any

import click

from kvorum.errors import InvalidInput

SIZE_MAX = 1 << 20
_UTF16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


class TextFile(click.File):
    """The type of an option that names such a file."""

    def __init__(self) -> None:
        super().__init__("rb")

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return _Reader(super().convert(value, param, ctx), "standard input" if value == "-" else str(value))


def stdin() -> io.TextIOBase:
    return _Reader(sys.stdin.buffer, "standard input")


class _Reader(io.TextIOBase):
    """Decodes UTF-8, or UTF-16 with a byte order mark. It drops the mark, and turns all line ends into LF."""

    def __init__(self, stream: IO[bytes], name: str) -> None:
        self._stream = stream
        self.name = name

    def read(self, _size: int | None = -1, /) -> str:
        return self._decode(self._stream.read(SIZE_MAX + 1))

    def readline(self, _size: int = -1, /) -> str:  # type: ignore[override]
        # A terminal or pipe may stay open after the line.
        content = self._stream.readline(SIZE_MAX + 1)
        if content.startswith(_UTF16_MARKS):
            content += self._stream.read(SIZE_MAX)
        return "".join(self._decode(content).partition("\n")[:2])

    def _decode(self, content: bytes) -> str:
        if len(content) > SIZE_MAX:
            raise InvalidInput(
                f"{self.name} is larger than {SIZE_MAX >> 20} MiB", remedy="check that it is the right file"
            )
        try:
            text = content.decode("utf-16" if content.startswith(_UTF16_MARKS) else "utf-8-sig")
        except UnicodeDecodeError:
            text = "\0"
        if "\0" in text:
            raise InvalidInput(f"{self.name} is neither UTF-8 nor UTF-16 text", remedy="save it as UTF-8")
        return text.replace("\r\n", "\n").replace("\r", "\n")
