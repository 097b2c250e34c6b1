"""Decides how each guest of a lost cluster comes back, and how its settings join those of the new one. Pure."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from kvorum.config import SectionConfig

_SECTION_FILES = re.compile(r"(storage|jobs|replication|domains|ha/[^/]*)\.cfg")
# For files with one entry per line: the start of a line that identifies its entry.
_LINE_KEYS = {
    "user.cfg": rb"acl:.*|[^:]*:[^:]*",
    "datacenter.cfg": rb"#.*|[^:]*",
    "priv/shadow.cfg": rb"[^:]*",
    "priv/token.cfg": rb"\S*",
}


class Action(StrEnum):
    exists = "exists"
    adopt = "adopt"
    restore = "restore"
    blocked = "blocked"
    lost = "lost"


@dataclass(frozen=True, slots=True)
class Disks:
    """The volumes that a guest's archived config names."""

    found: Sequence[str] = ()
    missing: Sequence[str] = ()
    # Missing too, but no backup has them either.
    missing_excluded: Sequence[str] = ()
    # Why a storage could not be asked.
    error: str = ""


def decide(disks: Disks | None, *, has_backup: bool, has_target: bool) -> tuple[Action, str]:
    """Return the action for a guest that the new cluster lacks, and a note. Without a usable config, `disks` is None."""
    if disks and disks.error and not has_target:
        # Its disks may be intact, and newer than any backup.
        return Action.blocked, f"{disks.error}; repair the storage, or choose a target storage to use the backup"
    if disks and not (disks.error or disks.missing) and (disks.found or not disks.missing_excluded):
        return Action.adopt, f"lost, and in no backup: {', '.join(disks.missing_excluded)}" * bool(
            disks.missing_excluded
        )
    kept = f"surviving volumes stay unattached: {', '.join(disks.found)}" if disks and disks.found else ""
    if has_backup:
        return Action.restore, kept
    return Action.lost, "; ".join(filter(None, ("it has no good backup", kept)))


def merged(path: str, current: bytes, archived: bytes) -> tuple[bytes, bool]:
    """Add to a file what only its archived version has. Returns the result, and whether any of that version is left out."""
    if not current.strip() or current == archived:
        return archived, False
    if _SECTION_FILES.fullmatch(path):
        config = SectionConfig.load(current, path)
        differs = False
        for section in SectionConfig.load(archived, path):
            if (own := config.find(section.id)) is None:
                config = config.with_section(section)
            else:
                differs |= (own.type, dict(own)) != (section.type, dict(section))
        return config.to_bytes(), differs
    if path not in _LINE_KEYS:
        return current, True

    def key(line: bytes) -> bytes:
        return match[0] if (match := re.match(_LINE_KEYS[path], line)) else line

    lines = current.splitlines()
    taken = {key(line) for line in lines}
    lines += [line for line in archived.splitlines() if line and key(line) not in taken]
    return b"\n".join([*lines, b""]), not {*archived.splitlines()} <= {*lines, b""}
