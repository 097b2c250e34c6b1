"""The BlockJobs protocol for VMs: resize, mirror and backup of open disks."""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Mapping
from operator import methodcaller
from pathlib import Path
from typing import Any

import libvirt

from agent.hypervisors.capabilities import Progress
from agent.hypervisors.driver import Guest, Volume
from agent.storage.sources import BlockSource
from agent.tasks import warn
from kvorum.errors import CommandFailed, NotFound
from kvorum.ids import Vmid

from . import nbd
from .disk_source import disk_type, source_element
from .domain_disks import avoids_io_uring
from .elements import Element, element
from .live import POLL_S, LiveDomains, find_disk, source_of, target_of, text_of

BACKUP_END_S = 60


class KvmBlockJobs(LiveDomains):
    async def grow_disk(self, guest: Guest, key: str, size_bytes: int) -> None:
        name = target_of(guest, key)
        await self._change(guest.vmid, nbd.activate_disks)
        await self._change(guest.vmid, lambda d: d.blockResize(name, size_bytes, libvirt.VIR_DOMAIN_BLOCK_RESIZE_BYTES))

    async def mirror_disks(
        self,
        guest: Guest,
        targets: Mapping[str, Volume],
        *,
        switch: bool,
        progress: Progress,
        bytes_per_s: int = 0,
        is_shallow: bool = False,
        confirm: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        names = {key: target_of(guest, key) for key in targets}
        parameters = {libvirt.VIR_DOMAIN_BLOCK_COPY_BANDWIDTH: bytes_per_s} if bytes_per_s else {}

        def finish(domain: Any) -> None:
            # Copies of several disks are consistent only if nothing is written between their completions.
            # After a failed shallow switch, the caller relies on the sources having every write.
            must_pause = (is_shallow or (not switch and len(names) > 1)) and domain.state()[
                0
            ] == libvirt.VIR_DOMAIN_RUNNING
            if must_pause:
                domain.suspend()
            try:
                for name in names.values():
                    domain.blockJobAbort(name, libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT if switch else 0)
            finally:
                if must_pause:
                    domain.resume()

        await self._change(guest.vmid, nbd.activate_disks)
        await self._define_secrets(targets.values())
        if switch:
            await self._warn_of_io_uring(guest, targets)
        try:
            for key, name in names.items():
                disk = _disk(targets[key])
                if not switch and isinstance(targets[key].source, BlockSource):
                    # QEMU needs equal sizes, and block storages round them up.
                    capacity = (await self._domain(guest.vmid, methodcaller("blockInfo", name)))[0]
                    part = element("slice", {"type": "storage", "offset": "0", "size": str(capacity)})
                    disk.findall("source")[0].append(element("slices", {}, part))
                xml, flags = text_of(disk), libvirt.VIR_DOMAIN_BLOCK_COPY_REUSE_EXT
                flags |= libvirt.VIR_DOMAIN_BLOCK_COPY_SHALLOW if is_shallow else 0
                await self._change(guest.vmid, methodcaller("blockCopy", name, xml, parameters, flags))
            await self._wait_for_mirrors(guest.vmid, names, progress)
            if confirm is not None:
                await confirm()
            await self._change(guest.vmid, finish)
        except BaseException:
            await asyncio.shield(self.abort_block_jobs(guest.vmid))
            raise

    async def _warn_of_io_uring(self, guest: Guest, targets: Mapping[str, Volume]) -> None:
        """Warn about disks whose I/O mode does not suit their new storage. libvirt cannot change it while they run."""
        live = await self._live_xml(guest.vmid)
        for key, volume in targets.items():
            disk = find_disk(live, target_of(guest, key))
            if disk is not None and disk.xpath("driver[@io='io_uring']") and avoids_io_uring(volume, guest.config[key]):
                warn(
                    f"{key}: the running VM keeps aio=io_uring, which can hang on a storage of type "
                    f"{volume.storage_type}; run 'kvorum vm reboot {guest.vmid}' after the move"
                )

    async def _wait_for_mirrors(self, vmid: Vmid, names: Mapping[str, str], progress: Progress) -> None:
        while True:
            jobs = await self._domain(vmid, lambda d: {key: d.blockJobInfo(name, 0) for key, name in names.items()})
            if failed := [key for key, job in jobs.items() if not job]:
                raise CommandFailed(
                    f"guest {vmid}: copying {', '.join(failed)} failed",
                    remedy="check that the target storage is available and has free space",
                )
            progress(sum(job["cur"] for job in jobs.values()) / max(1, sum(job["end"] for job in jobs.values())))
            ready = (await self._live_xml(vmid)).xpath("devices/disk[mirror/@ready='yes']/target/@dev")
            if set(ready) >= set(names.values()):
                return
            await asyncio.sleep(3 * POLL_S)

    async def abort_block_jobs(self, vmid: Vmid) -> None:
        def end_backup(domain: Any) -> None:
            if _is_in_backup(domain):
                if nbd.has_fragile_server(domain):
                    nbd.stop_server(domain)
                domain.abortJob()

        with contextlib.suppress(NotFound):
            for name in (await self._live_xml(vmid)).xpath("devices/disk[mirror]/target/@dev"):
                await self._change(vmid, methodcaller("blockJobAbort", str(name), 0))
            await self._change(vmid, end_backup)
            # The abort returns before the job has ended. Until then, libvirt refuses other jobs on its disks.
            deadline = time.monotonic() + BACKUP_END_S
            while await self._domain(vmid, _is_in_backup):
                if time.monotonic() > deadline:
                    raise CommandFailed(
                        f"guest {vmid}: its backup job has not ended {BACKUP_END_S} s after the abort",
                        remedy="check that the storages of its disks answer",
                    )
                await asyncio.sleep(POLL_S / 5)

    async def abort_mirror(self, vmid: Vmid, target: Volume) -> None:
        for disk in (await self._live_xml(vmid)).xpath("devices/disk[mirror]"):
            if source_of(disk.find("mirror")) == source_of(_disk(target)):
                await self._change(vmid, methodcaller("blockJobAbort", disk.find("target").get("dev"), 0))

    async def uses_volume(self, guest: Guest, volume: Volume) -> bool:
        disk = find_disk(await self._live_xml(guest.vmid), target_of(guest, volume.key))
        return disk is not None and source_of(disk) == source_of(_disk(volume))

    async def begin_backup(self, guest: Guest, scratch: Mapping[str, Path], socket: Path) -> None:
        disks = element("disks")
        for key, path in scratch.items():
            attributes = {"name": target_of(guest, key), "backup": "yes", "type": "file", "exportname": key}
            disks.append(element("disk", attributes, element("scratch", {"file": str(path)})))
        server = element("server", {"transport": "unix", "socket": str(socket)})
        xml = text_of(element("domainbackup", {"mode": "pull"}, server, disks))
        await self._change(guest.vmid, nbd.activate_disks)
        if (await self._domain(guest.vmid, methodcaller("jobStats"))).get("operation") is None:
            # An agent that died while it read a bitmap has left the server running.
            await self._change(guest.vmid, nbd.stop_server)
        await self._change(guest.vmid, lambda domain: domain.backupBegin(xml, None, 0))

    async def hold_backup_socket(self, vmid: Vmid, key: str, descriptor: int) -> bool:
        if is_needed := await self._change(vmid, nbd.aborts_on_disconnect):
            await self._change(vmid, lambda domain: nbd.hold_socket(domain, f"backup-{key}", descriptor))
        return is_needed


def _is_in_backup(domain: Any) -> bool:
    return bool(domain.isActive()) and domain.jobStats().get("operation") == libvirt.VIR_DOMAIN_JOB_OPERATION_BACKUP


def _disk(volume: Volume) -> Element:
    driver = element("driver", {"type": volume.format})
    return element("disk", {"type": disk_type(volume.source)}, driver, source_element(volume))
