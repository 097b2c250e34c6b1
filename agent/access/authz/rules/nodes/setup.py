"""Access rules of SetupService."""

from agent.access.authz.rule import ROOT, CallerClass, during_setup, only, service

RULES = service(
    "SetupService",
    GetSetupState=during_setup(only(CallerClass.front, CallerClass.root)),
    GetSetupHost=during_setup(ROOT),
)
