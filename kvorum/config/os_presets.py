"""VM hardware that suits each operating system. The web wizard reads the same table, `os_presets.json`."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from kvorum.config._nic_models import NIC_MODELS
from kvorum.config.properties import parse_properties, render_properties
from kvorum.errors import InvalidInput

_NEW_VOLUME = re.compile(r"[^:/]+:[0-9.]+")


@dataclass(frozen=True, slots=True)
class OsPreset:
    name: str
    ostype: str
    label: str
    scsihw: str
    cpu: str
    cores: int
    memory: int
    machine: str
    bios: str
    agent: int
    tpm: int
    secure_boot: int
    # The NIC model and disk bus that the installer supports without extra drivers.
    nic: str
    bus: str
    disk_gib: int


def _load() -> dict[str, OsPreset]:
    table = json.loads(Path(__file__).with_suffix(".json").read_bytes())
    return {system["name"]: OsPreset(**table["common"] | system) for system in table["systems"]}


PRESETS = _load()


def apply_preset(preset: OsPreset, settings: Mapping[str, str]) -> dict[str, str]:
    """Return a new VM's settings with the preset's values for those that are missing.

    An empty value omits a setting. Raises InvalidInput if UEFI or the TPM needs a volume and no disk names a storage.
    """
    keys = ("ostype", "scsihw", "cpu", "cores", "memory", "machine", "bios", "agent")
    merged = {key: str(getattr(preset, key)) for key in keys} | dict(settings)
    for key, value in settings.items():
        if value and re.fullmatch(r"net[0-9]+", key):
            options = parse_properties(value, default_key="model", field=key)
            if options.keys().isdisjoint(("model", *NIC_MODELS)):
                merged[key] = f"{preset.nic},{value}"
    if merged["bios"] == "ovmf":
        _add_volume(merged, "efidisk0", {"efitype": "4m", "pre-enrolled-keys": str(preset.secure_boot)})
    if preset.tpm:
        _add_volume(merged, "tpmstate0", {"version": "v2.0"})
    return {key: value for key, value in merged.items() if value}


def _add_volume(settings: dict[str, str], key: str, defaults: Mapping[str, str]) -> None:
    """Request the volume `key`, or complete the request. An existing or imported volume keeps its format."""
    if key not in settings:
        settings[key] = f"{_storage(settings, key)}:1"
    options = parse_properties(settings[key], default_key="file", field=key)
    if _NEW_VOLUME.fullmatch(options.get("file", "")) and "import-from" not in options:
        settings[key] = render_properties({**defaults, **options}, default_key="file")


def _storage(settings: Mapping[str, str], wanted: str) -> str:
    """Return the storage of the first disk that is not a CD drive."""
    # Imported here, because every `kvorum vm` command loads the names of the presets.
    from kvorum.config.guest import VM_DISK_KEY

    for key in filter(VM_DISK_KEY.fullmatch, settings):
        options = parse_properties(settings[key], default_key="file", field=key)
        if options.get("media") != "cdrom" and (match := re.match(r"([^:/]+):", options.get("file", ""))):
            return match[1]
    raise InvalidInput(
        f"{wanted} needs a storage, and the VM has no disk to take it from",
        field=wanted,
        remedy=f"add a disk, or {wanted}=STORAGE:1",
    )
