"""`/cluster/trash`: deleted guests and volumes that can still be recovered."""

from gateway.handlers.shared_parameters import NODE_PATH, STORAGE, TASK, VMID
from gateway.rpc_operation import rpc_operation
from gateway.schema import flag, integer, many, record, text

_ID = text("Trash entry", max_length=64)
_POOL = text("Add the recreated guest to this pool", optional=True, max_length=128)
_VOLUME = record(
    {
        "volid": text("The ID that the volume had"),
        "size": integer("Virtual size in bytes; 0 for a directory").source("size_bytes"),
        "expires": integer("Unix time in seconds; a storage that needs the space purges earlier").source(
            "expire_time.seconds"
        ),
    }
)
_ENTRY = record(
    {
        "id": text(),
        "type": text("vm or ct for a guest with its config, or volume"),
        "vmid": integer(),
        "name": text("The guest's name").source("guest_name"),
        "pool": text("The pool that the guest was in, if it has been deleted"),
        "guest-deleted": flag("A guest that now has the volume's guest ID is another one").source("guest_deleted"),
        "node": text("The node on which it was deleted"),
        "deleted": integer("Unix time in seconds").source("delete_time.seconds"),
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
        result=many(_ENTRY).source("entries"),
    ),
    rpc_operation(
        "POST",
        "/cluster/trash/{id}/recover",
        "TrashService/RecoverTrashEntry",
        "Recreate a deleted guest, or give a deleted volume to a guest as an unused disk",
        parameters={"id": _ID, "vmid": VMID.as_optional(), "node": NODE_PATH["node"].as_optional(), "pool": _POOL},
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
