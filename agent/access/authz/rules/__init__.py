"""Access rules, in one module per gRPC service, grouped by area.

`agent.access.authz.policy` collects the `RULES` of every module here. A method without a rule is denied to all callers.
"""
