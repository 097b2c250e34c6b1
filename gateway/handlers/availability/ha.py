"""`/cluster/ha`: HA resources, rules and status."""

import hashlib
import time
from collections.abc import Callable
from typing import Any

from gateway.call import Call
from gateway.errors import ApiError
from gateway.handlers.shared_parameters import DIGEST, SID, name_of
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import NULL, Schema, Value, flag, integer, many, record, text, words
from kvorum.errors import InvalidInput
from kvorum.v1 import guest_pb2
from kvorum.v1 import ha_pb2 as pb

Row = dict[str, Value]

_REQUESTS = {
    "started": pb.HA_REQUEST_STATE_STARTED,
    # Legacy alias of `started`.
    "enabled": pb.HA_REQUEST_STATE_STARTED,
    "stopped": pb.HA_REQUEST_STATE_STOPPED,
    "disabled": pb.HA_REQUEST_STATE_DISABLED,
    "ignored": pb.HA_REQUEST_STATE_IGNORED,
}
_REQUEST_NAMES = {value: word for word, value in _REQUESTS.items() if word != "enabled"}


async def list_resources(call: Call) -> Value:
    wanted = call.text("type")
    return [_resource(one) for one in await _resources(call) if wanted in ("", one.sid.partition(":")[0])]


async def show_resource(call: Call) -> Value:
    found = await _find(call)
    omitted = found.defaults if call.omits_defaults else ()
    return {name: value for name, value in _resource(found).items() if name not in omitted}


async def add_resource(call: Call) -> Value:
    await call.agent.ask(pb.AddHaResourceRequest(resource=_resource_spec(call, await _sid(call))))
    return None


async def change_resource(call: Call) -> Value:
    """Update an HA resource. Options listed in `delete` are reset to their defaults."""
    if call.has("digest"):
        _require_digest(call, _resource(await _find(call)))
    spec = _resource_spec(call, await _sid(call))
    defaults: dict[str, Value] = {
        "comment": "",
        "max_restart": 1,
        "max_relocate": 1,
        "failback": True,
        "priority": 0,
        "group": "",
    }
    for name in call.words("delete"):
        if name in defaults:
            setattr(spec, name, defaults[name])
            spec.defaults.append(name)
        elif name == "state":
            spec.request_state = pb.HA_REQUEST_STATE_STARTED
        else:
            raise InvalidInput(f"option '{name}' cannot be deleted", field="delete")
    await call.agent.ask(pb.UpdateHaResourceRequest(resource=spec))
    return None


async def remove_resource(call: Call) -> Value:
    await call.agent.ask(pb.RemoveHaResourceRequest(sid=await _sid(call), purge=call.flag("purge")))
    return None


async def migrate(call: Call) -> Value:
    sid = await _sid(call)
    await call.agent.ask(pb.MigrateHaResourceRequest(sid=sid, target_node=call.text("node")))
    return {"sid": sid, "requested-node": call.text("node")}


async def relocate(call: Call) -> Value:
    sid = await _sid(call)
    await call.agent.ask(pb.RelocateHaResourceRequest(sid=sid, target_node=call.text("node")))
    return {"sid": sid, "requested-node": call.text("node")}


async def list_rules(call: Call) -> Value:
    wanted, about = call.text("type"), call.text("resource")
    rules = (await call.agent.ask(pb.ListHaRulesRequest())).rules
    return [_rule(rule) for rule in rules if wanted in ("", rule.kind) and (not about or about in rule.resources)]


async def show_rule(call: Call) -> Value:
    rule = await _find_rule(call)
    return {**_rule(rule), "digest": _digest(_rule(rule))}


async def add_rule(call: Call) -> Value:
    is_strict = call.text("type") == "resource-affinity"
    rule = _changed_rule(call, pb.HaRule(enabled=True, strict=is_strict))
    await call.agent.ask(pb.AddHaRuleRequest(rule=rule))
    return None


async def change_rule(call: Call) -> Value:
    before = await _find_rule(call)
    _require_digest(call, _rule(before))
    for name in call.words("delete"):
        if name == "comment":
            before.comment = ""
        elif name == "disable":
            before.enabled = True
        elif name == "strict" and before.kind != "resource-affinity":
            before.strict = False
        elif name in _RULE_NUMBERS:
            before.ClearField(_RULE_NUMBERS[name])  # type: ignore[arg-type]
        else:
            raise InvalidInput(f"option '{name}' cannot be deleted", field="delete")
    await call.agent.ask(pb.ReplaceHaRuleRequest(rule=_changed_rule(call, before)))
    return None


async def current(call: Call) -> Value:
    """Return status rows for the quorum, the manager, each local resource manager and each resource."""
    status = await call.agent.ask(pb.GetHaStatusRequest())
    manager = name_of(status.manager_node)
    rows: list[Value] = [
        {
            "id": "quorum",
            "type": "quorum",
            "node": manager,
            "quorate": int(status.quorate),
            "status": "OK" if status.quorate else "No quorum on this node!",
        }
    ]
    if manager:
        rows.append({"id": "master", "type": "master", "node": manager, "status": f"{manager} (active)"})
    for node in status.nodes:
        name = name_of(node.name)
        # A stopped manager does not update the state.
        is_expired = node.lease_age_seconds > 0 and node.fence_in_seconds == 0
        # Monitors look for Proxmox VE's wording. A dead node's mode is the last that it reported.
        is_silent = is_expired or node.state in ("unknown", "fence")
        last_seen = time.ctime(time.time() - node.lease_age_seconds)
        state = f"old timestamp - dead?, {last_seen}" if is_silent else node.mode or node.state
        rows.append({"id": f"lrm:{name}", "type": "lrm", "node": name, "status": f"{name} ({state})"})
    for one in status.resources:
        place = name_of(one.node)
        state = one.state or ("ignored" if one.request_state == pb.HA_REQUEST_STATE_IGNORED else "queued")
        rows.append(
            {
                "id": f"service:{one.sid}",
                "type": "service",
                "sid": one.sid,
                "node": place,
                "state": state,
                "crm_state": one.state,
                "request_state": _REQUEST_NAMES.get(one.request_state, "started"),
                "status": f"{one.sid} ({place}, {state})",
            }
        )
    return rows


async def manager_status(call: Call) -> Value:
    status = await call.agent.ask(pb.GetHaStatusRequest())
    return {
        "quorum": {"quorate": str(int(status.quorate))},
        "manager_status": {
            "master_node": name_of(status.manager_node),
            "node_status": {name_of(node.name): node.state for node in status.nodes},
            "service_status": {
                one.sid: {"state": one.state, "node": name_of(one.node)} for one in status.resources if one.state
            },
        },
        "lrm_status": {name_of(node.name): {"mode": node.mode} for node in status.nodes},
    }


async def _resources(call: Call) -> list[pb.HaResource]:
    return list((await call.agent.ask(pb.ListHaResourcesRequest())).resources)


async def _find(call: Call) -> pb.HaResource:
    """Look up an HA resource by ID (`vm:100` or `100`). Raises `ApiError`."""
    sid = call.text("sid")
    for one in await _resources(call):
        if sid in (one.sid, one.sid.partition(":")[2]):
            return one
    raise ApiError(500, f"no such resource '{sid}': it does not exist")


async def _sid(call: Call) -> str:
    """Return the full resource ID (`vm:100`), looking up the guest's kind if only a number was given."""
    sid = call.text("sid")
    if ":" in sid:
        return sid
    if call.text("type"):
        return f"{call.text('type')}:{sid}"
    request = guest_pb2.GetGuestRequest(name=f"guests/{sid}", view=guest_pb2.GUEST_VIEW_BASIC)
    answer = await call.agent.ask(request)
    return f"{'vm' if answer.guest.kind == guest_pb2.GUEST_KIND_VM else 'ct'}:{sid}"


def _resource_spec(call: Call, sid: str) -> pb.HaResource:
    call.refuse("auto-rebalance")
    spec = pb.HaResource(sid=sid, group=call.text("group") if call.has("group") else None)
    if call.has("state"):
        spec.request_state = _REQUESTS[call.text("state")]
    if call.has("comment"):
        spec.comment = call.text("comment")
    for name in ("max_restart", "max_relocate", "priority"):
        if call.has(name):
            setattr(spec, name, call.integer(name))
    if call.has("failback"):
        spec.failback = call.flag("failback")
    return spec


def _resource(one: pb.HaResource) -> Row:
    row: Row = {
        "sid": one.sid,
        "type": one.sid.partition(":")[0],
        "state": _REQUEST_NAMES.get(one.request_state, "started"),
    }
    if one.comment:
        row["comment"] = one.comment
    if one.group:
        row["group"] = one.group
    for name in ("max_restart", "max_relocate", "failback"):
        if one.HasField(name):
            row[name] = int(getattr(one, name))
    if one.priority:
        row["priority"] = one.priority
    return row | {"digest": _digest(row)}


def _rule(rule: pb.HaRule) -> Row:
    row: Row = {"rule": rule.id, "type": rule.kind, "resources": ",".join(rule.resources)}
    if rule.nodes:
        row["nodes"] = ",".join(f"{node}:{rank}" if rank else node for node, rank in sorted(rule.nodes.items()))
        row["strict"] = int(rule.strict)
    if rule.affinity:
        row["affinity"] = rule.affinity
    if rule.affinity and not rule.strict:
        row["soft"] = 1
    if rule.after:
        row |= {"after": ",".join(rule.after), "strict": int(rule.strict)}
    row |= {name: getattr(rule, field) for name, field in _RULE_NUMBERS.items() if getattr(rule, field)}
    if rule.comment:
        row["comment"] = rule.comment
    if not rule.enabled:
        row["disable"] = 1
    return row


async def _find_rule(call: Call) -> pb.HaRule:
    name = call.text("rule")
    answer = await call.agent.ask(pb.ListHaRulesRequest())
    for rule in answer.rules:
        if rule.id == name:
            return rule
    raise ApiError(500, f"no such ha rule '{name}': it does not exist")


def _changed_rule(call: Call, rule: pb.HaRule) -> pb.HaRule:
    rule.id = call.text("rule")
    rule.kind = call.text("type")
    if call.has("resources"):
        del rule.resources[:]
        rule.resources.extend(call.words("resources"))
    if call.has("nodes"):
        rule.nodes.clear()
        for word in call.words("nodes"):
            node, _, rank = word.partition(":")
            if rank and not (rank.isascii() and rank.isdigit() and len(rank) < 10):
                raise ApiError(400, f"invalid node priority '{word}': use NODE or NODE:NUMBER")
            rule.nodes[node] = min(int(rank or 0), 10_000)
    for name, set_to in _RULE_FLAGS.items():
        if call.has(name) and not (name == "strict" and rule.kind == "resource-affinity"):
            set_to(rule, call.flag(name))
    if call.has("soft"):
        rule.strict = not call.flag("soft")
    if call.has("after"):
        rule.after[:] = call.words("after")
    for name, field in _RULE_NUMBERS.items():
        if call.has(name):
            setattr(rule, field, call.integer(name))
    if call.has("affinity"):
        rule.affinity = call.text("affinity")
    if call.has("comment"):
        rule.comment = call.text("comment")
    return rule


def _set_strict(rule: pb.HaRule, value: bool) -> None:
    rule.strict = value


def _set_disabled(rule: pb.HaRule, value: bool) -> None:
    rule.enabled = not value


_RULE_NUMBERS = {"weight": "weight", "delay": "delay_seconds", "deadline": "deadline_seconds"}
_RULE_FLAGS: dict[str, Callable[[pb.HaRule, bool], None]] = {"strict": _set_strict, "disable": _set_disabled}


def _digest(row: Row) -> str:
    """Hash a response row, so that an update based on an older version can be detected."""
    return hashlib.sha256(repr(sorted(row.items())).encode()).hexdigest()[:40]


def _require_digest(call: Call, row: Row) -> None:
    shown = {key: value for key, value in row.items() if key != "digest"}
    if call.has("digest") and call.text("digest").lower() != _digest(shown):
        raise ApiError(500, "detected modified configuration - file changed by other user? Try again.")


_STATE = text("State that HA should keep the guest in", optional=True, choices=tuple(_REQUESTS))
_OPTIONS: dict[str, Schema] = {
    "comment": text(optional=True, max_length=4096),
    "failback": flag("Move the guest back automatically when a preferred node is available", optional=True),
    "max_restart": integer(
        "Restart attempts on the same node after a failed start", optional=True, minimum=0, maximum=1000
    ),
    "max_relocate": integer("Number of other nodes to try after failed starts", optional=True, minimum=0, maximum=1000),
    "priority": integer("Higher values are recovered first", optional=True, minimum=-1000, maximum=1000),
    "auto-rebalance": flag(optional=True),
    "group": text(optional=True),
}
_RESOURCE = record(
    {
        "sid": text(),
        "type": text(choices=("vm", "ct")),
        "state": text(choices=tuple(_REQUESTS)),
        "comment": text(optional=True),
        "max_restart": integer(optional=True),
        "max_relocate": integer(optional=True),
        "failback": flag(optional=True),
        "priority": integer(optional=True),
        "group": text(optional=True),
        "digest": text(),
    }
)
_RULE_OPTIONS: dict[str, Schema] = {
    "resources": words("IDs such as vm:100,ct:101", optional=True),
    "nodes": words("Nodes, each as NODE or NODE:PRIORITY", optional=True),
    "strict": flag("Make a node affinity or start order rule mandatory instead of a preference", optional=True),
    "soft": flag("Make a resource affinity rule a preference instead of mandatory", optional=True),
    "weight": integer("Weight of a preference; default: 100", optional=True, minimum=1, maximum=1000),
    "after": words("For a start order rule, the resources that start first", optional=True),
    "delay": integer("Seconds that those resources must have run", optional=True, minimum=0, maximum=3600),
    "deadline": integer("Seconds to wait for them at most", optional=True, minimum=1, maximum=86400),
    "affinity": text(optional=True, choices=("positive", "negative")),
    "comment": text(optional=True, max_length=4096),
    "disable": flag(optional=True),
}
_RULE_TYPE = text(choices=("node-affinity", "resource-affinity", "start-order"))
_RULE = record({"rule": text(), "type": text(), "resources": text()}, is_open=True)
_RULE_NAME = text(pattern=r"[A-Za-z][A-Za-z0-9_-]{1,63}")
_MOVED = record({"sid": text(), "requested-node": text()})


def _row(method: str, path: str, handler: Callable[[Call], Any], summary: str, rpc: str, **more: Any) -> Operation:
    path, rpc = f"/cluster/ha{path}", f"HaService/{rpc}"
    return Operation(method=method, path=path, summary=summary, handler=handler, rpc=rpc, **more)


OPERATIONS = (
    _row("GET", "/resources", list_resources, "List guests managed by HA", "ListHaResources", result=many(_RESOURCE),
         parameters={"type": text(optional=True, choices=("vm", "ct"))}),
    _row("POST", "/resources", add_resource, "Add a guest to HA", "AddHaResource", result=NULL,
         parameters={"sid": SID, "type": text(optional=True, choices=("vm", "ct")), "state": _STATE, **_OPTIONS}),
    _row("GET", "/resources/{sid}", show_resource, "Get an HA resource", "ListHaResources",
         result=_RESOURCE, parameters={"sid": SID}),
    _row("PUT", "/resources/{sid}", change_resource, "Update an HA resource", "UpdateHaResource", result=NULL,
         parameters={"sid": SID, "state": _STATE, **_OPTIONS, "delete": words(optional=True), "digest": DIGEST}),
    _row("DELETE", "/resources/{sid}", remove_resource, "Remove a guest from HA without stopping it", "RemoveHaResource",
         result=NULL, parameters={"sid": SID, "purge": flag("Also remove it from the HA rules; default: 0", optional=True)}),
    _row("POST", "/resources/{sid}/migrate", migrate, "Live-migrate an HA guest", "MigrateHaResource", result=_MOVED,
         parameters={"sid": SID, "node": text("Name of the destination node")}),
    _row("POST", "/resources/{sid}/relocate", relocate, "Stop an HA guest and start it on another node", "RelocateHaResource",
         result=_MOVED, parameters={"sid": SID, "node": text("Name of the destination node")}),
    _row("GET", "/rules", list_rules, "List HA rules", "ListHaRules", result=many(_RULE),
         parameters={"type": text(optional=True), "resource": text(optional=True)}),
    _row("POST", "/rules", add_rule, "Add an HA rule", "AddHaRule", result=NULL,
         parameters={"rule": _RULE_NAME, "type": _RULE_TYPE, **_RULE_OPTIONS, "resources": words("IDs such as vm:100,ct:101")}),
    _row("GET", "/rules/{rule}", show_rule, "Get an HA rule", "ListHaRules", result=_RULE, parameters={"rule": text()}),
    _row("PUT", "/rules/{rule}", change_rule, "Update an HA rule", "ReplaceHaRule", privileges="Sys.Audit on /", result=NULL,
         parameters={"rule": text(), "type": _RULE_TYPE, **_RULE_OPTIONS, "delete": words(optional=True), "digest": DIGEST}),
    rpc_operation("DELETE", "/cluster/ha/rules/{rule}", "HaService/RemoveHaRule", "Remove an HA rule",
                  parameters={"rule": text()}, fields={"rule": "id"}),
    _row("GET", "/status/current", current, "Get the HA status of the quorum, manager, nodes and guests", "GetHaStatus",
         result=many(record({"id": text(), "type": text(), "node": text(), "status": text()}, is_open=True))),
    _row("GET", "/status/manager_status", manager_status, "Get the HA manager's state", "GetHaStatus",
         result=record({}, is_open=True)),
)  # fmt: skip
