"""Planning and allocation of a guest's new volumes, with rollback on failure.

`scsi0: local:4` allocates 4 GiB, `local:0,import-from=/path/image.raw` copies an image, and `rootfs: local:1` with a
template creates a container file system. Existing volumes are used unchanged.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from agent.cloudinit.image import DRIVE_BYTES
from agent.hypervisors.kvm import domain_firmware
from agent.storage import Content, images, transfer
from agent.storage.import_source import open_import
from agent.storage.manager import Announce
from agent.tasks import TaskHandle, UndoStep
from agent.tasks.queue_state import AccessMode
from kvorum.config.guest import UNUSED_KEY
from kvorum.config.sizes import render_size
from kvorum.errors import InvalidInput
from kvorum.ids import Vmid, Volid, parse_volid

from .context import OperationContext, Storages
from .disk_config import Disk, is_disk_key, parse_disk
from .inventory import GuestFile, GuestKind, per_version
from .volume_access import free_if_unreferenced

FREE_VOLUME = "free-volume"
SECTOR_BYTES = 512
# QEMU cannot open a raw image for direct I/O unless its size is a multiple of the host's sector size.
ALIGNMENT_BYTES = 4096


@dataclass(frozen=True, slots=True)
class VolumeSpec:
    """A request to allocate a volume for one disk entry."""

    disk: Disk
    storage: str
    size_bytes: int
    # Empty for the storage's default.
    format: str
    import_from: str = ""
    # Replaces `disk-N` in the volume name.
    label: str = ""


def plan_volumes(config: Mapping[str, str], kind: GuestKind) -> tuple[VolumeSpec, ...]:
    """Return the allocations requested by a config's disk entries. Raises ConfigError or InvalidInput."""
    volume_specs = []
    for key, value in config.items():
        if not is_disk_key(key, kind):
            continue
        disk = parse_disk(key, value)
        if kind is GuestKind.vm and (special := _special_volume(disk)):
            volume_specs.append(special)
            continue
        spec = disk.new_volume
        source = disk.properties.get("import-from", "")
        if spec is None:
            if source:
                raise InvalidInput(
                    f"{key}: import-from needs STORAGE:0", field=key, remedy=f"{key}=local:0,import-from={source}"
                )
            continue
        if not spec.size_bytes and not source and kind is GuestKind.vm:
            raise InvalidInput(
                f"{key}: the volume size must be greater than 0",
                field=key,
                remedy=f"use {key}={spec.storage}:4 for 4 GiB",
            )
        if source and kind is not GuestKind.vm:
            raise InvalidInput(
                f"{key}: import-from is not supported for containers", field=key, remedy="use a template"
            )
        image_format = disk.properties.get("format", "")
        volume_specs.append(VolumeSpec(disk, spec.storage, spec.size_bytes, image_format, source))
    return tuple(volume_specs)


def disk_bytes(volume_specs: Sequence[VolumeSpec]) -> int:
    """Return the requested size of the disks. That of an import is not known yet."""
    return sum(spec.size_bytes for spec in volume_specs if not spec.disk.is_cdrom)


def _special_volume(disk: Disk) -> VolumeSpec | None:
    """Plan a cloud-init drive, EFI disk or TPM state, which have a fixed size."""
    storage, _, name = disk.volume.partition(":")
    if name == "cloudinit":
        if not disk.key.startswith(("ide", "sata", "scsi")):
            raise InvalidInput(
                f"{disk.key} cannot be a cloud-init drive", field=disk.key, remedy="use ide, sata or scsi"
            )
        drive = replace(disk, properties={**disk.properties, "media": "cdrom"})
        return VolumeSpec(
            drive, storage, DRIVE_BYTES, "qcow2" if disk.properties.get("format") == "qcow2" else "raw", label=name
        )
    if disk.key not in (domain_firmware.EFI_DISK, domain_firmware.TPM_STATE) or disk.new_volume is None:
        return None
    is_tpm = disk.key == domain_firmware.TPM_STATE
    if not is_tpm and "import-from" not in disk.properties:
        # Without the option, a config means the 2m type, for which Debian 13 has no firmware.
        disk = replace(disk, properties={**disk.properties, "efitype": disk.properties.get("efitype", "4m")})
    size = (
        domain_firmware.TPM_STATE_BYTES if is_tpm else domain_firmware.ovmf({disk.key: disk.render()}).variables_bytes
    )
    return VolumeSpec(disk, storage, size, "raw", disk.properties.get("import-from", ""))


async def make_volumes(
    context: OperationContext, handle: TaskHandle, vmid: Vmid, kind: GuestKind, volume_specs: Sequence[VolumeSpec]
) -> dict[str, str]:
    """Allocate the requested volumes through the storage queues and return their config values by key.

    The volumes are freed if the task fails or is cancelled.
    """
    made = {}
    storages = await context.storages()
    for spec in volume_specs:
        size_bytes = spec.size_bytes
        attached = await _attached_paths(context) if spec.import_from.startswith("/") else ()
        if spec.import_from:
            size_bytes = max(size_bytes, await image_size(storages, spec.import_from, attached))
        if spec.disk.key not in (domain_firmware.EFI_DISK, domain_firmware.TPM_STATE):
            size_bytes = -(-size_bytes // ALIGNMENT_BYTES) * ALIGNMENT_BYTES
        # A cloud-init drive that asks for qcow2 is raw on a storage that has no other format.
        is_unsupported = spec.label and spec.format not in storages.formats(spec.storage, "images")
        image_format = "raw" if is_unsupported else spec.format
        name = storages.volume_name(spec.storage, vmid, spec.label, image_format) if spec.label else ""
        volid = Volid(f"{spec.storage}:{name}")
        if not name or not await storages.exists(volid):
            volid = await allocate(
                context,
                handle,
                vmid,
                storage=spec.storage,
                size_bytes=size_bytes,
                image_format=image_format,
                kind=kind,
                name=name or None,
            )
        if spec.import_from:
            async with context.queue.at_storage(spec.storage, f"import for guest {vmid}", use=AccessMode.copy):
                await _import(handle, storages, spec, volid, attached)
        elif spec.disk.key == domain_firmware.EFI_DISK and not storages.type_of(spec.storage).is_zeroed:
            # The space may hold a deleted VM's variable store, which the first start would adopt.
            await transfer.clear(storages, volid)
        size_bytes = await storages.size(volid)
        if spec.size_bytes and not size_bytes:
            handle.warn(f"{spec.disk.key}: the size of {volid} is not limited; use format=raw to enforce it")
        line = spec.disk.at(volid)
        # An unused entry is a bare volume ID, which scripts append their options to.
        size = None if UNUSED_KEY.fullmatch(spec.disk.key) else render_size(size_bytes)
        made[spec.disk.key] = line.render(size=size, import_from=None, format=None)
    return made


async def allocate(
    context: OperationContext,
    handle: TaskHandle,
    vmid: Vmid,
    *,
    storage: str,
    size_bytes: int,
    image_format: str = "",
    kind: GuestKind,
    name: str | None = None,
) -> Volid:
    """Allocate one volume and register an undo step that frees it. Raises QuotaExceeded."""
    storages = await context.storages()
    if "cloudinit" not in (name or ""):
        await context.quotas.reserve_disk(handle, vmid, size_bytes)
    async with context.queue.at_storage(storage, f"new volume of guest {vmid}", use=AccessMode.allocate):
        volid = await storages.allocate(
            storage,
            vmid,
            size_bytes,
            image_format,
            kind=content_of(kind),
            name=name,
            announce=undo_by_freeing(context, handle),
        )
    handle.log(f"created volume {volid} ({render_size(size_bytes)})")
    return volid


async def copy_volume(
    context: OperationContext,
    handle: TaskHandle,
    volid: Volid,
    vmid: Vmid,
    *,
    kind: GuestKind,
    storage: str = "",
    image_format: str = "",
    snapshot: str = "",
    size_bytes: int = 0,
    bytes_per_s: int = 0,
) -> Volid:
    """Copy a volume or snapshot to a new volume of guest `vmid`, by default on the same storage and in the same format.

    `size_bytes` is used if the source is a directory without a size.
    """
    storages = await context.storages()
    storage = storage or parse_volid(volid)[0]
    image_format = image_format or storages.pick_format(storage, content_of(kind), storages.format(volid))
    size_bytes = await transfer.size_for_copy(storages, volid, snapshot, image_format, wanted_bytes=size_bytes)
    new = await allocate(
        context, handle, vmid, storage=storage, size_bytes=size_bytes, image_format=image_format, kind=kind
    )
    async with context.queue.at_storage(storage, f"copy {volid}", use=AccessMode.copy):
        handle.progress(0.0, f"copy {volid} to {new}")
        await transfer.copy(storages, volid, new, snapshot=snapshot, progress=handle.progress, bytes_per_s=bytes_per_s)
    return new


async def clone_volume(context: OperationContext, handle: TaskHandle, base: Volid, vmid: Vmid) -> Volid:
    """Create a linked clone for guest `vmid` and register an undo step that frees it."""
    volid = await (await context.storages()).clone(base, vmid, announce=undo_by_freeing(context, handle))
    handle.log(f"created linked clone {volid}")
    return volid


def content_of(kind: GuestKind) -> Content:
    return Content.images if kind is GuestKind.vm else Content.rootdir


def undo_by_freeing(context: OperationContext, handle: TaskHandle) -> Announce:
    def announce(volid: Volid) -> None:
        handle.undo(
            lambda: free_if_unreferenced(context, volid), UndoStep(kind=FREE_VOLUME, arguments={"volid": volid})
        )

    return announce


async def _attached_paths(context: OperationContext) -> set[Path]:
    """Return the host paths that this node's guests name, in any section of their configs."""
    files = await context.inventory.of_node(context.node())
    return {path for file in files for path in _named_paths(file)}


@per_version
def _named_paths(file: GuestFile) -> list[Path]:
    return [Path(path) for path in re.findall(r"(?:: *|=)(/[^,\n]+)", file.text)]


async def image_size(storages: Storages, source: str, attached: Collection[Path] = ()) -> int:
    """Return an image's virtual size in bytes. Raises NotFound, Refused, or CommandFailed for an invalid image."""
    async with open_import(storages, source, attached) as image:
        return -(-(await images.inspect(*image)).virtual_size // SECTOR_BYTES) * SECTOR_BYTES


async def _import(
    handle: TaskHandle, storages: Storages, spec: VolumeSpec, volid: Volid, attached: Collection[Path]
) -> None:
    """Copy an image into the volume, preserving sparseness. A larger volume keeps its size."""
    handle.progress(0.0, f"import {spec.import_from}")
    async with open_import(storages, spec.import_from, attached) as image:
        await transfer.fill(storages, *image, volid, progress=handle.progress)
