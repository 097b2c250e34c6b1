"""Access rules of CloneService. The service checks the storages, bridges and host resources in the source's config."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz.guest_options import on_guest
from agent.access.authz.requirements import PerRequest, Requirement, perm
from agent.access.authz.rule import service, users
from kvorum.ids import parse_vmid


def _cloned(request: Any, _index: Any) -> Iterator[Requirement]:
    yield perm(ask.guest, "VM.Clone")
    yield on_guest(parse_vmid(request.new_vmid, field="newid"), request.pool, "VM.Allocate")


RULES = service(
    "CloneService",
    CloneGuest=users(
        PerRequest(
            _cloned,
            "VM.Clone on /vms/{vmid}; VM.Allocate on /vms/{newid} or on the pool; Datastore.AllocateSpace on each "
            "storage; SDN.Use on each bridge",
        )
    ),
    MakeTemplate=users(perm(ask.guest, "VM.Allocate")),
    GetGuestFeature=users(perm(ask.guest, "VM.Audit")),
)
