"""Permissions required for volume calls, based on the type and owner encoded in the volume name.

A guest's disks and backups need privileges on both the guest and the storage, or Datastore.Allocate. An invalid volume
name raises InvalidInput.
"""

import re
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

from agent.guests.former_guests import owner_of_backup
from agent.storage.naming import owner_of_name
from kvorum.backup_names import CONFIG_PREFIX, BackupName, parse_backup_name
from kvorum.ids import parse_node_resource, parse_storage_id, parse_vmid, parse_volid

from .guest_options import HOST_ACCESS, SHARED_CONTENT, needs_of_volume
from .permissions import AclIndex
from .requirements import PerRequest, Principal, Requirement, acl_template, all_of, any_of, missing_permission, perm

_BACKUP = re.compile(r"backup/(?:vzdump-(?:qemu|lxc)-|vm/|ct/)([1-9][0-9]{2,8})[-/].*")


@acl_template("/nodes/{node}")
def node(request: Any) -> str:
    """Return the ACL path of the node in the request, or `/nodes` if it names none."""
    named = request.file.node if "file" in request.DESCRIPTOR.fields_by_name else request.node
    return f"/nodes/{parse_node_resource(named)}" if named else "/nodes"


def needs_to_view(request: Any, acl_index: AclIndex) -> Iterator[Requirement]:
    """Yield the permissions required to see a volume's metadata."""
    path, name = _volume(request)
    yield (
        _needs_to_manage(path, name, acl_index) if name.startswith("backup/") else needs_of_volume(None, request.volid)
    )


def read(request: Any, acl_index: AclIndex) -> Iterator[Requirement]:
    """Yield the permissions required to read a volume's content. Reading a guest disk is treated like a backup."""
    path, name = _volume(request)
    if name.lower().startswith(CONFIG_PREFIX):  # it holds the cluster's secrets
        yield HOST_ACCESS
    if name.startswith(SHARED_CONTENT):
        yield needs_of_volume(None, request.volid)
    elif owner := owner_of_name(name):
        yield _needs_of_owned(path, [f"/vms/{owner}"])
    else:
        yield _needs_to_manage(path, name, acl_index)


def needs_to_remove(request: Any, acl_index: AclIndex) -> Iterator[Requirement]:
    yield _needs_to_manage(*_volume(request), acl_index)


def may_remove(principal: Principal, volid: str) -> bool:
    return not missing_permission(PerRequest(needs_to_remove), SimpleNamespace(volid=volid), principal)


def needs_to_upload(request: Any, _acl_index: AclIndex) -> Iterator[Requirement]:
    """Yield the permissions required to upload or fetch a file.

    Overwriting needs more because it deletes a file, and snippets because the host may execute them.
    """
    path = f"/storage/{parse_storage_id(request.file.storage)}"
    yield perm(path, "Datastore.AllocateTemplate")
    if request.file.overwrite:
        yield perm(path, "Datastore.Allocate")
    if request.file.content == "snippets":
        yield HOST_ACCESS


def _volume(request: Any) -> tuple[str, str]:
    """Return the ACL path of the volume's storage, and the volume name."""
    storage, name = parse_volid(request.volid, field="volid")
    return f"/storage/{storage}", name


def owners_of_backup(name: str, acl_index: AclIndex) -> list[str]:
    """Return the ACL paths of which any one gives access to a backup: its guest's, or after a deletion its pool's."""
    if not (match := _BACKUP.fullmatch(name)):
        return []
    vmid = parse_vmid(match[1])
    parsed = parse_backup_name(name)
    former = owner_of_backup(acl_index.former, BackupName("", "", vmid, time=parsed.time if parsed else None))
    if former is None:
        return [f"/vms/{vmid}"]
    return [f"/pool/{former.pool}", "/vms"] if former.pool else ["/vms"]


def _needs_of_owned(path: str, owners: list[str]) -> Requirement:
    needs = [perm(one, "VM.Backup") for one in owners]
    on_guest = needs[0] if len(needs) == 1 else any_of(*needs)
    return any_of(perm(path, "Datastore.Allocate"), all_of(perm(path, "Datastore.AllocateSpace"), on_guest))


def _needs_to_manage(path: str, name: str, acl_index: AclIndex) -> Requirement:
    if owners := owners_of_backup(name, acl_index):
        return _needs_of_owned(path, owners)
    return perm(path, "Datastore.Allocate")
