"""Access rules of HaService."""

from agent.access.authz.requirements import perm
from agent.access.authz.rule import CHANGES_CLUSTER, ROOT, SEES_CLUSTER, service, users, users_only

RUNS_HA = perm("/", "Sys.Console")
# An edit reads the resource or rule first, so the privilege to write includes reading.
READS_HA = perm("/", "Sys.Audit", "Sys.Console", is_any_enough=True)

RULES = service(
    "HaService",
    ListHaResources=users(READS_HA),
    AddHaResource=users(RUNS_HA),
    UpdateHaResource=users(RUNS_HA),
    RemoveHaResource=users(RUNS_HA),
    GetHaStatus=users(SEES_CLUSTER),
    # Only users move guests or suspend HA. Agents never do so on their own behalf.
    MigrateHaResource=users_only(RUNS_HA),
    RelocateHaResource=users_only(RUNS_HA),
    StopHaResource=users_only(RUNS_HA),
    SetHaMaintenance=users_only(RUNS_HA),
    DisarmHa=users_only(RUNS_HA),
    ArmHa=users_only(RUNS_HA),
    # A wrong confirmation can cause guests to run twice.
    ConfirmHaNodeOff=ROOT,
    GetHaCommand=users(SEES_CLUSTER),
    ListHaRules=users(READS_HA),
    AddHaRule=users_only(RUNS_HA),
    ReplaceHaRule=users_only(RUNS_HA),
    RemoveHaRule=users_only(RUNS_HA),
    ListHaProfiles=users(SEES_CLUSTER),
    SetHaProfile=users_only(CHANGES_CLUSTER),
    SimulateHa=users(SEES_CLUSTER),
    PlanHaMaintenance=users(SEES_CLUSTER),
    ExplainHaResource=users(SEES_CLUSTER),
    ListHaRecords=users(SEES_CLUSTER),
)
