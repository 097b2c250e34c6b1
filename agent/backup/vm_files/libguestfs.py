"""The few calls of libguestfs's C API that file restore needs. Its Python binding cannot handle names that are not UTF-8."""

import ctypes
import os
from collections.abc import Sequence
from ctypes import POINTER, Structure, c_char_p, c_int, c_int64, c_uint32, c_void_p
from dataclasses import dataclass
from itertools import count, takewhile
from typing import Any

LIBRARY = "libguestfs.so.0"
# The numbers of optional arguments, from guestfs.h. -1 ends them.
_DRIVE_READONLY, _DRIVE_FORMAT, _DRIVE_PROTOCOL, _DRIVE_SERVER = 0, 1, 5, 6
_TAR_NUMERIC_OWNER, _TAR_XATTRS, _TAR_ACLS = 1, 3, 5
# Indexes in struct guestfs_statns.
_MODE, _SIZE, _MTIME = 2, 7, 12


class _StatList(Structure):
    _fields_ = (("length", c_uint32), ("values", POINTER(c_int64 * 22)))


@dataclass(frozen=True, slots=True)
class Status:
    mode: int
    size: int
    mtime: int


class Guestfs:
    """One appliance. Methods block, and raise OSError with the library's message."""

    def __init__(self) -> None:
        self._library = ctypes.CDLL(LIBRARY)
        self._library.guestfs_create.restype = c_void_p
        self._library.guestfs_last_error.restype = c_char_p
        self._handle = c_void_p(self._library.guestfs_create())
        # By default each error is also printed.
        self._library.guestfs_set_error_handler(self._handle, None, None)

    def add_drive(self, name: str, nbd_socket: str = "") -> None:
        """Add a raw file, or an export of an NBD server. Writes, such as a journal's replay, go to a temporary file."""
        remote = (_DRIVE_PROTOCOL, b"nbd", _DRIVE_SERVER, _strings([os.fsencode(f"unix:{nbd_socket}")]))
        options = (_DRIVE_READONLY, 1, _DRIVE_FORMAT, b"raw", *(remote if nbd_socket else ()), -1)
        self._call("add_drive_opts", os.fsencode(name), *options)

    def launch(self) -> None:
        self._call("launch")

    def devices(self) -> list[bytes]:
        return self._list("list_devices")

    def file_systems(self) -> dict[bytes, bytes]:
        """Return the type of each file system by its device."""
        words = self._list("list_filesystems")
        return dict(zip(words[::2], words[1::2], strict=True))

    def mount(self, device: bytes, options: bytes) -> None:
        self._call("umount_all")
        self._call("mount_options", options, device, b"/")

    def names(self, directory: bytes) -> list[bytes]:
        return self._list("ls", directory)

    def statuses(self, directory: bytes, names: Sequence[bytes]) -> list[Status | None]:
        """Return the status of each entry, without following symlinks, or None if it does not exist."""
        found = self._call("lstatnslist", directory, _strings(names), returns=POINTER(_StatList))
        rows = found.contents.values[: found.contents.length]
        statuses = [None if row[1] == -1 else Status(row[_MODE], row[_SIZE], row[_MTIME]) for row in rows]
        self._library.guestfs_free_statns_list(found)
        return statuses

    def link_targets(self, directory: bytes, names: Sequence[bytes]) -> list[bytes]:
        """Return the target of each symlink."""
        return self._list("readlinklist", directory, _strings(names)) if names else []

    def download(self, path: bytes, descriptor: int) -> None:
        self._call("download", path, b"/dev/fd/%d" % descriptor)

    def download_tar(self, directory: bytes, descriptor: int) -> None:
        options = (_TAR_NUMERIC_OWNER, 1, _TAR_XATTRS, 1, _TAR_ACLS, 1, -1)
        self._call("tar_out_opts", directory, b"/dev/fd/%d" % descriptor, *options)

    def _list(self, name: str, *arguments: object) -> list[bytes]:
        array = self._call(name, *arguments, returns=POINTER(c_void_p))
        pointers = [*takewhile(bool, (array[index] for index in count()))]
        found = [ctypes.string_at(pointer) for pointer in pointers]
        for pointer in (*map(c_void_p, pointers), array):
            self._library.free(pointer)
        return found

    def _call(self, name: str, *arguments: object, returns: Any = c_int) -> Any:
        function = getattr(self._library, f"guestfs_{name}")
        function.restype = returns
        result = function(self._handle, *arguments)
        if result == -1 if returns is c_int else not result:
            message = self._library.guestfs_last_error(self._handle) or b"unknown error"
            raise OSError(" ".join(message.decode(errors="replace").split())[:500])
        return result


def _strings(words: Sequence[bytes]) -> "ctypes.Array[c_char_p]":
    return (c_char_p * (len(words) + 1))(*words, None)
