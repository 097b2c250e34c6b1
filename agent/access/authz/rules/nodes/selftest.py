"""Access rules of SelftestService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz.permissions import AclIndex
from agent.access.authz.requirements import PerRequest, Requirement, perm
from agent.access.authz.rule import ROOT, SEES_CLUSTER, service, users, users_only


def _run(request: Any, _acl_index: AclIndex) -> Iterator[Requirement]:
    # The test's steps run as root, on any node and storage.
    yield perm("/", "Sys.Audit", "Sys.Modify", "VM.Allocate", "Datastore.Allocate")
    if request.failover_node:
        yield perm(f"/nodes/{request.failover_node}", "Sys.PowerMgmt")


_RUN = "Sys.Audit, Sys.Modify, VM.Allocate and Datastore.Allocate on /; for a drill, Sys.PowerMgmt on its node"

RULES = service(
    "SelftestService",
    RunSelftest=users_only(PerRequest(_run, _RUN)),
    GetSelftestReport=users(SEES_CLUSTER),
    SuspendKeeper=ROOT,
)
