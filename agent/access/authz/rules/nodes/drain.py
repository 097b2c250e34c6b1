"""Access rules of DrainService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz.permissions import AclIndex
from agent.access.authz.requirements import PerRequest, Requirement, perm
from agent.access.authz.rule import SEES_CLUSTER, service, users, users_only


def _drained_guests(request: Any, _acl_index: AclIndex) -> Iterator[Requirement]:
    for path in [f"/vms/{vmid}" for vmid in request.vmids] or ["/"]:
        yield perm(path, "VM.Migrate")


_DRAIN = users_only(PerRequest(_drained_guests, "VM.Migrate on /vms/{vmid} for each listed guest, or else on /"))

RULES = service(
    "DrainService",
    ListMigrationTargets=users(perm(ask.guest, "VM.Migrate")),
    GetCpuBaseline=users(SEES_CLUSTER),
    PlanDrain=_DRAIN,
    DrainNode=_DRAIN,
)
