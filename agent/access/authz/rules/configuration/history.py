"""Access rules of HistoryService."""

from agent.access.authz.rule import ROOT, ROOT_AND_NODES, service

RULES = service(
    "HistoryService",
    ListChanges=ROOT_AND_NODES,
    GetVersion=ROOT_AND_NODES,
    BlameEntry=ROOT_AND_NODES,
    RestoreEntry=ROOT_AND_NODES,
    ForgetVersions=ROOT,
)
