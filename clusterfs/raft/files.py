"""File system interface for the journal and snapshots, which lets tests replace the disk.

`Files` is a flat directory and `File` is an open file in it. Production uses `LocalFiles`; the simulator injects torn
writes, lost syncs, full disks and latency under the real journal. `journal` and `snapshot` decide what to write and
when to sync.

Any call may raise OSError, and a failed write may be partial. Data is durable only after `datasync`, and names only
after the directory's `sync`.
"""

import errno
import mmap
import os
from pathlib import Path
from typing import Protocol

Data = bytes | bytearray | memoryview

_ZEROS = bytes(4096)
# Sector sizes to try, smallest first.
_SECTORS = (512, 4096)
# Larger writes gain little from O_DIRECT.
_DIRECT_BYTES = 64 * 2**10


class File(Protocol):
    def write(self, data: Data, *, at: int) -> None:
        """Write all of `data` at offset `at`. A gap after the end of the file reads as zeros."""
        ...

    def append(self, data: Data, *, at: int) -> None:
        """Write at the end of the valid data. Unlike `write`, this may zero the rest of the last sector."""
        ...

    def read(self, size: int, *, at: int) -> bytes:
        """Read `size` bytes at offset `at`. Returns fewer only at the end of the file."""
        ...

    def size(self) -> int: ...

    def truncate(self, size: int) -> None: ...

    def allocate(self, size: int) -> None:
        """Extend the file to `size` by writing zeros, which can be slow.

        Later writes then allocate no space and change no metadata, which makes `datasync` cheaper.
        """
        ...

    def reserve(self, size: int) -> None:
        """Claim `size` bytes of disk space for an empty file, without writing them. They read as zeros."""
        ...

    def datasync(self) -> None:
        """Make the file's data and length durable. After a failure, later syncs cannot be trusted."""
        ...

    def close(self) -> None: ...


class Files(Protocol):
    @property
    def path(self) -> Path:
        """Return the directory's path, for use in messages only."""
        ...

    def names(self) -> list[str]:
        """Return the file names, sorted."""
        ...

    def open(self, name: str) -> File:
        """Open a file for reading and writing. Raises FileNotFoundError."""
        ...

    def create(self, name: str) -> File:
        """Create an empty file that only its owner can access, replacing any existing one."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Rename atomically, replacing the destination. Open files are unaffected."""
        ...

    def remove(self, name: str) -> None:
        """Remove a file if it exists."""
        ...

    def sync(self) -> None:
        """Make the directory entries durable."""
        ...


def is_full(error: OSError) -> bool:
    """Return whether the error means a full disk, the only disk error treated as recoverable."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


class LocalFile:
    """A `File` on the local file system."""

    def __init__(self, path: Path, flags: int) -> None:
        self._handle = os.open(path, os.O_RDWR | os.O_CLOEXEC | flags, 0o600)
        self._direct: _DirectWriter | None = None
        self._is_direct = True

    def write(self, data: Data, *, at: int) -> None:
        if self._direct is not None:
            self._direct.forget()
        left = memoryview(data)
        while left:
            written = os.pwrite(self._handle, left, at)
            left, at = left[written:], at + written

    def append(self, data: Data, *, at: int) -> None:
        """Append with O_DIRECT where the file system supports it.

        An idle cluster makes only small writes, and through the page cache each would cost one or two whole pages.
        """
        if len(data) > _DIRECT_BYTES or (direct := self._direct_writer()) is None:
            self.write(data, at=at)
            return
        try:
            direct.append(data, at)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):
                raise
            # The file system does not support O_DIRECT.
            self._is_direct = False
            self.write(data, at=at)

    def _direct_writer(self) -> "_DirectWriter | None":
        if self._direct is None and self._is_direct:
            try:
                self._direct = _DirectWriter(self._handle)
            except OSError:
                # O_DIRECT is unsupported, /proc is missing, or too many files are open.
                self._is_direct = False
        return self._direct if self._is_direct else None

    def read(self, size: int, *, at: int) -> bytes:
        parts: list[bytes] = []
        while size > 0 and (part := os.pread(self._handle, size, at)):
            parts.append(part)
            size, at = size - len(part), at + len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def size(self) -> int:
        return os.fstat(self._handle).st_size

    def truncate(self, size: int) -> None:
        if self._direct is not None:
            self._direct.forget()
        os.ftruncate(self._handle, size)

    def allocate(self, size: int) -> None:
        """Preallocate and write zeros, since the first write to an unwritten extent would still update metadata."""
        start = self.size()
        if size <= start:
            return
        os.posix_fallocate(self._handle, start, size - start)
        # Write one page at a time. A large write may be cached as one large folio, which every later small write would
        # dirty in full.
        for at in range(start, size, len(_ZEROS)):
            self.write(memoryview(_ZEROS)[: size - at], at=at)

    def reserve(self, size: int) -> None:
        os.posix_fallocate(self._handle, 0, size)

    def datasync(self) -> None:
        os.fdatasync(self._handle)

    def close(self) -> None:
        if self._direct is not None:
            self._direct.close()
            self._direct = None
        if self._handle >= 0:
            os.close(self._handle)
            self._handle = -1


class _DirectWriter:
    """A second, O_DIRECT descriptor for the file open as `handle`, which writes whole sectors from aligned memory.

    An append usually starts mid-sector and must rewrite the start of that sector. Those bytes are cached here to avoid
    reading a page from disk each time.
    """

    def __init__(self, handle: int) -> None:
        self._buffered, self._handle = handle, -1
        self._memory = mmap.mmap(-1, _DIRECT_BYTES + 2 * _SECTORS[-1])
        self._handle = os.open(f"/proc/self/fd/{handle}", os.O_RDWR | os.O_CLOEXEC | os.O_DIRECT)
        self._sector = 0
        # The end offset of the last append, and the used part of its last sector.
        self._end, self._tail = -1, b""

    def append(self, data: Data, at: int) -> None:
        """Append, detecting the sector size on first use. Raises OSError with EINVAL if O_DIRECT is unsupported."""
        for sector in (self._sector,) if self._sector else _SECTORS:
            try:
                self._append(data, at, sector)
            except OSError as error:
                self.forget()
                if error.errno != errno.EINVAL or sector in (self._sector, _SECTORS[-1]):
                    raise
            else:
                self._sector = sector
                return

    def _append(self, data: Data, at: int, sector: int) -> None:
        within = at % sector
        tail = self._tail if self._end == at else os.pread(self._buffered, within, at - within)
        end = within + len(data)
        whole = -(-end // sector) * sector
        self._memory[:within] = tail.ljust(within, b"\0")
        self._memory[within:end] = data
        self._memory[end:whole] = bytes(whole - end)
        done = 0
        with memoryview(self._memory) as memory:
            while done < whole:
                done += os.pwrite(self._handle, memory[done:whole], at - within + done)
        self._end, self._tail = at + len(data), self._memory[end - end % sector : end]

    def forget(self) -> None:
        """Drop the cached sector, because the file was modified by other means."""
        self._end = -1

    def close(self) -> None:
        if self._handle >= 0:
            os.close(self._handle)
            self._handle = -1
            self._memory.close()

    def __del__(self) -> None:
        # Avoid leaking a second descriptor if the owning file is dropped without being closed.
        self.close()


class LocalFiles:
    """A `Files` implementation for an existing local directory."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @property
    def path(self) -> Path:
        return self._path

    def names(self) -> list[str]:
        return sorted(path.name for path in self._path.iterdir())

    def open(self, name: str) -> LocalFile:
        return LocalFile(self._path / name, 0)

    def create(self, name: str) -> LocalFile:
        """Create the file with a new inode instead of truncating, because the old file may still have readers."""
        self.remove(name)
        return LocalFile(self._path / name, os.O_CREAT | os.O_EXCL)

    def rename(self, old: str, new: str) -> None:
        (self._path / old).rename(self._path / new)

    def remove(self, name: str) -> None:
        (self._path / name).unlink(missing_ok=True)

    def sync(self) -> None:
        handle = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(handle)
        finally:
            os.close(handle)
