"""Pure parsing of the disk entries in a guest config, and volume ownership checks."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from agent.storage.naming import owner_of_name
from kvorum.config import GuestConfig, parse_properties, render_properties
from kvorum.config.guest import CONTAINER_VOLUME_KEY, UNUSED_KEY, VM_DISK_KEY, default_key
from kvorum.config.options import is_enabled
from kvorum.config.sizes import NewVolume, parse_new_volume, parse_size
from kvorum.errors import ConfigError, InvalidInput
from kvorum.ids import Vmid, Volid, parse_volid

from .inventory import GuestKind

# In the config of a VM while a live restore fills its disks.
UNFINISHED_KEY = "restoring"
_NO_VOLUME = frozenset(("none", "cdrom", ""))
_COMMON_CONTENT = ("iso/", "vztmpl/", "import/", "snippets/", "backup/")


@dataclass(frozen=True, slots=True)
class Disk:
    """A disk entry in a guest config. `volume` is a volid, an absolute path or an allocation request (`local:4`)."""

    key: str
    volume: str
    properties: Mapping[str, str]

    @property
    def is_cdrom(self) -> bool:
        return self.properties.get("media") == "cdrom"

    @property
    def is_path(self) -> bool:
        return self.volume.startswith("/")

    @property
    def is_empty(self) -> bool:
        return self.volume in _NO_VOLUME

    @property
    def is_opened_read_only(self) -> bool:
        """True if QEMU cannot change the volume. With `snapshot=1`, writes go to a temporary overlay."""
        return is_enabled(self.properties, "ro") or is_enabled(self.properties, "snapshot")

    @property
    def volid(self) -> Volid | None:
        return None if self.is_path or self.is_empty else Volid(self.volume)

    @property
    def new_volume(self) -> NewVolume | None:
        return None if self.is_cdrom else parse_new_volume(self.volume, field=self.key)

    def render(self, **changes: str | None) -> str:
        """Render the config value with the given property changes. None removes a property."""
        merged = {**self.properties, **{name.replace("_", "-"): value for name, value in changes.items()}}
        kept = {name: value for name, value in merged.items() if value is not None}
        return render_properties({self.default_key: self.volume, **kept}, default_key=self.default_key)

    @property
    def default_key(self) -> str:
        return default_key(self.key)

    def at(self, volume: str) -> "Disk":
        return replace(self, volume=volume)


def is_disk_key(key: str, kind: GuestKind) -> bool:
    pattern = VM_DISK_KEY if kind is GuestKind.vm else CONTAINER_VOLUME_KEY
    return bool(pattern.fullmatch(key) or UNUSED_KEY.fullmatch(key))


def parse_disk(key: str, value: str) -> Disk:
    """Parse a disk entry. Raises ConfigError if it is malformed."""
    name = default_key(key)
    properties = parse_properties(value, default_key=name, field=key)
    if name not in properties:
        raise ConfigError(f"{key}: no volume specified", field=key, remedy=f"use {key}=STORAGE:SIZE or {key}=VOLUME")
    volume = properties.pop(name)
    return Disk(key, volume, properties)


def disks_of(config: GuestConfig, kind: GuestKind) -> tuple[Disk, ...]:
    """Return all disk entries of the current config, in file order."""
    return tuple(parse_disk(key, value) for key, value in config.items() if is_disk_key(key, kind))


def used_disks(config: GuestConfig, kind: GuestKind) -> tuple[Disk, ...]:
    """Return the attached disks, excluding empty drives and unused volumes."""
    return tuple(disk for disk in disks_of(config, kind) if not disk.is_empty and not UNUSED_KEY.fullmatch(disk.key))


def owned_volumes(config: GuestConfig, kind: GuestKind, vmid: Vmid) -> tuple[Volid, ...]:
    """Return the volumes to delete with the guest.

    Includes unused and snapshot volumes; excludes ISO images and volumes named after another VMID.
    """
    blocks: list[Mapping[str, str]] = [config, *config.sections]
    found: dict[Volid, None] = {}
    for block in blocks:
        for key, value in block.items():
            if not is_disk_key(key, kind):
                continue
            disk = parse_disk(key, value)
            if disk.volid is not None and not disk.is_cdrom and is_owned(disk.volid, vmid):
                found[disk.volid] = None
    return tuple(found)


def is_owned(volid: Volid, vmid: Vmid) -> bool:
    """Return whether a volume belongs to the guest, by Proxmox VE's naming (`100/vm-100-disk-0.qcow2`)."""
    try:
        _, name = parse_volid(volid)
    except InvalidInput:
        return False
    return owner_of_name(name) == vmid


def is_common_content(volid: Volid) -> bool:
    """Return whether a volume is common content such as an ISO image or template.

    Such files can be used by any guest, and their contents are untrusted.
    """
    return parse_volid(volid)[1].startswith(_COMMON_CONTENT)


def size_of(disk: Disk) -> int | None:
    """Return the disk's `size` property in bytes, or None if it is unset."""
    text = disk.properties.get("size")
    return parse_size(text, field=disk.key) if text else None
