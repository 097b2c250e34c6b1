"""Removing and renaming files and trees despite the immutable and append-only flags. All functions block.

Proxmox VE makes base images immutable, and root in a privileged container can set either flag on any of its files.
"""

import contextlib
import fcntl
import os
import shutil
import stat
import struct
from pathlib import Path

# From linux/fs.h.
_GET_FLAGS, _SET_FLAGS = 0x80086601, 0x40086602
_PROTECTING = 0x10 | 0x20


def remove(path: Path) -> None:
    """Remove a file or tree if it exists. Symlinks are not followed."""
    try:
        _remove(path)
    except PermissionError:
        _change_flags(path)
        if path.is_dir() and not path.is_symlink():
            for _, directories, files, parent in os.fwalk(path):
                for name in (*directories, *files):
                    _change_flags(name, parent=parent)
        _remove(path)


def rename(old: Path, new: Path) -> None:
    """Rename a file or directory, which keeps its flags. A file at `new` is replaced."""
    try:
        old.rename(new)
    except PermissionError:
        _change_flags(new)
        flags, place = _change_flags(old), old
        try:
            place = old.rename(new)
        finally:
            _change_flags(place, flags)


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _change_flags(path: Path | str, wanted: int = 0, *, parent: int | None = None) -> int:
    """Set the protecting flags and return the previous ones. Errors are left to the step that the flags obstruct."""
    before = 0
    with contextlib.suppress(OSError):
        mode = os.lstat(path, dir_fd=parent).st_mode
        # Opening a container's device node would reach the host's device.
        if stat.S_ISREG(mode) or stat.S_ISDIR(mode):
            descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
            try:
                (flags,) = struct.unpack("I4x", fcntl.ioctl(descriptor, _GET_FLAGS, bytes(8)))
                if (before := flags & _PROTECTING) != wanted:
                    fcntl.ioctl(descriptor, _SET_FLAGS, struct.pack("I4x", flags & ~_PROTECTING | wanted))
            finally:
                os.close(descriptor)
    return before
