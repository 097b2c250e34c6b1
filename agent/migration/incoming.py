"""The target's checks, and the allocation and reception of volumes."""

import contextlib
import itertools
import json
import secrets
from collections.abc import AsyncIterator, Sequence
from xml.etree.ElementTree import tostring

import msgspec

from agent.guests.context import OperationContext
from agent.guests.hardware_check import support_obstacles
from agent.guests.inventory import GuestFile
from agent.guests.preflight import local_facts
from agent.guests.volume_allocation import content_of
from agent.host.commands import run
from agent.hypervisors.driver import Volume
from agent.hypervisors.kvm.disk_source import disk_type, source_element
from agent.hypervisors.kvm.domain_disks import avoids_io_uring
from agent.hypervisors.kvm.elements import element
from agent.replication.selection import replicated_volumes
from agent.storage import Storages, images, transfer, trees
from agent.storage.driver import SnapshotMethod
from agent.storage.filesystem import mounted
from agent.storage.naming import ImageFormat
from agent.storage.nbd_server import raw_content
from agent.storage.sources import FileSource, local_path
from agent.storage.volume_stream import Chunk, CopyPass, CopyResult, write_directory, write_image
from agent.tasks.queue_state import AccessMode
from kvorum.config.options.datacenter import check_network
from kvorum.errors import AlreadyExists, CommandFailed, KvorumError, NotFound, Refused
from kvorum.ids import Vmid, Volid, parse_volid
from kvorum.preflight import preflight

from .records import MigrationRecords
from .volumes import MigrationDiskSpec, is_archive

# Kept short because the source is waiting for the response.
ALLOCATE_QUEUE_S = 20.0


async def check_guest(context: OperationContext, file: GuestFile, offers: Sequence[MigrationDiskSpec]) -> bool:
    """Raise Refused with everything that this node lacks for the guest, apart from offered and replicated volumes.

    Returns whether the guest relies on a replica.
    """
    storages = await context.storages()
    copied = {offer.key for offer in offers if offer.volid in file.config.get(offer.key, "")}
    replicated = dict(await replicated_volumes(context, file, context.node()))
    for offer in offers:
        replicated.pop(offer.volid, None)
    copied |= {disk.key for volid, disk in replicated.items() if volid in file.config.get(disk.key, "")}
    facts = await local_facts(context, file.kind, file.config.without(*copied))
    found = [
        str(obstacle)
        for obstacle in preflight(file.kind, file.config, facts, owner=file.node)
        # The source decides about its own devices.
        if obstacle.kind not in ("config", "template", "device") and obstacle.key not in copied
    ]
    found += map(str, await support_obstacles(context, file.kind, file.config))
    for offer in offers:
        try:
            await _placement(storages, file, offer)
        except KvorumError as error:
            found.append(f"{offer.key}: {error.message}")
    if found:
        raise Refused(f"cannot migrate guest {file.vmid} to {context.node()}: {'; '.join(found)}")
    return bool(replicated)


async def _placement(storages: Storages, file: GuestFile, offer: MigrationDiskSpec) -> tuple[str, str, int]:
    """Return the storage, format and first size of a volume's copy. Raises Refused if it would not be faithful."""
    storage = offer.storage or parse_volid(offer.volid)[0]
    image_format = storages.pick_format(storage, content_of(file.kind), offer.format)
    if offer.format == "subvol" and image_format != "subvol" and not offer.size_bytes:
        raise Refused(f"storage '{storage}' needs a size, which {offer.volid} lacks; move it to an image first")
    storages.check_allocation(storage, offer.size_bytes, image_format, content_of(file.kind))
    if offer.has_snapshots:
        example = Volid(f"{storage}:{storages.volume_name(storage, file.vmid, 'disk-0', image_format)}")
        if storages.snapshot_method(example) in (SnapshotMethod.none, SnapshotMethod.chain):
            raise Refused(f"storage '{storage}' does not support snapshots, so they would be lost")
        if offer.snapshot_sizes and image_format != "subvol" and not isinstance(storages.locate(example), FileSource):
            if any(old > new for old, new in itertools.pairwise((*offer.snapshot_sizes, offer.size_bytes))):
                raise Refused(
                    f"{offer.volid} is or was smaller than an earlier snapshot, and storage '{storage}' cannot shrink "
                    "a volume; delete that snapshot, or use a file storage"
                )
            return storage, image_format, offer.snapshot_sizes[0]
    if offer.has_subvolumes:
        await transfer.require_subvolume_support(storages, offer.volid, storage, image_format)
    return storage, image_format, offer.size_bytes


async def allocate_copy(
    context: OperationContext, storages: Storages, file: GuestFile, offer: MigrationDiskSpec
) -> Volid:
    """Allocate the volume for a copy, keeping its label (`disk-0`, `cloudinit`) if that is free."""
    storage, image_format, size_bytes = await _placement(storages, file, offer)
    label = offer.volid.rpartition(":")[2].rpartition("/")[2].split("-", 2)[-1].removesuffix(f".{offer.format}")
    name = storages.volume_name(storage, file.vmid, label, image_format)
    arguments, kind = (storage, file.vmid, size_bytes, image_format), content_of(file.kind)
    what = f"new volume of guest {file.vmid}"
    async with context.queue.at_storage(storage, what, use=AccessMode.allocate, timeout_s=ALLOCATE_QUEUE_S):
        if label == "cloudinit":
            # The drive is recognised by its name. A leftover holds only generated data.
            await storages.free(Volid(f"{storage}:{name}"))
        # A template's volume is renamed once it is complete, so that name must be free too.
        if not (offer.is_base and await storages.exists(storages.base_volid(Volid(f"{storage}:{name}")))):
            with contextlib.suppress(AlreadyExists):
                return await storages.allocate(*arguments, kind=kind, name=name)
        if label.startswith("state-"):
            # Saved memory is recognised by its name.
            name = storages.volume_name(storage, file.vmid, f"state-{secrets.token_hex(4)}", image_format)
            return await storages.allocate(*arguments, kind=kind, name=name)
        return await storages.allocate(*arguments, kind=kind)


def disk_xml(volume: Volume, setting: str) -> str:
    """Return the parts of a <disk> element that depend on the storage. `setting` is the disk's config value."""
    # Unlike native AIO, threads work with whichever cache mode the running disk has.
    mode = {"io": "threads"} if avoids_io_uring(volume, setting) else {}
    driver = element("driver", {"type": str(volume.format), **mode})
    return tostring(element("disk", {"type": disk_type(volume.source)}, driver, source_element(volume)), "unicode")


async def address_in(network: str) -> str:
    """Return this node's first address in a network. Raises Refused."""
    shown = await run(["ip", "-json", "address", "show", "up", "to", check_network(network)], timeout_s=10)
    for interface in json.loads(shown.text):
        for address in interface.get("addr_info", ()):
            if "local" in address:
                return str(address["local"])
    raise Refused(f"the target node has no address in the migration network {network}")


async def receive_volume(
    context: OperationContext,
    records: MigrationRecords,
    migration_id: str,
    source: str,
    chunks: AsyncIterator[Chunk],
    *,
    step: CopyPass,
) -> CopyResult:
    """Write one pass to the volume that was allocated for `source`. `chunks` must raise if the stream is incomplete."""
    missing = NotFound(f"migration {migration_id} does not expect {source}")
    if (arrival := records.arrival(migration_id)) is None:
        raise missing
    async with context.queue.queue_slot(Vmid(arrival.vmid), f"migration from {arrival.source}"):
        arrival = records.arrival(migration_id)
        if arrival is None or source not in arrival.streamed or source in arrival.received:
            raise missing
        storages, volid = await context.storages(), Volid(arrival.renamed[source])
        tree = None
        try:
            if is_archive(arrival.streamed[source], storages.format(volid)):
                async with mounted(storages, volid) as path:
                    await write_directory(
                        path,
                        chunks,
                        is_update=step.is_update,
                        nested=step.nested,
                        has_numeric_acls=step.has_numeric_acls,
                    )
                    tree = await trees.summarize(path) if step.wants_summary else None
            elif step.is_raw:
                await _set_size(storages, volid, step.size_bytes)
                async with raw_content(storages, volid, is_writable=True) as path:
                    await write_image(path, chunks, is_update=step.is_update, is_thin=await storages.is_zeroed(volid))
            else:
                async with storages.opened(volid, local=True) as opened:
                    await write_image(local_path(opened), chunks, is_update=step.is_update)
        except OSError as error:
            raise Refused(f"cannot write {volid} on {context.node()}: {error.strerror}") from error
        except CommandFailed as error:
            message = f"cannot write {volid} on {context.node()}: {error.message}"
            remedy = error.remedy or "check that storage and its free space"
            raise CommandFailed(message, remedy=remedy, details=error.details) from error
        result = CopyResult(await storages.size(volid), tree)
        if step.snapshot:
            await storages.create_snapshot(volid, step.snapshot)
        if step.is_partial:
            return result
        if source in arrival.bases:
            volid = await storages.make_base(volid)
        renamed, received = {**arrival.renamed, source: volid}, [*arrival.received, source]
        records.save(msgspec.structs.replace(arrival, renamed=renamed, received=received))
        return result


async def _set_size(storages: Storages, volid: Volid, size_bytes: int) -> None:
    """Give an incomplete copy the size of its next pass. A block device that is larger has only been rounded up."""
    if not size_bytes or size_bytes == (before := await storages.size(volid)):
        return
    source, image_format = storages.locate(volid), ImageFormat(storages.format(volid))
    if not isinstance(source, FileSource):
        await storages.resize(volid, max(size_bytes, before))
    # A raw file takes the length of its stream.
    elif image_format is not ImageFormat.raw:
        await images.resize(source.path, -(-size_bytes // 512) * 512, image_format, may_shrink=True)
