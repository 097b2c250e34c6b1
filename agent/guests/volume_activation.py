"""Activation of a guest's volumes before it runs on this node, and deactivation afterwards."""

import asyncio
import logging
from dataclasses import replace

from agent.hypervisors.driver import Guest, Permit, Volume
from agent.storage import Storages
from kvorum.errors import KvorumError
from kvorum.ids import parse_volid

from .context import needs_path, resolve, resolve_disk
from .disk_config import Disk, is_owned, parse_disk, used_disks
from .inventory import GuestFile, GuestKind

log = logging.getLogger(__name__)

# A hung storage must not delay reporting that a guest has stopped.
DEACTIVATE_TIMEOUT_S = 15.0


async def activate_guest(file: GuestFile, storages: Storages, permit: Permit | None = None) -> Guest:
    """Activate all attached volumes and return the guest for its driver.

    A start passes its `permit`, which allows revoking a failed node's access. A migration target must not.
    """
    guest = resolve(file, storages)
    if permit is not None:

        async def confirm() -> None:
            await permit.ask()
            permit.check()

        for volume in guest.volumes:
            # Other guests may be using a disk that is marked `shared`.
            is_exclusive = parse_disk(volume.key, file.config[volume.key]).properties.get("shared", "0") == "0"
            if volume.volid and is_exclusive and not volume.read_only and is_owned(volume.volid, file.vmid):
                await storages.take_over(volume.volid, confirm)
    return replace(guest, volumes=tuple([await _activated(one, file.kind, storages) for one in guest.volumes]))


async def activate_disk(disk: Disk, kind: GuestKind, storages: Storages) -> Volume:
    return await _activated(resolve_disk(disk, kind, storages), kind, storages)


async def deactivate_guest(file: GuestFile, storages: Storages) -> None:
    """Deactivate the volumes that are no longer open. Failures are only logged, because a periodic check retries."""
    try:
        async with asyncio.timeout(DEACTIVATE_TIMEOUT_S):
            for disk in used_disks(file.config, file.kind):
                if disk.volid is not None:
                    await storages.deactivate(disk.volid)
    except (KvorumError, TimeoutError) as error:
        log.warning("guest %s: cannot deactivate its volumes: %r", file.vmid, error)


async def _activated(volume: Volume, kind: GuestKind, storages: Storages) -> Volume:
    if volume.volid is None:
        return volume
    source = await storages.activate(volume.volid, local=needs_path(volume.key, kind))
    return replace(volume, source=source, storage_type=storages.type_of(parse_volid(volume.volid)[0]).name)
