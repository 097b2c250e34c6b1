"""Turns changes in the store into a resumable stream of cluster events, filtered by permission.

`watcher` reads the store, `detector` derives events, `hub` buffers them, `filters` checks visibility and `relay`
multiplexes subscribers. The package is read-only and does not contact other nodes. `agent.services.monitoring.event` builds the
API messages.
"""
