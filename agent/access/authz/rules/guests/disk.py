"""Access rules of DiskService."""

from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import PerRequest, acl_template, all_of, perm
from agent.access.authz.rule import service, users
from kvorum.ids import parse_vmid


@acl_template("/vms/{target-vmid}")
def _target(request: Any) -> str:
    return f"/vms/{parse_vmid(request.target_vmid, field='target-vmid')}"


# The service finds the storage in the guest's config.
_ON_ITS_STORAGE = PerRequest(lambda _request, _index: (), "Datastore.AllocateSpace on the disk's storage")

RULES = service(
    "DiskService",
    ResizeDisk=users(all_of(perm(ask.guest, "VM.Config.Disk"), _ON_ITS_STORAGE)),
    MoveDisk=users(all_of(perm(ask.guest, "VM.Config.Disk"), perm(ask.storage, "Datastore.AllocateSpace"))),
    ReassignDisk=users(all_of(perm(ask.guest, "VM.Config.Disk"), perm(_target, "VM.Config.Disk"), _ON_ITS_STORAGE)),
)
