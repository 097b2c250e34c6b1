"""Migration settings from datacenter.cfg, the guest's config and the request. Pure."""

import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace

from ha.config.options import DATACENTER_CFG, datacenter_values
from kvorum.config.problems import did_you_mean
from kvorum.config.properties import parse_int, parse_properties, split_list
from kvorum.errors import InvalidInput

_PROPERTIES = ("type", "network", "channels", "compression")
_STORAGE_PAIR = re.compile(r"(?:([A-Za-z][\w.-]*):)?([A-Za-z][\w.-]*)", re.ASCII)


@dataclass(frozen=True, slots=True)
class MigrationSettings:
    # Concurrent outgoing migrations per node.
    max_workers: int = 2
    network: str = ""
    # Bytes per second; 0 is unlimited.
    bandwidth_limit: int = 0
    # Connections for memory. More than one enables QEMU's multifd.
    channels: int = 1
    compression: str = ""
    # The limit for the final copy, before it is raised for a guest that does not converge.
    downtime_ms: int = 100
    # Settings that were not applied, and why.
    warnings: tuple[str, ...] = ()


def parse_settings(content: bytes) -> MigrationSettings:
    """Parse datacenter.cfg. An invalid line keeps its defaults and adds a warning."""
    settings = MigrationSettings()
    for key, value in datacenter_values(content).items():
        try:
            if key == "max_workers":
                settings = replace(settings, max_workers=parse_int(value, field=key, minimum=1, maximum=25))
            elif key == "bwlimit":
                limits = parse_properties(value, field=key)
                kib = parse_int(limits.get("migration", limits.get("default", "0")), field=key, minimum=0)
                settings = replace(settings, bandwidth_limit=kib * 1024)
            elif key == "migration":
                settings = _with_properties(settings, parse_properties(value, default_key="type", field=key))
        except InvalidInput as error:
            warning = f"{DATACENTER_CFG}: '{key}' is not applied: {error.message}"
            settings = replace(settings, warnings=(*settings.warnings, warning))
    return settings


def _with_properties(settings: MigrationSettings, found: Mapping[str, str]) -> MigrationSettings:
    notes = [f"unknown key '{key}'{did_you_mean(key, _PROPERTIES)}" for key in found if key not in _PROPERTIES]
    if found.get("type", "secure") not in ("secure", "insecure"):
        raise InvalidInput(f"invalid type {found['type'][:60]!r}; use secure, or KEY=VALUE pairs without quotes")
    if found.get("type") == "insecure":
        notes.append("'type' has no effect, because migrations always use TLS")
    channels = parse_int(found.get("channels", "1"), field="channels", minimum=1, maximum=16)
    compression = found.get("compression", "")
    if compression not in ("", "zstd" if channels > 1 else "xbzrle"):
        raise InvalidInput("compression must be xbzrle with one channel, or zstd with several")
    return replace(
        settings,
        network=check_network(found.get("network", "")),
        channels=channels,
        compression=compression,
        warnings=(*settings.warnings, *(f"{DATACENTER_CFG}: migration: {note}" for note in notes)),
    )


def for_guest(settings: MigrationSettings, config: Mapping[str, str]) -> MigrationSettings:
    """Apply a VM's `migrate_downtime` (seconds) and `migrate_speed` (MiB/s). The lower bandwidth limit wins."""
    try:
        downtime_ms = round(float(config.get("migrate_downtime", "0.1")) * 1000)
        limits = [one for one in (int(config.get("migrate_speed", "0")) << 20, settings.bandwidth_limit) if one > 0]
    except (ValueError, OverflowError):
        return replace(settings, warnings=(*settings.warnings, "migrate_downtime or migrate_speed is not a number"))
    return replace(settings, downtime_ms=max(1, downtime_ms), bandwidth_limit=min(limits, default=0))


def check_network(text: str) -> str:
    """Return a normalised CIDR, or an empty string for none. Raises InvalidInput."""
    try:
        return str(ipaddress.ip_network(text, strict=False)) if text else ""
    except ValueError:
        raise InvalidInput(
            f"invalid migration network {text[:60]!r}",
            field="migration_network",
            remedy="use a CIDR such as 10.1.0.0/24",
        ) from None


def parse_storage_map(text: str) -> Mapping[str, str]:
    """Parse `TARGET`, `SOURCE:TARGET,...` or `1` (same IDs). The empty key holds the default. Raises InvalidInput."""
    found: dict[str, str] = {}
    for item in split_list(text):
        if item == "1":
            continue
        pair = _STORAGE_PAIR.fullmatch(item)
        if pair is None or (pair[1] or "") in found:
            raise InvalidInput(
                f"invalid or repeated storage mapping {item[:60]!r}",
                field="target_storage",
                remedy="use STORAGE, or SOURCE:TARGET pairs separated by commas",
            )
        found[pair[1] or ""] = pair[2]
    return found
