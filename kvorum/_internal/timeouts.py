"""Timeouts that several daemons share."""

# For a write to the store. It can wait for two syncs, and the `patient` HA profile tolerates syncs of 6 s. Without
# quorum, a write fails at once.
WRITE_TIMEOUT_S = 30.0
