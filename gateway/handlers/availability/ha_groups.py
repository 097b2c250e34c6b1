"""`/cluster/ha/groups`: Proxmox VE 8's HA groups, which act as node-affinity rules."""

from gateway.call import Call
from gateway.handlers.shared_parameters import DIGEST, digest_of, version_of
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, Value, flag, many, record, text, words
from gateway.setting_maps import changes
from kvorum.errors import NotFound
from kvorum.v1 import ha_group_pb2 as pb

_FLAGS = ("restricted", "nofailback")


async def list_groups(call: Call) -> Value:
    return [*(await _groups(call)).values()]


async def show(call: Call) -> Value:
    if (row := (await _groups(call)).get(call.text("group"))) is None:
        raise NotFound(f"no such ha group '{call.text('group')}': it does not exist")
    return row


async def create(call: Call) -> Value:
    await call.agent.ask(pb.CreateHaGroupRequest(id=call.text("group"), options=changes(call, _SETTINGS)))
    return None


async def update(call: Call) -> Value:
    request = pb.UpdateHaGroupRequest(
        id=call.text("group"), options=changes(call, _SETTINGS), expected_version=version_of(call.text("digest"))
    )
    await call.agent.ask(request)
    return None


async def _groups(call: Call) -> dict[str, Value]:
    answer = await call.agent.ask(pb.ListHaGroupsRequest())
    return {
        one.id: {
            "group": one.id,
            "type": "group",
            "digest": digest_of(answer.version),
            "nodes": one.options.get("nodes", ""),
            **{key: int(one.options.get(key, "0").lower() not in ("0", "off", "no", "false")) for key in _FLAGS},
            **({"comment": one.options["comment"]} if "comment" in one.options else {}),
        }
        for one in answer.groups
    }


_NODES = text("Nodes with optional priorities, such as n1:2,n2:1", max_length=8192)
_SETTINGS: dict[str, Schema] = {
    "nodes": _NODES.as_optional(),
    "restricted": flag("Members run only on these nodes", optional=True),
    "nofailback": flag("Members do not return to a node with a higher priority", optional=True),
    "comment": text(optional=True, max_length=4096),
}
_ID = {"group": text("Name of the group", max_length=128)}
_GROUP = record({**_SETTINGS, **dict.fromkeys(("group", "type", "digest", "nodes"), text())})
_PATH = "/cluster/ha/groups"

OPERATIONS = (
    Operation(method="GET", path=_PATH, summary="List HA groups", handler=list_groups,
              rpc="HaGroupService/ListHaGroups", result=many(_GROUP)),
    Operation(method="POST", path=_PATH, summary="Create an HA group", handler=create, rpc="HaGroupService/CreateHaGroup",
              parameters={**_ID, **_SETTINGS, "nodes": _NODES, "type": text(optional=True, choices=("group",))}),
    Operation(method="GET", path=f"{_PATH}/{{group}}", summary="Get an HA group", handler=show,
              rpc="HaGroupService/ListHaGroups", parameters=_ID, result=_GROUP),
    Operation(method="PUT", path=f"{_PATH}/{{group}}", summary="Change an HA group", handler=update,
              rpc="HaGroupService/UpdateHaGroup",
              parameters={**_ID, **_SETTINGS, "delete": words("Options to reset", optional=True), "digest": DIGEST}),
    rpc_operation("DELETE", f"{_PATH}/{{group}}", "HaGroupService/DeleteHaGroup", "Delete an HA group that no resource uses",
                  parameters=_ID, fields={"group": "id"}),
)  # fmt: skip
