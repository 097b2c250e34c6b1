"""Response filters that remove, in place, the items that the caller may not see.

`agent.access.authz.policy` decides whether the call is allowed. A service that pages its list must also filter it before
it cuts the page, or other users' items would fill it.
"""

from collections.abc import Callable
from typing import Any

from kvorum.config.options import SECRETS, redact
from kvorum.config.user_cfg import user_of

from . import volumes as of_volumes
from .requirements import PerRequest, Principal, missing_permission

_BRIDGE_TYPES = ("bridge", "OVSBridge", "vnet")


def guest(response: Any, principal: Principal) -> None:
    """Keep the guest's config with VM.Audit, with its secrets masked."""
    if not principal.may(f"/vms/{response.guest.vmid}", "VM.Audit"):
        response.guest.ClearField("config")
        response.guest.ClearField("pending")
    _mask(response.guest)


def guests(response: Any, principal: Principal) -> None:
    """Keep the guests with VM.Audit."""
    may_see = principal.judge("VM.Audit")
    _keep(response.guests, lambda one: may_see(f"/vms/{one.vmid}"))
    for one in response.guests:
        _mask(one)


def overview(response: Any, principal: Principal) -> None:
    """Keep all nodes, and the loads, guests, pools and storages that the caller may audit or allocate space on."""
    may_see = principal.judge("VM.Audit")
    _keep(response.guests, lambda one: may_see(f"/vms/{one.vmid}"))
    may_use = principal.judge("Datastore.Audit", "Datastore.AllocateSpace", is_any_enough=True)
    _keep(response.storages, lambda one: may_use(f"/storage/{one.storage}"))
    response.pools[:] = [pool for pool in response.pools if principal.may(f"/pool/{pool}", "Pool.Audit")]
    for node in response.nodes:
        if not principal.may(f"/{node.node.name}", "Sys.Audit"):
            node.ClearField("load")


def storages(response: Any, principal: Principal) -> None:
    """Keep the storages with Datastore.Audit or Datastore.AllocateSpace."""
    wanted = ("Datastore.Audit", "Datastore.AllocateSpace")
    _keep(response.storages, lambda one: principal.may(f"/storage/{one.storage}", *wanted, is_any_enough=True))


def volumes(response: Any, principal: Principal) -> None:
    """Keep the volumes that the caller could get individually."""
    _keep(response.volumes, lambda one: not missing_permission(PerRequest(of_volumes.needs_to_view), one, principal))


def interfaces(response: Any, principal: Principal) -> None:
    """Keep all interfaces with Sys.Audit on the node, otherwise the bridges with SDN.Use or SDN.Audit on any VLAN."""
    if principal.may(f"/{response.node}", "Sys.Audit"):
        return
    acl_index, may_see = principal.acl_index, principal.judge("SDN.Use", "SDN.Audit", is_any_enough=True)

    def is_seen(one: Any) -> bool:
        tags = ("", *map(str, acl_index.vlans_with_entries(one.name)))
        return one.type in _BRIDGE_TYPES and any(may_see(acl_index.bridge_path(one.name, tag)) for tag in tags)

    _keep(response.interfaces, is_seen)


def tasks(response: Any, principal: Principal) -> None:
    """Keep the caller's own tasks and those on nodes with Sys.Audit."""
    _keep(response.tasks, lambda one: may_see_task(principal, one.user, one.node.removeprefix("nodes/")))


def may_see_task(principal: Principal, user: str, node: str) -> bool:
    return principal.owns(user) or principal.may(f"/nodes/{node}", "Sys.Audit")


def log_lines(response: Any, principal: Principal) -> None:
    """Keep the caller's own lines, or all with Sys.Syslog on /."""
    if not principal.may("/", "Sys.Syslog"):
        _keep(response.lines, lambda one: principal.owns(one.user))


def users(response: Any, principal: Principal) -> None:
    """Keep the caller, and the users with User.Modify or Sys.Audit on one of their groups."""
    own = user_of(principal.subject)
    wanted = ("User.Modify", "Sys.Audit")
    if principal.may("/access/groups", *wanted, is_any_enough=True):
        return

    def is_seen(one: Any) -> bool:
        paths = (f"/access/groups/{group}" for group in one.groups)
        return one.user == own or any(principal.may(path, *wanted, is_any_enough=True) for path in paths)

    _keep(response.users, is_seen)


def sessions(response: Any, principal: Principal) -> None:
    """Keep the sessions of the caller, and of users with User.Modify or Sys.Audit on one of their groups."""
    own = user_of(principal.subject)
    wanted = ("User.Modify", "Sys.Audit")

    def is_seen(one: Any) -> bool:
        user = user_of(one.user)
        paths = [f"/access/groups/{group.removeprefix('@')}" for group in principal.acl_index.groups_of.get(user, ())]
        return user == own or any(
            principal.may(path, *wanted, is_any_enough=True) for path in ("/access/groups", *paths)
        )

    _keep(response.sessions, is_seen)


def groups(response: Any, principal: Principal) -> None:
    """Keep the groups with User.Modify, Sys.Audit or Group.Allocate on them or on /access/groups."""
    wanted = ("User.Modify", "Sys.Audit", "Group.Allocate")
    if principal.may("/access/groups", *wanted, is_any_enough=True):
        return
    _keep(response.groups, lambda one: principal.may(f"/access/groups/{one.group}", *wanted, is_any_enough=True))


def acl(response: Any, principal: Principal) -> None:
    """Keep all entries with Sys.Audit on /access, otherwise those on paths where the caller may grant roles."""
    if principal.may("/access", "Sys.Audit"):
        return
    _keep(response.entries, lambda one: principal.may_change_acl(one.path))
    del response.problems[:]


def pools(response: Any, principal: Principal) -> None:
    """Keep the pools with Pool.Audit or Pool.Allocate."""
    wanted = ("Pool.Audit", "Pool.Allocate")
    _keep(response.pools, lambda one: principal.may(f"/pool/{one.pool}", *wanted, is_any_enough=True))


def _mask(guest: Any) -> None:
    guest.config.update(redact({key: guest.config[key] for key in SECRETS if key in guest.config}))


def _keep(repeated: Any, is_seen: Callable[[Any], bool]) -> None:
    kept = [one for one in repeated if is_seen(one)]
    if len(kept) != len(repeated):
        del repeated[:]
        repeated.extend(kept)
