"""Access rules of GuestFactsService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import perm
from agent.access.authz.rule import AUTHENTICATED, service, users

RULES = service(
    "GuestFactsService",
    # The service keeps only the guests with VM.Audit, before it applies a limit or asks a guest.
    SearchGuests=users(AUTHENTICATED),
    ListGuestAddresses=users(AUTHENTICATED),
    GetVmScreenshot=users(perm(ask.guest, "VM.Console")),
    GetVmMemory=users(perm(ask.guest, "VM.Audit")),
)
