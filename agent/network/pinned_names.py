"""Chooses NIC names that follow the MAC address, so that they survive a change of the PCI slots. Pure."""

import itertools
import re
from collections import Counter
from collections.abc import Collection, Mapping

LINK_FILES = "etc/systemd/network"
MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")


def assign(macs: Mapping[str, str], wanted: Mapping[str, str], taken: Collection[str] = ()) -> dict[str, str]:
    """Return the new names by current name. `macs` has each NIC's permanent address, and `wanted` names by address.

    A NIC without an address of its own keeps its name.
    """
    counts = Counter(macs.values())
    free = (name for number in itertools.count() if (name := f"nic{number}") not in (*wanted.values(), *taken))
    return {
        name: wanted.get(mac) or next(free)
        for name, mac in sorted(macs.items())
        if MAC.fullmatch(mac) and counts[mac] == 1
    }


def link_files(macs: Mapping[str, str], names: Mapping[str, str]) -> dict[str, str]:
    """Return the systemd.link files for the result of `assign`, by their path below the root."""
    return {
        f"{LINK_FILES}/50-kvorum-{new}.link": (
            f"# Formerly {old}. After replacing this NIC, enter the new address and run 'update-initramfs -u'.\n"
            f"[Match]\nPermanentMACAddress={macs[old]}\nType=ether\n\n[Link]\nName={new}\n"
        )
        for old, new in names.items()
    }


def renamed(text: str, names: Mapping[str, str]) -> str:
    """Replace NIC names in a configuration file, also in VLANs such as `enp1s0.5` and in sysctl keys."""
    return re.sub(r"(?<![\w-])\w+(?![\w-])", lambda word: names.get(word[0], word[0]), text)
