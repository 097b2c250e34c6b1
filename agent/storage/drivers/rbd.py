"""The `rbd` storage driver. VMs use QEMU's Ceph client; containers, and VMs with `krbd`, use the kernel's."""

import asyncio
import json
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

from agent.host.commands import run
from agent.storage.ceph import CephClient, split_address
from agent.storage.driver import Clones, Renames, Snapshots, Status, StorageDriver, StorageType, VolumeInfo
from agent.storage.naming import owner_of_name
from agent.storage.sources import BlockSource, NetworkSource, Source
from kvorum._internal.ceph import NOT_RESPONDING
from kvorum.config.options.storage import setting
from kvorum.errors import CommandFailed, Refused, Timeout, Unreachable
from kvorum.ids import Vmid

from .pool import BASE_SNAPSHOT, BULK_TIMEOUT_S, COMMAND_TIMEOUT_S, PoolStorage, own_name, round_up

log = logging.getLogger(__name__)

BLOCKLIST_S = 7 * 24 * 3600
# Ceph drops the watch of a killed client after 30 s by default.
WATCH_EXPIRY_S = 45.0
_EBUSY = 16


class RbdStorage(PoolStorage, Snapshots, Clones, Renames):
    rejects_duplicate_snapshots = True
    _fsid = ""

    @cached_property
    def _client(self) -> CephClient:
        return CephClient(self.section, self.environment)

    @property
    def _pool(self) -> str:
        return setting(self.section, "pool")

    def _image(self, name: str, snapshot: str = "") -> str:
        return f"{self._pool}/{own_name(name)}" + (f"@{snapshot}" if snapshot else "")

    async def connect(self) -> None:
        await self._client.prepare()

    async def disconnect(self) -> None:
        self._client.remove_files()

    async def _run(self, program: str, *arguments: str, timeout_s: float = COMMAND_TIMEOUT_S) -> str:
        return (await run([program, *self._client.arguments, *arguments], timeout_s=timeout_s)).text.strip()

    async def _query(self, *arguments: str) -> Any:
        """Return the JSON output of an rbd command, or None if the image does not exist."""
        try:
            return json.loads(await self._run("rbd", *arguments, "--format", "json"))
        except CommandFailed as error:
            if "error opening image" in error.message and "(2) No such file" in error.message:
                return None
            raise

    async def _volumes(self) -> dict[str, VolumeInfo]:
        # Exit status 2 with output means that an image was deleted during the listing.
        command = ["rbd", *self._client.arguments, "ls", "--long", "--format", "json", self._pool]
        output = (await run(command, timeout_s=COMMAND_TIMEOUT_S, ok_codes=(0, 2))).text.strip()
        if not output:
            raise self._no_pool(self._pool)
        rows = [row for row in json.loads(output) if "snapshot" not in row and owner_of_name(row["image"])]
        return {row["image"]: self._described(row["image"], row) for row in rows}

    def _described(self, name: str, row: Any) -> VolumeInfo:
        # Actual usage would cost a scan of each image.
        return self._info(name, row["size"], row["size"], row.get("parent", {}).get("image", ""))

    async def taken_names(self, vmid: Vmid) -> Collection[str]:
        return [name for name in await self._query("ls", self._pool) if owner_of_name(name) == vmid]

    async def describe(self, name: str) -> VolumeInfo:
        try:
            row = await self._query("info", self._image(name))
        except (CommandFailed, Timeout) as error:
            # rbd gives up on monitors without a quorum, but waits for data that is unavailable.
            if isinstance(error, CommandFailed) and "timed out" not in error.details.get("stderr", ""):
                raise
            remedy = "check that Ceph's monitors and OSDs run, and that this node reaches them"
            raise Unreachable(f"{NOT_RESPONDING} for storage {self.options.id}", remedy=remedy) from error
        if row is None:
            raise self.missing(name)
        return self._described(own_name(name), row)

    def locate(self, name: str, *, snapshot: str = "", local: bool = False) -> Source:
        if local or self.section.get_bool("krbd"):
            return BlockSource(Path("/dev/rbd", self._image(name, snapshot)))
        client = self._client
        hosts = tuple(map(split_address, client.monitors))
        return NetworkSource(
            "rbd", self._image(name), hosts, snapshot, client.user, client.config_file, client.key_file
        )

    async def activate(self, name: str, *, snapshot: str = "", local: bool = False) -> Source:
        source = await super().activate(name, snapshot=snapshot, local=local)
        if isinstance(source, NetworkSource):
            return source
        device = (await self._mapped()).get((own_name(name), snapshot))
        # With `noshare`, blocklisting this image's client does not affect the node's other images.
        path = Path(device or await self._run("rbd", "map", "-o", "noshare", self._image(name, snapshot)))
        # udev's link is the same on every node, but does not distinguish clusters with equal pool names.
        return source if await asyncio.to_thread(source.path.resolve) == path else BlockSource(path)

    async def _cluster_id(self) -> str:
        if not self._fsid:
            await self.connect()
            self._fsid = await self._run("ceph", "fsid")
        return self._fsid

    async def has_same_data(self, other: StorageDriver) -> bool:
        return not isinstance(other, RbdStorage) or await self._cluster_id() == await other._cluster_id()

    async def _mapped(self) -> dict[tuple[str, str], str]:
        """Return this pool's kernel devices by image and snapshot."""
        rows = [row for row in await asyncio.to_thread(_kernel_devices) if row["pool"] == self._pool]
        fsid = await self._cluster_id() if rows else ""
        return {
            (row["name"], row["current_snap"].removeprefix("-")): row["device"]
            for row in rows
            if row["cluster_fsid"] == fsid
        }

    async def deactivate(self, name: str, *, snapshot: str = "") -> None:
        if device := (await self._mapped()).get((own_name(name), snapshot)):
            await run(
                ["rbd", *self._client.arguments, "unmap", device], timeout_s=COMMAND_TIMEOUT_S, ok_codes=(0, _EBUSY)
            )

    async def idle_volumes(self) -> Sequence[str]:
        # The kernel does not say which devices are open, but refuses to unmap those.
        return [name for name, snapshot in await self._mapped() if owner_of_name(name) and not snapshot]

    async def take_over(self, name: str, confirm: Callable[[], Awaitable[None]]) -> None:
        """Blocklist the image's remaining clients, so that a failed node's delayed writes are rejected."""
        await self.deactivate(name)
        image = self._image(name)
        status, locks = await asyncio.gather(self._query("status", image), self._query("lock", "ls", image))
        if status is None or (own_name(name), "") in await self._mapped():
            return
        if addresses := {row["address"] for row in (*status["watchers"], *locks)}:
            # Confirm after listing: a client seen before that moment cannot belong to a later owner.
            await confirm()
        for address in sorted(addresses):
            log.warning("%s: blocklisting the previous client %s", self.volid(name), address)
            await self._run("ceph", "osd", "blocklist", "add", address, str(BLOCKLIST_S))

    @property
    def _data_pool(self) -> Sequence[str]:
        return ["--data-pool", self.section["data-pool"]] if "data-pool" in self.section else []

    async def create(self, name: str, size_bytes: int) -> None:
        await self._run("rbd", "create", *self._data_pool, "--size", f"{round_up(size_bytes, 512)}B", self._image(name))

    async def resize(self, name: str, size_bytes: int, *, in_use: bool) -> None:
        await self._run("rbd", "resize", "--no-progress", "--size", f"{round_up(size_bytes, 512)}B", self._image(name))

    async def rename(self, name: str, new_name: str) -> None:
        await self._run("rbd", "rename", self._image(name), self._image(new_name))

    async def free(self, name: str) -> None:
        snapshots = await self._query("snap", "ls", self._image(name))
        if snapshots is None:
            return
        await self.deactivate(name)
        await self._wait_until_closed(name)
        for row in snapshots:
            await self._remove_snapshot(name, row)
        await self._run("rbd", "rm", "--no-progress", self._image(name), timeout_s=BULK_TIMEOUT_S)

    async def _wait_until_closed(self, name: str) -> None:
        """Wait until the image has no client, such as the killed qemu-img of a cancelled copy. Raises Refused."""
        deadline = time.monotonic() + WATCH_EXPIRY_S
        while (status := await self._query("status", self._image(name))) and status["watchers"]:
            if time.monotonic() > deadline:
                raise Refused(
                    f"{self.volid(name)} is in use by {status['watchers'][0]['address']}", remedy="stop that client"
                )
            await asyncio.sleep(2)

    async def status(self) -> Status:
        report = json.loads(await self._run("ceph", "df", "detail", "--format", "json"))
        pools = {pool["name"]: pool["stats"] for pool in report["pools"]}
        data_pool = self.section.get("data-pool", self._pool)
        for pool in (self._pool, data_pool):
            if pool not in pools:
                raise self._no_pool(pool)
        used, free = pools[data_pool]["stored"], pools[data_pool]["max_avail"]
        if quota := pools[data_pool]["quota_bytes"]:
            free = max(0, min(free, quota - used))
        return Status(used + free, used, free)

    def _no_pool(self, pool: str) -> Unreachable:
        return Unreachable(f"storage {self.options.id}: Ceph has no pool '{pool}'", remedy="check 'ceph df'")

    async def create_snapshot(self, name: str, snapshot: str) -> None:
        try:
            await self._run("rbd", "snap", "create", self._image(name, snapshot))
        except CommandFailed as error:
            if "(17) File exists" in error.message:
                raise self.duplicate_snapshot(name, snapshot) from error
            raise

    async def delete_snapshot(self, name: str, snapshot: str) -> None:
        for row in await self._query("snap", "ls", self._image(name)) or ():
            if row["name"] == snapshot:
                await self._remove_snapshot(name, row)

    async def _remove_snapshot(self, name: str, row: Any) -> None:
        await self.deactivate(name, snapshot=row["name"])
        if row["protected"] == "true":
            await self._run("rbd", "snap", "unprotect", self._image(name, row["name"]))
        await self._run("rbd", "snap", "rm", "--no-progress", self._image(name, row["name"]), timeout_s=BULK_TIMEOUT_S)

    async def rollback_snapshot(self, name: str, snapshot: str) -> None:
        await self.deactivate(name)
        await self._run(
            "rbd", "snap", "rollback", "--no-progress", self._image(name, snapshot), timeout_s=BULK_TIMEOUT_S
        )

    async def list_snapshots(self, name: str) -> Sequence[str]:
        return [row["name"] for row in await self._query("snap", "ls", self._image(name)) or ()]

    async def make_base(self, name: str) -> None:
        base = self.base_name(name)
        if await self._query("info", self._image(name)):
            await self._run("rbd", "rename", self._image(name), self._image(base))
        protected = {row["name"]: row["protected"] for row in await self._query("snap", "ls", self._image(base))}
        if BASE_SNAPSHOT not in protected:
            await self.create_snapshot(base, BASE_SNAPSHOT)
        if protected.get(BASE_SNAPSHOT) != "true":
            await self._run("rbd", "snap", "protect", self._image(base, BASE_SNAPSHOT))

    async def clone(self, base: str, name: str) -> None:
        await self._run("rbd", "clone", *self._data_pool, self._image(base, BASE_SNAPSHOT), self._image(name))


def _kernel_devices() -> list[dict[str, str]]:
    found = []
    for directory in Path("/sys/bus/rbd/devices").glob("*"):
        try:
            row = {
                key: (directory / key).read_text().strip()
                for key in ("pool", "pool_ns", "name", "current_snap", "cluster_fsid")
            }
        except OSError:
            continue  # unmapped during the scan
        if not row["pool_ns"]:
            found.append(row | {"device": f"/dev/rbd{directory.name}"})
    return found


TYPE = StorageType("rbd", RbdStorage)
