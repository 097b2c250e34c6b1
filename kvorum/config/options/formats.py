"""Formats of guest settings. Each accepts at least what Proxmox VE does."""

import base64
import ipaddress
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress

from kvorum.config.properties import parse_bool, parse_properties, split_list
from kvorum.errors import InvalidInput

TAG = r"[A-Za-z0-9_][A-Za-z0-9_+.-]*"
TAGS_MAX = 4096
SIZE = r"[0-9]{1,20}(\.[0-9]{1,30})?([KMGTkmgt](iB)?)?"
UUID = r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"
MACHINE = r"(pc|q35|virt)((-i440fx|-q35)?-[0-9]+(\.[0-9]+)+)?(\+pve[0-9]+)?(\.pxe)?"
MOUNT_OPTIONS = ("discard", "lazytime", "noatime", "nodev", "noexec", "nosuid")
# QEMU's keymaps, which include those of Proxmox VE.
KEYBOARDS = (
    *("ar", "cz", "da", "de", "de-ch", "en-gb", "en-us", "es", "et", "fi", "fo", "fr", "fr-be", "fr-ca", "fr-ch"),
    *("hr", "hu", "is", "it", "ja", "lt", "lv", "mk", "nl", "no", "pl", "pt", "pt-br", "ru", "sl", "sv", "th", "tr"),
)
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f\ufffe\uffff]")


def list_of(item: str) -> str:
    """Return a pattern for items separated by semicolons, commas or spaces."""
    return rf"[;, ]*(({item})([;, ]+|$))*"


def tags(value: str) -> None:
    if len(value) > TAGS_MAX:
        raise InvalidInput(f"longer than {TAGS_MAX} characters")
    for tag in split_list(value):
        if not re.fullmatch(TAG, tag):
            raise InvalidInput(f"invalid tag {tag[:60]!r}", remedy="use letters, digits and _, then also + - and .")


def id_ranges(value: str) -> None:
    """Check a list of CPU or NUMA node numbers."""
    for part in re.split("[;,]", value):
        match = re.fullmatch(r" *([0-9]{1,4})(?:-([0-9]{1,4}))? *", part)
        if not match or not int(match[1]) <= int(match[2] or match[1]) < 8192:
            raise InvalidInput(f"invalid range {part[:60]!r}", remedy="use a value such as 0-3")


def arguments(value: str) -> None:
    try:
        shlex.split(value)
    except ValueError as error:
        raise InvalidInput(str(error).lower()) from None


def smbios(value: str) -> None:
    fields = parse_properties(value)
    is_encoded = parse_bool(fields.pop("base64", "0"))
    for name, text in fields.items():
        try:
            require_printable(decode_base64(text) if is_encoded and name != "uuid" else text)
        except ValueError:
            raise InvalidInput(f"{name} is not base64-encoded text") from None


def decode_base64(text: str) -> str:
    """Decode an SMBIOS field, whose padding is optional. Raises ValueError."""
    return base64.b64decode(text.rstrip("=") + "=" * (-len(text.rstrip("=")) % 4), validate=True).decode()


def mount_path(value: str) -> str:
    """Return a mount point relative to the container's root. Raises InvalidInput."""
    parts = [part for part in value.removeprefix("./").split("/") if part]
    if not parts or {".", ".."} & set(parts):
        raise InvalidInput(f"invalid mount path {value[:60]!r}", remedy="use an absolute path such as /data")
    return "/".join(parts)


def address(version: int, value: str, *, words: tuple[str, ...] = ()) -> None:
    """Check an IP address. With `words`, it may have a prefix length or be one of them."""
    try:
        parse = ipaddress.ip_interface if words else ipaddress.ip_address
        is_plain = re.fullmatch(r"[0-9a-fA-F.:]+(/[0-9]{1,3})?", value)
        if value in words or (is_plain and parse(value).version == version):
            return
    except ValueError:
        pass
    example = {4: "10.0.0.5", 6: "fd00::5"}[version] + ({4: "/24", 6: "/64"}[version] if words else "")
    raise InvalidInput(f"invalid address {value[:60]!r}", remedy=f"use {' or '.join((example, *words))}")


def address_cautions(value: str) -> Iterator[str]:
    """Yield the likely mistakes in the addresses of a container's NIC or of a VM's `ipconfig`."""
    options = parse_properties(value, default_key="name")
    for suffix, usual in (("", 24), ("6", 64)):
        own, has_prefix, _ = options.get(f"ip{suffix}", "").partition("/")
        with suppress(ValueError):
            parsed = ipaddress.ip_address(own)
            if not has_prefix:
                yield f"{own} has no prefix length, so it reaches no neighbour: write {own}/{usual} or similar"
            if parsed == ipaddress.ip_address(options.get(f"gw{suffix}", "")):
                yield f"the gateway {own} is the guest's own address: use the router's"


def require_printable(text: str, *, field: str = "") -> None:
    if _CONTROL.search(text):
        raise InvalidInput(f"{field or 'the value'} contains a control character", field=field)
