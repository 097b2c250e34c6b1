"""The `zfspool` storage driver: zvols for VMs, and datasets with a `refquota` for containers."""

import asyncio
import weakref
from collections.abc import Mapping, Sequence
from pathlib import Path

from agent.host.commands import run
from agent.storage import mounts, permissions
from agent.storage.driver import Clones, Renames, Snapshots, Status, StorageType, VolumeInfo
from agent.storage.environment import local_lock
from agent.storage.naming import ImageFormat, owner_of_name
from agent.storage.sources import BlockSource, DirectorySource
from kvorum.config.sizes import MIB
from kvorum.errors import CommandFailed, Refused, Unreachable

from .pool import BASE_SNAPSHOT, COMMAND_TIMEOUT_S, PoolStorage, own_name, round_up, wait_for_device

# Changes wait for a transaction group, which takes long on a busy pool.
CHANGE_TIMEOUT_S = 600.0
# Proxmox VE's prefix for the snapshots of replication jobs. They are hidden from snapshot lists.
REPLICATION_PREFIX = "__replicate_"
# A clone or received dataset inherits these from its parent, not from its origin.
TREE_OPTIONS = ("-o", "acltype=posixacl", "-o", "xattr=sa")
# Only physical disks have these links. A scan of all of /dev would also find the pools inside guests' zvols.
_IMPORT_FROM = ("-d", "/dev/disk/by-id", "-d", "/dev/disk/by-partuuid")

# The dataset that each running `zfs send` reads. A change that needs its snapshots cancels the task.
senders: "weakref.WeakKeyDictionary[asyncio.Task[None], str]" = weakref.WeakKeyDictionary()


async def zfs(*arguments: str) -> None:
    """Change the dataset in the last argument. Retries while it is busy: udev opens a zvol briefly after each use."""
    for retries_left in reversed(range(10)):
        try:
            await run(["zfs", *arguments], timeout_s=CHANGE_TIMEOUT_S)
            return
        except CommandFailed as error:
            if not retries_left or "is busy" not in error.details.get("stderr", ""):
                raise
        for task, dataset in senders.items():
            if dataset == arguments[-1].partition("@")[0]:
                task.cancel()
        await asyncio.sleep(0.1 * (10 - retries_left))


async def properties(names: str, dataset: str, types: str = "") -> dict[str, dict[str, str]]:
    """Return exact property values of a dataset, or of it and its children of `types`. Unset values are omitted."""
    scope = ["-d", "1", "-t", types] if types else []
    command = ["zfs", "get", "-H", "-p", *scope, "-o", "name,property,value", names, dataset]
    found: dict[str, dict[str, str]] = {}
    for line in (await run(command, timeout_s=COMMAND_TIMEOUT_S)).text.splitlines():
        name, key, value = line.split("\t", 2)
        found.setdefault(name, {}).update({} if value in ("-", "none") else {key: value})
    return found


async def snapshots_of(dataset: str, names: str = "clones") -> dict[str, Mapping[str, str]]:
    """Return the properties of a dataset's snapshots by name, oldest first."""
    found = await properties(f"createtxg,defer_destroy,{names}", dataset, "snapshot")
    ordered = sorted(found, key=lambda one: int(found[one]["createtxg"]))
    return {one.partition("@")[2]: found[one] for one in ordered}


def is_deleted(snapshot: Mapping[str, str]) -> bool:
    """Return whether a snapshot was destroyed and remains only because a clone or transfer needs it."""
    return snapshot.get("defer_destroy") == "on"


async def _wait_for_zvol(link: Path, dataset: str) -> None:
    """Wait until the link leads to this zvol. udev removes links late, and ZFS reuses device numbers immediately."""
    for _ in range(100):
        await wait_for_device(link)
        device = await asyncio.to_thread(link.resolve)
        found = await run(["/lib/udev/zvol_id", device], timeout_s=COMMAND_TIMEOUT_S, ok_codes=range(256))
        if found.text.strip() == dataset:
            return
        await asyncio.sleep(0.1)
    raise Unreachable(f"{link} leads to another volume", remedy="run 'udevadm trigger'")


def _close_parent(volume: Path, pool: str) -> None:
    """Keep local users away from the storage's mount point, unless it holds anything but guest volumes."""
    mount = mounts.containing(volume.parent)
    if (mount.target, mount.source) == (volume.parent, pool) and all(
        owner_of_name(one.name.removeprefix("view_")) for one in volume.parent.iterdir()
    ):
        permissions.reserve_for_containers(volume.parent)


class ZfsStorage(PoolStorage, Snapshots, Clones, Renames):
    @property
    def pool(self) -> str:
        return self.section["pool"]

    def dataset(self, name: str) -> str:
        return f"{self.pool}/{own_name(name)}"

    def is_tree(self, name: str) -> bool:
        return self.parse(name).format == ImageFormat.subvol

    def _view(self, name: str, snapshot: str) -> str:
        """Return the temporary clone through which a snapshot is read."""
        return f"view_{own_name(name)}_{snapshot}" if snapshot else own_name(name)

    async def connect(self) -> None:
        zpool = self.pool.partition("/")[0]
        if await asyncio.to_thread(Path("/proc/spl/kstat/zfs", zpool).exists):
            return
        async with local_lock("zpool import", zpool):
            if (await run(["zpool", "list", zpool], timeout_s=COMMAND_TIMEOUT_S, ok_codes=(0, 1))).returncode:
                await run(["zpool", "import", *_IMPORT_FROM, zpool], timeout_s=CHANGE_TIMEOUT_S)

    async def children(self, names: str) -> dict[str, dict[str, str]]:
        """Return the properties of the storage's datasets by their own name."""
        found = await properties(names, self.pool, "filesystem,volume")
        return {own_name(dataset): values for dataset, values in found.items() if dataset != self.pool}

    async def _exists(self, name: str) -> bool:
        return own_name(name) in await self.children("type")

    async def _volumes(self) -> dict[str, VolumeInfo]:
        found = {}
        for name, values in (await self.children("volsize,refquota,referenced,origin")).items():
            if owner_of_name(name):
                size = int(values.get("volsize") or values.get("refquota") or 0)
                origin, _, snapshot = own_name(values.get("origin", "")).partition("@")
                found[name] = self._info(name, size, int(values["referenced"]), origin * (snapshot == BASE_SNAPSHOT))
        return found

    def locate(self, name: str, *, snapshot: str = "", local: bool = False) -> BlockSource | DirectorySource:
        if self.is_tree(name):
            return DirectorySource(Path(self.section.get("mountpoint", f"/{self.pool}"), self._view(name, snapshot)))
        return BlockSource(Path("/dev/zvol", self.pool, self._view(name, snapshot)))

    async def activate(self, name: str, *, snapshot: str = "", local: bool = False) -> BlockSource | DirectorySource:
        await self.describe(name)
        source, dataset = self.locate(name, snapshot=snapshot), self.dataset(self._view(name, snapshot))
        if snapshot and not await self._exists(dataset):
            options = TREE_OPTIONS if self.is_tree(name) else ()
            await zfs("clone", "-o", "readonly=on", *options, f"{self.dataset(name)}@{snapshot}", dataset)
        if isinstance(source, BlockSource):
            await _wait_for_zvol(source.path, dataset)
            return source
        values = (await properties("mounted,mountpoint,canmount", dataset))[dataset]
        if values["mounted"] != "yes":
            await zfs("mount", dataset)
        if values["canmount"] == "noauto":
            # A former replica. After a crash, ZFS cannot snapshot it until a mount has replayed its intent log.
            await zfs("set", "canmount=on", dataset)
        path = Path(values.get("mountpoint", ""))
        if not mounts.is_mounted(path):
            raise Unreachable(f"dataset {dataset} is not mounted at {path}", remedy="check its mountpoint property")
        if "/" in self.pool:
            await asyncio.to_thread(_close_parent, path, self.pool)
        return DirectorySource(path)

    async def deactivate(self, name: str, *, snapshot: str = "") -> None:
        if snapshot and await self._exists(view := self._view(name, snapshot)):
            await zfs("destroy", self.dataset(view))

    async def create(self, name: str, size_bytes: int) -> None:
        if self.is_tree(name):
            options = [*TREE_OPTIONS, "-o", f"refquota={size_bytes or 'none'}"]
        else:
            options = ["-s"] if self.section.get_bool("sparse") else []
            options += ["-b", self.section["blocksize"]] if "blocksize" in self.section else []
            # A zvol's size must be a multiple of its block size.
            options += ["-V", str(round_up(size_bytes, MIB))]
        await zfs("create", *options, self.dataset(name))

    async def resize(self, name: str, size_bytes: int, *, in_use: bool) -> None:
        key = "refquota" if self.is_tree(name) else "volsize"
        await zfs("set", f"{key}={round_up(size_bytes, MIB)}", self.dataset(name))

    async def rename(self, name: str, new_name: str) -> None:
        # The old guest's replication jobs would no longer remove their snapshots.
        if stale := [one for one in await snapshots_of(self.dataset(name)) if one.startswith(REPLICATION_PREFIX)]:
            await zfs("destroy", "-d", f"{self.dataset(name)}@{','.join(stale)}")
        await zfs("rename", self.dataset(name), self.dataset(new_name))

    async def free(self, name: str) -> None:
        datasets = await self.children("origin")
        for clone, values in datasets.items():
            if values.get("origin", "").startswith(f"{self.dataset(name)}@"):
                # A volume that replication set aside takes over the snapshots that it depends on.
                await zfs("destroy" if clone.startswith("view_") else "promote", self.dataset(clone))
        if own_name(name) in datasets:
            await zfs("destroy", "-r", self.dataset(name))

    async def status(self) -> Status:
        values = (await properties("used,available", self.pool))[self.pool]
        used, free = int(values["used"]), int(values["available"])
        command = ["zpool", "list", "-H", "-o", "health", self.pool.partition("/")[0]]
        health = (await run(command, timeout_s=COMMAND_TIMEOUT_S)).text.strip()
        warning, is_usable = "" if health == "ONLINE" else f"the pool is {health}", health in ("ONLINE", "DEGRADED")
        return Status(used + free, used, free, warning, severity="warning" if is_usable else "error")

    async def create_snapshot(self, name: str, snapshot: str) -> None:
        await zfs("snapshot", f"{self.dataset(name)}@{snapshot}")

    async def delete_snapshot(self, name: str, snapshot: str) -> None:
        if snapshot in await self.list_snapshots(name):
            await self.deactivate(name, snapshot=snapshot)
            await zfs("destroy", "-d", f"{self.dataset(name)}@{snapshot}")

    async def check_rollback(self, name: str, snapshot: str) -> None:
        snapshots = await snapshots_of(self.dataset(name))
        later = list(snapshots)[list(snapshots).index(snapshot) + 1 :]
        if newer := [one for one in later if _is_listed(one, snapshots[one])]:
            raise Refused(
                f"{self.volid(name)}: ZFS can only roll back to the newest snapshot",
                remedy=f"delete {', '.join(newer)} first, or clone the guest from '{snapshot}'",
            )
        if clones := [clone for one in later for clone in snapshots[one].get("clones", "").split(",") if clone]:
            raise Refused(
                f"{self.volid(own_name(clones[0]))} depends on newer data of {self.volid(name)}",
                remedy="remove that volume first",
            )

    async def rollback_snapshot(self, name: str, snapshot: str) -> None:
        # -r destroys the newer replication snapshots, so check that there are no others.
        await self.check_rollback(name, snapshot)
        await zfs("rollback", "-r", f"{self.dataset(name)}@{snapshot}")

    async def list_snapshots(self, name: str) -> Sequence[str]:
        """Return the snapshots, oldest first."""
        if not await self._exists(name):
            return []
        return [one for one, values in (await snapshots_of(self.dataset(name))).items() if _is_listed(one, values)]

    async def make_base(self, name: str) -> None:
        base = self.base_name(name)
        if await self._exists(name):
            await zfs("rename", self.dataset(name), self.dataset(base))
        if BASE_SNAPSHOT not in await self.list_snapshots(base):
            await self.create_snapshot(base, BASE_SNAPSHOT)

    async def clone(self, base: str, name: str) -> None:
        options = []
        if self.is_tree(base):
            quota = (await self.describe(base)).size_bytes or "none"
            options = [*TREE_OPTIONS, "-o", f"refquota={quota}"]
        await zfs("clone", *options, f"{self.dataset(base)}@{BASE_SNAPSHOT}", self.dataset(name))


def _is_listed(snapshot: str, values: Mapping[str, str]) -> bool:
    return not snapshot.startswith(REPLICATION_PREFIX) and not is_deleted(values)


TYPE = StorageType("zfspool", ZfsStorage, container_formats=(ImageFormat.subvol,))
