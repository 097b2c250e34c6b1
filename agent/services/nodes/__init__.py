"""gRPC services for the cluster and its nodes: membership, certificates, options and updates.

The commands are in `kvorum.cli.nodes`.
"""
