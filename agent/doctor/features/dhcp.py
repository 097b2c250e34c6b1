"""Checks that the host will get its DHCP address at the next boot."""

import asyncio
import shutil

from agent.doctor.checks import Check
from agent.doctor.facts import Facts
from agent.host.paths import Paths
from agent.network import dhcp
from agent.network.host_files import HostFiles
from kvorum.errors import Refused


async def check(facts: Facts, paths: Paths) -> list[Check]:
    config = await asyncio.to_thread(HostFiles.of(paths).load, staged=False)
    names = dhcp.interfaces(config)
    if not names or not shutil.which("ifreload"):
        return []
    try:
        dhcp.require_client(config)
    except Refused as error:
        return [Check("dhcp", "failure", error.message, error.remedy)]
    if held := ", ".join(filter(dhcp.has_dhcpcd, names)):
        message = f"dhcpcd holds the lease of {held}; after a reboot, dhclient may get another address"
        return [Check("dhcp", "warning", message, "run 'kvorum network init' or 'kvorum network apply' first")]
    return [Check("dhcp", "ok", f"dhclient configures {', '.join(names)}")]
