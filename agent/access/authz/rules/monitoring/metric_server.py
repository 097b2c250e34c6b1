"""Access rules of MetricServerService."""

from agent.access.authz.rule import CHANGES_CLUSTER, SEES_CLUSTER, service, users, users_only

RULES = service(
    "MetricServerService",
    ListMetricServers=users(SEES_CLUSTER),
    CreateMetricServer=users_only(CHANGES_CLUSTER),
    UpdateMetricServer=users_only(CHANGES_CLUSTER),
    DeleteMetricServer=users_only(CHANGES_CLUSTER),
    ListMetricValues=users(SEES_CLUSTER),
)
