"""The rewriting of all references to a node that is renamed.

The store changes a member's name and writes files in separate commands. `begin` therefore records the rename first, and
`finish` rewrites all files and clears that record in one commit. Whichever node finds a record can finish it.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Protocol, TypeVar

import msgspec

from agent.store import transaction
from agent.store.edit import load
from agent.store.reader import GuestStore
from ha.fencing.config import FENCE_CFG
from kvorum.config.lines import encode, raw_lines
from kvorum.config.user_cfg import USER_CFG
from kvorum.errors import AlreadyExists, Busy, KvorumError, Refused

from .index import read_files, scan
from .model import Kind, summary, with_node_renamed

T = TypeVar("T")

PATH = "node-rename.json"
# Has a directory `STORAGE@NODE` for the backups on each node's own storages.
VERIFICATIONS = "backup-results/verified"


class Rename(msgspec.Struct, frozen=True, kw_only=True):
    version: int = 1
    uid: str
    old: str
    new: str
    # The lines of user.cfg that give the new name the node's permissions until `finish`, so that no denial lapses.
    copied: tuple[str, ...] = ()


class RenameStore(transaction.TransactionStore, Protocol):
    async def move(self, path: str, new_path: str, *, reason: str = "") -> object: ...


async def pending(store: GuestStore, *, linearizable: bool = False) -> Rename | None:
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        return msgspec.json.decode((await load(store, PATH, linearizable=linearizable))[0], type=Rename)
    return None


async def begin(store: RenameStore, rename: Rename) -> None:
    """Record a rename. Raises Refused if the node would get another host's fence device."""

    def edit(files: Mapping[str, bytes]) -> dict[str, bytes]:
        devices = [one for one in scan(files[FENCE_CFG], FENCE_CFG) if (one.kind, one.name) == (Kind.node, rename.new)]
        if devices:
            raise Refused(
                f"{summary(devices)} is connected to a node named {rename.new}, and may switch off another host",
                remedy=f"remove those lines from {FENCE_CFG}, or change them to node={rename.old} if they are its own",
            )
        lines = raw_lines(files[USER_CFG])
        renamed = raw_lines(_renamed(files[USER_CFG], USER_CFG, rename))
        copied = [f"{new.strip()}\n" for old, new in zip(lines, renamed, strict=True) if old != new]
        gap = "" if not lines or lines[-1].endswith("\n") else "\n"
        record = msgspec.structs.replace(rename, copied=tuple(map(_ascii, copied)))
        users = encode("".join([*lines, gap, *copied])) if copied else files[USER_CFG]
        return {**files, USER_CFG: users, PATH: msgspec.json.encode(record) + b"\n"}

    await transaction.change(store, (PATH, USER_CFG, FENCE_CFG), edit, reason=f"begin to rename node {rename.old}")


async def finish(store: RenameStore, rename: Rename, *, is_renamed: bool) -> None:
    """Rewrite all references if the member has its new name, or else undo `begin`."""

    def edit(files: Mapping[str, bytes]) -> dict[str, bytes]:
        after = {**files, USER_CFG: _without(files[USER_CFG], rename.copied), PATH: b""}
        return {path: _renamed(content, path, rename) for path, content in after.items()} if is_renamed else after

    files = await read_files(store, [Kind.node]) if is_renamed else {}
    paths = {path for path, (content, _) in files.items() if _renamed(content, path, rename) != content}
    reason = f"rename node {rename.old} to {rename.new}" if is_renamed else f"keep the name of node {rename.old}"
    await transaction.change(store, tuple(sorted({PATH, USER_CFG, *paths})), edit, reason=reason)
    if is_renamed:
        await _move_verifications(store, rename, reason)


async def read_as(store: GuestStore, node: str, read: Callable[[], Awaitable[T]]) -> T:
    """Read files that are known to call this node `node`. Raises Busy while they may use another name for it.

    Without this, a node that is being renamed would find itself missing from lists, and remove what it has set up.
    """
    rename = await pending(store)
    result = await read()
    is_member = (await load(store, f"nodes/{node}"))[1]
    if not is_member or (rename and node == rename.new):
        raise Busy(f"node {node} is being renamed", remedy="try again")
    return result


async def _move_verifications(store: RenameStore, rename: Rename, reason: str) -> None:
    # The rename is complete. A result that stays behind is made up for by the next verification.
    with suppress(KvorumError):
        for entry in await store.list(VERIFICATIONS):
            storage, _, node = entry.path.rpartition("@")
            if node == rename.old:
                with suppress(AlreadyExists):
                    await store.move(entry.path, f"{storage}@{rename.new}", reason=reason)


def _renamed(content: bytes, path: str, rename: Rename) -> bytes:
    return with_node_renamed(content, scan(content, path), rename.old, rename.new)


def _without(content: bytes, copied: tuple[str, ...]) -> bytes:
    """Remove the last occurrence of each copied line."""
    lines = raw_lines(content)[::-1]
    for copy in copied:
        if (at := next((at for at, line in enumerate(lines) if _ascii(line) == copy), None)) is not None:
            del lines[at]
    return encode("".join(reversed(lines))) if copied else content


def _ascii(line: str) -> str:
    """Return a form of a line that JSON can hold, even if the line has bytes that are not UTF-8."""
    return line.encode("ascii", "backslashreplace").decode()
