"""Selection and checks of the volumes that a snapshot covers."""

from collections import Counter
from collections.abc import Iterable

from agent.guests.disk_config import is_common_content, parse_disk, used_disks
from agent.guests.inventory import GuestFile, GuestKind
from agent.storage import Storages
from kvorum.config.guest import Entries, GuestConfig
from kvorum.config.options import is_enabled
from kvorum.errors import Refused
from kvorum.ids import Volid, parse_volid

_MIB = 1 << 20
# Room for snapshot metadata and the guest's first writes.
_RESERVE_BYTES = 16 * _MIB


def snapshot_volumes(block: Entries, kind: GuestKind) -> dict[str, Volid]:
    """Return a block's volumes by key, each once. CD drives and host paths are not part of a snapshot."""
    disks = used_disks(GuestConfig(block.lines), kind)
    keys = {one.volid: one.key for one in disks if one.volid and not one.is_cdrom and not is_common_content(one.volid)}
    return {key: volid for volid, key in keys.items()}


def read_only_images(file: GuestFile, storages: Storages) -> dict[str, Volid]:
    """Return the images whose internal snapshots cannot change while the VM runs, by key."""
    return {
        key: volid
        for key, volid in snapshot_volumes(file.config, file.kind).items()
        if parse_disk(key, file.config[key]).is_opened_read_only and storages.snapshot_method(volid) == "internal"
    }


def require_support(file: GuestFile, storages: Storages) -> None:
    """Raise Refused with every reason why the guest cannot have snapshots."""
    file.require_valid()
    reasons = ["the guest is a template"] if is_enabled(file.config, "template") else []
    for disk in used_disks(file.config, file.kind):
        if disk.is_path and not disk.is_cdrom and (file.kind is GuestKind.vm or disk.key == "rootfs"):
            reasons.append(f"{disk.key} is the host path {disk.volume}")
    for key, volid in snapshot_volumes(file.config, file.kind).items():
        if storages.snapshot_method(volid) in ("none", "chain"):
            reasons.append(f"the storage of {key} ({volid}) cannot take snapshots")
    if reasons:
        raise Refused(f"snapshot feature is not available for guest {file.vmid}: {'; '.join(reasons)}")


async def require_space(storages: Storages, volumes: Iterable[Volid], extra: dict[str, int]) -> None:
    """Raise Refused unless each storage has room for the volumes that are copied, plus `extra` bytes."""
    needed = Counter(extra)
    for volid in volumes:
        is_copied = storages.snapshot_method(volid) == "copy"
        needed[parse_volid(volid)[0]] += (await storages.describe(volid)).used_bytes if is_copied else 0
    for storage, size in needed.items():
        if (free := (await storages.status(storage)).free_bytes) < size + _RESERVE_BYTES:
            raise Refused(
                f"storage {storage} has {free // _MIB} MiB free, but {(size + _RESERVE_BYTES) // _MIB} MiB are needed",
                remedy="free some space, for example by deleting old snapshots",
            )


def ram_storage(file: GuestFile, storages: Storages) -> str:
    """Choose the storage for saved RAM. A shared one is preferred, so that the VM can still migrate."""
    volumes = sorted(snapshot_volumes(file.config, file.kind).values(), key=lambda one: not storages.is_shared(one))
    return file.config.get("vmstatestorage") or (parse_volid(volumes[0])[0] if volumes else "local")
