"""Access rules for storages, volumes and their trash, backups, replication and imports.

The commands are in `kvorum.cli.storages`.
"""
