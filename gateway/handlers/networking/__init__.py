"""REST handlers for node interfaces, the cluster-wide guest networks and the firewall.

The commands are in `kvorum.cli.networking`.
"""
