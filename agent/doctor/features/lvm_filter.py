"""Checks that the host's LVM leaves guest disks alone."""

from agent.doctor.checks import Check
from agent.doctor.facts import Facts
from agent.host.paths import Paths
from agent.storage import lvm_filter


async def check(facts: Facts, paths: Paths) -> list[Check]:
    fix = "see 'lvmconfig devices/global_filter'"
    return [Check("lvm-filter", "warning", problem, fix) for problem in await lvm_filter.problems()]
