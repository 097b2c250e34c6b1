"""Runs and parses `zpool status`. OpenZFS has JSON output only from version 2.3."""

import re
import shutil
from dataclasses import dataclass, field

from agent.host.commands import run
from kvorum.errors import CommandFailed, InvalidInput, NotFound

TIMEOUT_S = 20.0
_HEADING = re.compile(r" *([a-z]+):(?: (.*))?")
_DEVICE = re.compile(r"\t( *)(\S+)(?: +([A-Z]+)\b(?: +([0-9]+) +([0-9]+) +([0-9]+))?)? *(.*)")


@dataclass(frozen=True, slots=True)
class Device:
    """The fields are described in node_storage.proto."""

    name: str
    state: str
    read: int | None
    write: int | None
    checksum: int | None
    message: str
    children: list["Device"] = field(default_factory=list)


async def read_status(pool: str, *, guids: bool = False) -> tuple[dict[str, str], list[Device]]:
    """Return a pool's report as `parse_status` does. `guids` replaces the devices' names. Raises NotFound."""
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9_.:-]{0,254}", pool):
        raise InvalidInput(f"invalid ZFS pool name {pool[:40]!r}", field="name")
    missing = NotFound(f"ZFS pool '{pool}' does not exist on this node", remedy="see 'kvorum storage pools'")
    if not shutil.which("zpool"):
        raise missing
    try:
        # Without -p, a count of 1500 errors is printed as 1.46K.
        output = await run(["zpool", "status", "-g" if guids else "-P", "-p", pool], timeout_s=TIMEOUT_S)
    except CommandFailed as error:
        if "no such pool" in error.message:
            raise missing from error
        raise
    return parse_status(output.text)


def parse_status(text: str) -> tuple[dict[str, str], list[Device]]:
    """Return the paragraphs by heading, and the device trees."""
    fields: dict[str, str] = {}
    heading, roots = "", list[Device]()
    # The indentation and the children of each enclosing device.
    parents = [(-1, roots)]
    for line in filter(str.strip, text.splitlines()):
        if match := _HEADING.fullmatch(line):
            heading = match[1]
            if heading != "config":
                fields[heading] = f"{fields.get(heading, '')} {match[2] or ''}".strip()
        elif heading != "config":
            fields[heading] = f"{fields.get(heading, '')} {line.strip()}".strip()
        elif (match := _DEVICE.fullmatch(line.rstrip())) and line.split()[:2] != ["NAME", "STATE"]:
            read, write, checksum = (int(count) if count else None for count in match.group(4, 5, 6))
            device = Device(match[2], match[3] or "", read, write, checksum, match[7])
            while parents[-1][0] >= len(match[1]):
                parents.pop()
            parents[-1][1].append(device)
            parents.append((len(match[1]), device.children))
    return fields, roots
