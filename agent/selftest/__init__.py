"""`kvorum selftest`: checks a cluster by running its public operations on small temporary guests.

`plan` decides what to check, `run` does it, `guests` verifies the guests' data, and `resources` removes what was made.
"""
