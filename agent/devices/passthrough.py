"""Selection of the host devices for a VM's `hostpciN` and `usbN` settings."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from agent.store.edit import load
from kvorum.config import GuestConfig, mappings, parse_properties
from kvorum.errors import ConfigError, Refused

from . import sysfs
from .sysfs import HostDevice

# VFIO accepts an IOMMU group whose other members have one of these drivers.
_HARMLESS_DRIVERS = ("", "vfio-pci", "pci-stub", "pcieport")
Mappings = Mapping[str, Mapping[str, mappings.DeviceMapping]]


class NotConnected(Refused):
    """A USB device is not plugged in."""


def requests(config: GuestConfig) -> list[tuple[str, str, dict[str, str]]]:
    """Return the bus, key and options of each setting that needs a host device."""
    found = [
        (kind, f"{prefix}{number}", parse_properties(value, default_key="host", field=f"{prefix}{number}"))
        for kind, prefix in (("pci", "hostpci"), ("usb", "usb"))
        for number, value in config.numbered(prefix).items()
    ]
    return [request for request in found if request[2].get("host") != "spice"]


async def load_mappings(store: Any) -> Mappings:
    return {kind: mappings.load(kind, (await load(store, mappings.file_path(kind)))[0]) for kind in mappings.KINDS}


def mapped_on(known: Mappings, node: str) -> set[str]:
    """Return the usable mappings that have an entry for a node, such as `pci/NAME`."""
    usable = ((kind, one) for kind in known for one in known[kind].values() if not one.errors and not one.mdev)
    return {f"{kind}/{one.name}" for kind, one in usable if one.on_node(node)}


async def resolve(
    store: Any, node: str, config: GuestConfig, used: Mapping[str, str], on_absent: Callable[[str], None] | None = None
) -> dict[str, tuple[str, ...]]:
    devices = {kind: await asyncio.to_thread(sysfs.scan, kind) for kind in ("pci", "usb")}
    return select(config, node, await load_mappings(store), devices, used, on_absent=on_absent)


def select(
    config: GuestConfig,
    node: str,
    known: Mappings,
    devices: Mapping[str, Sequence[HostDevice]],
    used: Mapping[str, str],
    *,
    on_absent: Callable[[str], None] | None = None,
) -> dict[str, tuple[str, ...]]:
    """Choose free devices for `Guest.devices`. `used` maps the addresses in use to their users. Raises Refused.

    With `on_absent`, a USB device that is not connected is left out and reported to it.
    """
    chosen: dict[str, tuple[str, ...]] = {}
    taken = dict(used)
    for kind, key, options in requests(config):
        causes = []
        for entry in _entries(kind, key, options, known, node):
            try:
                chosen[key] = match(kind, entry, devices[kind], taken)
                break
            except Refused as error:
                causes.append(error)
        else:
            cause = f"{key}: {'; '.join(error.message for error in causes)}"
            if on_absent is None or not all(isinstance(error, NotConnected) for error in causes):
                raise Refused(cause, remedy=f"see 'kvorum mapping devices {kind} {node}'")
            on_absent(f"{cause}; it is attached when it appears")
        taken |= dict.fromkeys(chosen.get(key, ()), key)
    own = taken.keys() - used.keys()
    groups = {device.iommu_group: device.path for device in devices["pci"] if device.path in own}
    for other in devices["pci"]:
        is_busy = other.path in used or other.driver not in _HARMLESS_DRIVERS
        if other.iommu_group in groups and other.path not in own and is_busy:
            raise Refused(
                f"{groups[other.iommu_group]} shares IOMMU group {other.iommu_group} with {other.path}, which "
                f"{used.get(other.path, 'the host')} uses",
                remedy="pass both devices to this VM, or move the card to another slot",
            )
    return chosen


def match(
    kind: str, entry: Mapping[str, str], devices: Sequence[HostDevice], taken: Mapping[str, str]
) -> tuple[str, ...]:
    """Return the addresses of a mapping entry's devices. Raises Refused if they are absent, different or in use."""
    entry = {name: value.lower().replace("0x", "") for name, value in entry.items()}
    if kind == "usb":
        found = [one for one in devices if (entry.get("path", one.path), entry.get("id", one.id)) == (one.path, one.id)]
        if not found:
            raise NotConnected(f"USB device {entry.get('id') or entry['path']} is not connected")
        addresses = [min((one.usb_address for one in found), key=lambda address: address in taken)]
    else:
        addresses = [one.path for one in _pci_functions(entry, devices)]
    for address in addresses:
        if address in taken:
            raise Refused(f"{kind.upper()} device {address} is in use by {taken[address]}")
    return tuple(addresses)


def _pci_functions(entry: Mapping[str, str], devices: Sequence[HostDevice]) -> list[HostDevice]:
    found = []
    for path in entry["path"].split(";"):
        full = path if path.count(":") == 2 else f"0000:{path}"
        if not (functions := [one for one in devices if full in (one.path, one.path.partition(".")[0])]):
            raise Refused(f"PCI device {full} does not exist")
        found += functions
    first = found[0]
    # Addresses shift when cards are added, and passing the wrong device through can take the host down.
    for name, actual in (
        ("id", first.id),
        ("subsystem-id", first.subsystem_id),
        ("iommugroup", str(first.iommu_group)),
    ):
        if entry.get(name, actual) != actual:
            raise Refused(f"PCI device {first.path} has {name} {actual}, but the mapping expects {entry[name]}")
    if first.iommu_group < 0:
        raise Refused(f"PCI device {first.path} has no IOMMU group; enable the IOMMU in the firmware and the kernel")
    return found


def _entries(kind: str, key: str, options: Mapping[str, str], known: Mappings, node: str) -> list[dict[str, str]]:
    if ("host" in options) == ("mapping" in options):
        raise ConfigError(f"{key}: specify either a host device or a mapping", field=key)
    if "host" in options:
        return [{"id" if kind == "usb" and ":" in options["host"] else "path": options["host"]}]
    mapping = known[kind].get(options["mapping"])
    if mapping is not None and mapping.errors:
        raise mapping.errors[0].error()
    if mapping is None or not mapping.on_node(node):
        raise Refused(
            f"{key}: mapping '{options['mapping']}' has no device on {node}", remedy="see 'kvorum mapping set'"
        )
    if mapping.mdev:
        raise Refused(
            f"{key}: mapping '{mapping.name}' is for mediated devices, which are not supported",
            remedy="remove mdev from the mapping to pass the whole device through",
        )
    return mapping.on_node(node)
