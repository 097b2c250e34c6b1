"""Checks that a host with zfs-dkms can build and load the module, also after the next update of its kernel."""

import asyncio
from pathlib import Path

from agent.doctor.checks import Check
from agent.doctor.facts import Facts
from agent.host.commands import run
from agent.host.paths import Paths
from agent.storage import zfs_upkeep

_FIX = "run 'kvorum disk install-zfs'"


async def check(facts: Facts, paths: Paths) -> list[Check]:
    if not await _is_installed("zfs-dkms"):
        return []
    if not await _is_installed(headers := zfs_upkeep.headers_package()):
        return [Check("zfs-module", "warning", f"without {headers}, a new kernel gets no ZFS module", _FIX)]
    if not await asyncio.to_thread(Path("/sys/module/zfs").exists) and await zfs_upkeep.needs_enrolment():
        message = "Secure Boot rejects the ZFS module, because its key is not enrolled"
        return [Check("zfs-module", "warning", message, f"{_FIX}, and confirm the key at the next boot")]
    return [Check("zfs-module", "ok", "DKMS builds it for new kernels")]


async def _is_installed(package: str) -> bool:
    command = ["dpkg-query", "--show", "--showformat=${db:Status-Status}", package]
    return (await run(command, timeout_s=10, ok_codes=(0, 1))).text == "installed"
