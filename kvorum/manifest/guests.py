"""Pure comparison of a guest manifest with the guest's current settings.

    kind: vm
    name: 100
    node: n1
    config: {name: web, memory: 512, scsi0: "local:4", net0: "virtio,bridge=vmbr0"}

`node`, `template` and `start` apply only at creation; operators and HA control later placement. Omitted settings are
left unchanged, and `null` removes a setting.
"""

import re
from collections.abc import Mapping

from kvorum.config import options
from kvorum.config.guest import CONTAINER_VOLUME_KEY, VM_DISK_KEY
from kvorum.config.properties import parse_properties, render_properties, split_list
from kvorum.config.sizes import parse_new_volume, parse_size
from kvorum.errors import KvorumError
from kvorum.manifest.values import Type, settings, text, yes_or_no

TYPES: Mapping[str, Type] = {"node": text, "template": text, "start": yes_or_no, "config": settings}

# Write-only settings, which cannot be compared with the manifest.
SECRETS = options.SECRETS
NO_SETTINGS = frozenset({"lock", "digest"})

_NET_KEY = re.compile(r"net[0-9]+")
_MAC = re.compile(r"(?:[0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}")
_DEFAULT_KEY = "\0made"
# Booleans are stored as digits.
_FLAGS = dict.fromkeys(("on", "yes", "true"), "1") | dict.fromkeys(("off", "no", "false"), "0")
# Size tolerance for rounding to sectors and Proxmox VE's units.
_SIZE_TOLERANCE_BYTES = 1 << 20


def changed(wanted: Mapping[str, str | None], present: Mapping[str, str]) -> dict[str, str | None]:
    """Return the settings that need to change. A changed NIC keeps its MAC address unless the manifest sets one."""
    found = {
        key: value if value is None or not _NET_KEY.fullmatch(key) else _with_address(value, present.get(key, ""))
        for key, value in wanted.items()
        if (key in present if value is None else not is_met(key, value, present.get(key)))
    }
    # A new CD drive joins the boot order unless the same request sets that.
    adds_cd = any(
        VM_DISK_KEY.fullmatch(key) and key not in present and (_parts(value or "") or {}).get("media") == "cdrom"
        for key, value in found.items()
    )
    return found | ({"boot": wanted["boot"]} if adds_cd and wanted.get("boot") else {})


def is_met(key: str, wanted: str, present: str | None) -> bool:
    """Return whether a current setting satisfies the manifest, allowing for generated volumes and MAC addresses.

    For example, `local:4` matches an existing 4 GiB disk on `local` with the same options.
    """
    if present is None:
        return not wanted  # an empty value clears a setting
    if wanted == present or key in SECRETS:
        return True
    if _NET_KEY.fullmatch(key):
        return _is_same_net(wanted, present)
    if VM_DISK_KEY.fullmatch(key) or CONTAINER_VOLUME_KEY.fullmatch(key):
        return _is_same_disk(wanted, present)
    if key == "tags":
        return list(dict.fromkeys(split_list(wanted))) == split_list(present)
    option = options.find("vm", key) or options.find("ct", key)
    return option is not None and option.type == "boolean" and _FLAGS.get(wanted.lower()) == present


def would_replace(key: str, wanted: str | None, present: str | None) -> bool:
    """Return whether the setting would replace an existing disk with a new, empty one."""
    if not (VM_DISK_KEY.fullmatch(key) or CONTAINER_VOLUME_KEY.fullmatch(key)) or not present or wanted is None:
        return False
    asked, there = _parts(wanted) or {}, _parts(present) or {}
    return parse_new_volume(asked.get(_DEFAULT_KEY, "")) is not None and there.get(_DEFAULT_KEY, "none") not in (
        "none",
        "cdrom",
    )


def _is_same_net(wanted: str, present: str) -> bool:
    """Compare two NIC settings. An omitted model or MAC address matches any value."""
    asked, there = _net(wanted), _net(present)
    if asked is None or there is None:
        return False
    return asked[2] == there[2] and all(one in ("", other) for one, other in zip(asked[:2], there[:2], strict=True))


def _with_address(wanted: str, present: str) -> str:
    asked, there = _parts(wanted), _parts(present)
    mac = next((part for part in (there or {}).values() if _MAC.fullmatch(part)), "")
    if not mac or asked is None or any(map(_MAC.fullmatch, asked.values())):
        return wanted
    if there is not None and "hwaddr" in there:  # container syntax
        return f"{wanted},hwaddr={mac}"
    model = asked.pop(_DEFAULT_KEY, "") or asked.pop("model", "")
    return render_properties({model: mac, **asked}) if model else wanted


def _net(value: str) -> tuple[str, str, dict[str, str]] | None:
    """Split `virtio=MAC,bridge=vmbr0` or `name=eth0,hwaddr=MAC` into model, MAC address and other options."""
    parts = _comparable(value, "model")
    if parts is None:
        return None
    model, mac = parts.pop(_DEFAULT_KEY, ""), ""
    for name, part in list(parts.items()):
        if _MAC.fullmatch(part):
            mac = parts.pop(name).upper()
            model = model if name in ("hwaddr", "macaddr") else name
    if parts.get("type") == "veth":  # the only type
        del parts["type"]
    return model, mac, parts


def _is_same_disk(wanted: str, present: str) -> bool:
    asked, there = _comparable(wanted, "file", "volume"), _comparable(present, "file", "volume")
    if asked is None or there is None:
        return False
    new = parse_new_volume(asked.get(_DEFAULT_KEY, ""))
    if new is None:
        # The size of an existing volume is taken from the storage.
        return asked | {"size": ""} == there | {"size": ""}
    del asked[_DEFAULT_KEY]
    if not there.pop(_DEFAULT_KEY, "").startswith(f"{new.storage}:"):
        return False
    asked.pop("format", None)  # applies only at allocation
    try:
        has_bytes = parse_size(there.pop("size", ""))
    except KvorumError:
        return False
    return abs(has_bytes - new.size_bytes) < _SIZE_TOLERANCE_BYTES and asked == there


def _comparable(value: str, *default_names: str) -> dict[str, str] | None:
    """Parse a property string without regard to how its booleans and its default property are written."""
    parts = _parts(value)
    return parts and {
        _DEFAULT_KEY if name in default_names else name: _FLAGS.get(part.lower(), part) for name, part in parts.items()
    }


def _parts(value: str) -> dict[str, str] | None:
    try:
        return parse_properties(value, default_key=_DEFAULT_KEY)
    except KvorumError:
        return None
