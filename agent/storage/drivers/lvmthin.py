"""The `lvmthin` storage driver. Snapshots and clones are thin volumes that do not depend on their origin."""

from collections.abc import Sequence

from agent.storage.driver import Clones, Snapshots, Status, StorageType
from agent.storage.naming import ImageFormat, flat_name
from kvorum.errors import Unreachable
from kvorum.ids import Vmid

from .lvm import LvmStorage, Row, is_active, lvm, report, snapshot_volume, used_bytes
from .pool import own_name, round_up

WARNING_PERCENT = 80
ERROR_PERCENT = 95


class ThinStorage(LvmStorage, Snapshots, Clones):
    @property
    def _pool(self) -> str:
        return f"{self._group}/{self.section['thinpool']}"

    def _holds(self, row: Row) -> bool:
        return row["pool_lv"] == self.section["thinpool"]

    async def create(self, name: str, size_bytes: int) -> None:
        size = f"{round_up(size_bytes, 512)}b"
        await lvm("lvcreate", "-V", size, "-n", name, "--thinpool", self._pool)

    async def is_zeroed(self) -> bool:
        # Without zeroing, the first write to a chunk exposes old data in the rest of it.
        (row,) = await report("lv", "lv_attr", self._pool)
        return row["lv_attr"][7] == "z"

    async def free(self, name: str) -> None:
        own, rows = own_name(name), await self._rows()
        # The volume goes first: if it is open, its snapshots are kept.
        if own in rows:
            await lvm("lvremove", "-f", self._lv(own))
        if rest := [one for one in rows if one.startswith(f"snap_{own}_") or one == f"rollback_{own}"]:
            await lvm("lvremove", "-f", *map(self._lv, rest))

    async def status(self) -> Status:
        fields = "lv_size,lv_attr,data_percent,metadata_percent"
        (row,) = await report("lv", fields, self._pool)
        if not row["lv_attr"].startswith("t"):
            raise Unreachable(f"storage {self.options.id}: {self._pool} is not a thin pool", remedy="check 'thinpool'")
        if not is_active(row):
            await lvm("lvchange", "-ay", self._pool)
            (row,) = await report("lv", fields, self._pool)
        percent, part = max((float(row[f"{part}_percent"] or 0), part) for part in ("data", "metadata"))
        warning = f"thin pool {part} is {percent:.0f}% full; writes fail at 100%" if percent >= WARNING_PERCENT else ""
        total, used = int(row["lv_size"]), used_bytes(row)
        is_short, is_critical = (float(row["metadata_percent"] or 0) >= at for at in (WARNING_PERCENT, ERROR_PERCENT))
        return Status(total, used, total - used, warning, is_short, "error" if is_critical else "warning")

    async def create_snapshot(self, name: str, snapshot: str) -> None:
        await lvm("lvcreate", "-s", "-pr", "-n", snapshot_volume(name, snapshot), self._lv(name))

    async def delete_snapshot(self, name: str, snapshot: str) -> None:
        if snapshot in await self.list_snapshots(name):
            await lvm("lvremove", "-f", self._lv(name, snapshot))

    async def rollback_snapshot(self, name: str, snapshot: str) -> None:
        own, rows = own_name(name), await self._rows()
        fresh = f"rollback_{own}"
        if fresh in rows:
            await lvm("lvremove", "-f", self._lv(fresh))
        await self.clone(snapshot_volume(name, snapshot), fresh)
        if own in rows:
            await lvm("lvremove", "-f", self._lv(own))
        await lvm("lvrename", self._group, fresh, own)

    async def list_snapshots(self, name: str) -> Sequence[str]:
        prefix = f"snap_{own_name(name)}_"
        return [one.removeprefix(prefix) for one in await self._rows() if one.startswith(prefix)]

    async def rename_snapshots(self, name: str, new_name: str) -> None:
        for snapshot in await self.list_snapshots(name):
            await lvm("lvrename", self._group, snapshot_volume(name, snapshot), snapshot_volume(new_name, snapshot))

    async def make_base(self, name: str) -> None:
        own, base, rows = own_name(name), own_name(self.base_name(name)), await self._rows()
        if own in rows:
            await lvm("lvrename", self._group, own, base)
        if (rows.get(own) or rows[base])["lv_attr"][1] == "w":
            await lvm("lvchange", "-pr", "-ky", self._lv(base))

    def clone_name(self, base: str, vmid: Vmid, label: str) -> str:
        return flat_name(vmid, label, ImageFormat.raw)

    async def clone(self, base: str, name: str) -> None:
        await lvm("lvcreate", "-s", "-prw", "-kn", "-n", name, self._lv(base))


TYPE = StorageType("lvmthin", ThinStorage)
