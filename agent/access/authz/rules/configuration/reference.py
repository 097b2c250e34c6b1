"""Access rules of ReferenceService."""

from agent.access.authz.rule import CHANGES_CLUSTER, service, users

# As for the config check: the answer quotes names from all files.
RULES = service("ReferenceService", ListReferences=users(CHANGES_CLUSTER))
