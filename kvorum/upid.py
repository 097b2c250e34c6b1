"""Task IDs in Proxmox VE's exact UPID format, which its clients parse. Pure.

The format is `UPID:node:PID8:PSTART8:STARTTIME8:type:id:user@realm[!token]:`. Numbers have eight upper-case hex digits
(`pstart` has nine after 497 days of uptime). Proxmox VE runs one process per task, but Kvorum runs tasks inside the
agent. So `pid` is the agent's PID, and `pstart` is the task's start time in 1/100 s since boot, made unique by the
runner.
"""

import re
from dataclasses import dataclass
from functools import lru_cache

from kvorum.errors import InvalidInput
from kvorum.ids import NodeName

_UPID = re.compile(
    r"UPID:(?P<node>[a-zA-Z0-9](?:[a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?):(?P<pid>[0-9A-Fa-f]{8}):(?P<pstart>[0-9A-Fa-f]{8,9}):"
    r"(?P<start>[0-9A-Fa-f]{8}):(?P<type>[^:\s/\0]+):(?P<id>[^:\s/\0]*):(?P<user>[^:\s/\0]+):"
)
_NOT_IN_A_FIELD = re.compile(r"[:\s/\0]+")
# In bytes. A UPID plus a suffix must fit in a file name.
MAX_LENGTH = 240
_MAX_SUBJECT_LENGTH = 64

_GUEST_VERBS = (
    *("create", "start", "stop", "shutdown", "reboot", "suspend", "resume"),
    *("clone", "snapshot", "delsnapshot", "rollback", "template", "destroy", "restore", "config"),
)
# Valid task types, named after Proxmox VE's worker types. Add new task types here.
WORKER_TYPES = frozenset(
    {
        *(f"{prefix}{verb}" for prefix in ("qm", "vz") for verb in _GUEST_VERBS),
        *("qmigrate", "vzmigrate", "qmmove", "move_volume", "qmreset", "qmpause", "resize"),
        *("vzmount", "vztrim", "vzumount", "vzupdateimage"),
        *("vzdump", "imgcopy", "imgdel", "download", "prunebackups", "verifybackups", "restoretest", "restoreconfig"),
        *("restoredisk", "filerestore", "copybackups", "changepassword"),
        *("hastart", "hastop", "hamigrate", "harelocate"),
        *("vncproxy", "vncshell", "vzconsole", "spiceproxy", "spiceshell"),
        "auth-realm-sync",
        "aplupdate",
        *("ociregistrypull", "rehearse"),
        "replicate",
        *("trashrecover", "trashpurge"),
        *("selftest", "selftestreset"),
        *("srvstart", "srvstop", "srvrestart", "srvreload", "reloadnetworkall", "aptupdate"),
        *(f"acme{verb}" for verb in ("register", "update", "deactivate", "newcert", "renew", "revoke")),
        *("startall", "stopall", "suspendall", "migrateall"),
        *("lvmcreate", "lvmthincreate", "zfscreate", "dircreate"),
        *("lvmremove", "lvmthinremove", "zfsremove", "dirremove", "wipedisk", "diskreplace", "zfsinstall"),
        *(f"ceph{verb}{kind}" for verb in ("create", "destroy") for kind in ("mon", "mgr", "mds", "osd", "pool")),
        *("cephsetup", "cephjoin", "cephreplaceosd", "cephsetpool", "cephsetflags", "cephfscreate", "cephdestroyfs"),
    }
)


@dataclass(frozen=True, slots=True)
class Upid:
    """A parsed UPID. `start_time_s` is a Unix time. `subject` is the `id` field: usually a guest ID, possibly empty."""

    node: NodeName
    pid: int
    pstart: int
    start_time_s: int
    type: str
    subject: str
    user: str

    @classmethod
    def parse(cls, text: str) -> "Upid":
        """Parse a UPID. Raises InvalidInput if it is malformed or unusable as a file name."""
        return _parse(text)

    def __str__(self) -> str:
        numbers = f"{self.pid:08X}:{self.pstart:08X}:{self.start_time_s:08X}"
        return f"UPID:{self.node}:{numbers}:{self.type}:{self.subject}:{self.user}:"


@lru_cache(maxsize=4096)
def _parse(text: str) -> Upid:
    match = _UPID.fullmatch(text) if len(text.encode(errors="replace")) <= MAX_LENGTH else None
    if match is None:
        raise InvalidInput(
            f"invalid task ID {text[:80]!r}", field="upid", remedy="copy the whole UPID, including the final colon"
        )
    return Upid(
        node=NodeName(match["node"]),
        pid=int(match["pid"], 16),
        pstart=int(match["pstart"], 16),
        start_time_s=int(match["start"], 16),
        type=match["type"],
        subject=match["id"],
        user=match["user"],
    )


def worker_type(prefix: str, verb: str) -> str:
    """Build a task type such as `qmstart`. VM migration is the exception: `qmigrate` has one m."""
    return "qmigrate" if (prefix, verb) == ("qm", "migrate") else f"{prefix}{verb}"


def subject_of(text: str) -> str:
    """Convert a volume or file name to a valid `id` field by replacing colons, whitespace and slashes."""
    return _NOT_IN_A_FIELD.sub("-", text).strip("-")[:_MAX_SUBJECT_LENGTH]
