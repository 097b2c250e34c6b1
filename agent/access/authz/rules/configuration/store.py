"""Access rules of StoreService."""

from agent.access.authz.rule import ROOT_AND_NODES, service

RULES = service(
    "StoreService",
    # Raw files contain secrets such as guest passwords, and write access is equivalent to root.
    GetEntry=ROOT_AND_NODES,
    ListEntries=ROOT_AND_NODES,
    WriteEntry=ROOT_AND_NODES,
    WriteEntries=ROOT_AND_NODES,
    MoveEntry=ROOT_AND_NODES,
    DeleteEntry=ROOT_AND_NODES,
    WatchEntries=ROOT_AND_NODES,
)
