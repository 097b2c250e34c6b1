"""Access rules for tasks, events, health, metrics, notifications and the cluster's inventory.

The commands are in `kvorum.cli.monitoring`.
"""
