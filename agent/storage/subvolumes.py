"""The BTRFS subvolumes that a container has created inside its volume, as Docker and systemd do.

A plain snapshot leaves an unwritable, empty placeholder for each of them. They are listed with ioctls, because the output
of `btrfs subvolume list` is ambiguous for names that a container chooses, and a walk would visit every file.
"""

import asyncio
import contextlib
import errno
import fcntl
import os
import struct
from collections.abc import Iterator, Mapping
from pathlib import Path

from agent.host.commands import run
from kvorum.errors import InvalidInput

from . import mounts

TIMEOUT_S = 600.0
ROOT_INODE, PLACEHOLDER_INODE = 256, 2
# From linux/btrfs.h.
_GET_ROOTREF, _INO_LOOKUP_USER, _GETFLAGS, _SETFLAGS = 0xD000943D, 0xD000943E, 0x80089419, 0x4008941A
_ARGUMENT_BYTES, _COUNT_OFFSET, _READ_ONLY = 4096, 4088, 2

# Whether each subvolume is read-only, by relative path. Parents come first.
Nested = Mapping[str, bool]


def is_on_btrfs(path: Path) -> bool:
    return mounts.containing(path.resolve()).type == "btrfs"


def find_nested(root: Path) -> dict[str, bool]:
    """Return the subvolumes below a directory. Blocks."""
    found: dict[str, bool] = {}
    pending = [root] if is_on_btrfs(root) else []
    while pending:
        # A running container may delete a subvolume meanwhile.
        with contextlib.suppress(FileNotFoundError, NotADirectoryError), _opened(path := pending.pop()) as directory:
            if path != root:
                found[str(path.relative_to(root))] = _is_read_only(directory)
            pending += [path / child for child in _children(directory)]
    return found


def first_with_content(root: Path, nested: Nested) -> str:
    """Return a nested subvolume that is not empty, or an empty string. Blocks."""
    return next((path for path in nested if any((root / path).iterdir())), "")


@contextlib.contextmanager
def _opened(path: Path) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _children(directory: int) -> Iterator[str]:
    references, has_more = bytearray(_ARGUMENT_BYTES), True
    while has_more:
        try:
            fcntl.ioctl(directory, _GET_ROOTREF, references)
            has_more = False
        except OSError as error:
            if error.errno != errno.EOVERFLOW:
                raise
        for tree, parent in struct.iter_unpack("=QQ", references[8 : 8 + 16 * references[_COUNT_OFFSET]]):
            lookup = bytearray(struct.pack("=QQ", parent, tree).ljust(_ARGUMENT_BYTES, b"\0"))
            # EACCES means that it is elsewhere in the subvolume that holds the directory.
            with contextlib.suppress(PermissionError, FileNotFoundError):
                fcntl.ioctl(directory, _INO_LOOKUP_USER, lookup)
                name, place = (bytes(part).partition(b"\0")[0] for part in (lookup[16:272], lookup[272:]))
                yield os.fsdecode(place + name)


def _is_read_only(directory: int) -> bool:
    return bool(struct.unpack("=Q", fcntl.ioctl(directory, _GETFLAGS, bytes(8)))[0] & _READ_ONLY)


def _set_read_only(path: Path, is_read_only: bool) -> None:
    with _opened(path) as directory:
        fcntl.ioctl(directory, _SETFLAGS, struct.pack("=Q", _READ_ONLY * is_read_only))


def _inside(root: Path, relative: str) -> Path:
    path = root.resolve() / relative
    if path.resolve() != path or not path.parent.is_relative_to(root.resolve()):
        raise InvalidInput(f"invalid path of a nested subvolume: {relative[:200]!r}")
    return path


def unprotect(root: Path) -> None:
    """Make the subvolumes below a directory writable. Blocks."""
    for path, is_read_only in find_nested(root).items():
        if is_read_only:
            _set_read_only(root / path, False)


def protect(root: Path, nested: Nested) -> None:
    """Make those subvolumes of a complete copy read-only that are so in its source. Blocks."""
    for path, is_read_only in find_nested(root).items():
        if nested.get(path) and not is_read_only:
            _set_read_only(root / path, True)


async def create(root: Path, nested: Nested) -> None:
    """Create the missing subvolumes of a copy before it is filled. Outside BTRFS, they become plain directories."""

    def is_missing(relative: str) -> bool:
        (path := _inside(root, relative)).parent.mkdir(parents=True, exist_ok=True)
        return not path.exists()

    if not nested or not await asyncio.to_thread(is_on_btrfs, root):
        return
    for relative in nested:
        if await asyncio.to_thread(is_missing, relative):
            await run(["btrfs", "subvolume", "create", root / relative], timeout_s=TIMEOUT_S)


async def snapshot(source: Path, target: Path, *, is_read_only: bool = False) -> None:
    """Snapshot a subvolume and those inside it. Only each single one is atomic, so its container must not run."""
    nested = await asyncio.to_thread(find_nested, source)
    await run(["btrfs", "subvolume", "snapshot", source, target], timeout_s=TIMEOUT_S)
    await fill_placeholders(source, target, nested)
    if is_read_only:
        await asyncio.to_thread(_set_read_only, target, True)


async def fill_placeholders(source: Path, target: Path, nested: Nested) -> None:
    """Replace placeholders in the writable snapshot `target` with snapshots of the subvolumes in `source`."""
    for relative in nested:
        old, new = [await asyncio.to_thread(_inside, root, relative) for root in (source, target)]
        parent = await asyncio.to_thread(new.parent.stat)
        await asyncio.to_thread(new.rmdir)
        await run(["btrfs", "subvolume", "snapshot", old, new], timeout_s=TIMEOUT_S)
        await asyncio.to_thread(os.utime, new.parent, ns=(parent.st_atime_ns, parent.st_mtime_ns))
    if any(nested.values()):
        await asyncio.to_thread(protect, target, nested)


def missing_from(snapshot_root: Path, root: Path) -> dict[str, bool]:
    """Return the nested subvolumes for which a snapshot has only a placeholder. Blocks."""

    def is_placeholder(relative: str) -> bool:
        try:
            return _inside(snapshot_root, relative).lstat().st_ino == PLACEHOLDER_INODE
        except (FileNotFoundError, NotADirectoryError, InvalidInput):
            return False

    return {path: flag for path, flag in find_nested(root).items() if is_placeholder(path)}


def make_deletable(root: Path) -> list[Path]:
    """Return a subvolume and those inside it in the order of deletion, and make their parents writable. Blocks."""
    if nested := find_nested(root):
        _set_read_only(root, False)
        unprotect(root)
    return [*(root / path for path in reversed(nested)), root]
