"""Access rules of SettingsService."""

from agent.access.authz.rule import CHANGES_CLUSTER, SEES_CLUSTER, service, users, users_only

RULES = service(
    "SettingsService",
    GetSettings=users(SEES_CLUSTER),
    UpdateSettings=users_only(CHANGES_CLUSTER),
)
