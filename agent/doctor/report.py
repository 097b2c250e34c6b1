"""Runs the host checks and those in `features`."""

import asyncio
import logging
import pkgutil
from importlib import import_module

from agent.host.paths import Paths
from agent.hypervisors.kvm.accel import Accelerator

from . import features
from .checks import Check, evaluate
from .facts import Facts, collect

log = logging.getLogger(__name__)
_TIMEOUT_S = 20.0


async def diagnose(paths: Paths, accelerator: Accelerator, *, is_periodic: bool = False) -> list[Check]:
    """Run all checks. See `collect` for `is_periodic`."""
    facts = await collect(paths, accelerator, is_periodic=is_periodic)
    names = [module.name for module in pkgutil.iter_modules(features.__path__)]
    results = await asyncio.gather(*(_run_feature(name, facts, paths) for name in names))
    return [*evaluate(facts), *(check for checks in results for check in checks)]


async def _run_feature(name: str, facts: Facts, paths: Paths) -> list[Check]:
    """Run one feature's checks. A failure becomes a warning, so that it cannot hide the other results."""
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            return list(await import_module(f"{features.__name__}.{name}").check(facts, paths))
    except Exception as error:
        log.debug("check %s failed", name, exc_info=True)
        cause = str(error) or type(error).__name__
        return [
            Check(name.replace("_", "-"), "warning", f"cannot be checked: {cause}", "fix the cause and check again")
        ]
