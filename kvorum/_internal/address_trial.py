"""The time that a change of cluster addresses has to work, which the store enforces and the agent waits for."""

# A node that reaches no majority this long after the change returns to the previous addresses. Together with two
# restarts of its store, this must be less than the stall that the `normal` HA profile tolerates.
TRIAL_S = 3.0
