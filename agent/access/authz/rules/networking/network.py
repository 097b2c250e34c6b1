"""Access rules of NetworkService."""

from typing import Any

from agent.access.authz.requirements import Principal
from agent.access.authz.rule import AUTHENTICATED, CHANGES_NODE, SEES_CLUSTER, SEES_NODE, service, users

_READ, _WRITE = users(SEES_NODE), users(CHANGES_NODE)


def _readable_rollbacks(response: Any, principal: Principal) -> None:
    may_see = principal.judge("Sys.Audit", "Sys.Modify", is_any_enough=True)
    for one in [one for one in response.rollbacks if not may_see(f"/{one.node}")]:
        response.rollbacks.remove(one)


RULES = service(
    "NetworkService",
    GetNetwork=_READ,
    GetHostsFile=users(SEES_CLUSTER),
    CreateInterface=_WRITE,
    UpdateInterface=_WRITE,
    DeleteInterface=_WRITE,
    BridgeInterface=_WRITE,
    ApplyNetwork=_WRITE,
    ConfirmNetwork=_WRITE,
    RevertNetwork=_WRITE,
    ListNetworkRollbacks=users(AUTHENTICATED, prune=_readable_rollbacks),
    UpdateDns=_WRITE,
    UpdateHostsFile=_WRITE,
)
