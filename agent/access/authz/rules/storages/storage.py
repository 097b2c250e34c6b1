"""Access rules of StorageService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz import filters
from agent.access.authz.requirements import perm
from agent.access.authz.rule import AUTHENTICATED, service, users, users_only

MANAGES_STORAGES = perm("/storage", "Datastore.Allocate")

RULES = service(
    "StorageService",
    ListStorages=users(AUTHENTICATED, prune=filters.storages),
    GetStorage=users(perm(ask.storage, "Datastore.Allocate")),
    CreateStorage=users_only(MANAGES_STORAGES),
    UpdateStorage=users_only(MANAGES_STORAGES),
    DeleteStorage=users_only(MANAGES_STORAGES),
)
