"""The child process that carries guest data between two nodes over mutual TLS, for migration and replication.

It keeps that data out of the agent's event loop. It imports little, so that it starts quickly.
"""
