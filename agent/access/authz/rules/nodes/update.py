"""Access rules of UpdateService."""

from agent.access.authz.requirements import perm
from agent.access.authz.rule import SEES_CLUSTER, SEES_NODE, service, users, users_only

# The steps run as root. They install packages, reboot, use HA maintenance, and move or stop any guest.
_UPDATES = users_only(perm("/", "Sys.Modify", "Sys.PowerMgmt", "Sys.Console", "VM.Migrate", "VM.PowerMgmt"))

RULES = service(
    "UpdateService",
    PlanClusterUpdate=_UPDATES,
    PlanNodeUpdate=_UPDATES,
    StartClusterUpdate=_UPDATES,
    GetClusterUpdate=users(SEES_CLUSTER),
    PauseClusterUpdate=_UPDATES,
    ResumeClusterUpdate=_UPDATES,
    CancelClusterUpdate=_UPDATES,
    GetNodeUpdateLog=users(SEES_NODE),
)
