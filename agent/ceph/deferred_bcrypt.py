"""Defers the import of bcrypt until it is used. Kvorum puts this file on ceph-mgr's PYTHONPATH as bcrypt.py.

Every manager module imports bcrypt, although only the dashboard uses it. Debian 13's bcrypt refuses to load in the
manager's subinterpreters, which would leave Ceph without its autoscaler, balancer and crash reports.
"""

import importlib
import sys
from pathlib import Path


def __getattr__(name: str) -> object:
    if name.startswith("__"):
        raise AttributeError(name)
    if getattr(sys.modules.get("bcrypt"), "__file__", "") == __file__:
        sys.path[:] = [one for one in sys.path if Path(one) != Path(__file__).parent]
        del sys.modules["bcrypt"]
    return getattr(importlib.import_module("bcrypt"), name)
