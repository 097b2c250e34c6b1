"""Access rules of HealthService."""

from agent.access.authz.rule import AUTHENTICATED, service, users, users_only
from agent.access.authz.rules.availability.ha import READS_HA

RULES = service(
    "HealthService",
    # The service checks the caller's permissions on the object of each problem.
    GetHealth=users(AUTHENTICATED),
    AcknowledgeProblems=users_only(AUTHENTICATED),
    ReopenProblems=users_only(AUTHENTICATED),
    GetFailoverCheck=users(READS_HA),
)
