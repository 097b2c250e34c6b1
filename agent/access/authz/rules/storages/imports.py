"""Access rules of ImportService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz import volumes
from agent.access.authz.requirements import PerRequest, all_of, perm
from agent.access.authz.rule import AUTHENTICATED, NETWORK_ACCESS, ROOT, service, users

RULES = service(
    "ImportService",
    ListImages=users(AUTHENTICATED),
    UpdateImageIndex=users(NETWORK_ACCESS),
    FetchImage=users(perm(ask.storage, "Datastore.AllocateTemplate")),
    PullOciImage=users(
        all_of(perm(ask.storage, "Datastore.AllocateTemplate"), perm(volumes.node, "Sys.AccessNetwork"))
    ),
    GetAppliance=users(PerRequest(volumes.read, "Datastore.Audit or Datastore.AllocateSpace on /storage/{storage}")),
    # The files hold permissions, secrets and host paths.
    ImportPveConfig=ROOT,
    RehearsePveGuest=ROOT,
)
