"""Access rules of VmService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz.permissions import AclIndex
from agent.access.authz.requirements import PerRequest, Requirement, perm
from agent.access.authz.rule import service, users, users_only


def _hibernation(request: Any, _index: AclIndex) -> Iterator[Requirement]:
    yield perm(ask.guest(request), "VM.PowerMgmt", "VM.Config.Disk")
    if request.storage:
        yield perm(ask.storage(request), "Datastore.AllocateSpace")


_HIBERNATION = "VM.PowerMgmt and VM.Config.Disk on /vms/{vmid}, and Datastore.AllocateSpace on the storage"
RULES = service(
    "VmService",
    HibernateVm=users(PerRequest(_hibernation, _HIBERNATION)),
    GetCloudInit=users(perm(ask.guest, "VM.Audit")),
    RegenerateCloudInit=users(perm(ask.guest, "VM.Config.Cloudinit")),
    # The service also checks what the command needs.
    RunMonitorCommand=users_only(perm(ask.guest, "Sys.Audit", "Sys.Modify", is_any_enough=True)),
)
