"""The check that every node enforces pool quotas. An older release ignores them for its own guests."""

import asyncio

from agent.context import AgentContext
from agent.services.forwarding import Forwarding
from agent.store.edit import load
from kvorum.config.quotas import QUOTAS_CFG
from kvorum.errors import KvorumError, Refused, Unreachable, Unsupported
from kvorum.v1.quota_pb2 import ListPoolQuotasRequest

_TIMEOUT_S = 5.0


async def require_quota_support(context: AgentContext, pool: str) -> None:
    """Raise Refused if a node has no quotas, or if one does not respond and this is the cluster's first quota."""
    forwarding, request = Forwarding(context), ListPoolQuotasRequest(pool=pool)
    is_first = not (await load(context.store, QUOTAS_CFG))[0].strip()

    async def problem(node: str) -> str:
        try:
            await forwarding.call(node, request, timeout_s=_TIMEOUT_S)
        except Unsupported:
            return f"{node} runs an older release that does not enforce quotas"
        except Unreachable:
            return f"{node} is unreachable and may run an older release" if is_first else ""
        except KvorumError:
            pass  # the node has the service, but may not know a new pool yet
        return ""

    nodes = [member.name for member in (await context.store.status()).members if not forwarding.is_here(member.name)]
    if problems := sorted(filter(None, await asyncio.gather(*map(problem, nodes)))):
        raise Refused(f"cannot set a quota: {'; '.join(problems)}", remedy="upgrade all nodes and bring them online")
