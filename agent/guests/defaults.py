"""Generated guest identity: MAC addresses and UUIDs. Pure; the caller supplies the random generator."""

import re
import uuid
from collections.abc import Mapping
from random import Random

from agent.hypervisors.kvm.domain_nics import model_and_mac
from kvorum.config.guest import GuestConfig
from kvorum.config.options.common import MAC
from kvorum.config.properties import parse_properties, render_properties

from .datacenter import MAC_PREFIX
from .inventory import GuestKind

_NIC_KEY = re.compile(r"net[0-9]+")
_MAC = re.compile(rf"=({MAC})(,|$)")


def complete_config(config: GuestConfig, *, random: Random, mac_prefix: str = MAC_PREFIX) -> GuestConfig:
    """Return a VM's config with any missing MAC addresses and UUID filled in.

    Addresses are not checked for collisions. Raises ConfigError for a malformed `net` or `smbios1` value.
    """
    for key in filter(_NIC_KEY.fullmatch, config):
        config = config.set(key, _with_mac(GuestKind.vm, key, config[key], _mac(random, mac_prefix)))
    smbios = parse_properties(config.get("smbios1", ""), field="smbios1")
    if "uuid" not in smbios:
        config = config.set("smbios1", render_properties({"uuid": _uuid(random), **smbios}))
    return config


def assign_mac_addresses(
    settings: Mapping[str, str],
    *,
    random: Random,
    kind: GuestKind = GuestKind.vm,
    mac_prefix: str = MAC_PREFIX,
    current: Mapping[str, str] | None = None,
) -> dict[str, str]:
    """Return the settings with a MAC address added to each NIC that lacks one. Raises ConfigError.

    A NIC that is in the `current` config keeps its address.
    """
    assigned = dict(settings)
    for key in filter(_NIC_KEY.fullmatch, settings):
        old = _MAC.search((current or {}).get(key, ""))
        assigned[key] = _with_mac(kind, key, settings[key], old[1] if old else _mac(random, mac_prefix))
    return assigned


def with_new_identity(config: GuestConfig, kind: GuestKind, *, random: Random, mac_prefix: str) -> GuestConfig:
    """Return a clone's config with new MAC addresses, SMBIOS UUID and generation ID."""
    for key in filter(_NIC_KEY.fullmatch, config):
        config = config.set(key, _with_mac(kind, key, config[key], _mac(random, mac_prefix), overwrite=True))
    if kind is GuestKind.vm:
        smbios = parse_properties(config.get("smbios1", ""), field="smbios1")
        config = config.set("smbios1", render_properties({**smbios, "uuid": _uuid(random)}))
    return config if config.get("vmgenid", "0") == "0" else config.set("vmgenid", _uuid(random))


def _with_mac(kind: GuestKind, key: str, value: str, mac: str, *, overwrite: bool = False) -> str:
    if kind is GuestKind.container:
        options = parse_properties(value, default_key="name", field=key)
        if "hwaddr" in options and not overwrite:
            return value
        return render_properties({"name": key.replace("net", "eth"), **options, "hwaddr": mac})
    model, present = model_and_mac(value, key=key)
    if present and not overwrite:
        return value
    return render_nic(model, mac, parse_properties(value, default_key="model", field=key))


def render_nic(model: str, mac: str, options: Mapping[str, str]) -> str:
    """Render a VM's NIC in Proxmox VE's order. Cluster API finds the address only directly before the bridge."""
    rest = {name: options[name] for name in sorted(options) if name not in ("model", "macaddr", model)}
    return render_properties({model: mac, **rest})


def _mac(random: Random, prefix: str) -> str:
    if len(prefix) % 3 == 1:  # ends with half a byte
        prefix += f"{random.getrandbits(4):X}"
    return ":".join([prefix, *(f"{random.getrandbits(8):02X}" for _ in range(5 - prefix.count(":")))])


def _uuid(random: Random) -> str:
    return str(uuid.UUID(int=random.getrandbits(128), version=4))
