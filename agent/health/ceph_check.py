"""Reports Ceph's warnings, and keeps this node's ceph.conf and noout flag up to date."""

import asyncio
import shutil
from collections.abc import Sequence
from contextlib import suppress

from agent.ceph.lookup import managed
from agent.context import AgentContext
from agent.guests.context import OperationContext
from agent.store.ha_status import manager_status
from kvorum.errors import KvorumError, Refused, Unreachable

from .check import Check, Result
from .model import CLUSTER, Finding, Severity, sentence

INTERVAL_S = 30.0
# Only to notice that another node has set Ceph up.
IDLE_S = 120.0


class CephCheck(Check):
    name = "ceph"

    def __init__(self, context: AgentContext, host: OperationContext) -> None:
        super().__init__()
        self._context = context
        self._host = host

    async def run(self, previous: Sequence[Finding]) -> Result:
        if not (ceph := await managed(self._context)) or not shutil.which("ceph"):
            return Result([], IDLE_S)
        from agent.ceph import conf, reports, upkeep

        if not conf.get(ceph.config, "mon_host"):
            return Result([], INTERVAL_S)
        found = []
        try:
            with suppress(Refused):  # creating a daemon reports this
                await asyncio.to_thread(ceph.install_config)
            health, monmap = await ceph.ask_all("health", "mon dump")
        except Unreachable as error:
            cause = sentence(error.message)
            remedy = sentence(error.remedy)
            found.append(
                Finding("ceph-down", ceph.node, Severity.error, f"nodes/{ceph.node}", cause, remedy, ceph.node)
            )
            return Result(found, INTERVAL_S)
        # Without quorum, the warnings are still reported.
        with suppress(KvorumError):
            await upkeep.keep_noout(
                ceph, in_maintenance=(await manager_status(self._context.store)).is_drained(ceph.node)
            )
            await upkeep.follow_monitors(ceph, self._host, monmap)
        for one in reports.warnings(health):
            if not one["muted"]:
                cause = sentence(f"Ceph: {one['message']}")
                remedy = sentence(one["remedy"])
                found.append(Finding("ceph-warning", one["code"], Severity[one["severity"]], CLUSTER, cause, remedy))
        return Result(found, INTERVAL_S)
