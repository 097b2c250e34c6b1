"""Access rules of MetricsService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import PerRequest, perm
from agent.access.authz.rule import SEES_CLUSTER, SEES_STORAGE, service, users

RULES = service(
    "MetricsService",
    GetNodeGraph=users(perm(ask.node, "Sys.Audit")),
    GetClusterGraph=users(SEES_CLUSTER),
    GetLoadAverage=users(perm(ask.node, "Sys.Audit")),
    GetGuestGraph=users(perm(ask.guest, "VM.Audit")),
    GetStorageGraph=users(SEES_STORAGE),
    GetMetrics=users(PerRequest(ask.whole_node)),
)
