"""Access rules of ConsoleService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import PerRequest, perm
from agent.access.authz.rule import OPEN, service, users_only

RULES = service(
    "ConsoleService",
    OpenGuestConsole=users_only(
        PerRequest(ask.guest_console, "VM.Console on /vms/{vmid}; for a shell, also VM.Config.Options")
    ),
    OpenViewer=users_only(perm(ask.guest, "VM.Console")),
    OpenNodeConsole=users_only(perm(ask.node, "Sys.Console")),
    # Authenticated by the console ticket in the request.
    VerifyConsoleTicket=OPEN,
    AttachConsole=OPEN,
)
