"""Pure conversion of the UEFI and TPM settings to libvirt XML.

Both keep their state in raw guest volumes, so that it follows the guest like its disks.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from agent.hypervisors.driver import Guest, Volume
from kvorum.config.properties import parse_bool, parse_properties
from kvorum.errors import ConfigError, Unsupported

from . import settings
from .disk_source import disk_type, source_element
from .domain_disks import STATE_VOLUME
from .elements import Element, element

EFI_DISK = "efidisk0"
TPM_STATE = "tpmstate0"
TPM_STATE_BYTES = 4 * 1024**2
_OVMF = Path("/usr/share/OVMF")


@dataclass(frozen=True, slots=True)
class Ovmf:
    code: Path
    # The initial content of the variable store.
    template: Path
    variables_bytes: int
    # Secure Boot needs System Management Mode, which only q35 has.
    has_smm: bool


def ovmf(config: Mapping[str, str]) -> Ovmf:
    """Select the firmware build that matches the EFI disk."""
    options = _options(config, EFI_DISK)
    default = "2m" if EFI_DISK in config else "4m"
    if settings.choice(options.get("efitype", default), ("2m", "4m"), field=EFI_DISK, name="efitype") == "2m":
        return Ovmf(_OVMF / "OVMF_CODE.fd", _OVMF / "OVMF_VARS.fd", 128 * 1024, has_smm=False)
    has_smm = settings.is_q35(config)
    code = "OVMF_CODE_4M.secboot.fd" if has_smm else "OVMF_CODE_4M.fd"
    template = "OVMF_VARS_4M.ms.fd" if _has_keys(config) else "OVMF_VARS_4M.fd"
    return Ovmf(_OVMF / code, _OVMF / template, 528 * 1024, has_smm)


def old_firmware_problem(config: Mapping[str, str]) -> str:
    """Explain the conversion of a VM that needs the 2 MB firmware. Empty for any other VM."""
    if config.get("bios") != "ovmf" or EFI_DISK not in config or re.search(r"efitype=\W*4m", config[EFI_DISK]):
        return ""
    return (
        f"{EFI_DISK} needs the 2 MB UEFI firmware, which the ovmf package lacks from Debian 13 on. Replace the disk "
        f"with 'kvorum vm set VMID {EFI_DISK}=STORAGE:1,efitype=4m'; this resets the UEFI settings and boot entries"
    )


def is_uefi(config: Mapping[str, str]) -> bool:
    return settings.choice(config.get("bios", "seabios"), ("seabios", "ovmf"), field="bios", name="firmware") == "ovmf"


def loader(guest: Guest, temporary: Path, notes: list[str]) -> list[Element]:
    """Build the firmware children of <os>. `temporary` holds the variables of a VM without an EFI disk."""
    config = guest.config
    if not is_uefi(config):
        notes += [f"{EFI_DISK}: ignored without 'bios: ovmf'"] if EFI_DISK in config else []
        return []
    build = ovmf(config)
    if _has_keys(config) and not build.has_smm:
        notes.append(f"{EFI_DISK}: Secure Boot is not enforced; it needs 'machine: q35' and efitype=4m")
    attributes = {"readonly": "yes", "secure": "yes" if build.has_smm else "no", "type": "pflash"}
    code = element("loader", attributes, text=str(build.code))
    if EFI_DISK not in config:
        notes.append(f"bios: UEFI settings are lost when the VM stops; add {EFI_DISK}=STORAGE:1,efitype=4m")
        return [code, element("nvram", {"template": str(build.template)}, text=str(temporary))]
    volume = _volume(guest, EFI_DISK)
    return [code, element("nvram", {"type": disk_type(volume.source)}, source_element(volume))]


def tpm(guest: Guest, socket: Path) -> list[Element]:
    if TPM_STATE not in guest.config:
        return []
    is_tpm2(guest.config)
    source = element("source", {"type": "unix", "mode": "connect", "path": str(socket)})
    return [element("tpm", {"model": "tpm-tis"}, element("backend", {"type": "external"}, source))]


def is_tpm2(config: Mapping[str, str]) -> bool:
    version = _options(config, TPM_STATE).get("version", "v1.2")
    return settings.choice(version, ("v1.2", "v2.0"), field=TPM_STATE, name="version") == "v2.0"


def state_path(guest: Guest, key: str) -> Path:
    """Return the path of the EFI disk or TPM state. Raises Unsupported unless it is a writable raw volume."""
    volume = _volume(guest, key)
    if volume.format != "raw" or volume.read_only:
        raise Unsupported(f"{key}: the volume must be raw and writable", remedy="move the disk with format raw")
    return volume.path


def _volume(guest: Guest, key: str) -> Volume:
    if STATE_VOLUME.search(_options(guest.config, key).get("file", "")):
        raise ConfigError(f"{key}: a saved memory state cannot be used as a disk", field=key)
    for volume in guest.volumes:
        if volume.key == key:
            return volume
    raise ConfigError(f"{key}: no volume specified", field=key, remedy=f"use {key}=STORAGE:1")


def _has_keys(config: Mapping[str, str]) -> bool:
    return parse_bool(_options(config, EFI_DISK).get("pre-enrolled-keys", "0"), field=EFI_DISK)


def _options(config: Mapping[str, str], key: str) -> dict[str, str]:
    return parse_properties(config.get(key, ""), default_key="file", field=key)
