"""Checks that the firmware for this node's EFI disks exists, and will still exist on Debian 13."""

import asyncio
from pathlib import Path

from agent.doctor.checks import Check, Status
from agent.doctor.facts import Facts
from agent.host.paths import Paths
from agent.hypervisors.kvm import domain_firmware
from kvorum.config.guest import GuestConfig

_LISTED = 20


async def check(facts: Facts, paths: Paths) -> list[Check]:
    if facts.identity is None or facts.view is None or not facts.view.is_active:
        return []
    return await asyncio.to_thread(_check, paths.mount / "nodes" / facts.identity.name / "qemu-server")


def _check(directory: Path) -> list[Check]:
    configs = {path.stem: GuestConfig.load(path.read_bytes()) for path in sorted(directory.glob("*.conf"))}
    old = [vmid for vmid, config in configs.items() if domain_firmware.old_firmware_problem(config)]
    if not old:
        return []
    status: Status = "warning" if domain_firmware.ovmf(configs[old[0]]).code.exists() else "failure"
    listed = ", ".join(old[:_LISTED]) + (f" and {len(old) - _LISTED} more" if old[_LISTED:] else "")
    message = f"VM {listed} cannot start {'after an upgrade to Debian 13' if status == 'warning' else 'on this host'}"
    return [Check("efi-disks", status, message, domain_firmware.old_firmware_problem(configs[old[0]]))]
