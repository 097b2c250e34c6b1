"""Conversion of a VM config to libvirt domain XML. Pure: it reads no files and contacts no daemon.

Config keys and defaults follow Proxmox VE (`man qm.conf`); the XML format is at https://libvirt.org/formatdomain.html.
Options without effect are reported in `Domain.notes`. A setting that is unsafe to omit is rejected instead:
without its VLAN tag, for example, a guest would join the wrong network.

Domains never listen on the network. Consoles and displays are Unix sockets under /run/kvorum, proxied by the agent.
"""

import re
import uuid
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

from lxml import etree  # type: ignore[import-untyped]

from agent.hypervisors.bridges import Bridge
from agent.hypervisors.driver import Guest
from kvorum._internal import hardware_version
from kvorum.config.guest import DRIVE_KEY, GuestConfig
from kvorum.config.options.formats import decode_base64
from kvorum.config.properties import parse_bool, parse_int, parse_properties
from kvorum.errors import ConfigError, Unsupported
from kvorum.ids import Vmid, parse_vmid
from kvorum.node import LOG, RUN

from . import domain_display, domain_firmware, domain_hostdevs, domain_memory, pci_layout, settings
from .domain_arguments import DeviceTypes, arguments, needs_usb_bus
from .domain_cpu import cpu, hyperv_version, hypervisor_features, tuning
from .domain_disks import disks
from .domain_nics import nics
from .domain_shares import shares
from .elements import Element, element

NAME_PREFIX = "kvorum-"
_NAMESPACE = uuid.UUID("6b766f72-756d-4b56-8d00-646f6d61696e")
_QEMU = "http://libvirt.org/schemas/domain/qemu/1.0"

_WATCHDOG_ACTIONS = ("reset", "shutdown", "poweroff", "pause", "debug", "none")
# QEMU aborts when a hotplugged vCPU finds no free region in the translation cache.
_HOTPLUG_TB_CACHE_MIB = 512
# Proxmox VE numbers its boot devices from 100, so that those in `args` can come first.
_RESERVED_BOOT_INDEXES = 99
_SMBIOS = ("manufacturer", "product", "version", "serial", "sku", "family")


@dataclass(frozen=True, slots=True)
class KvmHost:
    """Node settings used in domain XML. Paths are identical on all nodes so that guests can migrate."""

    accel: Literal["kvm", "tcg"]
    # Makes derived guest UUIDs unique across clusters.
    cluster: str = "kvorum"
    emulator: Path = Path("/usr/bin/qemu-system-x86_64")
    console_dir: Path = LOG / "console"
    vnc_dir: Path = RUN / "vnc"
    serial_dir: Path = RUN / "serial"
    # TCG translation cache size. QEMU's default of up to 1 GiB is too large when running many small guests.
    tb_cache_mib: int = 32
    firmware_dir: Path = RUN / "firmware"
    has_cpu_cgroup: bool = True
    has_io_uring: bool = True
    # The CPU flag for hardware virtualisation: vmx on Intel, svm on AMD.
    nested_flag: str = "svm"
    # The NIC options that the NIC hook applies.
    nic_options: frozenset[str] = frozenset()
    # The bridges of the NICs that are about to be created.
    bridges: Mapping[str, Bridge] = field(default_factory=dict)
    # The properties of the devices in the guest's `args`.
    device_types: DeviceTypes = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Domain:
    xml: str
    # Config keys and options that have no effect, each with the reason.
    notes: tuple[str, ...] = field(default=())
    # The notes about something that can harm the guest, such as lost UEFI settings.
    warnings: tuple[str, ...] = ()


def domain_xml(guest: Guest, host: KvmHost) -> str:
    """Return the XML for virDomainCreateXML.

    Raises ConfigError or Unsupported. Use `describe` to also get the ignored settings.
    """
    return describe(guest, host).xml


def describe(guest: Guest, host: KvmHost) -> Domain:
    """Build the domain XML and a note for each ignored setting."""
    for key in guest.config:
        _printable(guest.config[key], key=key)
    config = guest.config
    notes = _hardware_version_notes(config)
    warnings: list[str] = []
    if config.get("arch", "x86_64") != "x86_64":
        raise Unsupported(f"arch: {config['arch']} guests are not supported", remedy="use an x86_64 guest")
    accel = "tcg" if not parse_bool(config.get("kvm", "1"), field="kvm") else host.accel
    root = element("domain", {"type": "kvm" if accel == "kvm" else "qemu"}, nsmap={"qemu": _QEMU})
    processor = cpu(
        config.get("cpu", ""),
        accel=accel,
        sockets=settings.count(config, "sockets"),
        cores=settings.count(config, "cores"),
        ostype=config.get("ostype", ""),
        nested_flag=host.nested_flag,
        has_own_vendor=settings.has_pve_identities(config),
    )
    processor.extend(domain_memory.numa(config))
    devices = _devices(guest, host, accel=accel, notes=notes)
    children: list[Element | None] = [
        element("name", text=domain_name(guest.vmid)),
        element("uuid", text=str(domain_uuid(guest.vmid, config, cluster=host.cluster))),
        element("title", text=config["name"]) if config.get("name") else None,
        _generation_id(config, warnings),
        *domain_memory.memory(config, notes),
        *_vcpus(config),
        *_iothreads(devices),
        *tuning(config, has_cgroup=host.has_cpu_cgroup, notes=notes),
        *_firmware(config, domain_firmware.loader(guest, temporary_nvram(guest.vmid, host), warnings), accel=accel),
        _features(config, accel=accel, tb_cache_mib=host.tb_cache_mib, notes=notes),
        processor,
        _clock(config, accel=accel),
        element("on_poweroff", text="destroy"),
        element("on_reboot", text="restart" if parse_bool(config.get("reboot", "1"), field="reboot") else "destroy"),
        element("on_crash", text="destroy"),
        _sleep_states(config),
        devices,
        _arguments(config, host),
        _vga_forwarding(guest),
    ]
    root.extend([child for child in children if child is not None])
    return Domain(etree.tostring(root, pretty_print=True, encoding="unicode"), (*warnings, *notes), tuple(warnings))


def domain_name(vmid: Vmid) -> str:
    """Return the guest's libvirt domain name.

    The HA keeper finds QEMU processes by this name in their command line (`guest=kvorum-100`).
    """
    return f"{NAME_PREFIX}{vmid}"


def vmid_of(name: str) -> Vmid | None:
    """Return the VMID in a domain name, or None if Kvorum does not manage the domain."""
    digits = name.removeprefix(NAME_PREFIX)
    return parse_vmid(digits) if name != digits and re.fullmatch(r"[1-9][0-9]{2,8}", digits) else None


def domain_uuid(vmid: Vmid, config: GuestConfig, *, cluster: str) -> uuid.UUID:
    """Return the UUID from `smbios1`, or derive one from the cluster name and VMID."""
    text = _smbios(config).get("uuid", "")
    if not text:
        return uuid.uuid5(_NAMESPACE, f"{cluster}/{vmid}")
    try:
        return uuid.UUID(text)
    except ValueError:
        raise ConfigError(f"invalid UUID {text!r}", field="smbios1") from None


def _hardware_version_notes(config: GuestConfig) -> list[str]:
    """Return a note for each setting that works as in Proxmox VE only with the current hardware version."""
    if hardware_version.is_current(config):
        return []
    causes = [f"{key}: x-vga is ignored" for key in settings.marked_gpus(config)]
    causes += [f"virtiofs{number}: the directory is not shared" for number in config.numbered("virtiofs")]
    if domain_hostdevs.needs_usb2(config):
        causes.append("usb: the ports are USB 3, for which this Windows has no driver of its own")
    return [f"{cause}; set {hardware_version.KEY}={hardware_version.CURRENT} to change that" for cause in causes]


def _generation_id(config: GuestConfig, notes: list[str]) -> Element | None:
    text = config.get("vmgenid", "0")
    if text == "0":
        return None
    if not pci_layout.is_fixed(config):
        line = "meta: creation-qemu=5.1.0,ctime=0"
        notes.append(f"meta: PCI slots are assigned automatically; add '{line}' if this VM is from Proxmox VE")
    try:
        return element("genid", text=None if text == "1" else str(uuid.UUID(text)))
    except ValueError:
        raise ConfigError(f"invalid UUID {text!r}", field="vmgenid", remedy="use 1 to generate one") from None


def _smbios(config: GuestConfig) -> dict[str, str]:
    return parse_properties(config.get("smbios1", ""), field="smbios1")


def _vcpus(config: GuestConfig) -> list[Element]:
    current, total = settings.vcpus(config)
    count = element("vcpu", {"current": str(current)} if current < total else {}, text=str(total))
    if "affinity" in config:
        count.set("cpuset", settings.id_set(config["affinity"], field="affinity"))
    if not settings.can_hotplug(config, "cpu"):
        return [count]
    rows = [
        {"id": str(n), "enabled": "yes" if n < current else "no", "hotpluggable": "yes" if n else "no"}
        for n in range(total)
    ]
    return [count, element("vcpus", {}, *(element("vcpu", row) for row in rows))]


def _iothreads(devices: Element) -> list[Element]:
    threads = [element("iothread", {"id": number}) for number in devices.xpath("*/driver/@iothread")]
    return [element("iothreads", text=str(len(threads))), element("iothreadids", {}, *threads)] if threads else []


def _firmware(config: GuestConfig, loader: list[Element], *, accel: str) -> list[Element]:
    parts = {key: value for key, value in _smbios(config).items() if key in _SMBIOS}
    os_ = element(
        "os", {}, element("type", {"arch": "x86_64", "machine": settings.machine(config)}, text="hvm"), *loader
    )
    # An emulated VM would keep a core busy while it waits or retries.
    is_current = hardware_version.is_current(config)
    is_like_pve = is_current and accel == "kvm"
    if is_like_pve and domain_display.has_display(config):
        os_.append(element("bootmenu", {"enable": "yes"}))
    # The boot server may not be up yet.
    is_retried = is_like_pve or (is_current and any(key.startswith("net") for key in boot_order(config)))
    if is_retried and not domain_firmware.is_uefi(config):
        os_.append(element("bios", {"rebootTimeout": "1000"}))
    if not parts:
        return [os_]
    os_.append(element("smbios", {"mode": "sysinfo"}))
    entries = [element("entry", {"name": key}, text=_smbios_value(config, value)) for key, value in parts.items()]
    return [element("sysinfo", {"type": "smbios"}, element("system", {}, *entries)), os_]


def _smbios_value(config: GuestConfig, value: str) -> str:
    if not parse_bool(_smbios(config).get("base64", "0"), field="smbios1"):
        return _printable(value, key="smbios1")
    try:
        return _printable(decode_base64(value), key="smbios1")
    except ValueError:
        raise ConfigError(f"invalid base64 text {value!r}", field="smbios1") from None


def _features(config: GuestConfig, *, accel: str, tb_cache_mib: int, notes: list[str]) -> Element:
    features = element("features")
    if parse_bool(config.get("acpi", "1"), field="acpi"):
        features.append(element("acpi"))
    features.append(element("apic", {"eoi": "on"} if accel == "kvm" else {}))
    features.extend(hypervisor_features(config, accel=accel, notes=notes))
    if domain_firmware.is_uefi(config) and domain_firmware.ovmf(config).has_smm:
        features.append(element("smm", {"state": "on"}))
    if accel == "tcg":
        tb_cache_mib = _HOTPLUG_TB_CACHE_MIB if settings.can_hotplug(config, "cpu") else tb_cache_mib
        features.append(element("tcg", {}, element("tb-cache", {"unit": "MiB"}, text=str(tb_cache_mib))))
    return features


def _clock(config: GuestConfig, *, accel: str) -> Element:
    """Build the <clock> element. Windows expects local time and counts RTC ticks, so missed ones are replayed."""
    windows = settings.windows_version(config)
    is_local = parse_bool(config.get("localtime", "1" if windows else "0"), field="localtime")
    clock = element("clock", {"offset": "localtime" if is_local else "utc"})
    has_acpi = parse_bool(config.get("acpi", "1"), field="acpi")
    if parse_bool(config.get("tdf", "1" if windows and has_acpi else "0"), field="tdf"):
        clock.append(element("timer", {"name": "rtc", "tickpolicy": "catchup"}))
    if windows >= 6 and accel == "kvm":
        clock.append(element("timer", {"name": "pit", "tickpolicy": "discard"}))
    if hyperv_version(config) >= 6 and accel == "kvm":
        clock.append(element("timer", {"name": "hypervclock", "present": "yes"}))
    is_new_linux = config.get("ostype") in ("l24", "l26") and settings.machine_version(config) >= (10, 1)
    if (windows >= 6 and pci_layout.is_fixed(config)) or (is_new_linux and settings.has_pve_identities(config)):
        clock.append(element("timer", {"name": "hpet", "present": "no"}))
    return clock


def _sleep_states(config: GuestConfig) -> Element | None:
    """Build <pm>. S3 and S4 are off, so that a guest does not put itself to sleep, except on older machine versions."""
    options = parse_properties(config.get("machine", ""), default_key="type", field="machine")
    is_old = settings.is_pinned_before(config, 9, 2, 1) or not settings.has_pve_identities(config)
    states = [
        element(tag, {"enabled": "no"})
        for option, tag in (("enable-s3", "suspend-to-mem"), ("enable-s4", "suspend-to-disk"))
        if not parse_bool(options.get(option, "1" if is_old else "0"), field="machine")
    ]
    return element("pm", {}, *states) if states else None


def _devices(guest: Guest, host: KvmHost, *, accel: str, notes: list[str]) -> Element:
    config, vmid = guest.config, guest.vmid
    order = boot_order(config)
    video = domain_display.display(config, display_socket(vmid, host), spice_socket(vmid, host), notes)
    has_tablet = parse_bool(config.get("tablet", "1" if accel == "kvm" and video else "0"), field="tablet")
    devices = element("devices", {}, element("emulator", text=str(host.emulator)), *pci_layout.controllers(config))
    devices.extend(
        disks(guest, is_q35=settings.is_q35(config), order=order, has_io_uring=host.has_io_uring, notes=notes)
    )
    devices.extend(nics(guest, order=order, hooked=host.nic_options, bridges=host.bridges, notes=notes))
    usb = domain_hostdevs.usb_devices(guest, order, notes, accel=accel)
    # Omit USB unless it is needed: the controller's polling costs a tenth of a core under TCG.
    has_usb = has_tablet or bool(usb) or needs_usb_bus(config)
    controller = element("controller", {"type": "usb", "model": "piix3-uhci" if has_usb else "none"})
    if has_usb and settings.is_q35(config):
        controller.extend(pci_layout.address(config, "uhci0"))
    devices.extend([controller, *usb])
    if has_tablet:
        devices.append(element("input", {"type": "tablet", "bus": "usb"}))
    devices.extend(_serials(guest, host))
    if settings.agent_option(config, "enabled", "0"):
        target = element("target", {"type": "virtio", "name": "org.qemu.guest_agent.0"})
        devices.append(element("channel", {"type": "unix"}, target))
    devices.extend(video)
    if devices.find("channel") is not None and (address := pci_layout.address(config, "channels0")):
        devices.append(element("controller", {"type": "virtio-serial", "index": "0"}, *address))
    devices.extend([_balloon(config), *_random(config), *_watchdog(config)])
    devices.extend(domain_display.audio(config, notes))
    devices.extend(domain_firmware.tpm(guest, tpm_socket(vmid, host)))
    devices.extend(domain_hostdevs.pci_devices(guest, order))
    devices.extend(shares(guest, notes))
    devices.extend(domain_memory.dimms(config))
    if "bootindex" in config.get("args", "") and hardware_version.is_current(config):
        for boot in devices.findall("*/boot"):
            boot.set("order", str(int(boot.get("order")) + _RESERVED_BOOT_INDEXES))
    return devices


def _balloon(config: GuestConfig) -> Element:
    if config.get("balloon") == "0":
        return element("memballoon", {"model": "none"})
    reporting = {"freePageReporting": "on"} if pci_layout.is_fixed(config) else {}
    balloon = element("memballoon", {"model": "virtio", **reporting}, *pci_layout.address(config, "balloon0"))
    if hardware_version.is_current(config) or domain_memory.balloon_minimum_mib(config):
        balloon.append(element("stats", {"period": str(domain_memory.BALLOON_STATS_S)}))
    return balloon


def _random(config: GuestConfig) -> list[Element]:
    if "rng0" not in config:
        return []
    options = parse_properties(config["rng0"], default_key="source", field="rng0")
    source = options.get("source", "/dev/urandom")
    settings.choice(source, ("/dev/urandom", "/dev/random", "/dev/hwrng"), field="rng0", name="entropy source")
    rng = element("rng", {"model": "virtio"}, element("backend", {"model": "random"}, text=source))
    limit = parse_int(options.get("max_bytes", "1024"), field="rng0", minimum=0, maximum=2**31)
    period = parse_int(options.get("period", "1000"), field="rng0", minimum=0, maximum=2**31)
    if limit and period:
        rng.append(element("rate", {"bytes": str(limit), "period": str(period)}))
    rng.extend(pci_layout.address(config, "rng0"))
    return [rng]


def _watchdog(config: GuestConfig) -> list[Element]:
    if "watchdog" not in config:
        return []
    options = parse_properties(config["watchdog"], default_key="model", field="watchdog")
    model = settings.choice(options.get("model", "i6300esb"), ("i6300esb", "ib700"), field="watchdog", name="model")
    action = settings.choice(options.get("action", "reset"), _WATCHDOG_ACTIONS, field="watchdog", name="action")
    address = pci_layout.address(config, "watchdog0") if model == "i6300esb" else []
    # libvirt lacks QEMU's `debug`, which also leaves the VM running.
    return [element("watchdog", {"model": model, "action": "none" if action == "debug" else action}, *address)]


def boot_order(config: GuestConfig) -> list[str]:
    """Return device keys in boot order, from `order=scsi0;net0` or the legacy `cdn` letters plus `bootdisk`."""
    properties = parse_properties(config.get("boot", ""), default_key="legacy", field="boot")
    if "order" in properties:
        return [key for key in re.split(r"[;, ]+", properties["order"]) if key]
    hard = list(filter(DRIVE_KEY.fullmatch, config))
    cdroms = [key for key in hard if "media=cdrom" in config[key]]
    hard = [config["bootdisk"]] if config.get("bootdisk") else [key for key in hard if key not in cdroms]
    # As in Proxmox VE, only the first disk is tried. Network boot is opt-in because its ROM costs memory and time.
    candidates = {"c": hard[:1], "d": cdroms, "n": [key for key in config if re.fullmatch(r"net[0-9]+", key)]}
    return [key for letter in properties.get("legacy", "cd") for key in candidates.get(letter, [])]


def _serials(guest: Guest, host: KvmHost) -> list[Element]:
    """Build the <serial> elements. `socket` becomes a Unix socket, and serial0 output is also logged to a file."""
    found = []
    for number, value in guest.config.numbered("serial").items():
        if number > 3:
            raise ConfigError(f"serial{number}: index out of range (serial0 to serial3)", field=f"serial{number}")
        if value == "socket":
            path = serial_socket(guest.vmid, number, host)
            serial = element("serial", {"type": "unix"}, element("source", {"mode": "bind", "path": str(path)}))
        elif re.fullmatch(r"/dev/[A-Za-z0-9/_.-]+", value):
            serial = element("serial", {"type": "dev"}, element("source", {"path": value}))
        else:
            raise ConfigError(f"invalid serial port {value!r}", field=f"serial{number}", remedy="write 'socket'")
        if number == 0:
            serial.append(element("log", {"file": str(console_log(guest.vmid, host)), "append": "on"}))
        serial.append(element("target", {"port": str(number)}))
        found.append(serial)
    return found


def serial_socket(vmid: Vmid, port: int, host: KvmHost) -> Path:
    return host.serial_dir / f"{vmid}.serial{port}"


def display_socket(vmid: Vmid, host: KvmHost) -> Path:
    return host.vnc_dir / f"{vmid}.sock"


def spice_socket(vmid: Vmid, host: KvmHost) -> Path:
    return host.vnc_dir / f"{vmid}.spice"


def tpm_socket(vmid: Vmid, host: KvmHost) -> Path:
    return host.firmware_dir / f"{vmid}.tpm"


def temporary_nvram(vmid: Vmid, host: KvmHost) -> Path:
    return host.firmware_dir / f"{vmid}.fd"


def console_log(vmid: Vmid, host: KvmHost) -> Path:
    return host.console_dir / f"{vmid}.log"


def _arguments(config: GuestConfig, host: KvmHost) -> Element | None:
    """Build the QEMU command line element from `args`, using shell quoting rules without expansion."""
    words = arguments(config, host.device_types)
    if _needs_native_hotplug(config):
        words = ["-global", "ICH9-LPC.acpi-pci-hotplug-with-bridge-support=off", *words]
    if not words:
        return None
    line: Any = etree.Element(f"{{{_QEMU}}}commandline")
    for word in words:
        line.append(etree.Element(f"{{{_QEMU}}}arg", {"value": _printable(word, key="args")}))
    return line


def _vga_forwarding(guest: Guest) -> Element | None:
    """Build the override that sets `x-vga`, for which libvirt has no element. UEFI does not use the VGA ports."""
    keys = [key for key in settings.primary_gpus(guest.config) if guest.devices.get(key)]
    if not keys or domain_firmware.is_uefi(guest.config):
        return None
    override = element(f"{{{_QEMU}}}override")
    for key in keys:
        setting = element(f"{{{_QEMU}}}property", {"name": "x-vga", "type": "bool", "value": "true"})
        frontend = element(f"{{{_QEMU}}}frontend", {}, setting)
        override.append(element(f"{{{_QEMU}}}device", {"alias": f"ua-{key}"}, frontend))
    return override


def _needs_native_hotplug(config: GuestConfig) -> bool:
    """Return whether a Linux guest was installed on q35 before QEMU 6.1, whose ACPI hotplug would rename its NICs."""
    is_old = re.search(r"creation-qemu=(?:[0-5]\.|6\.0\b)", config.get("meta", "")) is not None
    return is_old and config.get("ostype") == "l26" and settings.machine(config) == "q35"


def _printable(text: str, *, key: str) -> str:
    """Return the text, or raise ConfigError if it contains control characters.

    XML cannot represent them, and lxml's ValueError would not name the setting.
    """
    if re.search(r"[\x00-\x08\x0b-\x1f\x7f\ufffe\uffff\ud800-\udfff]", text):
        raise ConfigError("value contains a control character", field=key)
    return text
