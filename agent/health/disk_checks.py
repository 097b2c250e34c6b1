"""The checks of a node's disks, arrays and thin pools. `disk_rules` decides.

A node without systemd is a container, whose disks belong to its host.
"""

import asyncio
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress

from agent.context import AgentContext
from agent.datacenter import storage_config
from agent.events.detector import ClusterEvent
from agent.guests.context import OperationContext
from agent.storage import arrays, host_disks, system_mirror
from agent.storage.disk_setup import storages_on
from agent.storage.host_disks import Smart
from agent.storage.host_pools import list_pools
from agent.storage.zfs_upkeep import leaves
from agent.storage.zpool_status import read_status
from agent.system import systemd
from kvorum.errors import KvorumError

from . import disk_rules
from .check import Check, Result
from .model import Finding


class _DiskCheck(Check):
    interval_s = 60.0

    def __init__(self, context: AgentContext) -> None:
        super().__init__()
        self._context = context

    def on_event(self, event: ClusterEvent) -> None:
        if event.details.get("type") in ("diskreplace", "zfsremove", "lvmremove", "lvmthinremove"):
            self.wake.set()

    async def run(self, previous: Sequence[Finding]) -> Result:
        if not systemd.is_booted():
            return Result([])
        return Result(await self._find(self._context.require_identity().name, previous), self.interval_s)

    async def _find(self, node: str, previous: Sequence[Finding]) -> list[Finding]:
        raise NotImplementedError


class SmartCheck(_DiskCheck):
    name = "smart"
    interval_s = 1800.0

    def __init__(self, context: AgentContext) -> None:
        super().__init__(context)
        self._known: dict[tuple[str, str], Smart] = {}

    async def _find(self, node: str, previous: Sequence[Finding]) -> list[Finding]:
        found: list[Finding] = []
        for disk in (one for one in await host_disks.list_disks() if not one.parent):
            # A disk that sleeps or does not answer keeps its last verdict.
            with suppress(KvorumError):
                if (smart := await host_disks.smart_report(disk)).health != "UNKNOWN":
                    self._known[disk.path, disk.serial] = smart
            if known := self._known.get((disk.path, disk.serial)):
                found += disk_rules.of_smart(node, disk, known)
            elif disk.serial:
                # It has not answered since the agent started.
                found += [one for one in previous if one.key == f"{node}/{disk_rules.disk_key(disk)}"]
        return found


class ArrayCheck(_DiskCheck):
    """Reads md and BTRFS from sysfs, so that a hanging ZFS pool or LVM command cannot delay it."""

    name = "arrays"
    interval_s = 15.0

    async def _find(self, node: str, previous: Sequence[Finding]) -> list[Finding]:
        md, system, btrfs = await asyncio.to_thread(
            lambda: (arrays.md_arrays(), system_mirror.read(), arrays.btrfs_file_systems())
        )

        def judge(disks: disk_rules.Disks) -> list[Finding]:
            found = [one for each in btrfs for one in disk_rules.of_btrfs(node, each, disks)]
            return [*disk_rules.of_md(node, md, system, disks), *found]

        return judge(await _disks(())) if judge({}) else []


class ZfsCheck(_DiskCheck):
    name = "zfs"

    async def _find(self, node: str, previous: Sequence[Finding]) -> list[Finding]:
        found: list[Finding] = []
        for pool in await list_pools("zfs"):
            devices = list(leaves((await read_status(pool.name))[1]))
            if any(disk_rules.of_zfs(node, pool, devices, {})):
                found += disk_rules.of_zfs(node, pool, devices, await _disks(one.name for one in devices))
        return found


class ThinPoolCheck(_DiskCheck):
    """Covers the thin pools that no storage uses. A storage reports on its own."""

    name = "thinpools"
    interval_s = 300.0

    def __init__(self, context: AgentContext, host: OperationContext) -> None:
        super().__init__(context)
        self._host = host

    async def _find(self, node: str, previous: Sequence[Finding]) -> list[Finding]:
        found: list[Finding] = []
        config, _ = await storage_config.load(self._host)
        for pool in await list_pools("lvmthin"):
            if any(disk_rules.of_thin_pool(node, pool, (), {})) and not storages_on(pool, config, node, ()):
                groups = [group for group in await list_pools("lvm") if group.name == pool.volume_group]
                paths = [one.path for group in groups for one in group.devices]
                found += disk_rules.of_thin_pool(node, pool, paths, await _disks(paths))
        return found


async def _disks(links: Iterable[str]) -> disk_rules.Disks:
    """Return the disks by their own paths, those of their partitions, and `links`. Empty if they cannot be listed."""
    try:
        listed = {one.path: one for one in await host_disks.list_disks()}
    except KvorumError:
        return {}
    disks = {path: listed[one.parent or path] for path, one in listed.items()}
    targets = {link: await asyncio.to_thread(os.path.realpath, link) for link in links}
    return disks | {link: disks[target] for link, target in targets.items() if target in disks}
