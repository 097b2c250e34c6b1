"""Host diagnostics for `kvorum doctor`. They work while the daemons are down.

`facts` reads the host and `checks` evaluates what was read. `features` has one module for each further check,
and `report` runs them all. `config_files` validates the cluster configuration.
"""
