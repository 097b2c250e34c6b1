"""`/nodes/{node}/{qemu,lxc}/{vmid}/snapshot`."""

from gateway.call import Call
from gateway.handlers.guests.guests import find, operation, snapshot_config
from gateway.handlers.shared_parameters import TASK, digest_of
from gateway.operation import Operation
from gateway.rpc_operation import ask_guest, rpc_operation
from gateway.schema import Value, flag, integer, many, record, text
from kvorum.v1 import guest_pb2
from kvorum.v1 import snapshot_pb2 as pb

_NAME = {"snapname": text("Snapshot name", max_length=40)}
_DESCRIBED = {**_NAME, "description": text(optional=True)}
_FIELDS = {"snapname": "snapshot", "vmstate": "with_ram"}
_ROW = record(
    {
        "name": text(),
        "description": text(),
        "snaptime": integer(optional=True),
        **{name: text(optional=True) for name in ("parent", "snapstate", "digest")},
        **{name: flag(optional=True) for name in ("vmstate", "running")},
    }
)


async def list_snapshots(call: Call, kind: str) -> Value:
    """List the snapshots, followed by `current`, which represents the guest's present state."""
    found = await ask_guest(call, kind, pb.ListSnapshotsRequest())
    guest = await find(call, kind)
    rows: list[dict[str, Value]] = [
        {
            "name": one.name,
            "description": one.description,
            "snaptime": one.time_seconds,
            "parent": one.parent or None,
            "snapstate": one.state or None,
            "vmstate": int(one.has_ram) if kind == "qemu" else None,
        }
        for one in found.snapshots
    ]
    rows.append(
        {
            "name": "current",
            "description": "You are here!",
            "digest": digest_of(guest.version),
            "running": int(guest.state in (guest_pb2.GUEST_STATE_RUNNING, guest_pb2.GUEST_STATE_PAUSED)),
            "parent": found.current_parent or None,
        }
    )
    return [{key: value for key, value in row.items() if value is not None} for row in rows]


async def show_snapshot(call: Call, kind: str) -> Value:
    return await snapshot_config(call, kind, call.text("snapname"))


def _operations(kind: str) -> tuple[Operation, ...]:
    path = f"/nodes/{{node}}/{kind}/{{vmid}}/snapshot"
    ram = {"vmstate": flag("Include the RAM of a running VM", optional=True)} if kind == "qemu" else {}
    return (
        operation("GET", "/snapshot", kind, list_snapshots, "List snapshots", rpc="SnapshotService/ListSnapshots",
                  result=many(_ROW)),
        operation("GET", "/snapshot/{snapname}/config", kind, show_snapshot, "Get a snapshot's config",
                  rpc="SnapshotService/GetSnapshot", parameters=_NAME, result=record({}, is_open=True)),
        rpc_operation("POST", path, "SnapshotService/CreateSnapshot", "Take a snapshot",
                      parameters=_DESCRIBED | ram, fields=_FIELDS, result=TASK),
        rpc_operation("PUT", path + "/{snapname}/config", "SnapshotService/UpdateSnapshot",
                      "Change a snapshot's description", parameters=_DESCRIBED, fields=_FIELDS),
        rpc_operation("DELETE", path + "/{snapname}", "SnapshotService/DeleteSnapshot", "Delete a snapshot",
                      parameters={**_NAME, "force": flag("Ignore storage errors", optional=True)},
                      fields=_FIELDS, result=TASK),
        rpc_operation("POST", path + "/{snapname}/rollback", "SnapshotService/RollbackSnapshot", "Roll back to a snapshot",
                      parameters={**_NAME, "start": flag("Start the guest afterwards", optional=True)},
                      fields=_FIELDS, result=TASK),
    )  # fmt: skip


OPERATIONS = (*_operations("qemu"), *_operations("lxc"))
INDEX_KEYS = {f"/nodes/{{node}}/{kind}/{{vmid}}/snapshot/{{snapname}}": "cmd" for kind in ("qemu", "lxc")}
