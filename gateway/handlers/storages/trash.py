"""`/cluster/trash`: deleted guests and volumes that can still be recovered."""

from gateway.handlers.shared_parameters import NODE_PATH, STORAGE, TASK, VMID
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, integer, many, record, text
from kvorum.v1 import trash_pb2 as pb


def _row(entry: pb.TrashEntry) -> dict[str, Value]:
    volumes: list[Value] = [
        {"volid": one.volid, "size": one.size_bytes, "expires": one.expire_time.seconds} for one in entry.volumes
    ]
    return {
        "id": entry.id,
        "type": entry.type,
        "vmid": entry.vmid,
        "name": entry.guest_name,
        "node": entry.node,
        "deleted": entry.delete_time.seconds,
        "volumes": volumes,
    }


_ID = text("Trash entry", max_length=64)
_VOLUME = record(
    {
        "volid": text("The ID that the volume had"),
        "size": integer("Virtual size in bytes; 0 for a directory"),
        "expires": integer("Unix time in seconds; a storage that needs the space purges earlier"),
    }
)
_ENTRY = record(
    {
        "id": text(),
        "type": text("vm or ct for a guest with its config, or volume"),
        "vmid": integer(),
        "name": text("The guest's name"),
        "node": text("The node on which it was deleted"),
        "deleted": integer("Unix time in seconds"),
        "volumes": many(_VOLUME),
    }
)

OPERATIONS = (
    rpc_operation(
        "GET",
        "/cluster/trash",
        "TrashService/ListTrashEntries",
        "List the deleted guests and volumes that can be recovered",
        parameters={"storage": STORAGE.as_optional(), "vmid": VMID.as_optional()},
        result=many(_ENTRY),
        respond=lambda response: [_row(entry) for entry in response.entries],
    ),
    rpc_operation(
        "POST",
        "/cluster/trash/{id}/recover",
        "TrashService/RecoverTrashEntry",
        "Recreate a deleted guest, or give a deleted volume to a guest as an unused disk",
        parameters={"id": _ID, "vmid": VMID.as_optional(), "node": NODE_PATH["node"].as_optional()},
        result=TASK,
    ),
    rpc_operation(
        "DELETE",
        "/cluster/trash/{id}",
        "TrashService/DeleteTrashEntry",
        "Delete an entry's volumes permanently",
        parameters={"id": _ID},
        result=TASK,
    ),
)
