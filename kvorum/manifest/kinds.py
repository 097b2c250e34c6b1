"""Manifest kinds for cluster configuration: their fields, how to read them and how to change them.

Field names match the corresponding commands, such as `kvorum user` and `kvorum ha rule`. The `guests` module handles
guests.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from kvorum.config.quotas import RESOURCES, parse_limits, render_limits
from kvorum.errors import NotFound, Refused, Unsupported
from kvorum.manifest.values import (
    Fields,
    Type,
    moment,
    number,
    numbers,
    priorities,
    settings,
    shown_moment,
    text,
    words,
    yes_or_no,
)
from kvorum.v1 import access_pb2 as access
from kvorum.v1 import config_pb2 as pb
from kvorum.v1 import ha_pb2 as ha
from kvorum.v1 import quota_pb2
from kvorum.v1 import storage_pb2 as storage

if TYPE_CHECKING:
    from kvorum.client import Client


@dataclass(frozen=True, slots=True)
class Kind:
    """A manifest kind.

    `present` fetches all objects by name. `change` builds requests from a name, the current fields (None for a new
    object) and the fields to change.
    """

    types: Mapping[str, Type]
    present: Callable[["Client"], dict[str, Fields]]
    change: Callable[[str, Fields | None, Fields], list[pb.ConfigChange]]


# Users and permissions

_USER_TEXTS = ("first_name", "last_name", "email", "comment")


def _users(client: "Client") -> dict[str, Fields]:
    return {
        user.user: {
            "enabled": user.enabled,
            "expires": user.expires,
            **{key: getattr(user, key) for key in _USER_TEXTS},
            "groups": sorted(user.groups),
        }
        for user in client.access.users()
    }


def _change_user(name: str, before: Fields | None, wanted: Fields) -> list[pb.ConfigChange]:
    if before is None:
        return [pb.ConfigChange(create_user=access.CreateUserRequest(user=name, **_plain(wanted)))]
    request = access.UpdateUserRequest(user=name, set_groups="groups" in wanted, **_plain(wanted))
    return [pb.ConfigChange(update_user=request)]


def _groups(client: "Client") -> dict[str, Fields]:
    return {group.group: {"comment": group.comment} for group in client.access.groups()}


def _change_group(name: str, before: Fields | None, wanted: Fields) -> list[pb.ConfigChange]:
    if before is None:
        return [pb.ConfigChange(create_group=access.CreateGroupRequest(group=name, **_plain(wanted)))]
    return [pb.ConfigChange(update_group=access.UpdateGroupRequest(group=name, **_plain(wanted)))]


def _roles(client: "Client") -> dict[str, Fields]:
    return {role.role: {"privileges": sorted(role.privileges)} for role in client.access.roles() if not role.built_in}


def _change_role(name: str, before: Fields | None, wanted: Fields) -> list[pb.ConfigChange]:
    if before is None:
        return [pb.ConfigChange(create_role=access.CreateRoleRequest(role=name, **_plain(wanted)))]
    return [pb.ConfigChange(update_role=access.UpdateRoleRequest(role=name, **_plain(wanted)))]


def _tokens(client: "Client") -> dict[str, Fields]:
    return {
        token.token: {"expires": token.expires, "separated": token.privilege_separation, "comment": token.comment}
        for user in client.access.users()
        for token in user.tokens
    }


def _change_token(name: str, before: Fields | None, wanted: Fields) -> list[pb.ConfigChange]:
    if before is None:
        raise NotFound(
            f"token {name} does not exist; apply cannot create it because its secret is shown only once",
            remedy=f"kvorum token create '{name}'",
        )
    fields = _plain(wanted)
    if "separated" in fields:
        fields["privilege_separation"] = fields.pop("separated")
    return [pb.ConfigChange(update_token=access.UpdateTokenRequest(token=name, **fields))]


def grants(value: Any) -> list[str]:
    """Flatten a map of subjects to roles into sorted `SUBJECT ROLE` strings, with `here` appended if not propagated.

    Example input: `{alice@pve: PVEVMUser, "@ops": [PVEAdmin, {role: Mine, propagate: no}]}`.
    """
    if value is None:
        return []
    if not isinstance(value, dict):
        raise ValueError("expected a map of subjects to roles, such as 'alice@pve: PVEVMUser'")
    found: list[str] = []
    for who, given in value.items():
        for one in given if isinstance(given, list) else [given]:
            is_map = isinstance(one, dict)
            role = text(one["role"] if is_map and "role" in one else None if is_map else one)
            if len(f"{who} {role}".split()) != 2 or (is_map and one.keys() - {"role", "propagate"}):
                raise ValueError(f"{who}: expected a role, or a map with 'role:' and 'propagate:'")
            is_propagated = yes_or_no(one["propagate"]) if is_map and "propagate" in one else True
            found.append(_grant(who, role, is_propagated=is_propagated))
    return sorted(set(found))


def _grant(who: str, role: str, *, is_propagated: bool) -> str:
    return f"{who} {role}" if is_propagated else f"{who} {role} {_NO_PROPAGATE}"


_NO_PROPAGATE = "here"


def _acls(client: "Client") -> dict[str, Fields]:
    found: dict[str, list[str]] = {}
    for one in client.access.acl().entries:
        found.setdefault(one.path, []).append(_grant(one.subject, one.role, is_propagated=one.propagate))
    return {path: {"grants": sorted(entries)} for path, entries in found.items()}


def _change_acl(path: str, before: Fields | None, wanted: Fields) -> list[pb.ConfigChange]:
    old, new = set(_plain(before or {}).get("grants", ())), set(_plain(wanted).get("grants", ()))
    changes = []
    # Revoke first, because the same role may be granted again with different propagation.
    for entry in [*sorted(old - new), *sorted(new - old)]:
        who, role, *here = entry.split()
        request = access.UpdateAclRequest(
            path=path, subjects=[who], roles=[role], propagate=not here, delete=entry not in new
        )
        changes.append(pb.ConfigChange(update_acl=request))
    return changes


def _quota(value: Any) -> dict[str, str]:
    """Convert a pool's complete quota to its canonical form, so that `1024` and `1G` of memory compare equal."""
    return render_limits(parse_limits({name: limit for name, limit in settings(value).items() if limit}))


def _pools(client: "Client") -> dict[str, Fields]:
    try:
        quotas = {quota.pool: render_limits(quota.limits) for quota in client.quotas.list()}
    except Unsupported:  # the node has an older release
        quotas = {}
    return {
        pool.pool: {
            "comment": pool.comment,
            "guests": sorted(pool.vmids),
            "storages": sorted(pool.storages),
            "quota": quotas.get(pool.pool, {}),
        }
        for pool in client.access.pools()
    }


def _change_pool(name: str, before: Fields | None, wanted: Fields) -> list[pb.ConfigChange]:
    changes: list[pb.ConfigChange] = []
    fields, old = _plain(wanted), _plain(before or {})
    if before is None:
        request = access.CreatePoolRequest(pool=name, comment=fields.get("comment", ""))
        changes.append(pb.ConfigChange(create_pool=request))
    elif "comment" in fields:
        changes.append(pb.ConfigChange(update_pool=access.UpdatePoolRequest(pool=name, comment=fields["comment"])))
    if "quota" in fields and (fields["quota"] or before is not None):
        removed = [key for key in RESOURCES if key not in fields["quota"]]
        quota = quota_pb2.UpdatePoolQuotaRequest(pool=name, limits=fields["quota"], delete_keys=removed)
        changes.append(pb.ConfigChange(update_pool_quota=quota))
    for is_removed in (True, False):
        members: dict[str, Any] = {}
        for key, field in (("guests", "vmids"), ("storages", "storages")):
            has, shall = set(old.get(key, ())), set(fields.get(key, old.get(key, ())))
            members[field] = sorted(has - shall if is_removed else shall - has)
        if any(members.values()):
            change = access.UpdatePoolRequest(pool=name, delete=is_removed, allow_move=not is_removed, **members)
            changes.append(pb.ConfigChange(update_pool=change))
    return changes


# Storages


def _storages(client: "Client") -> dict[str, Fields]:
    return {
        storage.storage: {"type": storage.type, "options": dict(sorted(storage.options.items()))}
        for storage in client.storages.list()
    }


def _change_storage(name: str, before: Fields | None, wanted: Fields) -> list[pb.ConfigChange]:
    options = _plain(wanted).get("options", {})
    asked = {key: value for key, value in options.items() if value is not None}
    if before is None:
        request = storage.CreateStorageRequest(storage=name, type=str(wanted.get("type", "dir")), options=asked)
        return [pb.ConfigChange(create_storage=request)]
    if "type" in wanted:
        raise Refused(f"cannot change the storage type from {before['type']}", remedy="add a new storage instead")
    gone = [key for key in options if key not in asked]
    change = storage.UpdateStorageRequest(storage=name, options=asked, delete_keys=gone)
    return [pb.ConfigChange(update_storage=change)]


# HA

_STATES = {
    ha.HA_REQUEST_STATE_STARTED: "started",
    ha.HA_REQUEST_STATE_STOPPED: "stopped",
    ha.HA_REQUEST_STATE_DISABLED: "disabled",
    ha.HA_REQUEST_STATE_IGNORED: "ignored",
}


def state(value: Any) -> str:
    if value not in _STATES.values():
        raise ValueError(f"invalid value {value!r}, expected one of {', '.join(_STATES.values())}")
    return str(value)


def _resources(client: "Client") -> dict[str, Fields]:
    return {
        resource.sid: {
            "state": _STATES.get(resource.request_state, "started"),
            "comment": resource.comment,
            "max_restart": resource.max_restart,
            "max_relocate": resource.max_relocate,
            "failback": resource.failback,
            "priority": resource.priority,
        }
        for resource in client.ha.resources()
    }


def _change_resource(sid: str, before: Fields | None, wanted: Fields) -> list[pb.ConfigChange]:
    fields = _plain(wanted)
    asked = fields.pop("state", "started" if before is None else None)
    request_state = next((value for value, word in _STATES.items() if word == asked), ha.HA_REQUEST_STATE_UNSPECIFIED)
    resource = ha.HaResource(sid=sid, request_state=request_state, **fields)
    if before is None:
        return [pb.ConfigChange(add_ha_resource=ha.AddHaResourceRequest(resource=resource))]
    return [pb.ConfigChange(update_ha_resource=ha.UpdateHaResourceRequest(resource=resource))]


def _rules(client: "Client") -> dict[str, Fields]:
    return {
        rule.id: {
            "rule": rule.kind,
            "resources": sorted(rule.resources),
            "nodes": dict(sorted(rule.nodes.items())),
            "affinity": rule.affinity,
            "after": sorted(rule.after),
            "delay": rule.delay_seconds,
            "deadline": rule.deadline_seconds,
            "strict": rule.strict,
            "weight": rule.weight,
            "enabled": rule.enabled,
            "comment": rule.comment,
        }
        for rule in client.ha.rules().rules
    }


_RULE_FIELDS = {"rule": "kind", "delay": "delay_seconds", "deadline": "deadline_seconds"}


def _change_rule(name: str, before: Fields | None, wanted: Fields) -> list[pb.ConfigChange]:
    """Build the request that adds or replaces a rule. New rules use the defaults of `kvorum ha rule add`."""
    defaults = {"enabled": True, "strict": wanted.get("rule") == "resource-affinity"}
    fields = _plain({**defaults, **(before or {}), **wanted})
    if not fields.get("deadline"):
        fields.pop("deadline", None)
    rule = ha.HaRule(id=name, **{_RULE_FIELDS.get(key, key): value for key, value in fields.items()})
    if before is None:
        return [pb.ConfigChange(add_ha_rule=ha.AddHaRuleRequest(rule=rule))]
    return [pb.ConfigChange(replace_ha_rule=ha.ReplaceHaRuleRequest(rule=rule))]


def _plain(fields: Fields) -> dict[str, Any]:
    """Return the fields as untyped keyword arguments. The protobuf constructor validates them."""
    return dict(fields)


_TEXTS = dict.fromkeys(_USER_TEXTS, text)

# In dependency order.
KINDS: dict[str, Kind] = {
    "storage": Kind({"type": text, "options": settings}, _storages, _change_storage),
    "role": Kind({"privileges": words}, _roles, _change_role),
    "group": Kind({"comment": text}, _groups, _change_group),
    "user": Kind({"enabled": yes_or_no, "expires": moment, **_TEXTS, "groups": words}, _users, _change_user),
    "token": Kind({"expires": moment, "separated": yes_or_no, "comment": text}, _tokens, _change_token),
    "pool": Kind({"comment": text, "guests": numbers, "storages": words, "quota": _quota}, _pools, _change_pool),
    "acl": Kind({"grants": grants}, _acls, _change_acl),
    "ha-resource": Kind(
        {
            "state": state,
            "comment": text,
            "max_restart": number,
            "max_relocate": number,
            "failback": yes_or_no,
            "priority": number,
        },
        _resources,
        _change_resource,
    ),
    "ha-rule": Kind(
        {
            "rule": text,
            "resources": words,
            "nodes": priorities,
            "affinity": text,
            "after": words,
            "delay": number,
            "deadline": number,
            "strict": yes_or_no,
            "weight": number,
            "enabled": yes_or_no,
            "comment": text,
        },
        _rules,
        _change_rule,
    ),
}


_OMIT_IF_ZERO = frozenset({"delay", "deadline"})


def shown(kind: str, fields: Fields) -> Fields:
    """Convert an object's current fields to manifest form, omitting empty values."""
    values = {key: shown_moment(int(str(value))) if key == "expires" else value for key, value in fields.items()}
    if kind == "acl":
        values["grants"] = _shown_grants(_plain(fields)["grants"])
    return {
        key: value
        for key, value in values.items()
        if value not in ("", [], {}, "never") and not (key in _OMIT_IF_ZERO and not value)
    }


def _shown_grants(entries: list[str]) -> dict[str, list[object]]:
    found: dict[str, list[object]] = {}
    for entry in entries:
        who, role, *here = entry.split()
        found.setdefault(who, []).append({"role": role, "propagate": "no"} if here else role)
    return found
