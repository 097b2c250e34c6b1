"""Routes for users, API tokens, groups, roles and ACLs under `/access`, and for `/pools`."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from gateway.call import Call
from gateway.errors import ApiError, invalid_parameters
from gateway.handlers.shared_parameters import STATES, TYPES, name_of
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import NULL, Schema, Value, flag, integer, many, record, text, words
from kvorum.errors import NotFound
from kvorum.v1 import access_pb2 as pb
from kvorum.v1 import overview_pb2

Row = dict[str, Value]

# Maps REST parameter names to proto field names.
_USER_FIELDS = {"comment": "comment", "email": "email", "firstname": "first_name", "lastname": "last_name"}


async def delete_user(call: Call) -> Value:
    """Remove a user. As in Proxmox VE, that succeeds if the user does not exist."""
    with suppress(NotFound):
        await call.agent.ask(pb.DeleteUserRequest(user=call.text("userid")))
    return None


async def list_users(call: Call) -> Value:
    users = (await call.agent.ask(pb.ListUsersRequest())).users
    rows: list[Value] = []
    for user in users:
        if call.has("enabled") and user.enabled != call.flag("enabled"):
            continue
        row = _user(user)
        if call.flag("full"):
            row |= {"groups": ",".join(user.groups), "tokens": [_token(token) for token in user.tokens]}
        rows.append({"userid": user.user, "realm-type": user.user.rpartition("@")[2], **row})
    return rows


async def show_user(call: Call) -> Value:
    user = (await call.agent.ask(pb.GetUserRequest(user=call.text("userid")))).user
    tokens = {_name_of(token.token): _without_name(_token(token)) for token in user.tokens}
    return {**_user(user), "groups": list(user.groups), "tokens": tokens}


def _refuse_keys(call: Call) -> None:
    # Clients send back the `x` that marks a user with a second factor.
    if call.text("keys") not in ("", "x"):
        raise invalid_parameters({"keys": "not supported: add second factors under /access/tfa"})


async def create_user(call: Call) -> Value:
    _refuse_keys(call)
    request = pb.CreateUserRequest(
        user=call.text("userid"), password=call.text("password"), groups=call.words("groups"), **_user_fields(call)
    )
    await call.agent.ask(request)
    return None


async def change_user(call: Call) -> Value:
    _refuse_keys(call)
    request = pb.UpdateUserRequest(user=call.text("userid"), **_user_fields(call))
    if call.has("groups"):
        request.groups.extend(call.words("groups"))
        request.add_groups = call.flag("append")
        request.set_groups = not call.flag("append")
    await call.agent.ask(request)
    return None


async def list_tokens(call: Call) -> Value:
    answer = await call.agent.ask(pb.ListTokensRequest(user=call.text("userid")))
    return [_token(token) for token in answer.tokens]


async def show_token(call: Call) -> Value:
    answer = await call.agent.ask(pb.ListTokensRequest(user=call.text("userid")))
    for token in answer.tokens:
        if _name_of(token.token) == call.text("tokenid"):
            return _without_name(_token(token))
    raise ApiError(500, f"no such token '{call.text('tokenid')}' for user '{call.text('userid')}': it does not exist")


async def create_token(call: Call) -> Value:
    request = pb.CreateTokenRequest(token=_full_token_id(call), privilege_separation=call.flag("privsep"))
    if call.has("expire"):
        request.expires = call.integer("expire")
    if call.has("comment"):
        request.comment = call.text("comment")
    answer = await call.agent.ask(request)
    return {"full-tokenid": answer.token.token, "value": answer.secret, "info": _without_name(_token(answer.token))}


async def change_token(call: Call) -> Value:
    request = pb.UpdateTokenRequest(token=_full_token_id(call), renew=call.flag("regenerate"))
    if call.has("privsep"):
        request.privilege_separation = call.flag("privsep")
    if call.has("expire"):
        request.expires = call.integer("expire")
    if call.has("comment"):
        request.comment = call.text("comment")
    for name in call.words("delete"):
        if name == "comment":
            request.comment = ""
        elif name == "expire":
            request.expires = 0
    answer = await call.agent.ask(request)
    row = _without_name(_token(answer.token))
    return row | {"full-tokenid": answer.token.token, "value": answer.secret} if answer.secret else row


async def delete_token(call: Call) -> Value:
    await call.agent.ask(pb.DeleteTokenRequest(token=_full_token_id(call)))
    return None


async def show_group(call: Call) -> Value:
    await call.require("/access/groups", "Sys.Audit", "Group.Allocate")
    answer = await call.agent.ask(pb.ListGroupsRequest())
    for group in answer.groups:
        if group.group == call.text("groupid"):
            return {"comment": group.comment, "members": list(group.members)}
    raise ApiError(500, f"group '{call.text('groupid')}' does not exist")


async def show_role(call: Call) -> Value:
    answer = await call.agent.ask(pb.ListRolesRequest())
    for role in answer.roles:
        if role.role == call.text("roleid"):
            return dict.fromkeys(role.privileges, 1)
    raise ApiError(500, f"role '{call.text('roleid')}' does not exist")


async def list_acl(call: Call) -> Value:
    answer = await call.agent.ask(pb.ListAclRequest())
    return [
        {
            "path": entry.path,
            "ugid": entry.subject.removeprefix("@"),
            "type": "group" if entry.subject.startswith("@") else "token" if "!" in entry.subject else "user",
            "roleid": entry.role,
            "propagate": int(entry.propagate),
        }
        for entry in answer.entries
    ]


async def change_acl(call: Call) -> Value:
    subjects = [*call.words("users"), *call.words("tokens"), *(f"@{group}" for group in call.words("groups"))]
    if not subjects:
        raise invalid_parameters({"users": "specify at least one user, group or token"})
    request = pb.UpdateAclRequest(
        path=call.text("path"),
        subjects=subjects,
        roles=call.words("roles"),
        propagate=call.flag("propagate"),
        delete=call.flag("delete"),
    )
    await call.agent.ask(request)
    return None


async def list_pools(call: Call) -> Value:
    """List pools. With `poolid`, return a one-item list with that pool and its members."""
    if call.has("poolid"):
        return [await _pool(call)]
    answer = await call.agent.ask(pb.ListPoolsRequest())
    return [{"poolid": pool.pool, "comment": pool.comment} for pool in answer.pools]


async def show_pool(call: Call) -> Value:
    await call.require(f"/pool/{call.text('poolid')}", "Pool.Audit")
    return await _pool(call)


async def change_pool(call: Call) -> Value:
    vmids = call.words("vms")
    if not all(word.isascii() and word.isdigit() and len(word) < 10 for word in vmids):
        raise invalid_parameters({"vms": "expected numeric guest IDs, such as 100,101"})
    request = pb.UpdatePoolRequest(
        pool=call.text("poolid"),
        vmids=[int(word) for word in vmids],
        storages=call.words("storage"),
        delete=call.flag("delete"),
        allow_move=call.flag("allow-move"),
    )
    if call.has("comment"):
        request.comment = call.text("comment")
    await call.agent.ask(request)
    return None


async def _pool(call: Call) -> Row:
    answer = await call.agent.ask(pb.ListPoolsRequest(pool=call.text("poolid")))
    if not answer.pools:
        raise ApiError(500, f"pool '{call.text('poolid')}' does not exist")
    pool, wanted = answer.pools[0], call.text("type")
    seen = await call.agent.ask(overview_pb2.ListResourcesRequest())
    members: list[Value] = []
    for guest in seen.guests:
        kind = TYPES[guest.kind]
        if guest.vmid in pool.vmids and wanted in ("", kind):
            row = {"id": f"{kind}/{guest.vmid}", "type": kind, "vmid": guest.vmid, "node": name_of(guest.node)}
            members.append(
                row | {"name": guest.display_name, "status": STATES[guest.state], "template": int(guest.template)}
            )
    for one in seen.storages:
        if one.storage in pool.storages and wanted in ("", "storage"):
            node = name_of(one.node)
            members.append(
                {"id": f"storage/{node}/{one.storage}", "type": "storage", "storage": one.storage, "node": node}
            )
    return {"poolid": call.text("poolid"), "comment": pool.comment, "members": members}


def _user_fields(call: Call) -> dict[str, Any]:
    """Return only the user fields present in the request, so that the others stay unchanged."""
    changes: dict[str, Any] = {ours: call.text(theirs) for theirs, ours in _USER_FIELDS.items() if call.has(theirs)}
    if call.has("enable"):
        changes["enabled"] = call.flag("enable")
    if call.has("expire"):
        changes["expires"] = call.integer("expire")
    return changes


def _user(user: pb.User) -> Row:
    row: Row = {"enable": int(user.enabled), "expire": user.expires}
    for name, value in (
        ("comment", user.comment),
        ("email", user.email),
        ("firstname", user.first_name),
        ("lastname", user.last_name),
        ("keys", "x" if user.has_second_factor else ""),
    ):
        if value:
            row[name] = value
    return row


def _full_token_id(call: Call) -> str:
    return f"{call.text('userid')}!{call.text('tokenid')}"


def _name_of(token: str) -> str:
    return token.rpartition("!")[2]


def _token(token: pb.Token) -> Row:
    row: Row = {
        "tokenid": _name_of(token.token),
        "expire": token.expires,
        "privsep": int(token.privilege_separation),
    }
    if token.comment:
        row["comment"] = token.comment
    return row


def _without_name(row: Row) -> Row:
    return {key: value for key, value in row.items() if key != "tokenid"}


_TEXT = text(optional=True, max_length=2048)
_USERID = text("NAME@REALM", max_length=64)
_NAME = text(pattern=r"[A-Za-z0-9._-]+", max_length=64)
_POOLID = text(
    "Pool ID: NAME, or PARENT/NAME for a nested pool",
    pattern=r"[A-Za-z0-9._-]+(?:/[A-Za-z0-9._-]+){0,2}",
    max_length=200,
)
_EXPIRE = integer("Expiry as Unix time in seconds; 0 means never", optional=True, minimum=0, maximum=10**11)
_USER_PARAMETERS: dict[str, Schema] = {
    "comment": _TEXT,
    "email": _TEXT,
    "firstname": _TEXT,
    "lastname": _TEXT,
    "enable": flag(optional=True),
    "expire": _EXPIRE,
    "groups": words(optional=True),
}
_TOKEN: dict[str, Schema] = {"expire": integer(), "privsep": flag(), "comment": text(optional=True)}
_USER: dict[str, Schema] = {
    "enable": flag(),
    "expire": integer(),
    **{name: text(optional=True) for name in ("comment", "email", "firstname", "lastname", "keys")},
}
_MEMBERS = many(record({"id": text(), "type": text(), "node": text()}, is_open=True))
_POOL: dict[str, Schema] = {"poolid": text(), "comment": text(optional=True), "members": _MEMBERS}
_POOL_CHANGE: dict[str, Schema] = {
    "comment": _TEXT,
    "vms": words("Guest IDs to add or remove", optional=True),
    "storage": words("Storage IDs to add or remove", optional=True),
    "delete": flag("Remove the listed guests and storages from the pool", default=False),
    "allow-move": flag("Allow moving guests out of another pool", default=False),
}
_ONE_USER, _ONE_GROUP, _ONE_ROLE = {"userid": _USERID}, {"groupid": _NAME}, {"roleid": _NAME}
_ONE_TOKEN: dict[str, Schema] = {**_ONE_USER, "tokenid": text(pattern=r"[A-Za-z][A-Za-z0-9._-]*", max_length=64)}
_ONE_POOL: dict[str, Schema] = {"poolid": _POOLID}


def _row(method: str, path: str, handler: Callable[[Call], Any], summary: str, rpc: str, **more: Any) -> Operation:
    return Operation(method=method, path=path, summary=summary, handler=handler, rpc=f"AccessService/{rpc}", **more)


OPERATIONS = (
    _row("GET", "/access/users", list_users, "List users", "ListUsers",
         parameters={"enabled": flag(optional=True), "full": flag(default=False)},
         result=many(record({"userid": text(), "realm-type": text(), **_USER, "groups": text(optional=True),
                             "tokens": many(record({"tokenid": text(), **_TOKEN}), optional=True)}))),
    _row("POST", "/access/users", create_user, "Create a user", "CreateUser", result=NULL,
         parameters={**_ONE_USER, **_USER_PARAMETERS, "password": text(optional=True, max_length=256), "keys": _TEXT}),
    _row("GET", "/access/users/{userid}", show_user, "Get a user", "GetUser", parameters=_ONE_USER,
         result=record({**_USER, "groups": many(text()), "tokens": record({}, is_open=True)})),
    _row("PUT", "/access/users/{userid}", change_user, "Update a user", "UpdateUser", result=NULL,
         parameters={**_ONE_USER, **_USER_PARAMETERS,
         "append": flag("Add to the user's groups instead of replacing them", optional=True),
                     "keys": _TEXT}),
    Operation(method="DELETE", path="/access/users/{userid}", summary="Remove a user", handler=delete_user,
              rpc="AccessService/DeleteUser", parameters=_ONE_USER),
    rpc_operation("PUT", "/access/password", "AccessService/SetPassword", "Set a user's password",
         fields={"userid": "user"},
         parameters={**_ONE_USER, "password": text(max_length=256), "confirmation-password": _TEXT}),
    _row("GET", "/access/users/{userid}/token", list_tokens, "List a user's API tokens", "ListTokens", parameters=_ONE_USER,
         result=many(record({"tokenid": text(), **_TOKEN}))),
    _row("GET", "/access/users/{userid}/token/{tokenid}", show_token, "Get an API token", "ListTokens", parameters=_ONE_TOKEN,
         result=record(_TOKEN)),
    _row("POST", "/access/users/{userid}/token/{tokenid}", create_token, "Create an API token; its secret is shown once",
         "CreateToken", result=record({"full-tokenid": text(), "value": text(), "info": record(_TOKEN)}),
         parameters={**_ONE_TOKEN, "comment": _TEXT, "expire": _EXPIRE,
                     "privsep": flag("Limit the token to privileges granted to both the token and its user", default=True)}),
    _row("PUT", "/access/users/{userid}/token/{tokenid}", change_token, "Update an API token", "UpdateToken",
         result=record({**_TOKEN, "full-tokenid": text(optional=True), "value": text(optional=True)}),
         parameters={**_ONE_TOKEN, "comment": _TEXT, "expire": _EXPIRE, "privsep": flag(optional=True),
                     "regenerate": flag("Replace the token's secret", default=False), "delete": words(optional=True)}),
    _row("DELETE", "/access/users/{userid}/token/{tokenid}", delete_token, "Remove an API token", "DeleteToken",
         parameters=_ONE_TOKEN, result=NULL),
    rpc_operation("GET", "/access/groups", "AccessService/ListGroups", "List groups",
         result=many(record({"groupid": text().source("group"), "comment": text(),
                             "users": text().source("members", ",".join)})).source("groups")),
    rpc_operation("POST", "/access/groups", "AccessService/CreateGroup", "Create a group",
         fields={"groupid": "group"}, parameters={**_ONE_GROUP, "comment": _TEXT}),
    _row("GET", "/access/groups/{groupid}", show_group, "Get a group", "ListGroups",
         parameters=_ONE_GROUP, result=record({"comment": text(), "members": many(text())})),
    rpc_operation("PUT", "/access/groups/{groupid}", "AccessService/UpdateGroup", "Update a group",
         fields={"groupid": "group"}, parameters={**_ONE_GROUP, "comment": _TEXT}),
    rpc_operation("DELETE", "/access/groups/{groupid}", "AccessService/DeleteGroup", "Remove a group",
         fields={"groupid": "group"}, parameters=_ONE_GROUP),
    rpc_operation("GET", "/access/roles", "AccessService/ListRoles", "List roles",
         result=many(record({"roleid": text().source("role"), "privs": text().source("privileges", ",".join),
                             "special": flag().source("built_in")})).source("roles")),
    rpc_operation("POST", "/access/roles", "AccessService/CreateRole", "Create a role",
         fields={"roleid": "role", "privs": "privileges"}, parameters={**_ONE_ROLE, "privs": words(optional=True)}),
    _row("GET", "/access/roles/{roleid}", show_role, "Get a role's privileges", "ListRoles",
         parameters=_ONE_ROLE, result=record({}, is_open=True)),
    rpc_operation("PUT", "/access/roles/{roleid}", "AccessService/UpdateRole", "Update a role",
         fields={"roleid": "role", "privs": "privileges", "append": "add"},
         parameters={**_ONE_ROLE, "privs": words(optional=True), "append": flag("Keep the existing privileges", default=False)}),
    rpc_operation("DELETE", "/access/roles/{roleid}", "AccessService/DeleteRole", "Remove a role",
         fields={"roleid": "role"}, parameters=_ONE_ROLE),
    _row("GET", "/access/acl", list_acl, "List ACL entries", "ListAcl",
         result=many(record({"path": text(), "ugid": text(), "roleid": text(), "propagate": flag(),
                             "type": text(choices=("user", "group", "token"))}))),
    _row("PUT", "/access/acl", change_acl, "Grant or revoke roles on a path", "UpdateAcl",
         result=NULL,
         parameters={"path": text(), "roles": words(), "users": words(optional=True), "groups": words(optional=True),
                     "tokens": words(optional=True), "propagate": flag("Also apply to child paths", default=True),
                     "delete": flag("Revoke the roles instead of granting them", default=False)}),
    _row("GET", "/pools", list_pools, "List pools", "ListPools",
         parameters={"poolid": _POOLID.as_optional(), "type": text(optional=True, choices=("qemu", "lxc", "storage"))},
         result=many(record({"poolid": text(), "comment": text(), "members": _MEMBERS.as_optional()}))),
    rpc_operation("POST", "/pools", "AccessService/CreatePool", "Create a pool",
         fields={"poolid": "pool"}, parameters={**_ONE_POOL, "comment": _TEXT}),
    _row("PUT", "/pools", change_pool, "Update a pool", "UpdatePool", parameters={**_ONE_POOL, **_POOL_CHANGE}, result=NULL),
    rpc_operation("DELETE", "/pools", "AccessService/DeletePool", "Remove a pool",
         fields={"poolid": "pool"}, parameters=_ONE_POOL),
    _row("GET", "/pools/{poolid}", show_pool, "Get a pool and its members", "ListPools",
         parameters={**_ONE_POOL, "type": text(optional=True, choices=("qemu", "lxc", "storage"))}, result=record(_POOL)),
    _row("PUT", "/pools/{poolid}", change_pool, "Update a pool by path", "UpdatePool", parameters={**_ONE_POOL, **_POOL_CHANGE},
         result=NULL),
    rpc_operation("DELETE", "/pools/{poolid}", "AccessService/DeletePool", "Remove a pool by path",
         fields={"poolid": "pool"}, parameters=_ONE_POOL),
)  # fmt: skip
