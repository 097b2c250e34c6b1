"""Access rules of HaGroupService."""

from agent.access.authz.rule import service, users, users_only
from agent.access.authz.rules.availability.ha import READS_HA, RUNS_HA

RULES = service(
    "HaGroupService",
    ListHaGroups=users(READS_HA),
    CreateHaGroup=users_only(RUNS_HA),
    UpdateHaGroup=users_only(RUNS_HA),
    DeleteHaGroup=users_only(RUNS_HA),
)
