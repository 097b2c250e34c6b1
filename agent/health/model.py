"""What a health problem is, and how the reports of several nodes and moments combine into one list. Pure."""

import re
import zlib
from collections.abc import Iterable, Mapping
from enum import IntEnum, StrEnum

import msgspec
from msgspec.structs import replace

CLUSTER = "cluster"
_TEXT_MAX = 400
_MEASUREMENT = re.compile(r"[0-9.]+ ?(?:%|(?:[kKMGT]i?B|m?s)\b)")


class Severity(IntEnum):
    notice = 0
    warning = 1
    error = 2


class Notify(StrEnum):
    """Which notifications health sends for a problem. Other features send the rest."""

    both = "both"
    end = "end"
    never = "never"


TITLES = {
    "no-quorum": "No quorum",
    "store-down": "Config store not responding",
    "store-slow": "Config store disk slow",
    "store-full": "Config store disk full",
    "store-lagging": "Config store behind",
    "store-lost-entries": "Config store lost changes",
    "clock-offset": "Clock wrong",
    "node-offline": "Node offline",
    "node-maintenance": "Node in maintenance",
    "agent-down": "Agent not reporting",
    "link-down": "Cluster link down",
    "link-mtu": "Cluster link loses large packets",
    "link-blocked": "Cluster link blocks calls",
    "quorum-at-risk": "Quorum at risk",
    "guest-without-config": "Guest runs without its config",
    "backup-failed": "Backup failed",
    "backup-overdue": "Backup overdue",
    "backup-damaged": "Backup damaged",
    "backup-job-failed": "Backup job failed",
    "cannot-fail-over": "Cannot fail over",
    "no-failover-reserve": "No failover reserve",
    "ha-error": "HA has given up",
    "ha-recovering": "Waiting for recovery",
    "ha-disarmed": "HA disarmed",
    "realm-sync-failed": "Realm sync failed",
    "replica-stale": "Replica out of date",
    "pool-over-quota": "Pool over its quota",
    "storage-full": "Storage almost full",
    "storage-unavailable": "Storage unavailable",
    "storage-warning": "Storage warning",
    "disk-failing": "Disk failing",
    "disk-worn": "SSD worn",
    "array-degraded": "Disk array degraded",
    "array-errors": "Disk array has errors",
    "thin-pool-full": "Thin pool almost full",
    "ceph-down": "Ceph not responding",
    "ceph-warning": "Ceph warning",
    "guest-paused": "Guest paused",
    "guest-crashed": "Guest crashed",
    "config-error": "Configuration error",
    "dangling-reference": "Reference to a missing object",
    "firewall-error": "Firewall rule error",
    "firewall-rolled-back": "Firewall change rolled back",
    "firewall-without-guest": "Firewall settings without a guest",
    "network-rolled-back": "Network change rolled back",
    "certificate-expiring": "Certificate expiring",
    "reboot-required": "Reboot required",
    "no-update-source": "No updates for Kvorum",
    "qm-scope": "qm and pct reach other nodes",
    "host-check": "Host check",
    "update-failed": "Cluster update failed",
}


class Finding(msgspec.Struct, frozen=True, omit_defaults=True):
    """A current problem. `kind` may be one that only a newer node knows."""

    kind: str
    # Distinguishes the problems of one kind.
    key: str
    severity: Severity
    # `cluster`, `nodes/NAME`, `guests/VMID` or `storages/ID`.
    object: str
    cause: str
    remedy: str
    # The node that observes the problem. Empty if any node can.
    node: str = ""
    task: str = ""
    # Rises when the problem gets worse without changing its severity.
    level: int = 0
    # Distinguishes the faults that share an ID. Another fault counts as worse. See `fault_of`.
    fault: int = 0
    notify: Notify = Notify.both
    # Unix times at which the problem began, and at which it began or last got worse. See `stamp`.
    since_s: float = 0.0
    raised_s: float = 0.0

    @property
    def id(self) -> str:
        return f"{self.kind}/{self.key}" if self.key else self.kind

    @property
    def rank(self) -> tuple[int, int]:
        return self.severity, self.level


def title_of(kind: str) -> str:
    return TITLES.get(kind) or kind.replace("-", " ").capitalize()


def sentence(text: str) -> str:
    """Return `text` as one line of limited length that starts with a capital and ends with a full stop."""
    text = " ".join(text[: 2 * _TEXT_MAX].encode(errors="replace").decode().split()).rstrip(".")
    text = text[:1].upper() + text[1:]
    return f"{text}." if len(text) < _TEXT_MAX else f"{text[: _TEXT_MAX - 1]}…"


def fault_of(*messages: str) -> int:
    """Return a checksum of messages without their measurements, such as `81%`, which change while a fault lasts."""
    return zlib.crc32(_MEASUREMENT.sub("", "\n".join(sorted(messages))).encode(errors="replace"))


def guest_label(kind: str, vmid: int | str) -> str:
    return f"{'VM' if kind == 'vm' else 'Container'} {vmid}"


def stamp(found: Finding, before: Finding | None, now_s: float) -> Finding:
    """Give a finding its times. They stay those of `before`, the same problem as last known, unless it is worse now."""
    if before is None:
        since_s = min(found.since_s, now_s) or now_s
        return replace(found, since_s=since_s, raised_s=now_s)
    # Nodes may report different faults of a shared object.
    is_worse = found.rank > before.rank or (found.node == before.node and found.fault != before.fault)
    raised_s = max(now_s, before.raised_s + 1) if is_worse else before.raised_s
    return replace(found, since_s=before.since_s, raised_s=raised_s)


def merge(findings: Iterable[Finding]) -> dict[str, Finding]:
    """Return the problems by ID, the most severe and then the newest first. Of several reports, the worst counts."""
    merged: dict[str, Finding] = {}
    for one in findings:
        if (other := merged.setdefault(one.id, one)) is not one:
            worst = max(other, one, key=lambda found: found.rank)
            times = {"since_s": min(one.since_s, other.since_s), "raised_s": max(one.raised_s, other.raised_s)}
            merged[one.id] = replace(worst, **times)
    return dict(sorted(merged.items(), key=lambda item: (-item[1].severity, -item[1].since_s, item[0])))


def changes(before: Mapping[str, Finding], after: Mapping[str, Finding]) -> list[tuple[str, Finding]]:
    """Return each problem that `started`, `changed` or `ended`, with that word."""
    found = [("ended", one) for id_, one in before.items() if id_ not in after]
    return found + [
        ("changed" if id_ in before else "started", one) for id_, one in after.items() if before.get(id_) != one
    ]
