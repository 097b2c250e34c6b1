"""The target's checks, and the allocation and reception of volumes."""

import contextlib
import json
import secrets
from collections.abc import AsyncIterator, Sequence
from xml.etree.ElementTree import tostring

import msgspec

from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile
from agent.guests.preflight import local_facts
from agent.guests.volume_allocation import content_of
from agent.host.commands import run
from agent.hypervisors.driver import Volume
from agent.hypervisors.kvm.disk_source import disk_type, source_element
from agent.hypervisors.kvm.elements import element
from agent.replication.selection import replicated_volumes
from agent.storage import Storages
from agent.storage.driver import SnapshotMethod
from agent.storage.filesystem import mounted
from agent.storage.nbd_server import raw_content
from agent.storage.sources import local_path
from agent.tasks.queue_state import AccessMode
from kvorum.errors import AlreadyExists, KvorumError, NotFound, Refused
from kvorum.ids import Vmid, Volid, parse_volid
from kvorum.preflight import preflight

from .records import MigrationRecords
from .settings import check_network
from .volume_stream import Chunk, CopyPass, write_directory, write_image
from .volumes import MigrationDiskSpec, is_archive

# Kept short because the source is waiting for the response.
ALLOCATE_QUEUE_S = 20.0


async def check_guest(host: OperationContext, file: GuestFile, offers: Sequence[MigrationDiskSpec]) -> bool:
    """Raise Refused with everything that this node lacks for the guest, apart from offered and replicated volumes.

    Returns whether the guest relies on a replica.
    """
    storages = await host.storages()
    copied = {offer.key for offer in offers if offer.volid in file.config.get(offer.key, "")}
    replicated = dict(await replicated_volumes(host, file, host.node()))
    for offer in offers:
        replicated.pop(offer.volid, None)
    copied |= {disk.key for volid, disk in replicated.items() if volid in file.config.get(disk.key, "")}
    settings = {key: value for key, value in file.config.items() if key not in copied}
    facts = await local_facts(host, file.kind, settings)
    found = [
        str(obstacle)
        for obstacle in preflight(file.kind, file.config, facts, owner=file.node)
        # The source decides about its own devices.
        if obstacle.kind not in ("config", "template", "device") and obstacle.key not in copied
    ]
    for offer in offers:
        try:
            _placement(storages, file, offer)
        except KvorumError as error:
            found.append(f"{offer.key}: {error.message}")
    if found:
        raise Refused(f"cannot migrate guest {file.vmid} to {host.node()}: {'; '.join(found)}")
    return bool(replicated)


def _placement(storages: Storages, file: GuestFile, offer: MigrationDiskSpec) -> tuple[str, str]:
    """Return the storage and format of a volume's copy."""
    storage = offer.storage or parse_volid(offer.volid)[0]
    image_format = storages.pick_format(storage, content_of(file.kind), offer.format)
    if offer.format == "subvol" and image_format != "subvol" and not offer.size_bytes:
        raise Refused(f"storage '{storage}' needs a size, which {offer.volid} lacks; move it to an image first")
    storages.check_allocation(storage, offer.size_bytes, image_format, content_of(file.kind))
    if offer.has_snapshots:
        example = Volid(f"{storage}:{storages.volume_name(storage, file.vmid, 'disk-0', image_format)}")
        if storages.snapshot_method(example) is SnapshotMethod.none:
            raise Refused(f"storage '{storage}' does not support snapshots, so they would be lost")
    return storage, image_format


async def allocate_copy(host: OperationContext, storages: Storages, file: GuestFile, offer: MigrationDiskSpec) -> Volid:
    """Allocate the volume for a copy, keeping its label (`disk-0`, `cloudinit`) if that is free."""
    storage, image_format = _placement(storages, file, offer)
    label = offer.volid.rpartition(":")[2].rpartition("/")[2].split("-", 2)[-1].removesuffix(f".{offer.format}")
    name = storages.volume_name(storage, file.vmid, label, image_format)
    arguments, kind = (storage, file.vmid, offer.size_bytes, image_format), content_of(file.kind)
    what = f"new volume of guest {file.vmid}"
    async with host.queue.at_storage(storage, what, use=AccessMode.allocate, timeout_s=ALLOCATE_QUEUE_S):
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


def disk_xml(volume: Volume) -> str:
    """Return the parts of a <disk> element that depend on the storage."""
    driver = element("driver", {"type": str(volume.format)})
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
    host: OperationContext,
    records: MigrationRecords,
    migration_id: str,
    source: str,
    chunks: AsyncIterator[Chunk],
    *,
    step: CopyPass,
) -> None:
    """Write one pass to the volume that was allocated for `source`. `chunks` must raise if the stream is incomplete."""
    missing = NotFound(f"migration {migration_id} does not expect {source}")
    if (arrival := records.arrival(migration_id)) is None:
        raise missing
    async with host.queue.turn(Vmid(arrival.vmid), f"migration from {arrival.source}"):
        arrival = records.arrival(migration_id)
        if arrival is None or source not in arrival.streamed or source in arrival.received:
            raise missing
        storages, volid = await host.storages(), Volid(arrival.renamed[source])
        try:
            if is_archive(arrival.streamed[source], storages.format(volid)):
                async with mounted(storages, volid) as path:
                    await write_directory(path, chunks, is_update=step.is_update)
            elif step.is_raw:
                async with raw_content(storages, volid, is_writable=True) as path:
                    await write_image(path, chunks, is_update=step.is_update, is_thin=await storages.is_zeroed(volid))
            else:
                async with storages.opened(volid, local=True) as opened:
                    await write_image(local_path(opened), chunks, is_update=step.is_update)
        except OSError as error:
            raise Refused(f"cannot write {volid} on {host.node()}: {error.strerror}") from error
        if step.snapshot:
            await storages.create_snapshot(volid, step.snapshot)
        if step.is_partial:
            return
        if source in arrival.bases:
            volid = await storages.make_base(volid)
        renamed, received = {**arrival.renamed, source: volid}, [*arrival.received, source]
        records.save(msgspec.structs.replace(arrival, renamed=renamed, received=received))
