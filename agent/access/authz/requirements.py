"""Permission requirements of a call, as expressions over privileges and paths, and their evaluation. Pure.

Expressions read paths and names from the request with the service's own parsers, so the object that is checked is the
one acted on. `agent.access.authz.policy` maps methods to requirements.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from agent.access.caller import Caller, CallerKind
from kvorum.config.user_cfg import parse_user_id, user_of
from kvorum.errors import PermissionDenied
from kvorum.privileges import PRIVILEGES, ROOT_USER

from .permissions import AclIndex, path_checker, privileges_at, why_inactive

# Extracts a path or name from a request.
Read = Callable[[Any], str]


@dataclass(frozen=True, slots=True)
class Principal:
    """A caller with the permissions in effect at `now` (Unix seconds)."""

    caller: Caller
    acl_index: AclIndex
    now: float

    @property
    def is_trusted(self) -> bool:
        """True for callers that bypass ACLs: root, HA, and nodes acting on their own behalf."""
        return self.caller.is_root or (self.caller.kind is CallerKind.node and not self.caller.via)

    @property
    def subject(self) -> str:
        return self.caller.name

    def may(self, path: str, *privileges: str, is_any_enough: bool = False) -> bool:
        return self.judge(*privileges, is_any_enough=is_any_enough)(path)

    def judge(self, *privileges: str, is_any_enough: bool = False) -> Callable[[str], bool]:
        """Return `may` as a predicate over paths, for filtering lists."""
        if self.is_trusted:
            return lambda _path: True
        if self.caller.kind is not CallerKind.user:
            return lambda _path: False
        return path_checker(self.acl_index, self.subject, privileges, now=self.now, is_any_enough=is_any_enough)

    def owns(self, subject: str) -> bool:
        """Return whether `subject` is the caller or one of their API tokens."""
        return self.subject in (subject, user_of(subject))

    def may_change_acl(self, path: str) -> bool:
        """Return whether the caller may grant at least their own privileges on a path."""
        powers = (privilege for start, privilege in _DELEGATING_PRIVILEGES.items() if path.startswith(start))
        return self.may(path, "Permissions.Modify", *powers, is_any_enough=True)

    def why_inactive(self) -> str:
        return "" if self.is_trusted else why_inactive(self.acl_index, self.subject, now=self.now)


@dataclass(frozen=True, slots=True)
class Perm:
    """Requires all of the privileges on the path, or any of them if `is_any_enough`."""

    path: Read
    privileges: tuple[str, ...]
    is_any_enough: bool = False


@dataclass(frozen=True, slots=True)
class AllOf:
    needs: tuple["Requirement", ...]
    # The setting that requires them, for error messages.
    subject: str = ""


@dataclass(frozen=True, slots=True)
class AnyOf:
    needs: tuple["Requirement", ...]


@dataclass(frozen=True, slots=True)
class Authenticated:
    """Requires only authentication. For responses that are filtered or not sensitive."""


@dataclass(frozen=True, slots=True)
class RootLogin:
    """Requires root@pam, for single parameters of a method that others may call too."""


@dataclass(frozen=True, slots=True)
class SameUser:
    """Requires the caller to be the user named in the request. An empty name means the caller.

    The user's API tokens do not qualify, because they could extend their own privileges. With `or_own_token`, the
    request may also name one of the caller's tokens.
    """

    user: Read
    or_own_token: bool = False


@dataclass(frozen=True, slots=True)
class OwnTask:
    """Requires that the caller or one of their API tokens started the task. `user` reads the UPID's user."""

    user: Read


@dataclass(frozen=True, slots=True)
class ManagesUser:
    """Requires one of the privileges over the target user.

    It must be held on `/access/groups`, or on one of the user's groups and every group in the request. Only root can
    manage root@pam.
    """

    user: Read
    privileges: tuple[str, ...]
    groups: Callable[[Any], Iterable[str]] | None = None
    # The call creates the user, so only the groups in the request are checked.
    is_new: bool = False


@dataclass(frozen=True, slots=True)
class PerRequest:
    """Requirements computed from the request. All must be met; an empty list passes."""

    needs: Callable[[Any, AclIndex], Iterable["Requirement"]]
    # Names the privileges and paths for the API reference.
    description: str = ""


@dataclass(frozen=True, slots=True)
class Nested:
    """The requirement of a nested request."""

    need: "Requirement"
    request: Any


@dataclass(frozen=True, slots=True)
class ChangesAcl:
    """Requires Permissions.Modify on the path, or the Allocate privilege on that guest, storage or pool.

    With only Allocate, callers can grant and revoke just the privileges that they hold there.
    """

    path: Read
    roles: Callable[[Any], Iterable[str]]
    is_propagated: Callable[[Any], bool]


Requirement = (
    Perm
    | AllOf
    | AnyOf
    | Authenticated
    | RootLogin
    | SameUser
    | OwnTask
    | ManagesUser
    | PerRequest
    | Nested
    | ChangesAcl
)


def perm(path: Read | str, *privileges: str, is_any_enough: bool = False) -> Perm:
    """Build a `Perm` from a fixed path or a function that reads the path from the request."""
    assert privileges
    assert PRIVILEGES.issuperset(privileges), f"unknown privilege {set(privileges) - PRIVILEGES}"
    return Perm(_fixed(path) if isinstance(path, str) else path, privileges, is_any_enough)


def acl_template(template: str) -> Callable[[Read], Read]:
    """Declare how the API reference shows the path that a function reads, such as `/vms/{vmid}`."""

    def declare(read: Read) -> Read:
        vars(read)["template"] = template
        return read

    return declare


def path_template(read: Read) -> str:
    return getattr(read, "template", "the object named in the request")


def any_of(*needs: Requirement) -> AnyOf:
    return AnyOf(needs)


def all_of(*needs: Requirement) -> AllOf:
    return AllOf(needs)


def missing_permission(need: Requirement, request: Any, principal: Principal) -> str:
    """Describe the permission that the caller lacks for this request, or return "" if it is allowed.

    Raises InvalidInput if the request contains an invalid name.
    """
    if principal.is_trusted:
        return ""
    if reason := principal.why_inactive():
        return reason
    match need:
        case Authenticated():
            return ""
        case RootLogin():
            return f"a login as {ROOT_USER}"
        case Perm():
            return _lacking_perm(need, request, principal)
        case AllOf() | PerRequest():
            parts = need.needs if isinstance(need, AllOf) else need.needs(request, principal.acl_index)
            missing = next((found for part in parts if (found := missing_permission(part, request, principal))), "")
            return f"{missing} for {need.subject}" if missing and isinstance(need, AllOf) and need.subject else missing
        case AnyOf():
            return _lacking_each(need, request, principal)
        case SameUser():
            user = need.user(request) or principal.subject
            is_same = principal.owns(user) if need.or_own_token else user == principal.subject
            return "" if is_same else "a login as that user, not an API token"
        case OwnTask():
            return "" if principal.owns(need.user(request)) else "ownership of the task"
        case Nested():
            return missing_permission(need.need, need.request, principal)
        case ManagesUser():
            return _lacking_over_user(need, request, principal)
        case ChangesAcl():
            return _lacking_to_grant(need, request, principal)


def denial(missing: str, principal: Principal, subject: str = "") -> PermissionDenied:
    """Return the error for a missing permission. `subject` is the change that requires it."""
    return PermissionDenied(
        f"Permission check failed ({missing})" + (f" for {subject}" if subject else ""),
        remedy=f"an administrator can check with: kvorum acl explain '{principal.subject}' PATH",
        details={"lacking": missing},
    )


def _lacking_each(need: AnyOf, request: Any, principal: Principal) -> str:
    """Evaluate alternatives until one is met. Later ones may be unable to parse the request."""
    missing: dict[str, None] = {}
    for part in need.needs:
        found = missing_permission(part, request, principal)
        if not found:
            return ""
        missing[found] = None
    return " or ".join(missing)


def _lacking_perm(need: Perm, request: Any, principal: Principal) -> str:
    path = need.path(request)
    if principal.may(path, *need.privileges, is_any_enough=need.is_any_enough):
        return ""
    return f"{(' or ' if need.is_any_enough else ', ').join(need.privileges)} on {path}"


def _lacking_over_user(need: ManagesUser, request: Any, principal: Principal) -> str:
    user, wanted = need.user(request), " or ".join(need.privileges)
    parse_user_id(user)
    if user == ROOT_USER:
        return f"a login as {ROOT_USER}"
    if principal.may("/access/groups", *need.privileges, is_any_enough=True):
        return ""
    named = list(need.groups(request)) if need.groups is not None else []
    for group in named:
        if not principal.may(f"/access/groups/{group}", *need.privileges, is_any_enough=True):
            return f"{wanted} on /access/groups/{group}"
    if need.is_new:
        return "" if named else f"{wanted} on /access/groups"
    own = (group.removeprefix("@") for group in principal.acl_index.groups_of.get(user, ()))
    if any(principal.may(f"/access/groups/{group}", *need.privileges, is_any_enough=True) for group in own):
        return ""
    return f"{wanted} on /access/groups, or on a group of {user}"


# The privilege that lets a user delegate their own privileges under each prefix.
_DELEGATING_PRIVILEGES = {"/vms/": "VM.Allocate", "/storage/": "Datastore.Allocate", "/pool/": "Pool.Allocate"}


def _lacking_to_grant(need: ChangesAcl, request: Any, principal: Principal) -> str:
    path = need.path(request)
    if principal.may(path, "Permissions.Modify"):
        return ""
    if not principal.may_change_acl(path):
        return f"Permissions.Modify on {path}"
    held = privileges_at(principal.acl_index, principal.subject, path)
    for role in need.roles(request):
        given = principal.acl_index.roles.get(role, frozenset())
        # NoAccess cannot be delegated, because it removes other users' privileges.
        if not given or not given <= held.keys():
            return f"Permissions.Modify on {path}, or all privileges of {role}"
        # A guest has no paths below it.
        if need.is_propagated(request) and not path.startswith("/vms/") and not all(held[one] for one in given):
            return f"Permissions.Modify on {path}, or all privileges of {role} with propagation (or use propagate=0)"
    return ""


def _fixed(path: str) -> Read:
    @acl_template(path)
    def fixed(_request: Any) -> str:
        return path

    return fixed
