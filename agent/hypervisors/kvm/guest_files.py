"""Reads and writes files in a VM through its guest agent. The guest is not trusted to answer sensibly."""

import base64
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from kvorum.errors import CommandFailed, InvalidInput, KvorumError

from .guest_agent import command

READ_MAX = 16 << 20
WRITE_MAX = 1 << 20
# In base64, a chunk must fit in one of libvirt's strings, which hold 4 MiB.
CHUNK = 1 << 20

# Sends a JSON command to the guest agent and returns the decoded result.
Ask = Callable[[str], Awaitable[Any]]


async def read(ask: Ask, path: str, *, offset: int = 0, count: int = READ_MAX) -> tuple[bytes, bool]:
    """Return up to `count` bytes from `offset`, and whether the read stopped before the end of the file."""
    if count > READ_MAX:
        raise InvalidInput(f"cannot read more than {READ_MAX} bytes", field="count", remedy="read the file in parts")
    content, is_at_end = bytearray(), False
    async with _opened(ask, path, "rb") as handle:
        if offset:
            await ask(command("guest-file-seek", handle=handle, offset=offset, whence=0))
        while len(content) < count and not is_at_end:
            reply = await ask(command("guest-file-read", handle=handle, count=min(CHUNK, count - len(content))))
            try:
                chunk = base64.b64decode(reply.get("buf-b64", ""))
            except (AttributeError, TypeError, ValueError):
                raise CommandFailed("the guest agent returned invalid file content") from None
            content += chunk
            is_at_end = bool(reply.get("eof")) or not chunk
    return bytes(content[:count]), not is_at_end


async def write(ask: Ask, path: str, content: bytes) -> None:
    """Create or replace a file. Raises CommandFailed unless all of `content` was written."""
    if len(content) > WRITE_MAX:
        raise InvalidInput(
            f"the content is longer than {WRITE_MAX} bytes", field="content", remedy="copy it over the network instead"
        )
    async with _opened(ask, path, "wb") as handle:
        if content:
            arguments = {"handle": handle, "buf-b64": base64.b64encode(content).decode()}
            reply = await ask(command("guest-file-write", **arguments))
            if not isinstance(reply, dict) or reply.get("count") != len(content):
                raise CommandFailed(f"the guest wrote only a part of {path}", remedy="check its free disk space")


@contextlib.asynccontextmanager
async def _opened(ask: Ask, path: str, mode: str) -> AsyncIterator[int]:
    if not path or "\0" in path:
        raise InvalidInput("invalid file name", field="file", remedy="give the file's full path in the guest")
    handle = await ask(command("guest-file-open", path=path, mode=mode))
    if not isinstance(handle, int):
        raise CommandFailed("the guest agent did not return a file handle")
    close = command("guest-file-close", handle=handle)
    try:
        yield handle
    except BaseException:
        with contextlib.suppress(KvorumError):
            await ask(close)
        raise
    # The guest agent buffers writes, so a full disk may only show here.
    await ask(close)
