"""Access rules for high availability: resources, rules, groups, maintenance and planning.

The commands are in `kvorum.cli.availability`.
"""
