"""The names of backup volumes, such as `local:backup/vzdump-qemu-100-2026_01_31-21_00_00.vma.zst`."""

import re
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

CONFIG_PREFIX = "backup/vzdump-config-"
TIME_FORMAT = "%Y_%m_%d-%H_%M_%S"
_FORMAT = re.compile(r"\.(tgz|(?:vma|tar)(?:\.(?:zst|gz|lzo|bz2|xz))?)\Z")
_OWNER = re.compile(r"backup/vzdump-(?:qemu|lxc)-([1-9][0-9]{2,8})-")
_STANDARD = re.compile(r"backup/vzdump-((?:qemu|lxc)-[1-9][0-9]{2,8}|config-[A-Za-z0-9-]+)-([0-9_]{10}-[0-9_]{8})")
_PBS = re.compile(r"backup/(vm|ct)/([1-9][0-9]{2,8})/([0-9-]{10}T[0-9:]{8}Z)")


@dataclass(frozen=True, slots=True)
class BackupName:
    # qemu, lxc or config.
    type: str
    format: str
    vmid: int = 0
    # Retention applies within a group. A renamed backup has no group or time, and is never pruned.
    group: str = ""
    time: datetime | None = None


def parse_backup_name(name: str) -> BackupName | None:
    """Parse a volume ID, a volume name or a path. Returns None if it is not a backup archive."""
    name = re.sub(r"\A[^/:]+:", "", name)
    with suppress(ValueError):
        if match := _PBS.fullmatch(name):
            kind, time = "qemu" if match[1] == "vm" else "lxc", datetime.fromisoformat(match[3]).astimezone()
            return BackupName(kind, f"pbs-{match[1]}", int(match[2]), f"{kind}-{match[2]}", time)
    if not name.startswith(("backup/", "/")) or not (suffix := _FORMAT.search(name)):
        return None
    is_vm = suffix[1].startswith("vma") or name.startswith("backup/vzdump-qemu-")
    kind = "config" if name.startswith(CONFIG_PREFIX) else "qemu" if is_vm else "lxc"
    vmid = int(match[1]) if (match := _OWNER.match(name)) else 0
    with suppress(ValueError, OverflowError):
        if match := _STANDARD.fullmatch(name[: suffix.start()]):
            return BackupName(kind, suffix[1], vmid, match[1], datetime.strptime(match[2], TIME_FORMAT).astimezone())
    return BackupName(kind, suffix[1], vmid)
