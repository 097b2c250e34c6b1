"""A guest's configuration file, `<vmid>.conf`, in Proxmox VE's format.

    #a description, percent-encoded, in the lines that begin with #
    cores: 2
    scsi0: local:100/vm-100-disk-0.qcow2,size=4G

    [before-upgrade]
    cores: 1

The current settings come first. Each `[section]` holds a snapshot's settings or `[PENDING]` changes. GuestConfig is
immutable; `set` and `without` return copies. Order, comments, whitespace and unknown keys are preserved. The drivers
interpret the keys.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Self
from urllib.parse import quote, unquote

from kvorum.config.lines import BLANKS, Line, check_value, encode, read_lines, terminated
from kvorum.config.problems import Problem
from kvorum.errors import InvalidInput

_KEY = r"[A-Za-z][A-Za-z0-9_.-]*"
_ENTRY = re.compile(rf"[ \t]*({_KEY})[ \t]*:(.*)", re.DOTALL)
# Only liblxc keys may use liblxc's syntax, `lxc.cap.drop = sys_time`.
_LXC_ENTRY = re.compile(r"[ \t]*(lxc\.[A-Za-z0-9_.-]+)[ \t]*=(.*)", re.DOTALL)
_SECTION = re.compile(r"[ \t]*\[([A-Za-z][A-Za-z0-9_:.-]*)\][ \t\r]*")
_BROKEN_HEADER = re.compile(r"[ \t]*\[.*|[^#:=]*\][ \t]*")
_NUMBERED = re.compile(r"(.*?)(0|[1-9][0-9]*)")

# Sections that are not snapshots.
PENDING = "PENDING"
# Proxmox VE uses the second for containers.
_PENDING_NAMES = (PENDING, "PVE:PENDING")
SPECIAL_PREFIX = "special:"

# The number of drives on each bus. The VM option table and the key patterns derive from it.
DRIVE_BUSES = {"scsi": 31, "virtio": 16, "sata": 6, "ide": 4}
DRIVE_KEY = re.compile(rf"({'|'.join(DRIVE_BUSES)})(0|[1-9][0-9]?)")
VM_DISK_KEY = re.compile(rf"(?:{'|'.join(DRIVE_BUSES)}|efidisk|tpmstate)(?:0|[1-9][0-9]*)")
CONTAINER_VOLUME_KEY = re.compile(r"rootfs|mp(?:0|[1-9][0-9]*)")
UNUSED_KEY = re.compile(r"unused(?:0|[1-9][0-9]*)")


def default_key(key: str) -> str:
    """Return the name of a disk's unnamed property: `file` for VMs and `volume` for containers."""
    return "volume" if CONTAINER_VOLUME_KEY.fullmatch(key) else "file"


def encode_notes(text: str) -> list[str]:
    """Return the percent-encoded lines of a description."""
    return [quote(part, safe=" !\"#$&'()*+,-./;<=>?@[\\]^_`{|}~") for part in text.split("\n")] if text else []


@dataclass(frozen=True, slots=True)
class Entries(Mapping[str, str]):
    """The keys and values of one block of the file. The last value of a repeated key wins."""

    lines: tuple[Line, ...] = ()
    # Built on first use, so that a lookup does not scan the lines of long notes.
    _index: dict[str, str] | None = field(default=None, init=False, repr=False, compare=False)

    def _values(self) -> dict[str, str]:
        if (index := self._index) is None:
            index = dict(self.pairs())
            object.__setattr__(self, "_index", index)
        return index

    def __getitem__(self, key: str) -> str:
        return self._values()[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values())

    def __len__(self) -> int:
        return len(self._values())

    def pairs(self) -> list[tuple[str, str]]:
        """Return all entries in file order, including repeated keys such as `lxc.mount.entry`."""
        return [(line.key, line.value) for line in self.lines if line.key]

    def numbered(self, prefix: str) -> dict[int, str]:
        """Return the values of numbered keys such as `net0` and `net1`, keyed and sorted by number."""
        found = {}
        for key, value in self.items():
            match = _NUMBERED.fullmatch(key)
            if match and match[1] == prefix:
                found[int(match[2])] = value
        return dict(sorted(found.items()))

    @property
    def description(self) -> str:
        """Return the decoded description from the `#` lines, or else from a `description:` line."""
        comments = unquote("\n".join(line.text[1:] for line in self.lines if _is_comment(line)))
        return comments or self.get("description", "")

    def set(self, key: str, value: str) -> Self:
        """Return a copy with the key replaced in place or appended. Raises InvalidInput for an invalid key or value."""
        if not re.fullmatch(_KEY, key):
            raise InvalidInput(f"invalid configuration key {key!r}", field=key)
        value = check_value(value, field=key)
        line = Line(f"{key}: {value}\n" if value else f"{key}:\n", key, value)
        places = [index for index, old in enumerate(self.lines) if old.key == key]
        if not places:
            return replace(self, lines=_insert(self.lines, line))
        if len(places) == 1 and self.lines[places[0]].value == value:
            return self
        kept = [
            line if index == places[-1] else old for index, old in enumerate(self.lines) if index not in places[:-1]
        ]
        return replace(self, lines=tuple(kept))

    def without(self, *keys: str) -> Self:
        """Return a copy without these keys. Missing keys are ignored."""
        return replace(self, lines=tuple(line for line in self.lines if not line.key or line.key not in keys))

    def with_description(self, text: str) -> Self:
        """Return a copy with this description at the top, replacing all comments."""
        comments = tuple(Line(f"#{part}\n") for part in encode_notes(text))
        return replace(
            self, lines=comments + tuple(line for line in self.without("description").lines if not _is_comment(line))
        )


@dataclass(frozen=True, slots=True)
class Section(Entries):
    """A `[name]` section and its entries. `header` is the original header line."""

    name: str = ""
    header: str = ""


@dataclass(frozen=True, slots=True)
class GuestConfig(Entries):
    """A parsed guest config file. As a mapping, it holds the current settings, not those of snapshots."""

    sections: tuple[Section, ...] = ()

    @classmethod
    def parse(cls, text: str | bytes, path: str = "") -> "GuestConfig":
        """Parse a guest config. Raises ConfigError with the path and line of a syntax error."""
        config = cls.load(text)
        for line in config.errors:
            raise Problem(path, line.number, line.error).error()
        return config

    @classmethod
    def load(cls, text: str | bytes) -> "GuestConfig":
        """Parse a guest config without raising. Invalid lines are preserved and listed in `errors`."""
        blocks: dict[str, tuple[str, list[Line]]] = {"": ("", [])}
        lines, is_skipping = blocks[""][1], False
        for line in read_lines(text):
            if line.raw.startswith("#"):  # notes can have thousands of lines
                lines.append(line)
                continue
            header = _SECTION.fullmatch(line.text)
            name = "" if header is None else PENDING if header[1].upper() in _PENDING_NAMES else header[1]
            if name not in blocks:
                lines, is_skipping = [], False
                blocks[name] = (line.raw, lines)
            elif _BROKEN_HEADER.fullmatch(line.text):
                # The settings that follow must not override those of the previous block.
                is_skipping = True
                cause = f"duplicate section [{name}]" if name else f"invalid section header {line.text[:60]!r}"
                lines.append(replace(line, error=cause))
            else:
                lines.append(line if is_skipping else _parse_line(line))
        sections = tuple(Section(tuple(body), name, raw) for name, (raw, body) in blocks.items() if name)
        return cls(tuple(blocks[""][1]), sections)

    @property
    def errors(self) -> list[Line]:
        """The lines with syntax errors, in all sections."""
        return [line for block in (self, *self.sections) for line in block.lines if line.error]

    def to_bytes(self) -> bytes:
        return encode(self.render())

    def render(self) -> str:
        """Render the file. Unchanged lines are preserved exactly, and `parse(config.render()) == config`."""
        parts = [line.raw for line in self.lines]
        for section in self.sections:
            parts += [section.header, *(line.raw for line in section.lines)]
        return "".join(parts)

    @property
    def snapshots(self) -> tuple[str, ...]:
        names = (section.name for section in self.sections)
        return tuple(name for name in names if name != PENDING and not name.startswith(SPECIAL_PREFIX))

    def section(self, name: str) -> Section | None:
        return next((section for section in self.sections if section.name == name), None)

    def with_section(self, name: str, entries: Mapping[str, str]) -> "GuestConfig":
        """Return a copy with section `name` replaced in place or appended.

        A parsed block keeps its comments and repeated keys.
        """
        header = f"[{name}]\n"
        if not _SECTION.fullmatch(header.removesuffix("\n")):
            raise InvalidInput(f"invalid section name {name!r}", field=name)
        block = entries if isinstance(entries, Entries) else GuestConfig.of(entries)
        section = Section(block.lines, name, header)
        if self.section(name) is not None:
            changed = tuple(section if old.name == name else old for old in self.sections)
            return replace(self, sections=_spaced(changed))
        return replace(self, lines=_blank_after(self.lines), sections=_spaced((*self.sections, section)))

    def with_current(self, entries: Entries) -> "GuestConfig":
        """Return a copy whose current settings are those of another block."""
        return replace(self, lines=_blank_after(entries.lines) if self.sections else entries.lines)

    def without_section(self, name: str) -> "GuestConfig":
        return replace(self, sections=tuple(section for section in self.sections if section.name != name))

    @classmethod
    def of(cls, entries: Mapping[str, str]) -> "GuestConfig":
        """Create a config from a mapping. Raises InvalidInput for an invalid key or value."""
        config = cls()
        for key, value in entries.items():
            config = config.set(key, value)
        return config


def _parse_line(line: Line) -> Line:
    text = line.text
    if line.error or text.lstrip(BLANKS)[:1] in ("", "#"):
        return line
    match = _LXC_ENTRY.fullmatch(text) or _ENTRY.fullmatch(text)
    if match is None:
        return replace(line, error=f"expected 'key: value', found {text[:60]!r}")
    return Line(line.raw, match[1], match[2].strip(BLANKS), line.number)


def _is_comment(line: Line) -> bool:
    return not line.key and line.text.startswith("#")


def _insert(lines: tuple[Line, ...], new: Line) -> tuple[Line, ...]:
    """Insert a line after the last entry or comment, before any trailing blank lines or an invalid header."""
    end = next((at for at, line in enumerate(lines) if line.error and _BROKEN_HEADER.fullmatch(line.text)), len(lines))
    while end and not lines[end - 1].raw.strip(BLANKS + "\n"):
        end -= 1
    return (*terminated(lines[:end]), new, *lines[end:])


def _blank_after(lines: tuple[Line, ...]) -> tuple[Line, ...]:
    lines = terminated(lines)
    if not lines or not lines[-1].raw.strip(BLANKS + "\n"):
        return lines
    return (*lines, Line("\n"))


def _spaced(sections: tuple[Section, ...]) -> tuple[Section, ...]:
    """End every section but the last with a blank line, for readability."""
    head = tuple(
        replace(section, header=f"{section.header.removesuffix(chr(10))}\n", lines=_blank_after(section.lines))
        for section in sections[:-1]
    )
    return (*head, *sections[-1:])
