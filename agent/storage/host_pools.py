"""Listing of a node's volume groups, thin pools, ZFS pools and mounted directories."""

import asyncio
import configparser
import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from agent.host.commands import run
from kvorum.errors import InvalidInput

from .drivers.lvm import report

TIMEOUT_S = 20.0
UNITS = Path("/etc/systemd/system")


@dataclass(frozen=True, slots=True)
class PoolDevice:
    path: str
    size_bytes: int = 0
    used_bytes: int = 0


@dataclass(frozen=True, slots=True)
class HostPool:
    """A pool. The fields are described in node_storage.proto."""

    type: str
    name: str
    size_bytes: int = 0
    used_bytes: int = 0
    devices: Sequence[PoolDevice] = ()
    volume_group: str = ""
    metadata_size_bytes: int = 0
    metadata_used_bytes: int = 0
    health: str = ""
    fragmentation_percent: int = 0
    dedup_ratio: float = 0.0
    filesystem: str = ""
    mount_options: str = ""
    unit_file: str = ""


async def list_pools(type_: str) -> list[HostPool]:
    """Return the pools of one type, or of all if `type_` is empty. A node without a type's tools has none of it."""
    sources = {
        "lvm": ("pvs", _volume_groups),
        "lvmthin": ("lvs", _thin_pools),
        "zfs": ("zpool", _zfs_pools),
        "directory": ("mount", lambda: asyncio.to_thread(_directories)),
    }
    if type_ and type_ not in sources:
        raise InvalidInput(f"invalid pool type {type_[:40]!r}", field="type", remedy=f"use {', '.join(sources)}")
    wanted = [read for name, (tool, read) in sources.items() if type_ in ("", name) and shutil.which(tool)]
    return [pool for read in wanted for pool in await read()]


async def _volume_groups() -> list[HostPool]:
    # A disk from another host may bring a second group with the same name.
    groups: dict[tuple[str, str], list[PoolDevice]] = {}
    for row in await report("pv", "vg_name,vg_uuid,pv_name,pv_size,pv_used"):
        if row["vg_name"]:
            device = PoolDevice(row["pv_name"], int(row["pv_size"]), int(row["pv_used"]))
            groups.setdefault((row["vg_name"], row["vg_uuid"]), []).append(device)
    return [
        HostPool("lvm", name, sum(one.size_bytes for one in pvs), sum(one.used_bytes for one in pvs), pvs)
        for (name, _), pvs in sorted(groups.items())
    ]


async def _thin_pools() -> list[HostPool]:
    def share(size: str, percent: str) -> int:
        return int(int(size) * float(percent or 0) / 100)

    fields = "lv_name,vg_name,lv_size,data_percent,lv_metadata_size,metadata_percent"
    return [
        HostPool(
            "lvmthin",
            row["lv_name"],
            int(row["lv_size"]),
            share(row["lv_size"], row["data_percent"]),
            volume_group=row["vg_name"],
            metadata_size_bytes=int(row["lv_metadata_size"]),
            metadata_used_bytes=share(row["lv_metadata_size"], row["metadata_percent"]),
        )
        for row in await report("lv", fields, "--select", "segtype=thin-pool")
    ]


async def _zfs_pools() -> list[HostPool]:
    if not await asyncio.to_thread(Path("/sys/module/zfs").exists):
        return []
    output = await run(["zpool", "list", "-Hp", "-o", "name,health,size,alloc,frag,dedup"], timeout_s=TIMEOUT_S)
    pools = []
    for line in output.text.splitlines():
        name, health, *figures = line.split("\t")
        # A faulted pool has "-" for its figures.
        size, used, fragmentation, dedup = (figure.strip("-x%") or "0" for figure in figures)
        pools.append(
            HostPool(
                "zfs",
                name,
                int(size),
                int(used),
                health=health,
                fragmentation_percent=int(fragmentation),
                dedup_ratio=float(dedup),
            )
        )
    return pools


def _directories() -> list[HostPool]:
    pools = []
    for path in sorted(UNITS.glob("mnt-pve-*.mount")):
        unit = configparser.ConfigParser(interpolation=None, strict=False, allow_no_value=True)
        try:
            unit.read(path)
            mount = unit["Mount"]
        except (configparser.Error, KeyError, UnicodeDecodeError):
            continue  # masked, or not a unit that systemd can load
        pools.append(
            HostPool(
                "directory",
                mount.get("Where", ""),
                devices=[PoolDevice(mount.get("What", ""))],
                filesystem=mount.get("Type", "auto"),
                mount_options=mount.get("Options", "defaults"),
                unit_file=str(path),
            )
        )
    return pools
