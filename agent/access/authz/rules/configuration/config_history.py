"""Access rules of ConfigHistoryService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import perm
from agent.access.authz.rule import service, users_only

# The files include user.cfg, so restoring one can grant any privilege.
_ADMINISTRATOR = users_only(perm("/", "Sys.Modify", "Permissions.Modify"))

RULES = service(
    "ConfigHistoryService",
    ListGuestVersions=users_only(perm(ask.guest, "VM.Audit")),
    ListVersionedFiles=_ADMINISTRATOR,
    ListFileVersions=_ADMINISTRATOR,
    RestoreFileVersion=_ADMINISTRATOR,
)
