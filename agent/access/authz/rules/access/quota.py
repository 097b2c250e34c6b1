"""Access rules of QuotaService. The service filters its list before it adds up any usage."""

from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import acl_template, perm
from agent.access.authz.rule import AUTHENTICATED, service, users, users_only


@acl_template("/pool/{parent}")
def _parent_of_pool(request: Any) -> str:
    return ask.pool(request).rpartition("/")[0]


RULES = service(
    "QuotaService",
    ListPoolQuotas=users(AUTHENTICATED),
    UpdatePoolQuota=users_only(perm(_parent_of_pool, "Pool.Allocate")),
)
