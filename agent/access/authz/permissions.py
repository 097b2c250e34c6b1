"""ACL evaluation: the privileges on a path, as a function of `user.cfg` and the time. Pure.

At each level from `/` down, the subject's own entries (or else those of the user's groups) replace the inherited roles.
An entry applies below its path only if it propagates. NoAccess in the result denies everything. Roles on a pool also
apply to its guests and storages. A privilege-separated token is limited to its user's privileges. root@pam has all
privileges.

`walk` returns the individual steps, so explanations use the same code as decisions.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from agent.guests.former_guests import FormerGuests
from kvorum.config.user_cfg import Pool, Token, User, UserConfig, normal_path
from kvorum.errors import InvalidInput
from kvorum.privileges import BUILT_IN_ROLES, NO_ACCESS, PRIVILEGES, ROOT_USER

PRIVILEGE_CACHE_MAX = 20_000

# Maps each role to its propagate flag.
Roles = Mapping[str, bool]


@dataclass(frozen=True, slots=True)
class AclIndex:
    """`user.cfg` indexed for permission checks.

    `acl` maps path to subject to roles, and `pools_of` maps paths such as `/vms/100` to their pools.
    """

    users: Mapping[str, User] = field(default_factory=dict)
    tokens: Mapping[str, Token] = field(default_factory=dict)
    # A user's groups, each as the subject `@name`, sorted.
    groups_of: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    roles: Mapping[str, frozenset[str]] = field(default_factory=lambda: dict(BUILT_IN_ROLES))
    acl: Mapping[str, Mapping[str, Roles]] = field(default_factory=dict)
    pools: Mapping[str, Pool] = field(default_factory=dict)
    pools_of: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    # The zone of each applied vnet, or None if the SDN configuration is unreadable.
    zones: Mapping[str, str] | None = field(default_factory=dict)
    # Deleted guests, whose backups stay with their pools.
    former: FormerGuests = field(default_factory=dict)
    # Bounded cache of privileges by subject and path. It needs no invalidation because the index is immutable.
    held: dict[tuple[str, str], frozenset[str]] = field(default_factory=dict, repr=False, compare=False)

    def bridge_path(self, bridge: str, tag: str = "") -> str:
        """Return the ACL path of a bridge or vnet, or of one VLAN on it."""
        if self.zones is None:
            return "/sdn"
        return f"/sdn/zones/{self.zones.get(bridge, 'localnetwork')}/{bridge}" + (f"/{tag}" if tag else "")

    def vlans_with_entries(self, bridge: str) -> set[int]:
        """Return the VLANs of a bridge or vnet that have ACL entries of their own."""
        prefix = f"{self.bridge_path(bridge)}/"
        tags = (path.removeprefix(prefix) for path in self.acl if path.startswith(prefix))
        return {int(tag) for tag in tags if tag.isdecimal() and not tag.startswith("0")}


@dataclass(frozen=True, slots=True)
class AclStep:
    """One level of an ACL walk: at `path`, the entries of `subjects` replace the inherited roles with `roles`."""

    path: str
    subjects: tuple[str, ...]
    roles: Roles


def build_acl_index(config: UserConfig) -> AclIndex:
    acl: dict[str, dict[str, dict[str, bool]]] = {}
    for grant in config.grants:
        acl.setdefault(grant.path, {}).setdefault(grant.subject, {})[grant.role] = grant.is_propagated
    groups: dict[str, list[str]] = {}
    for group in config.groups.values():
        for member in group.members:
            groups.setdefault(member, []).append(f"@{group.id}")
    pools = config.pools
    pools_of: dict[str, tuple[str, ...]] = {}
    # A guest belongs to at most one pool. If the file lists several, the first wins.
    for pool in reversed(pools.values()):
        pools_of |= dict.fromkeys([f"/vms/{vmid}" for vmid in pool.guests], (pool.id,))
    for pool in pools.values():
        for path in (f"/storage/{storage}" for storage in pool.storages):
            pools_of[path] = (*pools_of.get(path, ()), pool.id)
    return AclIndex(
        users=config.users,
        tokens=config.tokens,
        groups_of={user: tuple(sorted(names)) for user, names in groups.items()},
        roles=dict(BUILT_IN_ROLES) | {role.id: role.privileges for role in config.roles.values()},
        acl=acl,
        pools=pools,
        pools_of=pools_of,
    )


def may(
    acl_index: AclIndex, subject: str, privileges: Iterable[str], path: str, *, now: float, is_any_enough: bool = False
) -> bool:
    """Return whether a user or API token has all of the privileges on a path (any of them if `is_any_enough`).

    `now` is in Unix seconds. Returns False for an unknown, disabled or expired subject and for an invalid path.
    """
    return path_checker(acl_index, subject, privileges, now=now, is_any_enough=is_any_enough)(path)


def path_checker(
    acl_index: AclIndex, subject: str, privileges: Iterable[str], *, now: float, is_any_enough: bool = False
) -> Callable[[str], bool]:
    """Return `may` as a predicate over paths, doing the path-independent checks only once."""
    wanted = frozenset(privileges)
    assert wanted, "a permission check needs at least one privilege"
    assert wanted <= PRIVILEGES, f"unknown privilege {sorted(wanted - PRIVILEGES)}"
    if not is_active(acl_index, subject, now=now):
        return lambda _path: False
    known = acl_index.held

    def judged(path: str) -> bool:
        held = known.get((subject, path))
        if held is None:
            if len(known) >= PRIVILEGE_CACHE_MAX:
                known.clear()
            held = known[subject, path] = _held(acl_index, subject, normal_path(path))
        return not wanted.isdisjoint(held) if is_any_enough else wanted <= held

    return judged


def is_active(acl_index: AclIndex, subject: str, *, now: float) -> bool:
    """Return whether the subject exists, is enabled and has not expired. A token also needs an active user."""
    return why_inactive(acl_index, subject, now=now) == ""


def why_inactive(acl_index: AclIndex, subject: str, *, now: float) -> str:
    """Return why the subject is inactive, or "" if it is active."""
    token = acl_index.tokens.get(subject)
    if token is not None:
        if token.expires and token.expires <= now:
            return f"the token {subject} has expired"
        subject = token.user
    if subject == ROOT_USER:
        return ""
    user = acl_index.users.get(subject)
    if user is None:
        return f"{subject} does not exist"
    if not user.is_enabled:
        return f"{subject} is disabled"
    if user.expires and user.expires <= now:
        return f"{subject} has expired"
    return ""


def privileges_at(acl_index: AclIndex, subject: str, path: str) -> dict[str, bool]:
    """Return the subject's privileges on a path, each with its propagate flag. Ignores whether the subject is active."""
    path = normal_path(path)
    if not path:
        return {}
    token = acl_index.tokens.get(subject)
    if token is not None and not token.is_separated:
        subject, token = token.user, None
    if subject == ROOT_USER:
        return dict.fromkeys(PRIVILEGES, True)
    held: dict[str, bool] = {}
    for role, is_propagated in roles_at(acl_index, subject, path).items():
        for privilege in acl_index.roles.get(role, ()):
            held[privilege] = held.get(privilege, False) or is_propagated
    if token is None:
        return held
    of_user = privileges_at(acl_index, token.user, path)
    return {privilege: held[privilege] and of_user[privilege] for privilege in held if privilege in of_user}


def _held(acl_index: AclIndex, subject: str, path: str) -> frozenset[str]:
    """Return the keys of `privileges_at` without computing propagation. This is the fast path for filtering long lists."""
    token = acl_index.tokens.get(subject)
    if token is not None and not token.is_separated:
        subject, token = token.user, None
    if not path:
        return frozenset()
    if subject == ROOT_USER:
        return PRIVILEGES
    held = frozenset().union(*(acl_index.roles.get(role, ()) for role in roles_at(acl_index, subject, path)))
    return held if token is None else held & _held(acl_index, token.user, path)


def roles_at(acl_index: AclIndex, subject: str, path: str) -> Roles:
    """Return the subject's roles on a normalized path, including pool roles. NoAccess displaces all others."""
    found = _own_roles(acl_index, subject, path)
    if NO_ACCESS in found:
        return found
    by_pool = pool_roles(acl_index, subject, path)
    if NO_ACCESS in by_pool:
        return {NO_ACCESS: False}
    return {**by_pool, **found}


def pool_roles(acl_index: AclIndex, subject: str, path: str) -> dict[str, bool]:
    """Return the roles that the subject has on a guest or storage through its pools. They do not propagate."""
    roles: dict[str, bool] = {}
    for pool in acl_index.pools_of.get(path, ()):
        roles |= dict.fromkeys(_own_roles(acl_index, subject, f"/pool/{pool}"), False)
    return roles


def walk(acl_index: AclIndex, subject: str, path: str) -> list[AclStep]:
    """Return the levels from `/` down at which ACL entries apply. The last step has the effective roles."""
    steps: list[AclStep] = []
    for level in levels(path):
        entries = acl_index.acl.get(level)
        if entries is None:
            continue
        groups = acl_index.groups_of.get(subject, ())
        # On the same level, a user's own entry overrides group entries.
        for subjects in ((subject,), groups):
            given: dict[str, bool] = {}
            named: list[str] = []
            for one in subjects:
                applied = {
                    role: is_propagated
                    for role, is_propagated in entries.get(one, {}).items()
                    if is_propagated or level == path
                }
                # A role granted by several groups propagates if any of the grants does.
                given |= {role: flag or given.get(role, False) for role, flag in applied.items()}
                named += [one] if applied else []
            if given:
                steps.append(AclStep(level, tuple(named), given))
                break
    return steps


def levels(path: str) -> list[str]:
    """Return a path and its ancestors: `/vms/100` gives `/`, `/vms`, `/vms/100`."""
    parts = [part for part in path.split("/") if part]
    return ["/", *("/" + "/".join(parts[: count + 1]) for count in range(len(parts)))]


def require_known(acl_index: AclIndex, subject: str) -> None:
    """Raise InvalidInput unless the subject is a known user or API token."""
    if subject != ROOT_USER and subject not in acl_index.users and subject not in acl_index.tokens:
        raise InvalidInput(
            f"{subject} is neither a user nor an API token", field="user", remedy="see 'kvorum user list'"
        )


def _own_roles(acl_index: AclIndex, subject: str, path: str) -> Roles:
    steps = walk(acl_index, subject, path)
    roles = steps[-1].roles if steps else {}
    return {NO_ACCESS: roles[NO_ACCESS]} if NO_ACCESS in roles else roles
