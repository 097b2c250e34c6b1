"""Pure conversion of NIC settings (`net0: virtio=BC:24:11:..,bridge=vmbr0`) to libvirt XML."""

import re
from collections.abc import Collection, Mapping, Sequence

from agent.hypervisors.bridges import DEFAULT_MTU, Bridge, guest_mtu
from agent.hypervisors.capabilities import Nic, tap_name
from agent.hypervisors.driver import Guest
from kvorum.config.guest import GuestConfig
from kvorum.config.options.vm import NIC_MODELS as MODELS
from kvorum.config.properties import parse_bool, parse_int, parse_properties
from kvorum.errors import ConfigError, Unsupported
from kvorum.ids import Vmid

from . import pci_layout, settings
from .elements import Element, element

_MAC = re.compile(r"(?:[0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}")
_BRIDGE = re.compile(r"[A-Za-z0-9_.-]{1,15}")
# The OUI that Proxmox VE uses for generated MAC addresses.
MAC_PREFIX = "BC:24:11"


def model_and_mac(value: str, *, key: str) -> tuple[str, str]:
    """Parse a NIC's model and MAC address (empty if unset).

    Accepts `virtio=MAC,...`, `virtio,...` and `model=virtio,macaddr=MAC`. Raises ConfigError.
    """
    options = parse_properties(value, default_key="model", field=key)
    named = [model for model in MODELS if model in options]
    model = named[0] if named else options.get("model", "")
    mac = options[model] if named else options.get("macaddr", "")
    if model not in MODELS or len(named) > 1:
        raise ConfigError(
            f"{key}: missing or invalid NIC model", field=key, remedy="use a value such as virtio,bridge=vmbr0"
        )
    if mac and (not _MAC.fullmatch(mac) or int(mac[:2], 16) & 1):
        raise ConfigError(f"{key}: invalid unicast MAC address {mac!r}", field=key)
    return model, mac


def nics(
    guest: Guest, *, order: Sequence[str], hooked: Collection[str], bridges: Mapping[str, Bridge], notes: list[str]
) -> list[Element]:
    """Build the <interface> elements. `hooked` names the options that the NIC hook applies."""
    return [
        _nic(guest, f"net{n}", order=order, hooked=hooked, bridges=bridges, notes=notes)
        for n in guest.config.numbered("net")
    ]


def bridged_nics(vmid: Vmid, config: GuestConfig, interfaces: Mapping[str, str]) -> list[Nic]:
    """Describe the NICs for the hook. `interfaces` maps the running VM's MAC addresses to host interfaces."""
    found = []
    macs = {name: mac for mac, name in interfaces.items()}
    for number, value in config.numbered("net").items():
        key = f"net{number}"
        options, name = parse_properties(value, default_key="model", field=key), tap_name(vmid, key)
        mac = macs.get(name) or model_and_mac(value, key=key)[1].lower()
        if options.get("bridge"):
            actual = interfaces.get(mac, name)
            found.append(Nic(vmid, key, name if actual.startswith("tap") else actual, mac, options))
    return found


def _nic(
    guest: Guest,
    key: str,
    *,
    order: Sequence[str],
    hooked: Collection[str],
    bridges: Mapping[str, Bridge],
    notes: list[str],
) -> Element:
    value = guest.config[key]
    if int(key.removeprefix("net")) > 31:
        raise ConfigError(f"{key}: index out of range (net0 to net31)", field=key)
    options = parse_properties(value, default_key="model", field=key)
    model, mac = model_and_mac(value, key=key)
    if options.get("bridge"):
        options = {name: text for name, text in options.items() if name == "bridge" or name not in hooked}
    for unsafe in ("tag", "trunks"):
        if unsafe in options:
            raise Unsupported(
                f"{key}: VLANs ({unsafe}={options[unsafe]}) need a bridge",
                remedy="add bridge=vmbr0",
            )
    bridge = options.get("bridge", "")
    if bridge and not _BRIDGE.fullmatch(bridge):
        raise ConfigError(f"{key}: invalid bridge name {bridge!r}", field=key)
    mtu = _mtu(key, model, options, bridges, notes)
    # The hook attaches the tap. libvirt would let its MTU change the bridge's, and at each of its own restarts move it
    # from its VLAN to the untagged bridge. An untagged NIC is no exception, because it can get a tag while the VM runs.
    kind = "user" if not bridge else "ethernet" if hooked else "bridge"
    nic = element("interface", {"type": kind})
    if mac:
        nic.append(element("mac", {"address": mac.lower()}))
    if kind == "bridge":
        nic.append(element("source", {"bridge": bridge}))
    if bridge:
        nic.append(element("target", {"dev": tap_name(guest.vmid, key)}))
    nic.append(element("model", {"type": model}))
    nic.extend(_driver(guest.config, key, model, options))
    nic.extend([*_tuning(key, options), *mtu])
    # Load the boot ROM only for NICs in the boot order.
    if key in order:
        nic.append(element("boot", {"order": str(order.index(key) + 1)}))
    else:
        nic.append(element("rom", {"enabled": "no"}))
    nic.extend(pci_layout.address(guest.config, key))
    return nic


def _driver(config: Mapping[str, str], key: str, model: str, options: dict[str, str]) -> list[Element]:
    queues = parse_int(options.get("queues", "0"), field=key, minimum=0, maximum=64)
    attributes = {"name": "vhost", "queues": str(queues)} if queues > 1 else {}
    if model == "virtio" and settings.has_pve_identities(config) and not settings.is_pinned_before(config, 7, 1):
        # QEMU's default of 256 descriptors drops packets in bursts.
        attributes |= {"rx_queue_size": "1024"} | ({"packed": "on"} if queues > 1 else {})
    return [element("driver", attributes)] if attributes else []


def _tuning(key: str, options: dict[str, str]) -> list[Element]:
    found = []
    if "rate" in options:
        # Proxmox VE's unit is MB/s, libvirt's KiB/s.
        average = str(round(settings.amount(options["rate"], field=key, name="rate") * 1024))
        inbound, outbound = (element(way, {"average": average}) for way in ("inbound", "outbound"))
        found.append(element("bandwidth", {}, inbound, outbound))
    if parse_bool(options.get("link_down", "0"), field=key):
        found.append(element("link", {"state": "down"}))
    return found


def _mtu(
    key: str, model: str, options: Mapping[str, str], bridges: Mapping[str, Bridge], notes: list[str]
) -> list[Element]:
    """Announce the NIC's or else its bridge's MTU to the guest. `mtu=1` also means that of the bridge."""
    text, bridge = options.get("mtu", "1"), options.get("bridge", "")
    wanted = 0 if text in ("0", "1") else parse_int(text, field=key, minimum=576, maximum=65520)
    if model != "virtio" or not bridge:
        if wanted:
            notes.append(f"{key}: mtu is ignored; it needs a virtio NIC on a bridge")
        return []
    size = guest_mtu(key, bridge, wanted, bridges)
    return [element("mtu", {"size": str(size)})] if size != DEFAULT_MTU else []
