"""Checks this node's replica and clock. `agent.doctor.store_faults` decides."""

from collections.abc import Sequence

from agent.context import AgentContext
from agent.doctor.features.store import observe
from kvorum.v1.replica_pb2 import GetReplicaStatusResponse

from .check import Check, Result
from .model import Finding, Severity, sentence


class StoreCheck(Check):
    name = "store"
    # These values change without an event.
    INTERVAL_S = 10.0

    def __init__(self, context: AgentContext) -> None:
        super().__init__()
        self._context = context
        self._status = GetReplicaStatusResponse()

    async def run(self, previous: Sequence[Finding]) -> Result:
        node = self._context.require_identity().name
        self._status, faults = await observe(self._context.store, node, self._status)
        found = [
            Finding(
                one.kind,
                one.node,
                Severity.error if one.is_error else Severity.warning,
                f"nodes/{one.node}",
                sentence(one.cause),
                sentence(one.remedy),
                node,
            )
            for one in faults
        ]
        return Result(found, self.INTERVAL_S)
