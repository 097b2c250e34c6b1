"""Firewall routes of the datacenter, nodes, guests and vnets. Each reads or edits one firewall file."""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from gateway.call import Call
from gateway.handlers.shared_parameters import DIGEST, NODE, VMID, digest_of
from gateway.operation import Handler, Operation, is_variable, variable
from gateway.schema import NULL, Schema, Value, flag, integer, many, record, text, value_of, words
from kvorum.config.sdn import zones_by_vnet
from kvorum.firewall.document import Entry, FirewallFile
from kvorum.firewall.macros import MACROS
from kvorum.firewall.scope import CLUSTER, DEFAULTS, IGNORED, Level, Scope
from kvorum.firewall.values import choice
from kvorum.v1 import firewall_pb2 as pb
from kvorum.v1.sdn_pb2 import ListSdnObjectsRequest

_ROW = record({}, is_open=True)
_COMMENT = text("Comment", optional=True)
_POSITION = integer("Position of the rule, counted from 0", minimum=0, maximum=1_000_000)
_UNUSED_POSITION = integer("Has no effect, as in Proxmox VE. Use position", minimum=0, maximum=1_000_000, optional=True)
_PATH_PARAMETERS = {
    "node": NODE,
    "vmid": VMID,
    "vnet": text("Name of the vnet"),
    "pos": _POSITION,
    "name": text("Name of the alias or IP set"),
    "group": text("Name of the security group"),
    "cidr": text("Address or network"),
}
_PACKET = {
    "source": text("Source addresses, an alias, or +IPSET", optional=True),
    "dest": text("Destination addresses, an alias, or +IPSET", optional=True),
    "proto": text("Protocol name or number", optional=True),
    "sport": text("Source ports, such as 80,8000:8010", optional=True),
    "dport": text("Destination ports, such as 80,8000:8010", optional=True),
    "icmp-type": text("ICMP type", optional=True),
    "iface": text("A node's interface, or a guest's NIC such as net0", optional=True),
}
_RULE = {
    "type": text("Direction, or group", choices=("in", "out", "forward", "group")),
    "action": text("ACCEPT, DROP, REJECT, or the name of a security group"),
    "enable": flag("Enable the rule; a new rule is disabled without this", optional=True),
    "macro": text("Service macro, such as SSH", optional=True),
    "log": text("Log level", optional=True),
    "comment": _COMMENT,
    **_PACKET,
}
_ALIAS = {"name": _PATH_PARAMETERS["name"], "cidr": _PATH_PARAMETERS["cidr"], "comment": _COMMENT}
_MEMBER = {"cidr": _PATH_PARAMETERS["cidr"], "nomatch": flag("Exclude the address", optional=True), "comment": _COMMENT}
_DELETE = words("Settings to remove", optional=True)
_ROLLBACK = integer(
    "Undo the change after this many seconds unless it is confirmed", optional=True, minimum=0, maximum=3600
)
_HIDDEN_RULE = record({"section": text(), "pos": integer().source("position"), "by": integer().source("hidden_by")})
_STATUS = record(
    {
        "active": flag(),
        "datacenter": flag("The datacenter's firewall is on").source("datacenter_enabled"),
        "failed": flag("The node could not load the current rules"),
        "unconfirmed": flag(),
        "problems": many(text()),
        "hidden": many(_HIDDEN_RULE, "Rules that never apply").source("hidden_rules"),
    }
)


def _scope(call: Call) -> Scope:
    if call.has("vnet"):
        return Scope.parse(f"vnets/{call.text('vnet')}")
    if call.has("vmid"):
        return Scope("guest", str(call.integer("vmid")))
    return Scope("node", call.text("node")) if call.has("node") else CLUSTER


async def _load(call: Call) -> tuple[FirewallFile, pb.GetFirewallResponse]:
    found = await call.agent.ask(pb.GetFirewallRequest(name=_scope(call).name))
    return await asyncio.to_thread(FirewallFile, _scope(call), found.content), found


def _given(call: Call, names: Mapping[str, Schema]) -> dict[str, str]:
    """Return these parameters as fields. Those listed in `delete` are empty."""
    given = {name: value for name, value in call.parameters.items() if name in names}
    deleted = {choice(name, names, "delete"): "" for name in call.words("delete")}
    return {name: str(int(value) if isinstance(value, int) else value) for name, value in given.items()} | deleted


def _operation(
    method: str,
    path: str,
    summary: str,
    handler: Handler,
    *,
    rpc: str = "GetFirewall",
    result: Schema = NULL,
    parameters: Mapping[str, Schema] | None = None,
) -> Operation:
    names = [variable(part)[0] for part in path.split("/") if is_variable(part)]
    parameters = {**(parameters or {}), **{name: _PATH_PARAMETERS[name] for name in names}}
    return Operation(
        method=method,
        path=path,
        summary=summary,
        handler=handler,
        rpc=f"FirewallService/{rpc}",
        parameters=parameters,
        result=result,
    )


_EDITS: Mapping[str, Any] = {
    "POST": pb.CreateFirewallEntryRequest,
    "PUT": pb.UpdateFirewallEntryRequest,
    "DELETE": pb.DeleteFirewallEntryRequest,
}


def _edit(
    method: str,
    path: str,
    summary: str,
    request: Callable[[Call], Mapping[str, object]],
    parameters: Mapping[str, Schema],
) -> Operation:
    """Return a route that edits one entry. `request` returns the fields of the RPC's request."""

    async def handler(call: Call) -> Value:
        fields = request(call)
        # Unlike elsewhere, a zero digest is valid: it stands for a file that does not exist yet.
        version = min(int(call.text("digest"), 16), 2**63 - 1) if call.text("digest") else None
        request_type = _EDITS["PUT" if method == "POST" and "key" in fields else method]
        await call.agent.ask(
            request_type(
                name=_scope(call).name, **fields, expected_version=version, rollback_seconds=call.integer("rollback")
            )
        )
        return None

    parameters = {**parameters, "digest": DIGEST, "rollback": _ROLLBACK}
    return _operation(
        method, path, summary, handler, rpc=_EDITS[method].__name__.removesuffix("Request"), parameters=parameters
    )


def _entries(path: str, template: str, noun: str, key: str, fields: Mapping[str, Schema]) -> Iterator[Operation]:
    """Yield the five routes for the entries of one section. `template` names the section, given the path parameters."""

    def section(call: Call) -> str:
        return template.format_map(call.parameters)

    def row(entry: Entry, position: int | str, version: int) -> Value:
        found: dict[str, Value] = {
            name: int(value) if name in ("enable", "nomatch") else value for name, value in entry.fields.items()
        }
        if entry.error:
            found["errors"] = {entry.error.entry or "line": entry.error.cause}
        return {**found, **({"pos": position} if key == "pos" else {}), "digest": digest_of(version)}

    async def read(call: Call) -> Value:
        file, found = await _load(call)
        if call.has(key):
            # Proxmox VE returns the position of a single rule as a string, and the bpg provider accepts nothing else.
            wanted = str(call.parameters[key])
            return row(file.find(section(call), wanted), wanted, found.version)
        return [row(entry, number, found.version) for number, entry in enumerate(file.entries(section(call)))]

    def create(call: Call) -> dict[str, object]:
        # Proxmox VE puts a new rule first whatever `pos` says, and its clients then move the first rule.
        return {
            "section": section(call),
            "fields": _given(call, fields),
            "position": call.integer("position") if key == "pos" else None,
        }

    def target(call: Call) -> dict[str, object]:
        return {"section": section(call), "key": str(call.parameters[key])}

    def update(call: Call) -> dict[str, object]:
        renamed = {"name": call.text("rename")} if call.text("rename") else {}
        return target(call) | {"fields": _given(call, fields) | renamed, "position": call.parameters.get("moveto")}

    extra = {"pos": {"moveto": _POSITION.as_optional()}, "name": {"rename": text("New name", optional=True)}}.get(
        key, {}
    )
    changes = {name: schema.as_optional() for name, schema in fields.items()} | extra | {"delete": _DELETE}
    one = f"{path}/{{{'cidr...' if key == 'cidr' else key}}}"
    yield _operation("GET", path, f"List every {noun}", read, result=many(_ROW))
    yield _operation("GET", one, f"Read one {noun}", read, result=_ROW)
    placing = {"pos": _UNUSED_POSITION, "position": _POSITION.as_optional()} if key == "pos" else {}
    yield _edit("POST", path, f"Add one {noun}", create, {**fields, **placing})
    yield _edit("PUT", one, f"Change one {noun}", update, changes)
    yield _edit("DELETE", one, f"Delete one {noun}", target, {})


def _named(path: str, kind: str, noun: str, key: str) -> Iterator[Operation]:
    """Yield the routes that list, create, rename and delete IP sets or security groups."""

    async def read(call: Call) -> Value:
        if kind == "group":
            groups = await call.agent.ask(pb.ListSecurityGroupsRequest())
            names = dict(groups.groups)
            version = groups.version
        else:
            file, found = await _load(call)
            names = file.names(kind)
            version = found.version
        return [
            {key: name, "digest": digest_of(version), **({"comment": names[name]} if names[name] else {})}
            for name in sorted(names)
        ]

    def define(call: Call) -> Mapping[str, object]:
        fields = {"name": call.text(key)} | _given(call, {"comment": _COMMENT})
        return {"section": kind, "fields": fields} | ({"key": call.text("rename")} if call.text("rename") else {})

    def undefine(call: Call) -> dict[str, object]:
        return {"section": kind, "key": call.text(key), "force": call.flag("force")}

    parameters = {key: _PATH_PARAMETERS[key], "comment": _COMMENT, "rename": text("Current name", optional=True)}
    yield _operation(
        "GET",
        path,
        f"List {noun}s",
        read,
        rpc="ListSecurityGroups" if kind == "group" else "GetFirewall",
        result=many(_ROW),
    )
    yield _edit("POST", path, f"Create or rename one {noun}", define, parameters)
    yield _edit(
        "DELETE",
        f"{path}/{{{key}}}",
        f"Delete one {noun}",
        undefine,
        {"force": flag("Also if it has entries", optional=True)},
    )


async def _options(call: Call) -> Value:
    file, found = await _load(call)
    options = {name: int(value) if value.isdecimal() else value for name, value in file.options.items()}
    return {**options, "digest": digest_of(found.version)}


async def _references(call: Call) -> Value:
    file, found = await _load(call)
    names = [("dc", name) for name in found.cluster_names]
    if file.scope.level == "guest":
        names += [("guest", entry.fields["name"]) for entry in file.entries("aliases")]
        names += [("guest", f"+{name}") for name in file.names("ipset")]
    objects = (await call.agent.ask(ListSdnObjectsRequest())).objects
    for vnet in zones_by_vnet({one.name: {} for one in objects if one.state != "deleted"}):
        names += [("sdn", f"+{vnet}-{part}") for part in ("all", "gateway", "no-gateway", "dhcp")]
    rows: list[Value] = []
    for scope, name in names:
        kind, sign = ("ipset", "+") if name.startswith("+") else ("alias", "")
        if call.text("type") in ("", kind):
            rows.append(
                {"type": kind, "name": name.lstrip("+"), "ref": f"{sign}{scope}/{name.lstrip('+')}", "scope": scope}
            )
    return rows


async def _status(call: Call) -> Value:
    found = await call.agent.ask(pb.GetFirewallStatusRequest(name=_scope(call).name))
    return value_of(_STATUS, found)


async def _confirm(call: Call) -> Value:
    await call.agent.ask(pb.ConfirmFirewallRequest(name=_scope(call).name))
    return None


async def _explain(call: Call) -> Value:
    found = await call.agent.ask(
        pb.ExplainPacketRequest(
            name=_scope(call).name, **{name.replace("-", "_"): call.text(name) for name in (*_PACKET, "direction")}
        )
    )
    return {"action": found.action, "origin": found.origin}


async def _log(call: Call) -> Value:
    call.refuse("since", "until")
    rows: list[Value] = [
        {"n": number, "t": line}
        for number, line in enumerate((await call.agent.ask(pb.GetFirewallLogRequest(name=_scope(call).name))).lines, 1)
    ]
    return rows[call.integer("start") :][: call.integer("limit") or None]


async def _macros(_call: Call) -> Value:
    return [{"macro": name, "descr": ports} for name, ports in MACROS.items()]


def _routes(base: str, level: Level) -> Iterator[Operation]:
    options = {
        name: (flag if default.isdecimal() else text)(f"Default: {default or 'not set'}", optional=True)
        for name, default in DEFAULTS[level].items()
    }
    options |= dict.fromkeys(IGNORED[level], text("Stored, but has no effect", optional=True))
    yield from _entries(f"{base}/rules", "rules", "firewall rule", "pos", _RULE)
    yield _operation("GET", f"{base}/options", "Read firewall options", _options, result=_ROW)
    yield _edit(
        "PUT",
        f"{base}/options",
        "Set firewall options",
        lambda call: {"section": "options", "fields": _given(call, options)},
        options | {"delete": _DELETE},
    )
    yield _operation(
        "GET", f"{base}/status", "Read the firewall's status", _status, rpc="GetFirewallStatus", result=_STATUS
    )
    yield _operation("POST", f"{base}/confirm", "Cancel the rollback of a change", _confirm, rpc="ConfirmFirewall")
    if level in ("cluster", "guest"):
        yield from _entries(f"{base}/aliases", "aliases", "alias", "name", _ALIAS)
        yield from _named(f"{base}/ipset", "ipset", "IP set", "name")
        yield from _entries(f"{base}/ipset/{{name}}", "ipset {name}", "address of an IP set", "cidr", _MEMBER)
    if level != "node":
        kind = {"type": text("List only this type", optional=True, choices=("alias", "ipset"))}
        yield _operation(
            "GET", f"{base}/refs", "List the names that rules can use", _references, result=many(_ROW), parameters=kind
        )
    if level != "cluster":
        packet = {**_PACKET, "direction": text("Direction", choices=("in", "out", "forward"))}
        verdict = record({"action": text(), "origin": text("FILE:LINE, or a built-in rule")})
        yield _operation(
            "GET",
            f"{base}/explain",
            "Find the rule that decides on a packet",
            _explain,
            rpc="ExplainPacket",
            result=verdict,
            parameters=packet,
        )
    if level in ("node", "guest"):
        window = dict.fromkeys(("start", "limit", "since", "until"), integer(optional=True, minimum=0, maximum=2**53))
        yield _operation(
            "GET",
            f"{base}/log",
            "List logged packets",
            _log,
            rpc="GetFirewallLog",
            result=many(record({"n": integer(), "t": text()})),
            parameters=window,
        )


OPERATIONS = (
    *_routes("/cluster/firewall", "cluster"),
    *_routes("/nodes/{node}/firewall", "node"),
    *_routes("/nodes/{node}/qemu/{vmid}/firewall", "guest"),
    *_routes("/nodes/{node}/lxc/{vmid}/firewall", "guest"),
    *_routes("/cluster/sdn/vnets/{vnet}/firewall", "vnet"),
    *_named("/cluster/firewall/groups", "group", "security group", "group"),
    *_entries("/cluster/firewall/groups/{group}", "group {group}", "rule of a security group", "pos", _RULE),
    Operation(
        method="GET",
        path="/cluster/firewall/macros",
        summary="List firewall macros",
        handler=_macros,
        result=many(record({"macro": text(), "descr": text()})),
        is_local=True,
    ),
)
