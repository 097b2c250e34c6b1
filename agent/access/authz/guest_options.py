"""The permissions that one value of a guest setting requires, on the guest and on the resources that it names. Pure.

Settings that give access to the host (raw arguments, host paths, devices, hook scripts) also require Sys.Modify on `/`.
So do settings that declare no privilege, which keeps new ones restricted by default. Invalid values raise InvalidInput.
`agent.access.authz.guest_changes` applies these rules to whole operations.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from agent.guests.disk_config import is_disk_key, parse_disk
from agent.guests.inventory import GuestKind
from agent.storage.naming import owner_of_name
from kvorum.backup_names import CONFIG_PREFIX
from kvorum.config import cloudinit, mappings, options, parse_properties
from kvorum.config.guest import VM_DISK_KEY
from kvorum.config.options.model import CLOUDINIT, GENERAL, NETWORK
from kvorum.config.properties import parse_int
from kvorum.config.user_cfg import parse_pool_name
from kvorum.config.vlans import parse_ranges
from kvorum.ids import Vmid, parse_volid

from .permissions import AclIndex
from .requirements import PerRequest, Requirement, all_of, any_of, perm

HOST_ACCESS = perm("/", "Sys.Modify")
# Content that every user of a storage may read.
SHARED_CONTENT = ("iso/", "vztmpl/", "import/")
_CLOUDINIT_DRIVE = re.compile(r"[^:/]+:(cloudinit|([0-9]+/)?vm-[0-9]+-cloudinit(\.\w+)?)")


@dataclass(frozen=True, slots=True)
class Target:
    """The guest whose settings change. A new guest has the permissions of the `pool` that it will join."""

    kind: GuestKind
    vmid: Vmid
    pool: str = ""

    def perm(self, *privileges: str, is_any_enough: bool = False) -> Requirement:
        return on_guest(self.vmid, self.pool, *privileges, is_any_enough=is_any_enough)


@dataclass(frozen=True, slots=True)
class Network:
    """The bridge of a NIC and the VLANs that it reaches. Without any, the NIC has the whole bridge."""

    bridge: str
    vlans: tuple[range, ...]

    @classmethod
    def parse(cls, key: str, value: str) -> "Network":
        nic = parse_properties(value, default_key="model", field=key)
        spans = [item.split("-") for item in parse_ranges(nic.get("trunks", ""), key)]
        spans += [[nic["tag"]]] if nic.get("tag") else []
        vlans = (range(parse_int(span[0], field=key), parse_int(span[-1], field=key) + 1) for span in spans)
        return cls(nic.get("bridge", ""), tuple(dict.fromkeys(vlans)))


def on_guest(vmid: Vmid, pool: str, *privileges: str, is_any_enough: bool = False) -> Requirement:
    """Require privileges on a guest, or on `pool` if it is not empty."""
    own = perm(f"/vms/{vmid}", *privileges, is_any_enough=is_any_enough)
    return (
        any_of(own, perm(f"/pool/{parse_pool_name(pool)}", *privileges, is_any_enough=is_any_enough)) if pool else own
    )


def needs_on_guest(target: Target, key: str, value: str = "") -> Requirement:
    """Return the privilege on the guest itself that it takes to set or remove a value."""
    if key == "vmstate":
        # Discarding saved memory has the effect of a hard stop.
        return target.perm("VM.PowerMgmt", "VM.Config.Disk")
    if value and VM_DISK_KEY.fullmatch(key):
        disk = parse_disk(key, value)
        if _CLOUDINIT_DRIVE.fullmatch(disk.volume):
            return target.perm(CLOUDINIT, "VM.Config.CDROM")
        if disk.is_cdrom:
            return target.perm("VM.Config.CDROM")
    option = options.find(target.kind, key)
    privilege = option.privilege if option else ""
    if privilege == CLOUDINIT:
        return target.perm(CLOUDINIT, NETWORK, is_any_enough=True)
    return target.perm(privilege or GENERAL)


def needs_of_resources(kind: GuestKind, key: str, value: str) -> Iterator[Requirement]:
    """Yield the permissions for the networks, devices and host access in a value. Removing the value needs them too."""
    option = options.find(kind, key)
    if option is None or not (option.privilege or option.internal):
        yield HOST_ACCESS
    elif option.name == "net":
        if (network := Network.parse(key, value)).bridge:
            yield PerRequest(partial(_needs_of_network, network))
    elif option.name in ("hostpci", "usb"):
        device = parse_properties(value, default_key="host", field=key)
        if device.get("host", "spice") != "spice" or "romfile" in device:
            yield HOST_ACCESS
        if "mapping" in device:
            yield perm(mappings.acl_path(option.name.removeprefix("host"), device["mapping"]), "Mapping.Use")
    elif option.name == "serial" and value != "socket":
        yield HOST_ACCESS
    elif option.name == "rng0" and parse_properties(value, default_key="source").get("source") == "/dev/hwrng":
        yield perm("/mapping/hwrng", "Mapping.Use")
    elif option.name == "virtiofs":
        directory = parse_properties(value, default_key="dirid", field=key).get("dirid", "")
        yield perm(f"/mapping/dir/{directory}", "Mapping.Use")


def _needs_of_network(network: Network, _request: Any, acl_index: AclIndex) -> Iterator[Requirement]:
    if not network.vlans:
        yield perm(acl_index.bridge_path(network.bridge), "SDN.Use")
        return
    # VLANs without ACL entries inherit the same privileges, so one of them stands for all. A trunk can have thousands.
    is_trunk = sum(map(len, network.vlans)) > 1
    named = acl_index.vlans_with_entries(network.bridge) if is_trunk else set()
    vlans = [vlan for vlan in sorted(named) if any(vlan in span for span in network.vlans)]
    inheriting = next((vlan for span in network.vlans for vlan in span if vlan not in named), None)
    for vlan in vlans if inheriting is None else [*vlans, inheriting]:
        yield perm(acl_index.bridge_path(network.bridge, str(vlan)), "SDN.Use")


def is_host_path(kind: GuestKind, key: str, value: str) -> bool:
    return is_disk_key(key, kind) and parse_disk(key, value).is_path


def needs_of_storage(target: Target, key: str, value: str) -> Iterator[Requirement]:
    """Yield the permissions for the storages, volumes and host paths in a new value."""
    if key == "vmstatestorage":
        yield allocates(value)
    elif key == "cicustom":
        yield from (needs_of_volume(target.vmid, volume) for volume in cloudinit.snippets(value).values())
    elif is_disk_key(key, target.kind):
        disk = parse_disk(key, value)
        if disk.is_path:
            yield HOST_ACCESS
        elif disk.volume == "cdrom":
            yield perm("/", "Sys.Console")
        elif disk.new_volume is not None:
            yield allocates(disk.new_volume.storage)
        elif disk.volid is not None:
            yield needs_of_volume(target.vmid, disk.volid)
        if (source := disk.properties.get("import-from", "")).startswith("/"):
            yield HOST_ACCESS
        elif source:
            owner = owner_of_name(parse_volid(source)[1])
            yield perm(f"/vms/{owner}", "VM.Clone") if owner else needs_of_volume(target.vmid, source)


def needs_of_volume(vmid: Vmid | None, volume: str) -> Requirement:
    """Return the permission to use an existing volume for guest `vmid`. The guest's own volumes require none."""
    storage, name = parse_volid(volume)
    path, owner = f"/storage/{storage}", owner_of_name(name)
    if name.lower().startswith(CONFIG_PREFIX):  # it holds the cluster's secrets
        return HOST_ACCESS
    if name == "cloudinit":
        return allocates(storage)
    if name.startswith(SHARED_CONTENT):
        return perm(path, "Datastore.Audit", "Datastore.AllocateSpace", "Datastore.Allocate", is_any_enough=True)
    if owner and owner == vmid:
        return all_of()
    if owner:
        shares = all_of(perm(path, "Datastore.Audit"), perm(f"/vms/{owner}", "VM.Config.Disk"))
        return any_of(shares, perm(path, "Datastore.Allocate"))
    return perm(path, "Datastore.Allocate")


def allocates(storage: str) -> Requirement:
    return perm(f"/storage/{storage}", "Datastore.AllocateSpace")
