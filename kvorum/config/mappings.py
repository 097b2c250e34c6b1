"""mapping/{pci,usb,dir}.cfg, in Proxmox VE's format: a name that stands for a device or directory on each node.

    gpu
        map id=10de:2231,node=n1,path=0000:01:00

Headers have no type and `map` repeats, so this is not a SectionConfig. An error disables only its own mapping.
"""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from urllib.parse import quote, unquote

from kvorum.config.lines import Line, encode, read_lines
from kvorum.config.problems import Problem, did_you_mean
from kvorum.config.properties import parse_properties
from kvorum.errors import InvalidInput

KINDS = ("pci", "usb", "dir")
NAME = r"[A-Za-z][A-Za-z0-9_-]{0,63}"
DEVICE_ID = r"(?:0x)?[0-9a-fA-F]{4}:(?:0x)?[0-9a-fA-F]{4}"
_ADDRESS = r"(?:[0-9a-fA-F]{4,5}:)?[0-9a-fA-F]{2}:[0-9a-fA-F]{2}(?:\.[0-7])?"
PCI_PATH = rf"{_ADDRESS}(?:;{_ADDRESS}){{0,7}}"
# Proxmox VE stores any hexadecimal digit as the function. The device check reports one that does not exist.
_MAPPED_PCI_PATH = PCI_PATH.replace("[0-7]", "[0-9a-fA-F]")
USB_PATH = r"[0-9]+-[0-9]+(?:\.[0-9]+)*"
_COMMON = {"node": r"[A-Za-z0-9][A-Za-z0-9.-]*", "id": DEVICE_ID, "description": r".*"}
_FIELDS = {
    "pci": {**_COMMON, "path": _MAPPED_PCI_PATH, "subsystem-id": DEVICE_ID, "iommugroup": r"-?[0-9]{1,6}"},
    "usb": {**_COMMON, "path": USB_PATH},
    "dir": {"node": _COMMON["node"], "path": r"(?:/(?!\.\.(?:/|$))[^/;,=()]*)+"},
}
_REQUIRED = {"pci": ("node", "id", "path"), "usb": ("node", "id"), "dir": ("node", "path")}


@dataclass(slots=True)
class DeviceMapping:
    name: str
    entries: list[str] = field(default_factory=list)
    description: str = ""
    problems: list[Problem] = field(default_factory=list)
    lines: list[Line] = field(default_factory=list)
    mdev: bool = False

    @property
    def errors(self) -> list[Problem]:
        return [problem for problem in self.problems if not problem.is_warning]

    def on_node(self, node: str) -> list[dict[str, str]]:
        return [entry for entry in map(parse_properties, self.entries) if entry["node"] == node]


def file_path(kind: str) -> str:
    if kind not in KINDS:
        raise InvalidInput(f"invalid device type {kind!r}", field="kind", remedy="use pci, usb or dir")
    return f"/mapping/{kind}.cfg"


def acl_path(kind: str, name: str) -> str:
    if not re.fullmatch(NAME, name):
        raise InvalidInput(
            f"invalid mapping name {name!r}", field="id", remedy="use a letter, then letters, digits, - or _"
        )
    return f"{file_path(kind).removesuffix('.cfg')}/{name}"


def check_entry(kind: str, text: str) -> None:
    """Raise InvalidInput unless `text` is a valid value of a `map` line."""
    entry, fields = parse_properties(text, field="map"), _FIELDS[kind]
    for name, value in entry.items():
        if name not in fields:
            raise InvalidInput(f"unknown option {name!r}{did_you_mean(name, fields)}", field="map")
        if not re.fullmatch(fields[name], value) or not text.isprintable():
            raise InvalidInput(f"invalid {name} {value!r}", field="map")
    if missing := [name for name in _REQUIRED[kind] if name not in entry]:
        raise InvalidInput(f"the entry lacks {' and '.join(missing)}", field="map")


def load(kind: str, content: bytes) -> dict[str, DeviceMapping]:
    """Return the mappings by name, including those with errors."""
    return {block.name: block for block in _blocks(kind, content) if block.name}


def check(content: bytes, path: str) -> list[Problem]:
    kind = next((kind for kind in KINDS if path.endswith(f"{kind}.cfg")), "usb")
    return [problem for block in _blocks(kind, content) for problem in block.problems]


def with_mapping(
    kind: str, content: bytes, name: str, entries: Sequence[str], description: str, *, mdev: bool = False
) -> bytes:
    """Return the file with one mapping added or replaced, or removed if `entries` is empty."""
    acl_path(kind, name)
    if mdev and kind != "pci":
        raise InvalidInput("only a PCI mapping can have mediated devices", field="mdev")
    for entry in entries:
        check_entry(kind, entry)
    nodes = Counter(parse_properties(entry)["node"] for entry in entries)
    if kind == "dir" and (repeated := [node for node, count in nodes.items() if count > 1]):
        raise InvalidInput(f"{repeated[0]} has more than one directory", field="map", remedy="use another mapping")
    blocks = _blocks(kind, content)
    kept = [
        line for block in blocks for line in block.lines if block.name != name or line.text.lstrip().startswith("#")
    ]
    text = "".join(line.raw for line in kept).rstrip("\r\n")
    lines = [text, ""] if text else []
    if entries:
        lines += [name, *([f"\tdescription {quote(description, safe=' ')}"] if description else [])]
        lines += ["\tmdev 1"] if mdev else []
        lines += [*(f"\tmap {entry}" for entry in entries), ""]
    return encode("\n".join(lines))


def _blocks(kind: str, content: bytes) -> list[DeviceMapping]:
    blocks, names = [DeviceMapping("")], set()
    for line in read_lines(content):
        text, cause = line.text.strip(), line.error
        key, value = (*text.split(maxsplit=1), "", "")[:2]
        if not text or text.startswith("#"):
            pass
        elif key in ("map", "description", "mdev", "live-migration-capable") and value:
            cause = cause or _read_setting(kind, blocks[-1], key, value, line)
        elif line.text[0].isspace():
            cause = f"expected 'map VALUE' or 'description TEXT', found {key[:30]!r}"
        else:
            # The entries below an invalid header must not join the previous mapping, whose users differ.
            blocks.append(DeviceMapping(text if re.fullmatch(NAME, text) else ""))
            cause = "invalid mapping name" if not blocks[-1].name else "duplicate mapping" if text in names else ""
            names.add(text)
        blocks[-1].lines.append(line)
        if cause:
            blocks[-1].problems.append(Problem(file_path(kind), line.number, cause, blocks[-1].name))
    return blocks


def _read_setting(kind: str, block: DeviceMapping, key: str, value: str, line: Line) -> str:
    """Store a setting in `block`, and return the cause if it is invalid."""
    if not block.name:
        return f"'{key}' belongs to no mapping"
    if key == "map":
        try:
            check_entry(kind, value)
        except InvalidInput as error:
            return error.message
        block.entries.append(value)
    elif key == "description":
        block.description = unquote(value)
    elif value != "0":
        block.mdev |= key == "mdev"
        is_warning = kind == "pci" or key != "mdev"
        block.problems.append(Problem(file_path(kind), line.number, f"{key} is not supported", block.name, is_warning))
    return ""
