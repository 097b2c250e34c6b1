"""Access rules of ReplicationService."""

from typing import Any

from agent.access.authz.requirements import Principal, acl_template, perm
from agent.access.authz.rule import AUTHENTICATED, NODES, service, users
from kvorum.config.replication import guest_of
from kvorum.ids import parse_vmid


@acl_template("/vms/{vmid}")
def _guest(request: Any) -> str:
    return f"/vms/{guest_of(request.id)}"


@acl_template("/vms/{vmid}")
def _guest_of_new_job(request: Any) -> str:
    return _guest(request) if request.id else f"/vms/{parse_vmid(request.vmid)}"


def _visible_jobs(response: Any, principal: Principal) -> None:
    """Keep the jobs of guests with VM.Audit or VM.Replicate."""
    may_see = principal.judge("VM.Audit", "VM.Replicate", is_any_enough=True)
    for index in reversed(range(len(response.jobs))):
        if not may_see(f"/vms/{response.jobs[index].vmid}"):
            del response.jobs[index]


_REPLICATES = users(perm(_guest, "VM.Replicate"))
RULES = service(
    "ReplicationService",
    ListReplicationJobs=users(AUTHENTICATED, prune=_visible_jobs),
    CreateReplicationJob=users(perm(_guest_of_new_job, "VM.Replicate")),
    UpdateReplicationJob=_REPLICATES,
    DeleteReplicationJob=_REPLICATES,
    RunReplicationJob=_REPLICATES,
    GetReplicationLog=users(perm(_guest, "VM.Audit", "VM.Replicate", is_any_enough=True)),
    GetReplicationState=NODES,
    ReceiveReplica=NODES,
)
