"""Access rules of GuestService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz import filters
from agent.access.authz.guest_changes import needs_of_creation
from agent.access.authz.guest_options import Target, needs_of_volume
from agent.access.authz.requirements import AllOf, PerRequest, Requirement, all_of, perm
from agent.access.authz.rule import AUTHENTICATED, CHANGES_CLUSTER, ROOT, service, users
from agent.access.authz.rules.guests.migration import MIGRATE_GUEST
from agent.guests.inventory import GuestKind
from kvorum.ids import parse_guest_place, parse_vmid
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER

POWER = perm(ask.guest, "VM.PowerMgmt")
_CONFIGURES_CONTAINER = tuple(f"VM.Config.{area}" for area in ("Disk", "CPU", "Memory", "Network", "Options"))
_CONFIGURES_VM = (*_CONFIGURES_CONTAINER, "VM.Config.CDROM", "VM.Config.Cloudinit", "VM.Config.HWType")


def _created(request: Any, _index: Any) -> Iterator[Requirement]:
    kind = GuestKind.container if request.kind == GUEST_KIND_CONTAINER else GuestKind.vm
    target = Target(kind, parse_vmid(request.vmid), request.pool)
    yield target.perm("VM.Allocate")
    if request.start:
        yield target.perm("VM.PowerMgmt")
    yield from (AllOf((need,), subject) for subject, need in needs_of_creation(target, request.config))
    if request.template:
        yield needs_of_volume(target.vmid, request.template)


def _updated(request: Any, _index: Any) -> Iterator[Requirement]:
    """Yield the least that an update needs. The service checks each setting, since that takes the current config."""
    if not (request.config or request.delete_keys or request.revert_keys):
        yield perm(ask.guest, "VM.Audit")
        return
    _, collection = parse_guest_place(request.name) or ("", "")
    yield perm(
        ask.guest, *(_CONFIGURES_CONTAINER if collection == "containers" else _CONFIGURES_VM), is_any_enough=True
    )


_SETTINGS = (
    "each setting's VM.Config.* on /vms/{vmid}; Datastore.AllocateSpace on each storage; SDN.Use on each bridge or VLAN; "
    "Mapping.Use on each mapping; Sys.Modify on / for a privileged container and for settings that affect the node"
)
_CREATED = f"VM.Allocate and, with `start`, VM.PowerMgmt on /vms/{{vmid}} or on the pool; {_SETTINGS}"

RULES = service(
    "GuestService",
    GetGuest=users(perm(ask.guest, "VM.Audit"), prune=filters.guest),
    ListGuests=users(AUTHENTICATED, prune=filters.guests),
    CreateGuest=users(PerRequest(_created, _CREATED)),
    UpdateGuest=users(PerRequest(_updated, f"for old and new values, {_SETTINGS}"), prune=filters.guest),
    DeleteGuest=users(perm(ask.guest, "VM.Allocate")),
    UnlockGuest=users(all_of(CHANGES_CLUSTER, perm(ask.guest, "VM.Config.Options"))),
    MountContainer=ROOT,
    UnmountContainer=ROOT,
    TrimContainer=ROOT,
    StartGuest=users(POWER),
    ShutdownGuest=users(POWER),
    StopGuest=users(POWER),
    RebootGuest=users(POWER),
    ResetGuest=users(POWER),
    SuspendGuest=users(POWER),
    ResumeGuest=users(POWER),
    SendGuestKeys=users(perm(ask.guest, "VM.Console")),
    MigrateGuest=MIGRATE_GUEST,
    GetGuestConsoleLog=users(perm(ask.guest, "VM.Console")),
    ListContainerInterfaces=users(perm(ask.guest, "VM.Audit")),
    GetNextGuestId=users(AUTHENTICATED),
)
