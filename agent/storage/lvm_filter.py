"""Keep the host's LVM away from guest disks, with a `global_filter`. Run by the Debian package's scripts.

Without a filter, udev activates a volume group that a guest created inside its disk. The disk then stays busy, and the
group's name may clash with one of the host's. Loop devices are not filtered: Kvorum attaches only container file
systems to them, and other programs keep their volume groups on them.
"""

import argparse
import asyncio
import json
import re
import sys
from collections.abc import Collection
from pathlib import Path

from agent.host.commands import run
from kvorum.errors import KvorumError
from kvorum.node import write_atomically

CONFIG = Path("/etc/lvm/lvm.conf")
BEGIN = "# BEGIN kvorum: keeps LVM away from guest disks. You may edit this filter; upgrades keep it."
END = "# END kvorum"
TIMEOUT_S = 60.0

_BLOCK = re.compile(rf"^# BEGIN kvorum.*?^{END}[^\n]*\n?", re.MULTILINE | re.DOTALL)
# The kernel's name for each kind of device, and the directory of udev's links to it.
_KINDS = {"zd": "zvol", "rbd": "rbd", "nbd": ""}
_GUEST_DISK = "/(vm|base)-[0-9]+-"


def rules(host_devices: Collection[str]) -> list[str]:
    """Return the filter for a host whose own physical volumes have these kernel names, such as `/dev/sda3`.

    A kind of device that the host uses itself is filtered by volume name. That is weaker, because udev may run LVM
    before it has created the link with that name.
    """
    found = []
    for kind, links in _KINDS.items():
        if not any(re.match(rf"/dev/{kind}[0-9]", device) for device in host_devices):
            found.append(f"r|^/dev/{kind}[0-9]|")
        elif links:
            found.append(f"r|^/dev/{links}/.*{_GUEST_DISK}|")
    return found


def rejects(patterns: Collection[str], names: Collection[str]) -> bool:
    """Return whether a filter rejects a device. The first match decides for each name, and one accepted name wins."""

    def verdict(name: str) -> str:
        for pattern in patterns:
            try:
                if re.search(pattern[2:-1], name):
                    return pattern[0]
            except re.error:
                continue
        return ""

    verdicts = set(map(verdict, names))
    return "r" in verdicts and "a" not in verdicts


async def _settings(kind: str) -> dict[str, str]:
    """Return LVM's `devices` settings: all (`full`), or those that the files set (`current`)."""
    output = (await run(["lvmconfig", "--typeconfig", kind], timeout_s=TIMEOUT_S)).text
    section = re.search(r"(?ms)^devices \{$(.*?)^\}", output)
    return dict(re.findall(r"(?m)^\s*(\w+)=(.*)$", section[1] if section else ""))


async def problems() -> list[str]:
    """Return the ways in which this host's LVM can reach guest disks, each with its fix."""
    if not await asyncio.to_thread(CONFIG.exists):
        return []
    settings = await _settings("full")
    devices_file = CONFIG.with_name("devices") / settings.get("devicesfile", "").strip('"')
    if settings.get("use_devicesfile") == "1" and await asyncio.to_thread(devices_file.is_file):
        # LVM then uses only the listed devices, and ignores filters.
        return []
    patterns = re.findall(r'"([^"]*)"', settings.get("global_filter", ""))
    found = [
        f'LVM scans guest disks on /dev/{kind}*; put "r|^/dev/{kind}[0-9]|" first in global_filter in {CONFIG}'
        for kind, links in _KINDS.items()
        if links and not rejects(patterns, [f"/dev/{kind}0", f"/dev/{links}/pool/vm-100-disk-0"])
    ]
    if settings.get("scan_lvs") == "1":
        found.append(f"LVM scans guest disks on logical volumes; set scan_lvs = 0 in {CONFIG}")
    return found


async def _host_devices() -> list[str]:
    """Return the kernel names of the physical volumes that are not inside a guest's disk."""
    output = (await run(["pvs", "--reportformat", "json", "-o", "pv_name"], timeout_s=TIMEOUT_S)).stdout
    names = [row["pv_name"] for row in json.loads(output)["report"][0]["pv"]]

    def outside_guests() -> list[str]:
        links = (link for directory in _KINDS.values() if directory for link in Path("/dev", directory).rglob("*"))
        guests = {link.resolve() for link in links if re.search(_GUEST_DISK, str(link))}
        return [str(device) for name in names if (device := Path(name).resolve()) not in guests]

    return await asyncio.to_thread(outside_guests)


async def install() -> None:
    """Add the filter, unless LVM is not installed or already has one."""
    if await asyncio.to_thread(CONFIG.exists) and "global_filter" not in await _settings("current"):
        patterns = ", ".join(f'"{rule}"' for rule in rules(await _host_devices()))
        text = _read()
        if not _BLOCK.search(text):
            _write(f"{text.removesuffix(chr(10))}\n{BEGIN}\ndevices {{\n\tglobal_filter = [ {patterns} ]\n}}\n{END}\n")
    for problem in await problems():
        print(f"warning: {problem}", file=sys.stderr)


def remove() -> None:
    if CONFIG.exists() and _BLOCK.search(text := _read()):
        _write(_BLOCK.sub("", text))


def _read() -> str:
    return CONFIG.read_bytes().decode(errors="surrogateescape")


def _write(text: str) -> None:
    write_atomically(CONFIG.resolve(), text.encode(errors="surrogateescape"), mode=CONFIG.stat().st_mode & 0o777)
    print(f"Updated {CONFIG}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=("install", "remove"))
    try:
        asyncio.run(install()) if parser.parse_args().action == "install" else remove()
    except KvorumError as error:
        # A broken LVM setup must not fail the package's installation.
        print(f"warning: cannot set LVM's global_filter: {error.message}", file=sys.stderr)
