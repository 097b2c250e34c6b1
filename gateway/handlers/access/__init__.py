"""REST handlers for users, groups, roles, permissions, realms, logins, pools and their quotas.

The commands are in `kvorum.cli.access`.
"""
