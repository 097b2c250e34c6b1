"""Access rules for the replicated configuration files, with their history, locks and status.

The commands are in `kvorum.cli.configuration`.
"""
