"""Cluster health: the current problems, their acknowledgements and their notifications.

Each node checks its own guests, storages and host. One node, the coordinator, also checks everything that the store
describes, and sends the notifications. The results travel as node status, so they need no quorum and no store writes.
"""
