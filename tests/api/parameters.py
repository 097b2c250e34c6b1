"""Check that each implemented operation declares every parameter that it has in the Proxmox VE API."""

import json
import re

from gateway.routes import OPERATIONS
from gateway.schema import find

from api.checks import Check, Outcome


def check(schema):
    ours = {(one.method, _shape(one.path)): one for one in OPERATIONS if not one.is_open}
    found = []
    for path, methods in json.loads(schema.read_bytes())["paths"].items():
        for method, theirs in methods.items():
            if operation := ours.get((method, _shape(path))):
                names = [name for name in theirs.get("params") or () if f"{{{name}}}" not in path]
                missing = [name for name in names if not find(operation.parameters, name.replace("[n]", "0"))]
                outcome = Outcome.failed if missing else Outcome.passed
                found.append(Check("parameters", f"{method} {path}", outcome, " ".join(missing)))
    return found


def _shape(path):
    return re.sub(r"\{[^}]*\}", "{}", path)
