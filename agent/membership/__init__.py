"""Cluster membership: creating a cluster, admitting, renaming and removing nodes, and tracking the members.

Creating or joining a cluster is rolled back if a step fails. clusterfs manages Raft votes, and `agent.services.nodes.cluster`
is the gRPC adapter.
"""
