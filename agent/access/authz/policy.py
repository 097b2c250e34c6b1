"""The authorization table for all RPC methods, collected from `agent.access.authz.rules`. Unlisted methods are denied.

Each rule lists the caller types that are always allowed (`CallerClass`) and the permissions that other users need
(`agent.access.authz.requirements`). Without such a requirement, only the listed types are allowed. `prune` filters the
response to what the caller may see. Credentials are validated earlier, in `agent.access.authn.peer_identity` and
`agent.access.authn.login`.
"""

import pkgutil
from collections.abc import Iterator
from importlib import import_module
from typing import Any

from agent.access.caller import Caller, CallerKind
from kvorum.errors import PermissionDenied, Refused, Unauthenticated

from . import rules
from .requirements import Nested, PerRequest, Principal, Requirement, denial, missing_permission, perm
from .rule import DENY_ALL, CallerClass, Rule, service, users, users_only

# The RPC equivalent to each ApplyConfig change. Both require the same permissions.
APPLIED = {
    "create_user": "AccessService/CreateUser",
    "update_user": "AccessService/UpdateUser",
    "create_group": "AccessService/CreateGroup",
    "update_group": "AccessService/UpdateGroup",
    "create_role": "AccessService/CreateRole",
    "update_role": "AccessService/UpdateRole",
    "update_acl": "AccessService/UpdateAcl",
    "update_token": "AccessService/UpdateToken",
    "create_pool": "AccessService/CreatePool",
    "update_pool": "AccessService/UpdatePool",
    "update_pool_quota": "QuotaService/UpdatePoolQuota",
    "add_ha_resource": "HaService/AddHaResource",
    "update_ha_resource": "HaService/UpdateHaResource",
    "add_ha_rule": "HaService/AddHaRule",
    "replace_ha_rule": "HaService/ReplaceHaRule",
    "delete_group": "AccessService/DeleteGroup",
    "delete_role": "AccessService/DeleteRole",
    "delete_pool": "AccessService/DeletePool",
    "remove_ha_resource": "HaService/RemoveHaResource",
    "remove_ha_rule": "HaService/RemoveHaRule",
    "create_storage": "StorageService/CreateStorage",
    "update_storage": "StorageService/UpdateStorage",
}


def _applied(request: Any, _acl_index: Any) -> Iterator[Requirement]:
    """Yield the requirement of each change in the batch. The service rejects unknown change types."""
    for change in request.changes:
        if name := change.WhichOneof("change"):
            need = POLICY[f"/kvorum.v1.{APPLIED[name]}"].need
            assert need is not None
            yield Nested(need, getattr(change, name))


def _collect() -> dict[str, Rule]:
    found: dict[str, Rule] = {}
    for module in pkgutil.walk_packages(rules.__path__, f"{rules.__name__}."):
        for method, rule in () if module.ispkg else import_module(module.name).RULES.items():
            assert method not in found, f"{method} has two rules"
            found[method] = rule
    return found


# ApplyConfig is defined here because it depends on the other rules.
POLICY = _collect() | service(
    "ConfigService", ListConfigProblems=users(perm("/", "Sys.Modify")), ApplyConfig=users_only(PerRequest(_applied))
)


def grants_of(caller: Caller) -> frozenset[CallerClass]:
    """Return the caller types that apply. Ordinary users get only `anyone` and are otherwise subject to ACLs."""
    grants: set[CallerClass] = set()
    if caller.is_anonymous:
        return frozenset({CallerClass.front if caller.kind is CallerKind.front else CallerClass.nobody})
    if caller.kind is CallerKind.token:
        return frozenset({CallerClass.token})
    if caller.kind is CallerKind.setup:
        return frozenset({CallerClass.setup})
    grants.add(CallerClass.anyone)
    if caller.is_node:
        grants.add(CallerClass.node)
    if caller.is_root:
        grants.add(CallerClass.root)
        if caller.is_local and caller.kind is CallerKind.user:
            grants.add(CallerClass.local_root)
    return frozenset(grants)


def need_of(caller: Caller, method: str) -> Requirement | None:
    """Return the requirement for calling `/package.Service/Method`, or None if the caller is always allowed.

    Raises PermissionDenied if the caller is never allowed, or Unauthenticated if a login is required. A forwarded call
    has the user's permissions plus access to node-only methods.
    """
    rule = POLICY.get(method, DENY_ALL)
    grants = grants_of(caller)
    if caller.via and CallerClass.root in rule.grants:
        grants -= {CallerClass.node}  # a forwarded user must not gain the node's privileges
    if rule.grants & grants:
        return None
    if caller.is_anonymous:
        raise Unauthenticated("No ticket", remedy="log in")
    if caller.kind is CallerKind.user and rule.need is not None:
        # A user name may contain "!", but a realm cannot.
        if not rule.allows_tokens and "!" in caller.name.rpartition("@")[2]:
            raise PermissionDenied(f"an API token may not call {method.rpartition('.')[2]}", remedy="log in as a user")
        return rule.need
    remedy = "run it on that node itself, as root" if CallerClass.local_root in rule.grants and caller.is_root else ""
    raise PermissionDenied(f"{caller.author} may not call {method.rpartition('.')[2]}", remedy=remedy)


def require_setup_method(method: str) -> None:
    """Raise Refused unless the gateway may call the method while the node is in no cluster."""
    if CallerClass.setup not in POLICY.get(method, DENY_ALL).grants:
        raise Refused("this node is not in a cluster", remedy="open its web UI as root@pam to create or join one")


def require(need: Requirement, request: Any, principal: Principal) -> None:
    """Raise PermissionDenied naming the missing privilege and path, or InvalidInput for an invalid name in the request."""
    if missing := missing_permission(need, request, principal):
        raise denial(missing, principal)
