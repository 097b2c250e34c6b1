"""The released Python names, CLI options and REST routes still exist. `interface.py` recorded them at each release."""

import lzma
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from upgrade.release import DATA, RELEASES, ROOT

from kvorum.client import client, connection
from kvorum.moved import MOVED

# Wrong descriptions that a later release corrected. 0.1.0 listed the options of VMs for containers and the reverse,
# and gave two fields another type than Proxmox VE does. The record of 0.2.0 guards these routes.
# Both returned some numbers that Proxmox VE returns as strings, which its Go clients could not decode.
NOW_STRINGS = (
    r"GET /nodes/{node}/network(/{iface})? returns \S+\.(mtu|netmask6|vlan-id): integer"
    r"|GET /nodes/{node}/lxc/{vmid}/(config|interfaces) returns \S+\.(cpulimit: number|prefix: integer)"
    r"|GET /cluster/sdn/ipams/{ipam}/status returns \S+\.vmid: integer"
)
CORRECTED = {
    "0.1.0": re.compile(
        r"\w+ /nodes/{node}/(qemu|lxc)(/{vmid}/config)? (?!\|)|.* returns data\.local_disks\[\]: string|" + NOW_STRINGS
    ),
    "0.2.0": re.compile(NOW_STRINGS),
}


@pytest.fixture(scope="module")
def current():
    command = [sys.executable, "-P", Path(__file__).with_name("interface.py"), *MOVED]
    text = subprocess.check_output(command, text=True)
    # The old module provides these two lazily, so they are not listed.
    assert (connection.Client, connection.connect) == (client.Client, client.connect)
    return set((text + text.replace("kvorum.client.client.", "kvorum.client.connection.")).splitlines())


@pytest.fixture(params=RELEASES, ids=str)
def released(request):
    lines = lzma.decompress((DATA / f"{request.param}-interface.txt.xz").read_bytes()).decode().splitlines()
    assert len(lines) > 3000
    corrected = CORRECTED.get(request.param.version)
    return {line for line in lines if not (corrected and corrected.match(line))}


def test_nothing_released_is_removed_renamed_or_reordered(released, current):
    assert sorted(line for line in released - current if not line.endswith((" is required", ".TYPE_CHECKING"))) == []


def test_nothing_released_requires_a_new_argument(released, current):
    demands = (line for line in current - released if line.endswith(" is required"))
    assert sorted(line for line in demands if line.partition(" | ")[0] in released) == []


def test_the_version_is_not_older_than_a_release():
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    versions = [tuple(map(int, str(one).split("."))) for one in (*RELEASES, version)]
    assert versions == sorted(versions)
