"""Mounting, unmounting and cleanup of stale mounts.

After SIGKILL the kernel keeps the mount, and every access fails with "Transport endpoint is not connected" until the
next daemon start unmounts it. The request handlers are in `clusterfs.fuse.filesystem`.
"""

import ctypes
import errno
import grp
import logging
import os
import threading
from pathlib import Path

from kvorum.errors import KvorumError

from .filesystem import Mount
from .session import FuseSession

log = logging.getLogger(__name__)

FILE_SYSTEM = "kvorum"
GROUP = "www-data"
MOUNT_TIMEOUT_S = 10.0
_MNT_FORCE, _MNT_DETACH = 1, 2

_libc = ctypes.CDLL(None, use_errno=True)


class ActiveMount:
    """A mount served by a thread of this process until `unmount` is called."""

    def __init__(self, operations: Mount, mountpoint: Path) -> None:
        self._operations = operations
        self._mountpoint = mountpoint
        self._thread = threading.Thread(target=self._serve, name="fuse", daemon=True)
        self._session: FuseSession
        self._failure: BaseException | None = None

    def start(self) -> None:
        """Mount and wait for the FUSE handshake. Raises KvorumError on failure."""
        clear_stale(self._mountpoint)
        try:
            self._mountpoint.mkdir(parents=True, exist_ok=True)
            if any(self._mountpoint.iterdir()):
                log.warning("%s is not empty: its contents are hidden while mounted", self._mountpoint)
        except OSError as error:
            raise KvorumError(f"cannot use {self._mountpoint} as a mount point: {error}") from error
        self._session = FuseSession(_mount(self._mountpoint))
        self._thread.start()
        if not self._session.is_ready.wait(MOUNT_TIMEOUT_S):
            _umount(self._mountpoint, flags=_MNT_FORCE)
            raise KvorumError(
                f"{self._mountpoint} is not mounted: {self._failure or 'no answer from the kernel'}",
                remedy="check that /dev/fuse exists and that this process runs as root",
            )
        self._operations.mounted()
        log.info("mounted on %s", self._mountpoint)

    @property
    def is_alive(self) -> bool:
        return self._thread.is_alive() and is_mounted(self._mountpoint)

    def check_quorum(self) -> None:
        self._operations.check_quorum()

    def unmount(self) -> None:
        """Unmount at once, even if busy. Files that are still open then return errors instead of hanging."""
        self._operations.stop()
        if is_mounted(self._mountpoint):
            # Without force, the session would last while a guest's mount namespace has a copy of the mount.
            _umount(self._mountpoint, flags=_MNT_FORCE)
        self._thread.join(timeout=2.0)
        log.info("unmounted %s", self._mountpoint)

    def _serve(self) -> None:
        try:
            self._session.serve(self._operations.attach(self._session), self._operations.express)
        except BaseException as error:
            self._failure = error
            log.exception("the FUSE session on %s failed", self._mountpoint)
        finally:
            # Closing the device makes the kernel fail all further requests.
            self._session.close()


def _mount(mountpoint: Path) -> int:
    """Mount through fusepy's libfuse and return the /dev/fuse descriptor. `clusterfs.fuse.protocol` has the protocol."""
    from fuse import _libfuse  # imported here because clients do not need libfuse

    options = f"allow_other,default_permissions,nonempty,fsname={FILE_SYSTEM},subtype={FILE_SYSTEM}"
    words = [b"kvorum", b"-o", options.encode()]
    arguments = _Arguments(len(words), (ctypes.c_char_p * (len(words) + 1))(*words, None), 0)
    _libfuse.fuse_mount.restype = ctypes.c_void_p
    _libfuse.fuse_mount.argtypes = [ctypes.c_char_p, ctypes.POINTER(_Arguments)]
    _libfuse.fuse_chan_fd.argtypes = [ctypes.c_void_p]
    channel = _libfuse.fuse_mount(os.fsencode(mountpoint), ctypes.byref(arguments))
    if not channel:
        raise KvorumError(
            f"{mountpoint} cannot be mounted", remedy="check that /dev/fuse exists and that this process runs as root"
        )
    device = int(_libfuse.fuse_chan_fd(channel))
    os.set_inheritable(device, False)
    return device


class _Arguments(ctypes.Structure):
    """The C `struct fuse_args`."""

    _fields_ = (("argc", ctypes.c_int), ("argv", ctypes.POINTER(ctypes.c_char_p)), ("allocated", ctypes.c_int))


def mounts_at(mountpoint: Path, *, mountinfo: str) -> list[str]:
    """Return the file system types mounted on `mountpoint`, topmost last, given the text of /proc/self/mountinfo."""
    found = []
    for line in mountinfo.splitlines():
        left, _dash, right = line.partition(" - ")
        fields = left.split()
        if len(fields) > 4 and right and _unescape(fields[4]) == str(mountpoint):
            found.append(right.split()[0])
    return found


def is_mounted(mountpoint: Path) -> bool:
    types = mounts_at(mountpoint.absolute(), mountinfo=Path("/proc/self/mountinfo").read_text())
    return bool(types) and types[-1] == f"fuse.{FILE_SYSTEM}"


def clear_stale(mountpoint: Path) -> None:
    """Lazily unmount stale mounts on `mountpoint`. The caller must hold the daemon lock, so none is being served."""
    for _try in range(16):
        if not is_mounted(mountpoint):
            return
        log.warning("%s: removing a stale mount left by an earlier daemon", mountpoint)
        _umount(mountpoint)
    raise KvorumError(f"{mountpoint} cannot be unmounted", remedy=f"run 'umount -l {mountpoint}'")


def group_id(name: str = GROUP) -> int:
    """Return the ID of the group that may read non-private files, or 0 if the group does not exist."""
    try:
        return grp.getgrnam(name).gr_gid
    except KeyError:
        log.warning("group %s does not exist: using group root", name)
        return 0


def _umount(mountpoint: Path, *, flags: int = 0) -> None:
    if _libc.umount2(os.fsencode(mountpoint), flags | _MNT_DETACH) == 0:
        return
    number = ctypes.get_errno()
    if number == errno.EPERM and flags:  # some kernels refuse force in a user namespace
        _umount(mountpoint)
    elif number != errno.EINVAL:  # EINVAL: no longer mounted
        log.error("cannot unmount %s: %s", mountpoint, os.strerror(number))


def _unescape(text: str) -> str:
    """Decode the octal escapes that mountinfo uses for whitespace and backslashes."""
    for code, character in (("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")):
        text = text.replace(code, character)
    return text
