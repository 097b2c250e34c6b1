"""Reports a node whose package `kvorum` cannot get updates."""

from collections.abc import Sequence

from agent.context import AgentContext
from agent.events.detector import ClusterEvent
from agent.system import apt, systemd

from .check import Check, Result
from .model import Finding, Notify, Severity


class SourceCheck(Check):
    name = "sources"
    # Reading the package lists takes seconds, which a booting node needs for its guests.
    first_delay_s = 120.0
    INTERVAL_S = 6 * 3600.0

    def __init__(self, context: AgentContext) -> None:
        super().__init__()
        self._context = context

    def on_event(self, event: ClusterEvent) -> None:
        if (event.action, event.details.get("type")) == ("ended", "aptupdate"):
            self.wake.set()

    async def run(self, previous: Sequence[Finding]) -> Result:
        # The nodes of a lab run from a checkout.
        if not systemd.is_booted() or not await apt.lacks_source("kvorum"):
            return Result([], self.INTERVAL_S)
        node = self._context.require_identity().name
        cause = f"No apt source of {node} offers Kvorum, so Kvorum and its bundled libraries get no security updates."
        remedy = "Install the keyring package of a Kvorum repository, and refresh the package lists."
        finding = Finding(
            "no-update-source", node, Severity.notice, f"nodes/{node}", cause, remedy, node, notify=Notify.never
        )
        return Result([finding], self.INTERVAL_S / 6)
