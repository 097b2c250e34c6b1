"""Automatic ballooning: resizes VMs between `balloon` and `memory` to keep the node's memory usage at a target."""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from agent.hypervisors.capabilities import Balloon, BalloonState
from agent.hypervisors.kvm import domain_memory, settings
from agent.store.edit import load
from kvorum.config.options.node import NODE, node_config_path
from kvorum.config.properties import parse_int
from kvorum.errors import InvalidInput, KvorumError
from kvorum.ids import Vmid

from .context import OperationContext
from .inventory import GuestKind

log = logging.getLogger(__name__)

INTERVAL_S = 10.0
# The largest change per interval, which gives a guest time to drop its caches.
STEP_MIB = 256
# Smaller changes are skipped, so that normal fluctuation causes no work.
TOLERANCE_MIB = 16


@dataclass(frozen=True, slots=True)
class BalloonedVm:
    minimum_mib: int
    maximum_mib: int
    shares: int
    state: BalloonState


def plan(vms: Mapping[Vmid, BalloonedVm], spare_mib: int) -> dict[Vmid, int]:
    """Return the new size of each VM that should change. `spare_mib` is negative if the node is above its target."""
    budget = spare_mib + sum(vm.state.current_mib - vm.minimum_mib for vm in vms.values())
    sizes = {}
    for vmid, extra in _divide(vms, max(0, budget)).items():
        vm = vms[vmid]
        current = vm.state.current_mib
        # Taking memory that the guest is using would make it swap or kill processes.
        lowest = current - min(STEP_MIB, vm.state.usable_mib // 2)
        size = max(lowest, vm.minimum_mib, min(vm.minimum_mib + extra, current + STEP_MIB))
        if abs(size - current) >= TOLERANCE_MIB or (size != current and size in (vm.minimum_mib, vm.maximum_mib)):
            sizes[vmid] = min(size, vm.maximum_mib)
    return sizes


def _divide(vms: Mapping[Vmid, BalloonedVm], budget_mib: int) -> dict[Vmid, int]:
    """Divide memory in proportion to shares. What exceeds one VM's maximum goes to the others."""
    ranges = {vmid: vm.maximum_mib - vm.minimum_mib for vmid, vm in vms.items()}
    shares, parts = sum(vm.shares for vm in vms.values()), {}
    for vmid in sorted(vms, key=lambda vmid: ranges[vmid] / vms[vmid].shares):
        parts[vmid] = min(ranges[vmid], budget_mib * vms[vmid].shares // shares)
        budget_mib -= parts[vmid]
        shares -= vms[vmid].shares
    return parts


async def adjust(context: OperationContext) -> None:
    """Move each VM's balloon one step. VMs that are busy or have no balloon driver keep their size."""
    driver, limits = context.drivers[GuestKind.vm], {}
    for file in await context.inventory.of_node(context.node()):
        if file.kind is GuestKind.vm and "balloon" in file.text and not context.is_migrating(file.vmid):
            with suppress(InvalidInput):
                if minimum := domain_memory.balloon_minimum_mib(file.config):
                    shares = parse_int(file.config.get("shares", "1000"), field="shares", minimum=0)
                    limits[file.vmid] = minimum, settings.memory_mib(file.config), shares
    if not limits or not isinstance(driver, Balloon):
        return
    vms = {vmid: BalloonedVm(*limits[vmid], state) for vmid, state in (await driver.balloons(limits)).items()}
    import psutil  # large, and needed only with ballooning

    memory = psutil.virtual_memory()
    percent = NODE.parse((await load(context.store, node_config_path(context.node())))[0]).integer("ballooning-target")
    spare_mib = (memory.available - memory.total * (100 - percent) // 100) >> 20
    sizes = plan({vmid: vm for vmid, vm in vms.items() if vm.shares}, spare_mib)
    sizes |= {vmid: vm.minimum_mib for vmid, vm in vms.items() if not vm.shares}
    for vmid, size in sizes.items():
        if size != vms[vmid].state.current_mib and context.queue.holder(vmid) is None:
            try:
                await driver.set_balloon(vmid, size)
            except KvorumError as error:
                log.info("guest %s: cannot resize the balloon: %s", vmid, error)


async def run(context: OperationContext) -> None:
    while True:
        await asyncio.sleep(INTERVAL_S)
        try:
            await adjust(context)
        except (KvorumError, OSError) as error:
            log.debug("cannot adjust balloons: %s", error)
