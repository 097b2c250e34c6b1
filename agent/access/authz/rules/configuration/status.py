"""Access rules of StatusService."""

from agent.access.authz import filters
from agent.access.authz.rule import AUTHENTICATED, DENY_ALL, SEES_CLUSTER, service, users

RULES = service(
    "StatusService",
    # Only the node itself may publish its status and log lines, through the clusterfs socket.
    SetStatus=DENY_ALL,
    LogMessage=DENY_ALL,
    GetStatus=users(SEES_CLUSTER),
    ListStatus=users(SEES_CLUSTER),
    WatchStatus=users(SEES_CLUSTER),
    ListLog=users(AUTHENTICATED, prune=filters.log_lines),
)
