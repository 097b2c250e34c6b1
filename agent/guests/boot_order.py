"""The `boot` values that Proxmox VE writes by itself, and that its clients read and extend. Pure."""

from collections.abc import Mapping
from contextlib import suppress

from kvorum.config import GuestConfig, parse_properties
from kvorum.config.guest import DRIVE_KEY
from kvorum.config.properties import split_list
from kvorum.errors import ConfigError

from .disk_config import Disk, parse_disk

_BUSES = ("ide", "scsi", "virtio", "sata")


def with_default_order(config: GuestConfig) -> GuestConfig:
    """Return a new VM's config with its first disk, its CD drives and its first NIC as the boot order, unless it has one.

    A VM without a disk gets none, so that a disk that is added later is bootable. Proxmox VE lists only the first CD
    drive, but the installer may be in any of them.
    """
    keys = [f"{bus}{number}" for bus in _BUSES for number in config.numbered(bus)]
    drives = [parse_disk(key, config[key]) for key in keys]
    cdroms = [drive.key for drive in drives if drive.is_cdrom or _is_new_cloudinit(drive)]
    disks = [key for key in keys if key not in cdroms]
    if not disks or "boot" in config or "bootdisk" in config:
        return config
    nics = [f"net{number}" for number in config.numbered("net")]
    return config.set("boot", f"order={';'.join([disks[0], *cdroms, *nics[:1]])}")


def extended_order(config: GuestConfig, settings: Mapping[str, str]) -> str | None:
    """Return the `boot` value with the CD drives that `settings` add to the VM appended, or None if it is unchanged."""
    with suppress(ConfigError):
        order = split_list(parse_properties(config.get("boot", ""), default_key="legacy").get("order", ""))
        new = [
            parse_disk(key, value)
            for key, value in settings.items()
            if DRIVE_KEY.fullmatch(key) and key not in config and key not in order
        ]
        added = [disk.key for disk in new if disk.is_cdrom and not _is_new_cloudinit(disk)]
        if order and added:
            return f"order={';'.join([*order, *added])}"
    return None


def _is_new_cloudinit(disk: Disk) -> bool:
    """Return whether the entry asks for a cloud-init drive, which gets `media=cdrom` only when it is allocated."""
    return disk.volume.endswith(":cloudinit")
