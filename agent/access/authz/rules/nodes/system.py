"""Access rules of SystemService. The privileges are those of Proxmox VE's routes."""

from agent.access.authz import volumes
from agent.access.authz.requirements import perm
from agent.access.authz.rule import CHANGES_NODE, SEES_NODE, service, users, users_only

_READS_LOG = users_only(perm(volumes.node, "Sys.Syslog"))

RULES = service(
    "SystemService",
    ListPackageUpdates=users(CHANGES_NODE),
    RefreshPackageLists=users_only(CHANGES_NODE),
    GetPackageChangelog=users_only(CHANGES_NODE),
    ListPackageVersions=users(SEES_NODE),
    GetRebootStatus=users(SEES_NODE),
    ListAptRepositories=users(SEES_NODE),
    CreateAptRepository=users_only(CHANGES_NODE),
    UpdateAptRepository=users_only(CHANGES_NODE),
    ListSystemServices=users(SEES_NODE),
    ControlSystemService=users_only(CHANGES_NODE),
    ListJournalEntries=_READS_LOG,
    GetSyslog=_READS_LOG,
)
