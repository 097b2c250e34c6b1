"""Access rules of SnapshotService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import PerRequest, Requirement, perm
from agent.access.authz.rule import service, users

SNAPSHOT = perm(ask.guest, "VM.Snapshot")


def _rollback(request: Any, _index: Any) -> Iterator[Requirement]:
    yield perm(ask.guest, "VM.Snapshot", "VM.Snapshot.Rollback", is_any_enough=True)
    if request.start:
        yield perm(ask.guest, "VM.PowerMgmt")


_ROLLBACK = "VM.Snapshot or VM.Snapshot.Rollback on /vms/{vmid}, and VM.PowerMgmt with `start`"

RULES = service(
    "SnapshotService",
    ListSnapshots=users(perm(ask.guest, "VM.Audit")),
    GetSnapshot=users(perm(ask.guest, "VM.Audit", "VM.Snapshot", "VM.Snapshot.Rollback", is_any_enough=True)),
    CreateSnapshot=users(SNAPSHOT),
    UpdateSnapshot=users(SNAPSHOT),
    DeleteSnapshot=users(SNAPSHOT),
    RollbackSnapshot=users(PerRequest(_rollback, _ROLLBACK)),
)
