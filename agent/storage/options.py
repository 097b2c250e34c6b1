"""Declarations of storage.cfg options, and the checks that validate and normalise their values."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import PurePosixPath

from agent.storage.naming import Content
from kvorum.config.properties import parse_bool, parse_int, parse_properties, render_list, split_list
from kvorum.config.retention import parse_retention
from kvorum.errors import InvalidInput
from kvorum.ids import parse_node_name

# The `content` value for a storage with no content types.
NO_CONTENT = "none"

# Takes a value and its key, and returns the value to store. Raises InvalidInput.
Check = Callable[[str, str], str]


def any_text(text: str, _field: str) -> str:
    return text


@dataclass(frozen=True, slots=True)
class Option:
    check: Check = any_text
    is_required: bool = False
    # Changing the option would point existing volume IDs at other data.
    is_fixed: bool = False
    # The store path, with `{id}` for the storage, that holds the value instead of storage.cfg.
    secret_file: str = ""
    # The secret outlives the storage's removal, because the data is unreadable without it.
    is_kept: bool = False


def location_option(check: Check) -> Option:
    """Declare a required option that says where the data is, and therefore cannot change."""
    return Option(check, is_required=True, is_fixed=True)


def flag(text: str, field: str) -> str:
    """Normalise a boolean. A key without a value is true."""
    return "1" if not text or parse_bool(text, field=field) else "0"


def absolute_path(text: str, field: str) -> str:
    if not text.startswith("/") or ".." in PurePosixPath(text).parts:
        raise InvalidInput(f"{field} {text!r} is not absolute", field=field, remedy="use an absolute path such as /srv")
    return text


def flag_or_path(text: str, field: str) -> str:
    return absolute_path(text, field) if text.startswith("/") else flag(text, field)


def matching(pattern: str, example: str) -> Check:
    def check(text: str, field: str) -> str:
        if len(text) > 1024 or not re.fullmatch(pattern, text):
            raise InvalidInput(f"invalid {field} {text[:80]!r}", field=field, remedy=f"use a value such as {example}")
        return text

    return check


def one_of(*values: str) -> Check:
    return matching("|".join(map(re.escape, values)), " or ".join(values))


host_name = matching(r"[A-Za-z0-9:][A-Za-z0-9_.:-]*|\[[0-9A-Fa-f:.]+\](:[0-9]+)?", "nas.example.org or 192.0.2.10")
identifier = matching(r"[A-Za-z0-9_][A-Za-z0-9_.+-]*", "data")


def _contents(text: str, field: str) -> str:
    words = split_list(text)
    allowed = [word.value for word in Content]
    if wrong := [word for word in words if word not in (*allowed, NO_CONTENT)]:
        raise InvalidInput(f"invalid content type {wrong[0]!r}", field=field, remedy=f"use {', '.join(allowed)}")
    if not words:
        raise InvalidInput("no content type specified", field=field, remedy=f"use {', '.join(allowed)}, or none")
    return render_list(dict.fromkeys(words))


def _nodes(text: str, field: str) -> str:
    names = dict.fromkeys(parse_node_name(name, field=field) for name in split_list(text))
    if not names:
        raise InvalidInput(
            "the node list is empty", field=field, remedy=f"delete '{field}' to make the storage available on all nodes"
        )
    return render_list(names)


def _retention(text: str, field: str) -> str:
    parse_retention(text, field)
    return text


def parse_rate_limits(text: str, field: str) -> dict[str, int]:
    """Parse `OPERATION=KIB_PER_S,...` to bytes per second."""
    check = one_of("default", "clone", "migration", "move", "restore")
    return {
        check(operation, field): 1024 * parse_int(value, field=field, minimum=0, maximum=2**40)
        for operation, value in parse_properties(text, default_key="default", field=field).items()
    }


def _rate_limits(text: str, field: str) -> str:
    parse_rate_limits(text, field)
    return text


# For types that hold backups.
RETENTION: Mapping[str, Option] = {
    "prune-backups": Option(_retention),
    "max-protected-backups": Option(matching("-1|[0-9]{1,10}", "5")),
}
COMMON: Mapping[str, Option] = {
    "content": Option(_contents),
    "nodes": Option(_nodes),
    "disable": Option(flag),
    "bwlimit": Option(_rate_limits),
}
# For types that can be shared and hold container images. `mmp` enables ext4's multi-mount protection.
SHARING: Mapping[str, Option] = {"shared": Option(flag), "mmp": Option(flag)}
# Proxmox VE's option. Existing chains are recognised by their names, with or without it, and no new ones are made.
VOLUME_CHAINS: Mapping[str, Option] = {"snapshot-as-volume-chain": Option(flag)}
