"""The base of the `lvm` and `lvmthin` drivers: logical volumes in a volume group.

LVM does not coordinate hosts. On a shared group, metadata changes therefore take a cluster lock, and a volume is active
only on the node that uses it.
"""

import contextlib
import json
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from agent.host.commands import run, run_long
from agent.storage.driver import Renames, Status, StorageDriver, VolumeInfo
from agent.storage.naming import owner_of_name
from agent.storage.sources import BlockSource
from kvorum.errors import CommandFailed, Refused
from kvorum.ids import Vmid

from .pool import BULK_TIMEOUT_S, COMMAND_TIMEOUT_S, PoolStorage, own_name, round_up

Row = dict[str, str]
DEVICES = Path("/dev")
_FIELDS = "lv_name,lv_size,lv_attr,lv_tags,pool_lv,data_percent,metadata_percent"


async def lvm(*command: str) -> bytes:
    """Run an LVM command. Its errors span several lines, all of which are reported."""
    try:
        return (await run(command, timeout_s=COMMAND_TIMEOUT_S)).stdout
    except CommandFailed as error:
        if detail := " ".join(error.details.get("stderr", "").split()):
            raise CommandFailed(f"{command[0]}: {detail}", details=error.details) from error
        raise


async def report(kind: str, fields: str, *selection: str) -> list[Row]:
    """Return the rows of `lvs`, `vgs` or `pvs` (`kind` lv, vg or pv), with sizes in bytes."""
    # Without this setting, recent versions put their errors into the JSON.
    form = "--reportformat", "json", "--config", "log/report_command_log=0"
    output = await lvm(f"{kind}s", *form, "--units", "b", "--nosuffix", "-o", fields, *selection)
    return list(json.loads(output)["report"][0][kind])


def is_active(row: Row) -> bool:
    return row["lv_attr"][4] == "a"


def is_open(row: Row) -> bool:
    return row["lv_attr"][5] == "o"


def used_bytes(row: Row) -> int:
    """Return the allocated size. LVM does not report it for an inactive thin volume, which counts as full."""
    return int(int(row["lv_size"]) * float(row["data_percent"] or 100) / 100)


def snapshot_volume(name: str, snapshot: str) -> str:
    return f"snap_{own_name(name)}_{snapshot}" if snapshot else own_name(name)


class LvmStorage(PoolStorage, Renames):
    # The iSCSI storage that provides the physical volume.
    _base: StorageDriver | None = None

    def link(self, drivers: Mapping[str, StorageDriver]) -> None:
        base = drivers.get(self.section.get("base", "").partition(":")[0])
        self._base = None if isinstance(base, LvmStorage) else base

    async def connect(self) -> None:
        if self._base is not None:
            await self._base.connect()

    @property
    def _group(self) -> str:
        return self.section["vgname"]

    def _lv(self, name: str, snapshot: str = "") -> str:
        return f"{self._group}/{snapshot_volume(name, snapshot)}"

    def _holds(self, row: Row) -> bool:
        is_tagged = "pve-vm-" in row["lv_tags"] or not self.section.get_bool("tagged_only")
        return not row["pool_lv"] and is_tagged

    async def _rows(self) -> dict[str, Row]:
        return {row["lv_name"]: row for row in await report("lv", _FIELDS, self._group) if self._holds(row)}

    async def _change(self, *command: str) -> None:
        is_shared = self.options.is_shared
        async with self.environment.cluster_lock(f"lvm-{self._group}") if is_shared else contextlib.nullcontext():
            await lvm(*command)

    async def _volumes(self) -> dict[str, VolumeInfo]:
        rows = await self._rows()
        return {
            name: self._info(name, int(row["lv_size"]), used_bytes(row))
            for name, row in rows.items()
            if owner_of_name(name)
        }

    async def taken_names(self, vmid: Vmid) -> Collection[str]:
        # Other storages may use the same volume group.
        names = {row["lv_name"] for row in await report("lv", "lv_name", self._group)}
        return [owner for name in names if owner_of_name(owner := self._owner(name, names)) == vmid]

    def _owner(self, volume: str, others: Collection[str]) -> str:
        """Return the name of the guest volume that a logical volume is a part of."""
        return volume

    def locate(self, name: str, *, snapshot: str = "", local: bool = False) -> BlockSource:
        return BlockSource(DEVICES / self._lv(name, snapshot))

    async def activate(self, name: str, *, snapshot: str = "", local: bool = False) -> BlockSource:
        row = (await self._rows()).get(snapshot_volume(name, snapshot))
        if row is None:
            raise self.missing(name)
        await self._activate(row)
        return self.locate(name, snapshot=snapshot)

    async def _activate(self, row: Row) -> None:
        if not is_active(row):
            await lvm("lvchange", "-ay", "-K", self._lv(row["lv_name"]))
        elif self.options.is_shared and not is_open(row):
            # Another node may have resized or replaced the volume since it was activated here.
            await lvm("lvchange", "--refresh", self._lv(row["lv_name"]))

    async def deactivate(self, name: str, *, snapshot: str = "") -> None:
        if (self.options.is_shared or snapshot) and (row := (await self._rows()).get(snapshot_volume(name, snapshot))):
            await self._deactivate(row)

    async def _deactivate(self, row: Row) -> None:
        if is_active(row) and not is_open(row):
            await lvm("lvchange", "-an", self._lv(row["lv_name"]))

    async def idle_volumes(self) -> Sequence[str]:
        rows = await self._rows()
        return [name for name, row in rows.items() if owner_of_name(name) and is_active(row) and not is_open(row)]

    async def create(self, name: str, size_bytes: int) -> None:
        options = [
            "--yes",
            "--wipesignatures",
            "y",
            "--setautoactivation",
            "n",
            "--addtag",
            f"pve-vm-{owner_of_name(name)}",
        ]
        await self._change("lvcreate", *options, "-L", f"{round_up(size_bytes, 512)}b", "-n", name, self._group)
        await self.deactivate(name)

    async def resize(self, name: str, size_bytes: int, *, in_use: bool) -> None:
        await self._change("lvextend", "-L", f"{round_up(size_bytes, 512)}b", self._lv(name))

    async def rename(self, name: str, new_name: str) -> None:
        await self._change("lvrename", self._group, own_name(name), own_name(new_name))
        old, new = (f"pve-vm-{owner_of_name(one)}" for one in (name, new_name))
        await self._change("lvchange", "--deltag", old, "--addtag", new, self._lv(new_name))

    async def free(self, name: str) -> None:
        rows = await self._rows()
        if own_name(name) not in rows:
            return
        if self.section.get_bool("saferemove"):
            if is_open(rows[own_name(name)]):
                raise Refused(f"{self.volid(name)} is in use", remedy="stop its guest first")
            await self._activate(rows[own_name(name)])
            # It must end with the agent, or it could zero extents that another node has reused. Steps let it be killed.
            zero = ["blkdiscard", "--force", "--zeroout", "--step=32M"]
            await run_long([*zero, self.locate(name).path], stall_s=BULK_TIMEOUT_S)
        await self._change("lvremove", "-f", self._lv(name))

    async def status(self) -> Status:
        (row,) = await report("vg", "vg_size,vg_free", self._group)
        total, free = int(row["vg_size"]), int(row["vg_free"])
        return Status(total, total - free, free)
