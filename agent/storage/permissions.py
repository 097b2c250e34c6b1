"""Access to the directories that hold guest volumes. All functions block.

QEMU and an unprivileged container's root user must be able to search the directories above their volumes. Local users
must not reach a container's files, which include setuid programs.
"""

import logging
import os
import stat
from pathlib import Path

from agent.host import qemu_user

log = logging.getLogger(__name__)

# The host group of root in an unprivileged container with the default ID mapping.
CONTAINER_GID = 100_000


def admit_qemu(directory: Path) -> None:
    """Make a directory searchable for QEMU. Proxmox VE, whose QEMU runs as root, creates them with mode 0740."""
    found, (uid, gid) = directory.stat(), qemu_user.ids()
    bit = stat.S_IXUSR if found.st_uid == uid else stat.S_IXGRP if found.st_gid == gid else stat.S_IXOTH
    if not found.st_mode & bit:
        # Through the group, because Proxmox VE's base images are readable by all.
        _set(directory, gid, stat.S_IMODE(found.st_mode) & ~stat.S_IWGRP | stat.S_IXGRP)


def admit_all(directory: Path) -> None:
    """Make a directory that holds guests' directories searchable for every user."""
    found = directory.stat()
    if not found.st_mode & stat.S_IXOTH:
        _set(directory, found.st_gid, stat.S_IMODE(found.st_mode) | stat.S_IXGRP | stat.S_IXOTH)


def reserve_for_containers(directory: Path) -> None:
    """Close a directory that holds containers' files to everyone but root, on the host and in containers."""
    found = directory.stat()
    if (found.st_gid, stat.S_IMODE(found.st_mode)) != (CONTAINER_GID, 0o710):
        _set(directory, CONTAINER_GID, 0o710)


def is_reserved_for_containers(directory: Path) -> bool:
    return directory.stat().st_gid == CONTAINER_GID


def _set(directory: Path, gid: int, mode: int) -> None:
    try:
        os.chown(directory, -1, gid)
        directory.chmod(mode)
    except OSError as error:
        # A file server may map all users to one account, or have no modes at all.
        log.info("cannot set the group and mode of %s: %s", directory, error.strerror)
