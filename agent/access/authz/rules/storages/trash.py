"""Access rules of TrashService.

A deleted guest has no permissions left, and its ID may belong to another user by now. The trash is therefore for those
who manage all storages.
"""

from agent.access.authz.requirements import all_of, perm
from agent.access.authz.rule import service, users
from agent.access.authz.rules.storages.storage import MANAGES_STORAGES

RULES = service(
    "TrashService",
    ListTrashEntries=users(MANAGES_STORAGES),
    RecoverTrashEntry=users(all_of(MANAGES_STORAGES, perm("/vms", "VM.Allocate"))),
    DeleteTrashEntry=users(MANAGES_STORAGES),
)
