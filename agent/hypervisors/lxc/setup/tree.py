"""File access below a stopped container's root directory that no symlink can redirect to the host."""

import contextlib
import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from kvorum.errors import Refused

FILE_BYTES_MAX = 16 << 20
_STEPS_MAX = 200
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


@dataclass(frozen=True, slots=True)
class RootTree:
    """A container's root file system. `uid` and `gid` are the host IDs of its root user.

    Paths are relative to the root. Symlinks are resolved as the container would resolve them, and the result is opened
    one component at a time without following links.
    """

    root: Path
    uid: int = 0
    gid: int = 0

    def resolve(self, path: str) -> str:
        """Return the path with all symlinks resolved. It need not exist. Raises Refused for a symlink loop."""
        done: list[str] = []
        left = path.split("/")
        for _ in range(_STEPS_MAX):
            if not left:
                return "/".join(done)
            part = left.pop(0)
            if part == "..":
                done = done[:-1]
            elif part not in {"", "."}:
                try:
                    target = str(self.root.joinpath(*done, part).readlink())
                except OSError:
                    done.append(part)
                else:
                    done = [] if target.startswith("/") else done
                    left = [*target.split("/"), *left]
        raise Refused(f"/{path} in the container has too many levels of symlinks", remedy="remove the symlink loop")

    def exists(self, path: str) -> bool:
        try:
            return os.path.lexists(self.root / self.resolve(path))
        except Refused:
            return False

    def names(self, directory: str) -> list[str]:
        """List a directory; the list is empty if it does not exist."""
        try:
            with self._parent(f"{directory}/.") as (parent, _):
                return sorted(os.listdir(parent))  # noqa: PTH208 - a descriptor
        except (FileNotFoundError, NotADirectoryError):
            return []

    def read(self, path: str) -> str:
        """Return a regular file's text, or an empty string for anything else. Raises Refused above FILE_BYTES_MAX."""
        try:
            with self._parent(self.resolve(path)) as (parent, name):
                # Opening a FIFO would block, and a device node would reach the host's device.
                status = os.lstat(name, dir_fd=parent)
                if not stat.S_ISREG(status.st_mode):
                    return ""
                if status.st_size > FILE_BYTES_MAX:
                    raise Refused(f"/{path} in the container is larger than {FILE_BYTES_MAX >> 20} MiB")
                with os.fdopen(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent), "rb") as file:
                    return file.read(FILE_BYTES_MAX).decode(errors="surrogateescape")
        except (FileNotFoundError, NotADirectoryError):
            return ""

    def write(self, path: str, text: str, *, mode: int = 0o644) -> None:
        """Replace a file or symlink atomically if its text differs. An existing file keeps its owner and mode."""
        if self._is_ignored(path) or (self.exists(path) and self.read(path) == text):
            return
        with self._replacing(path) as (parent, name, temporary):
            owner = self.uid, self.gid
            with contextlib.suppress(FileNotFoundError):
                old = os.lstat(name, dir_fd=parent)
                if stat.S_ISREG(old.st_mode):
                    owner, mode = (old.st_uid, old.st_gid), old.st_mode & 0o777
            with os.fdopen(
                os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent), "wb"
            ) as file:
                os.fchown(file.fileno(), *owner)
                os.fchmod(file.fileno(), mode)
                file.write(text.encode(errors="surrogateescape"))

    def symlink(self, path: str, target: str) -> None:
        """Replace `path` with a symlink to the absolute path `target`, unless it already leads there."""
        if not self._is_ignored(path) and self.resolve(path) != self.resolve(target):
            with self._replacing(path) as (parent, _, temporary):
                os.symlink(target, temporary, dir_fd=parent)
                os.chown(temporary, self.uid, self.gid, dir_fd=parent, follow_symlinks=False)

    def make_directory(self, path: str) -> None:
        """Create a directory and its parents, unless they exist."""
        with self._parent(f"{path}/", create=True):
            pass

    def remove(self, path: str) -> None:
        """Delete a file or symlink if it exists."""
        if not self._is_ignored(path):
            with contextlib.suppress(FileNotFoundError), self._parent(path) as (parent, name):
                os.unlink(name, dir_fd=parent)

    def _is_ignored(self, path: str) -> bool:
        """Return whether the container opted out of changes to a file, with the marker that Proxmox VE uses."""
        directory, _, name = path.rpartition("/")
        return self.exists(f"{directory}/.pve-ignore.{name}")

    @contextlib.contextmanager
    def _replacing(self, path: str) -> Iterator[tuple[int, str, str]]:
        """Yield the parent's descriptor, the file name and a temporary name that replaces the file afterwards."""
        try:
            with self._parent(path, create=True) as (parent, name):
                temporary = f".{name}.kvorum"
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(temporary, dir_fd=parent)
                yield parent, name, temporary
                os.replace(temporary, name, src_dir_fd=parent, dst_dir_fd=parent)
        except OSError as error:
            raise Refused(f"cannot write /{path} in the container: {error.strerror}") from error

    @contextlib.contextmanager
    def _parent(self, path: str, *, create: bool = False) -> Iterator[tuple[int, str]]:
        directory, _, name = path.rpartition("/")
        here = os.open(self.root, _DIRECTORY)
        try:
            for part in filter(None, self.resolve(directory).split("/")):
                if create:
                    with contextlib.suppress(FileExistsError):
                        os.mkdir(part, 0o755, dir_fd=here)
                        os.chown(part, self.uid, self.gid, dir_fd=here, follow_symlinks=False)
                inner = os.open(part, _DIRECTORY, dir_fd=here)
                os.close(here)
                here = inner
            yield here, name
        finally:
            os.close(here)
