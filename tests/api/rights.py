"""Check that each operation requires the privileges of the Proxmox VE API, no more and no fewer.

The manual's table of differences lists the only exceptions. The gateway and the agent's policy are real, and service
responses are fake. Checks that depend on a guest's config are in `tests/unit/agent/access/test_team_requests.py`.
"""

import itertools
import json
import re
import tempfile
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from gateway.operation import Operation
from gateway.routes import OPERATIONS
from kvorum.privileges import PRIVILEGES

from api.checks import Check, Outcome
from support.gateway_agent import FakeAgent, Front, front
from support.gateway_rights import Way, admission, ask, gate, is_let_in, name, prepare, principal, sample

CLIENT = "permissions"
MANUAL = Path(__file__).parents[2] / "docs/reference/privileges.md"
_ROOTS = ("/", "/access", "/mapping", "/nodes", "/pool", "/sdn", "/storage", "/vms")


def _perm(path: str, *privileges: str) -> list[Any]:
    return ["perm", path, list(privileges)]


_SPACE = _perm("/storage/local", "Datastore.AllocateSpace")
_MANAGES = _perm("/storage/local", "Datastore.Allocate")
_SEES = ["or", _SPACE, _perm("/storage/local", "Datastore.Audit")]
_BACKS_UP = ["and", _SPACE, _perm("/vms/100", "VM.Backup")]
_CREATES = ["and", _SPACE, _perm("/vms/100", "VM.Allocate")]
_BRIDGE = _perm("/sdn/zones/localnetwork/vmbr0", "SDN.Use")
# What Proxmox VE checks for the sample requests in its handlers, in addition to the schema.
IN_HANDLERS = {
    "POST /nodes/{node}/qemu": ["and", _CREATES, _BRIDGE, _perm("/vms/100", "VM.PowerMgmt", "VM.Config.Network")],
    "POST /nodes/{node}/lxc": ["and", _CREATES, _perm("/vms/100", "VM.Config.Disk")],
    "POST /nodes/{node}/*/{vmid}/move_*": _SPACE,
    "POST /nodes/{node}/vzdump": _perm("/vms/100", "VM.Backup"),
    "GET /nodes/{node}/vzdump/extractconfig": ["or", _MANAGES, _BACKS_UP],
    "GET /nodes/{node}/storage/{storage}/file-restore/*": ["or", _MANAGES, _BACKS_UP],
    "GET /nodes/{node}/storage/{storage}/import-metadata": ["or", _MANAGES, _SEES],
    "GET /nodes/{node}/storage/{storage}/content/*": ["or", _MANAGES, _SEES],
    "PUT /nodes/{node}/storage/{storage}/content/*": ["or", _MANAGES, _BACKS_UP],
    "DELETE /nodes/{node}/storage/{storage}/*": _MANAGES,
    "POST /nodes/{node}/st*all": _perm("/", "VM.PowerMgmt"),
    "POST /nodes/{node}/migrateall": _perm("/", "VM.Migrate"),
    "GET /nodes/{node}/tasks/{upid}/*": _perm("/nodes/{node}", "Sys.Audit"),
    "DELETE /nodes/{node}/tasks/{upid}": _perm("/nodes/{node}", "Sys.Modify"),
    # The sample's vnet is in no zone, so its path is that of the whole SDN.
    "[PD]* /cluster/sdn/vnets/{vnet}/firewall/*": _perm("/sdn", "SDN.Allocate"),
    "[PD]* */replication*": _perm("/vms/100", "VM.Replicate"),
    "GET */replication/{id}/log": ["or", _perm("/vms/100", "VM.Audit"), _perm("/nodes/{node}", "Sys.Audit")],
}


async def check(schema: Path | None) -> list[Check]:
    """Compare every route with the schema. Without one, check each against the privileges that its errors name."""
    paths = json.loads(schema.read_text())["paths"] if schema else {}
    reference = {f"{method} {path}": one for path, methods in paths.items() for method, one in methods.items()}
    agent, listed, found = FakeAgent(), listed_differences(), []
    prepare(agent)
    with tempfile.TemporaryDirectory() as directory:
        async with front(agent, Path(directory)) as client:
            # An operation that never calls the agent reveals no cluster data.
            for one in (one for one in OPERATIONS if not (one.is_public or one.is_local)):
                if (theirs := reference.get(name(one).replace("...}", "}"))) is None:
                    problem = await _inconsistency(client, agent, one)
                else:
                    problem = await _difference(client, agent, one, theirs)
                    if patterns := [pattern for pattern in listed if fnmatchcase(name(one), pattern)]:
                        listed |= dict.fromkeys(patterns if problem else (), True)
                        problem = ""
                found.append(Check(CLIENT, name(one), Outcome.failed if problem else Outcome.passed, problem))
    stale = [pattern for pattern, differs in listed.items() if schema and not differs]
    return found + [Check(CLIENT, pattern, Outcome.failed, f"listed in {MANUAL.name} in error") for pattern in stale]


def listed_differences() -> dict[str, bool]:
    """Return the operations in the first column of the manual's table, each with False. `*` matches any text."""
    section = MANUAL.read_text().partition("## Differences from Proxmox VE")[2].partition("\n## ")[0]
    cells = " ".join(re.findall(r"(?m)^\|([^|]*)\|", section))
    return dict.fromkeys(re.findall(r"`((?:GET|POST|PUT|DELETE) [/*][^`]*)`", cells), False)


async def _inconsistency(client: Front, agent: FakeAgent, one: Operation) -> str:
    granted = await admission(client, agent, one)
    for privileges in granted.named:
        if await is_let_in(client, agent, one, {"/": PRIVILEGES - privileges}, is_propagated=True):
            return f"allows a caller without {sorted(privileges)}"
    return granted.complaint if granted.named else ""


async def _difference(client: Front, agent: FakeAgent, one: Operation, theirs: dict[str, Any]) -> str:
    """Describe how the operation's permissions differ from Proxmox VE's, or return an empty string."""
    path, parameters = sample(one)
    values = {**_in_path(one.path, path), **parameters}
    permissions = theirs.get("permissions") or {}
    if not permissions:
        is_allowed = await is_let_in(client, agent, one, {"/": PRIVILEGES}, is_propagated=True)
        return "allows others than root@pam" if is_allowed else ""
    checks = [check for pattern, check in IN_HANDLERS.items() if fnmatchcase(name(one), pattern)]
    # `user: all` takes precedence over a check.
    ways = _ways(["and", *checks, *([] if "user" in permissions else [permissions["check"]])], values)
    for way in ways:
        agent.gate = gate(principal(way))
        if (answer := await ask(client, one))[0] in (400, 401, 403):
            return f"refuses a caller with {_text(way)}: {answer[1]}"
    # Remove one privilege from each way, and keep all others on all paths.
    choices = [[(path, privilege) for path, held in way.items() for privilege in held] for way in ways]
    for removed in dict.fromkeys(map(frozenset, itertools.product(*choices))):
        exact = {path: PRIVILEGES - {privilege for at, privilege in removed if at == path} for path, _ in removed}
        agent.gate = gate(principal(exact, inherited=dict.fromkeys(_ROOTS, PRIVILEGES)))
        if (await ask(client, one))[0] != 403:
            return f"allows a caller without {_text({path: PRIVILEGES - held for path, held in exact.items()})}"
    return ""


def _ways(check: list[Any], values: dict[str, str]) -> list[Way]:
    """Return the sets of privileges that each satisfy a check of the schema. The caller is never the named user."""
    match check:
        case ["or", *parts]:
            return [way for part in parts for way in _ways(part, values)]
        case ["and", *parts]:
            return [_merged(chosen) for chosen in itertools.product(*(_ways(part, values) for part in parts))]
        case ["perm", template, privileges, *flags]:
            if "require_param" in flags and flags[flags.index("require_param") + 1] not in values:
                return []
            path = re.sub(r"\{(\w+)\}", lambda found: values.get(found[1], ""), template).rstrip("/") or "/"
            groups = [[one] for one in privileges] if "any" in flags else [privileges]
            return [{path: frozenset(group)} for group in groups]
        case ["userid-group", privileges, *_]:
            return [{"/access/groups": frozenset({one})} for one in privileges]
        case ["userid-param", "self"]:
            return []
        case ["userid-param", privilege]:
            return [{"/access/realm/pve": frozenset({privilege})}]
        case ["perm-modify", _]:
            return [{values["path"]: frozenset({"Permissions.Modify"})}]
    raise AssertionError(f"unknown check {check}")


def _merged(ways: tuple[Way, ...]) -> Way:
    return {path: frozenset().union(*(way.get(path, ()) for way in ways)) for way in ways for path in way}


def _text(way: Way) -> str:
    return " and ".join(f"{', '.join(sorted(held))} on {path}" for path, held in way.items()) or "no privilege"


def _in_path(pattern: str, path: str) -> dict[str, str]:
    pairs = zip(pattern.split("/"), path.split("/"), strict=False)
    return {part[1:-1].removesuffix("..."): value for part, value in pairs if part.startswith("{")}
