"""Access rules of ContainerService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import perm
from agent.access.authz.rule import service, users_only

# The same privileges as for a shell in the container.
RULES = service("ContainerService", RunInContainer=users_only(perm(ask.guest, "VM.Console", "VM.Config.Options")))
