"""Proxmox VE's shell commands (`qm`, `pct`, `pvesh` and others), built on the REST operations.

`table` maps each verb to an operation, whose parameters become the verb's options. `engine` parses a command line and
calls the handler in this process, so the commands need the agent but not the gateway daemon.
"""
