"""What this node has for Ceph: packages, addresses, daemons and logical volumes."""

import asyncio
import json
import os
import re
import shutil
import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from agent.context import AgentContext
from agent.datacenter.disk_storage import require_no_guest
from agent.guests.context import OperationContext
from agent.host.commands import run
from agent.storage.host_disks import HostDisk, find_disk, require_empty
from agent.system import systemd
from kvorum.errors import KvorumError, Refused
from kvorum.node import write_atomically

from . import conf, rules
from .cluster import DATA, LOCAL_CONFIG, TIMEOUT_S, Ceph, write_keyring
from .plan import DiskFacts, HostFacts

TYPES = ("mon", "mgr", "mds", "osd")
_MANAGER_PATH = Path("/etc/ceph/mgr-python")
# At a shutdown, the monitor outlasts the OSDs. Otherwise writes would wait for the other monitors' election, because only
# a quorum can hand the OSDs' placement groups over.
_DROP_INS = {
    "mon": "[Service]\nExecStop=/bin/sleep 10\n",
    "osd": "[Unit]\nAfter=ceph-mon.target\n",
    "mgr": f"[Service]\nEnvironment=PYTHONPATH={_MANAGER_PATH}\n",
}


@dataclass(frozen=True, slots=True)
class Volume:
    """A logical volume. The Ceph fields are empty unless ceph-volume made it."""

    devices: tuple[str, ...]
    # LVM's own fields, as the REST API names them.
    details: dict[str, str | int]
    cluster: str
    osd: str
    osd_uuid: str
    # `block`, `db` or `wal`.
    type: str
    is_encrypted: bool


async def volumes() -> list[Volume]:
    fields = "lv_name,lv_path,lv_size,lv_uuid,vg_name,lv_time,lv_tags,devices"
    command = ["lvs", "--reportformat", "json", "--units", "b", "--nosuffix", "-o", fields]
    if not shutil.which("lvs"):
        return []
    found = []
    (report,) = json.loads((await run(command, timeout_s=TIMEOUT_S)).stdout)["report"]
    # There is a row for each segment.
    for row in report["lv"]:
        # The tags include a key, so they are not kept.
        tags = dict(re.findall(r"ceph\.(\w+)=(?!null)([^,]+)", row.pop("lv_tags")))
        # ceph-volume names a data volume before it tags it.
        named = row["lv_name"].removeprefix("osd-block-") if row["lv_name"].startswith("osd-block-") else ""
        devices = tuple(re.findall(r"(/[^(,]+)\(", row.pop("devices")))
        row |= {"creation_time": row.pop("lv_time"), "lv_size": int(row["lv_size"])}
        owner = (tags.get("cluster_fsid", ""), tags.get("osd_id", ""), tags.get("osd_fsid", named))
        found.append(Volume(devices, row, *owner, tags.get("type", ""), tags.get("encrypted") == "1"))
    return found


def osd_on(device: str, found: Sequence[Volume], osdmap: rules.Json) -> Volume | None:
    """Return the data volume on a disk if it belongs to an OSD of this cluster."""
    known = {one["uuid"] for one in osdmap["osds"]}
    return next((one for one in found if device in one.devices and one.type == "block" and one.osd_uuid in known), None)


def directory(daemon: str) -> Path:
    kind, _, name = daemon.partition(".")
    return DATA / kind / f"ceph-{name}"


def daemons() -> list[str]:
    """Return this node's daemons, such as `osd.3`, in the order in which they should start."""
    return [f"{kind}.{path.name[5:]}" for kind in TYPES for path in sorted(DATA.glob(f"{kind}/ceph-*"))]


def unit(daemon: str) -> str:
    return "ceph-" + daemon.replace(".", "@", 1)


async def systemctl(*arguments: str, is_optional: bool = False) -> None:
    codes = range(256) if is_optional else (0,)
    await run(["systemctl", *arguments], timeout_s=systemd.JOB_TIMEOUT_S, ok_codes=codes)


async def addresses() -> list[str]:
    links = json.loads((await run(["ip", "-json", "address", "show", "up"], timeout_s=TIMEOUT_S)).stdout)
    return [f"{one['local']}/{one['prefixlen']}" for link in links for one in link.get("addr_info", ()) if one]


async def release() -> int:
    """Return the installed major release, or 0."""
    # The `ceph` program is much slower to start.
    found = shutil.which("rbd") and (await run(["rbd", "--version"], timeout_s=TIMEOUT_S)).text
    return rules.release_of(found or "")


def _missing(*programs: str) -> list[str]:
    """Return the packages of those programs that are not installed."""
    packages = {"ceph-volume": "ceph-osd", "crushtool": "ceph-base", "rbd": "ceph-common"}
    return sorted({packages.get(name, name) for name in programs if not shutil.which(name)})


def _has_qemu_driver() -> bool:
    return any(Path("/usr/lib").glob("*/qemu/block-rbd.so"))


def _hostname() -> str:
    return socket.gethostname().partition(".")[0]


async def prepare(ceph: Ceph, kind: str, *, is_first: bool = False) -> None:
    """Check that this node can run a daemon of this type, and install the files that all daemons need."""
    systemd.require_booted(ceph.node, "Ceph daemons")
    if missing := _missing(f"ceph-{kind}", *(["ceph-volume"] if kind == "osd" else [])):
        raise Refused(f"{ceph.node} lacks {' '.join(missing)}", remedy=f"run 'apt install {' '.join(missing)}' there")
    if _hostname() != ceph.node:
        remedy = f"run 'hostnamectl hostname {ceph.node}' there"
        raise Refused(f"Ceph would know {ceph.node} by its host name {_hostname()}", remedy=remedy)
    monitors = {} if is_first else await ceph.ask("mon versions")
    if problem := rules.release_problem(await release(), map(rules.release_of, monitors)):
        raise Refused(f"{ceph.node} cannot run Ceph daemons: {problem}")
    await asyncio.to_thread(ceph.install_config)
    if not is_first and not (path := LOCAL_CONFIG.with_name("ceph.client.crash.keyring")).exists():
        caps = ["mon", "profile crash", "mgr", "profile crash"]
        write_keyring(path, await ceph.raw("auth get-or-create", entity="client.crash", caps=caps))
    # Debian's package leaves this to root, so ceph-crash would post the same first report for ever.
    with suppress(FileNotFoundError):
        shutil.chown(DATA / "crash/posted", "ceph", "ceph")
    if kind == "mgr":
        # A copy keeps working if Kvorum is removed.
        write_atomically(_MANAGER_PATH / "bcrypt.py", Path(__file__).with_name("manager_workarounds.py").read_bytes())
    if kind in _DROP_INS:
        write_atomically(Path(f"/etc/systemd/system/ceph-{kind}@.service.d/kvorum.conf"), _DROP_INS[kind].encode())
        await systemctl("daemon-reload")


async def require_unused(guests: OperationContext, disks: Sequence[HostDisk]) -> None:
    for disk in disks:
        await require_empty(disk)
    await require_no_guest(guests, disks)


async def require_no_osd(ceph: Ceph, name: str) -> None:
    """Raise Refused if a disk, one of its partitions or a volume group holds a volume of one of Ceph's OSDs."""
    pattern = re.escape(name) + ("p[0-9]+" if name[-1:].isdigit() else "[0-9]+")
    own = [
        one
        for one in await volumes()
        if one.cluster == conf.get(ceph.config, "fsid")
        and (name in (one.details["vg_name"], *one.devices) or any(re.fullmatch(pattern, path) for path in one.devices))
    ]
    known = {one["uuid"] for one in (await ceph.ask("osd dump"))["osds"]} if own else set()
    if used := [one.osd for one in own if one.osd_uuid in known]:
        raise Refused(f"{name} belongs to osd.{used[0]}", remedy=f"run 'kvorum ceph osd destroy {used[0]} --cleanup'")


async def facts(context: AgentContext, host: OperationContext, devices: Sequence[str]) -> HostFacts:
    """Return what the plan of a set-up needs to know about this node and the named disks."""
    found = await volumes() if devices else []
    disks = {}
    for name in devices:
        disk = None
        try:
            disk = await find_disk(name)
            await require_unused(host, [disk])
            disks[name] = DiskFacts(disk.path, disk.size_bytes)
        except KvorumError as error:
            path = disk.path if disk else name
            uuids = tuple(one.osd_uuid for one in found if path in one.devices and one.type == "block")
            disks[name] = DiskFacts(path, disk.size_bytes if disk else 0, str(error), uuids)
    missing = _missing("rbd", "ceph-mon", "ceph-mgr", "ceph-osd", "ceph-volume", "crushtool")
    if not context.require_identity().witness and not _has_qemu_driver():
        missing.append("qemu-block-extra")
    present = LOCAL_CONFIG.read_text(errors="replace") if LOCAL_CONFIG.exists() else ""
    return HostFacts(
        hostname=_hostname(),
        has_systemd=systemd.is_booted(),
        missing=tuple(missing),
        release=await release(),
        memory_bytes=os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        address=context.require_identity().address,
        addresses=tuple(await addresses()),
        fsid=conf.get(present, "fsid") or ("unknown" if present.strip() else ""),
        disks=disks,
    )
