"""Validation of requests, and conclusions from Ceph's state. Pure."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from kvorum.errors import InvalidInput

Json = Mapping[str, Any]

OLDEST_RELEASE = 16
# Ceph warns when an OSD is this full.
NEARLY_FULL = 0.85
_NAME = r"[A-Za-z0-9][\w.-]{0,99}"
_COUNT = (r"[0-9]{1,5}", "a whole number")
# The pattern of each kind of value, and its description.
_FORMS = {
    "name": (rf"\.?{_NAME}", "letters, digits, '_', '.' and '-'"),
    "id": (r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?", "letters, digits and '-'"),
    "type": ("mon|mgr|mds", "mon, mgr or mds"),
    "service": (rf"|ceph(\.target)?|(mon|mgr|mds|osd)(\.{_NAME})?", "a type such as osd, or a daemon such as osd.3"),
    "device_class": (f"({_NAME})?", "a word such as ssd"),
    "code": ("[A-Z][A-Z0-9_]{1,99}", "a code such as OSD_DOWN"),
    "osdid": ("[0-9]{1,9}", "an OSD's number"),
    "start": ("[0-9]{1,9}", "a whole number"),
    "limit": ("[0-9]{1,9}", "a whole number"),
}
# Setting `size` resets `min_size`, so the order matters.
POOL_OPTIONS = {
    "size": ("[1-7]", "1 to 7"),
    "min_size": ("[1-7]", "1 to 7"),
    "crush_rule": (_NAME, "the name of a rule"),
    "pg_autoscale_mode": ("on|off|warn", "on, off or warn"),
    "pg_num": _COUNT,
    "pg_num_min": _COUNT,
    "target_size": (r"[0-9]{1,19}(\.[0-9]{1,9})?[KMGT]?", "a size such as 500G"),
    "target_size_ratio": (r"[0-9]{1,9}(\.[0-9]{1,20})?", "a number"),
    "application": ("rbd|cephfs|rgw", "rbd, cephfs or rgw"),
}


def checked(field: str, value: str, choices: Collection[str] = ()) -> str:
    """Return the value if it is one of `choices`, or else has the field's form. Raises InvalidInput."""
    pattern, wanted = ("|".join(choices), ", ".join(choices)) if choices else (_FORMS | POOL_OPTIONS)[field]
    if not re.fullmatch(pattern, value, re.ASCII):
        raise InvalidInput(f"invalid {field} {value[:80]!r}", field=field, remedy=f"use {wanted}")
    return value


def check_copies(size: int, min_size: int, *, allows_one: bool) -> None:
    checked("size", str(size))
    if min_size > size:
        raise InvalidInput(f"min_size {min_size} is above size {size}", field="min_size", remedy="lower it")
    if min_size == 1 and not allows_one:
        raise InvalidInput(
            "with min_size 1, one disk failure can lose confirmed writes",
            field="min_size",
            remedy="use at least 2, or accept that with --allow-min-size-one (for pools, also with "
            "mon_allow_pool_size_one = true in ceph.conf)",
        )


def pool_settings(options: Mapping[str, str], present: Json, *, allows_one: bool) -> dict[str, str]:
    """Return Ceph's names and values for the options that differ from a pool's `present` settings, in order."""
    wanted = {checked("option", key, POOL_OPTIONS): checked(key, value) for key, value in options.items()}
    changed = {key: value for key, value in wanted.items() if value != str(present.get(key))}
    if "size" in changed or "min_size" in changed:
        size = int(wanted.get("size") or present["size"])
        min_size = int(wanted.get("min_size", min(size, present["min_size"])))
        check_copies(size, min_size, allows_one=allows_one)
        changed["min_size"] = str(min_size)
    found = {key: changed[key] for key in POOL_OPTIONS if key in changed}
    if text := found.pop("target_size", ""):
        found["target_size_bytes"] = str(int(float(text.rstrip("KMGT")) * 1024 ** ("KMGT".find(text[-1]) + 1)))
    return found


def release_of(version: str) -> int:
    """Return the major number in `ceph version 18.2.7 (...)`, or 0."""
    return int(match[1]) if (match := re.search(r"version v?([0-9]+)\.", version)) else 0


def release_problem(own: int, monitors: Iterable[int], *, is_client: bool = False) -> str:
    """Return why a node with Ceph release `own` cannot take part in a cluster whose monitors have these releases."""
    newest = max(monitors, default=own)
    if min(own, newest) < OLDEST_RELEASE:
        return f"Ceph {min(own, newest)} is too old; upgrade it to {OLDEST_RELEASE} or later"
    # Ceph mixes releases only during an upgrade, in which the monitors go first and there is no way back.
    if abs(own - newest) > (2 if is_client else 0):
        return f"it has Ceph {own}, but the monitors have Ceph {newest}; install Ceph {newest} on it"
    return ""


def _groups(status: Json, *, without: Collection[str]) -> int:
    """Count the placement groups that are stale or lack one of these states."""
    found = [(set(one["state_name"].split("+")), one["count"]) for one in status["pgmap"].get("pgs_by_state", ())]
    return sum(count for states, count in found if "stale" in states or not states >= set(without))


def recovery_problem(status: Json, *, is_data_only: bool = False) -> str:
    """Return what Ceph has yet to recover from, or "". Flags and other warnings do not count."""
    checks = status["health"]["checks"]
    codes = ("OSD_DOWN", "MGR_DOWN") if is_data_only else ("MON_DOWN", "OSD_DOWN", "MGR_DOWN")
    found = [checks[code]["summary"]["message"] for code in codes if code in checks]
    if count := _groups(status, without=("active", "clean")):
        objects = status["pgmap"].get("degraded_objects", 0) + status["pgmap"].get("misplaced_objects", 0)
        found.append(f"{count} placement groups are not clean ({objects} objects to copy)")
    return "; ".join(found)


def have_taken_over(groups: Iterable[Json], osd: int) -> bool:
    """Return whether the placement groups of `pg dump` have settled since this OSD stopped."""
    return not any(osd in one["acting"] or re.search("peering|activating", one["state"]) for one in groups)


def loss_problem(status: Json, osdmap: Json, groups: Iterable[Json]) -> str:
    """Return why an OSD that is down may hold the only copy of some data, or "".

    `groups` are from `pg dump`, because their states in `status` are seconds older.
    """
    if single := [pool["pool_name"] for pool in osdmap["pools"] if pool["size"] == 1]:
        return f"pool {single[0]} has only one copy"
    if count := status["pgmap"].get("unfound_objects"):
        return f"{count} objects are on no running OSD"
    if not status["mgrmap"]["available"]:
        return "no manager reports the state of the data"
    count = sum("stale" in one["state"] or "active" not in one["state"].split("+") for one in groups)
    return f"{count} placement groups are not active" if count else ""


def usable_bytes(domains: Sequence[int], copies: int) -> int:
    """Return how much data fits, below the warning level, if each copy needs another one of these hosts or disks."""
    ordered = sorted(domains, reverse=True)
    return int(NEARLY_FULL * min(sum(ordered[skipped:]) / (copies - skipped) for skipped in range(copies)))


def osds_by_host(tree: Json) -> dict[str, list[int]]:
    return {one["name"]: sorted(one.get("children", ())) for one in tree["nodes"] if one["type"] == "host"}


def capacity_note(usage: Json, osdmap: Json, lost: Collection[str]) -> str:
    """Return whether Ceph could restore all copies without these hosts. `usage` is the output of `osd df tree`."""
    sizes = {one["id"]: one["kb"] * 1024 for one in usage["nodes"] if one["type"] == "osd" and one["reweight"]}
    hosts = [sum(sizes.get(osd, 0) for osd in osds) for name, osds in osds_by_host(usage).items() if name not in lost]
    left = [size for size in hosts if size]
    copies = max((pool["size"] for pool in osdmap["pools"]), default=1)
    if len(left) < copies:
        return f"Ceph cannot restore all {copies} copies on the {len(left)} remaining host(s)"
    needed = usage["summary"]["total_kb_used"] * 1024 / copies
    if not (room := usable_bytes(left, copies)) or needed > room:
        return "Ceph's data does not fit on the remaining hosts: add disks"
    return f"Ceph restores all copies on the remaining hosts, in {needed / room:.0%} of their usable space"


# By the start of a health check's code. The first match counts.
_REMEDIES = {
    "MON_CLOCK": "Synchronise the nodes' clocks, for example with chrony",
    "MON_DISK": "Free up space in /var/lib/ceph on that monitor's node",
    "MON_DOWN MGR_DOWN MDS_ALL_DOWN FS_": "Start the node, or run 'kvorum ceph start --node NODE'",
    "MDS_INSUFFICIENT": "Add a metadata server with 'kvorum ceph mds create --node NODE'",
    "OSD_DOWN OSD_HOST_DOWN": "Start the node or the OSD. If its disk has failed, run 'kvorum ceph osd replace'",
    "OSDMAP_FLAGS": "Clear the flag with 'kvorum ceph flags FLAG=0' once the work is done",
    "OSD_FLAGS": "Kvorum clears its own noout after the maintenance or reboot. Clear others with 'ceph osd unset-group'",
    "OSD_FULL OSD_NEARFULL OSD_BACKFILLFULL POOL_FULL POOL_NEAR POOL_BACKFILL PG_BACKFILL_FULL PG_RECOVERY_FULL": (
        "Add disks with 'kvorum ceph osd create', or delete data. Writes stop when one OSD is full"
    ),
    "PG_AVAILABILITY OBJECT_UNFOUND": "Guests wait for this data. Start the OSDs that are down, and destroy none",
    "PG_DEGRADED TOO_FEW_OSDS": "Ceph restores the copies if enough hosts have OSDs. Start or replace those that are down",
    "PG_DAMAGED OSD_SCRUB_ERRORS": "Check the disks' SMART health, then run 'ceph pg repair' for each damaged group",
    "POOL_TOO_ TOO_MANY_PGS TOO_FEW_PGS": "Run 'kvorum ceph pool set POOL pg_autoscale_mode=on'",
    "POOL_NO_REDUNDANCY": "Run 'kvorum ceph pool set POOL size=3 min_size=2'",
    "SLOW_OPS OSD_SLOW BLUESTORE_SLOW": "Check the network and the disks of the daemons in 'ceph health detail'",
    "DEVICE_HEALTH": "Replace the disk with 'kvorum ceph osd replace'",
    "RECENT_": "Read the reports with 'ceph crash ls-new', then run 'ceph crash archive-all'",
}


def remedy_for(code: str) -> str:
    found = (remedy for starts, remedy in _REMEDIES.items() if code.startswith(tuple(starts.split())))
    return next(found, f"Run 'ceph health detail', and look up {code} under Health checks in Ceph's manual")
