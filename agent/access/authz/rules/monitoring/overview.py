"""Access rules of OverviewService."""

from agent.access.authz import filters
from agent.access.authz.rule import AUTHENTICATED, service, users

RULES = service(
    "OverviewService",
    ListResources=users(AUTHENTICATED, prune=filters.overview),
)
