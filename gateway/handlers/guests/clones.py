"""`/nodes/{node}/{qemu,lxc}/{vmid}`: `clone`, `template` and `feature`."""

from gateway.call import Call
from gateway.errors import ApiError
from gateway.handlers.guests.guests import already_exists, operation
from gateway.handlers.shared_parameters import NODE, STORAGE, TASK, VMID
from gateway.operation import Operation
from gateway.rpc_operation import ask_guest, rpc_operation
from gateway.schema import NULL, Value, flag, many, number, record, text
from kvorum.errors import AlreadyExists
from kvorum.ids import node_resource
from kvorum.v1 import clone_pb2 as pb
from kvorum.v1 import task_pb2


async def clone(call: Call, kind: str) -> Value:
    request = pb.CloneGuestRequest(
        new_vmid=call.integer("newid"),
        full=call.flag("full") if call.has("full") else None,
        snapshot="" if call.text("snapname") == "current" else call.text("snapname"),
        storage=call.text("storage"),
        format=call.text("format"),
        target_node=node_resource(call.text("target")) if call.has("target") else "",
        display_name=call.text("name") or call.text("hostname"),
        description=call.text("description"),
        bandwidth_limit=int(call.number("bwlimit") * 1024),
        pool=call.text("pool"),
    )
    try:
        response = await ask_guest(call, kind, request)
    except AlreadyExists as error:
        raise already_exists(kind, request.new_vmid, error) from error
    return response.task


async def make_template(call: Call, kind: str) -> Value:
    """Convert a guest. For containers the API returns no task, so the request waits for it."""
    call.refuse("disk")
    upid: str = (await ask_guest(call, kind, pb.MakeTemplateRequest())).task
    if kind == "qemu":
        return upid
    if error := (await call.agent.ask(task_pb2.WaitTaskRequest(upid=upid))).task.error:
        raise ApiError(500, error)
    return None


def _operations(kind: str) -> tuple[Operation, ...]:
    is_vm = kind == "qemu"
    parameters = {
        "newid": VMID,
        "name" if is_vm else "hostname": text(optional=True),
        "description": text(optional=True),
        "full": flag("Copy the disks. By default, only clones of a template are linked", optional=True),
        "snapname": text("Snapshot to clone", optional=True),
        "storage": STORAGE.as_optional(),
        "target": NODE.as_optional(),
        "pool": text(optional=True),
        "bwlimit": number("Limit for copying disks, in KiB/s", optional=True, minimum=0, maximum=2**40),
        **({"format": text(optional=True, choices=("raw", "qcow2", "vmdk"))} if is_vm else {}),
    }
    return (
        operation("POST", "/clone", kind, clone, "Clone a guest", rpc="CloneService/CloneGuest", parameters=parameters,
                  result=TASK),
        operation("POST", "/template", kind, make_template, "Convert a guest to a template", rpc="CloneService/MakeTemplate",
                  parameters={"disk": text("Not supported", optional=True)} if is_vm else {}, result=TASK if is_vm else NULL),
        rpc_operation("GET", f"/nodes/{{node}}/{kind}/{{vmid}}/feature", "CloneService/GetGuestFeature",
                      "Check whether a guest supports snapshots, linked clones or full clones",
                      parameters={"feature": text(choices=("snapshot", "clone", "copy")), "snapname": text(optional=True)},
                      fields={"snapname": "snapshot"},
                      result=record({"hasFeature": flag().source("available"), "nodes": many(text()), "reason": text()})),
    )  # fmt: skip


OPERATIONS = (*_operations("qemu"), *_operations("lxc"))
