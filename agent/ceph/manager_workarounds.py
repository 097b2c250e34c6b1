"""Works around two faults of Debian 13's ceph-mgr. Kvorum puts this file on its PYTHONPATH as bcrypt.py.

Every manager module imports bcrypt, although only the dashboard uses it. Debian 13's bcrypt refuses to load in the
manager's subinterpreters, which would leave Ceph without its autoscaler, balancer and crash reports. So the import is
deferred until it is used.

The manager also files a crash report at each start for every module that does not set NOTIFY_TYPES. So that gets a default.
"""

import importlib
import sys
from contextlib import suppress
from pathlib import Path

# The modules' base class is defined after this import, and the built-in class that it extends cannot be changed.
with suppress(ImportError):
    _built_in = vars(importlib.import_module("ceph_module"))
    _built_in["BaseMgrModule"] = type("BaseMgrModule", (_built_in["BaseMgrModule"],), {"NOTIFY_TYPES": []})


def __getattr__(name: str) -> object:
    if name.startswith("__"):
        raise AttributeError(name)
    if getattr(sys.modules.get("bcrypt"), "__file__", "") == __file__:
        sys.path[:] = [one for one in sys.path if Path(one) != Path(__file__).parent]
        del sys.modules["bcrypt"]
    return getattr(importlib.import_module("bcrypt"), name)
