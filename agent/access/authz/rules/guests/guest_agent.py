"""Access rules of GuestAgentService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import Perm, perm
from agent.access.authz.rule import service, users


def _or_unrestricted(*privileges: str) -> Perm:
    return perm(ask.guest, *privileges, "VM.GuestAgent.Unrestricted", is_any_enough=True)


ASKS_AGENT = _or_unrestricted("VM.GuestAgent.Audit")
RUNS_IN_GUEST = perm(ask.guest, "VM.GuestAgent.Unrestricted")

RULES = service(
    "GuestAgentService",
    GetGuestAgentFacts=users(ASKS_AGENT),
    ExecuteInGuest=users(RUNS_IN_GUEST),
    GetGuestExecution=users(RUNS_IN_GUEST),
    GetGuestFile=users(_or_unrestricted("VM.GuestAgent.FileRead")),
    WriteGuestFile=users(_or_unrestricted("VM.GuestAgent.FileWrite")),
    SetGuestPassword=users(RUNS_IN_GUEST),
    GetGuestFreezeStatus=users(_or_unrestricted("VM.GuestAgent.Audit", "VM.GuestAgent.FileSystemMgmt")),
    ManageGuestFileSystems=users(_or_unrestricted("VM.GuestAgent.FileSystemMgmt")),
    RequestGuestPowerChange=users(_or_unrestricted("VM.PowerMgmt")),
)
