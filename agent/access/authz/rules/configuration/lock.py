"""Access rules of LockService."""

from agent.access.authz.rule import ROOT, ROOT_AND_NODES, SEES_CLUSTER, service, users

RULES = service(
    "LockService",
    AcquireLock=ROOT_AND_NODES,
    RenewSession=ROOT_AND_NODES,
    ReleaseLock=ROOT_AND_NODES,
    EndSession=ROOT_AND_NODES,
    BreakLock=ROOT,
    ListLocks=users(SEES_CLUSTER),
)
