"""Prints what the importable Kvorum answers: the JSON types of REST and CLI results, and exit codes.

The real gateway and CLI run against the fake agent of the source tree that the argument names. Each line is
`SUBJECT: VALUE`, and a subject has several lines if it has several types.
"""

import asyncio
import json
import os
import re
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import click
from click.testing import CliRunner
from google.protobuf.json_format import ParseDict

from gateway.main import OPERATIONS
from kvorum import errors
from kvorum.cli.main import main, root
from kvorum.cli.session import Session
from kvorum.client.endpoint import Endpoint

from support.gateway_agent import BY_TOKEN, TOKEN, UPID, FakeAgent, front
from support.gateway_rights import prepare, sample
from support.protos import METHODS, RESPONSES, populated

# Whether a number has a fraction depends on the sample. The declared schemas tell integers apart.
KINDS = {dict: "object", list: "array", str: "string", int: "number", float: "number", bool: "boolean"}
# These act on this machine instead of calling the agent, or never end.
NOT_RUN = ("lab", "context", "store verify", "import pve", "watch", "event watch", "store watch")
# Values of required parameters, by name. Others get a choice, 100 or "x".
ARGUMENTS = {
    "archive": "local:backup/vzdump-qemu-100-x.vma", "dest": "192.0.2.2", "disk": "scsi0", "job": "100-0", "node": "n1",
    "paths": "manifest.yaml", "sid": "vm:100", "size": "1G", "source": "192.0.2.1", "storage": "local",
    "target_node": "n2", "upid": UPID, "user": "alice@pve", "volid": "local:iso/x.iso",
}  # fmt: skip
# For the commands to which those values do not apply.
COMMAND_ARGUMENTS = {
    "api get": "/nodes",
    "backup create": "100",
    "firewall show": "cluster",
    "ha set": "vm:100 --state started",
    "ha simulate": "--any 1",
    "node show": "n1",
    "selftest": "--last",
    "volume upload": "local manifest.yaml --content snippets",
}
# Proxmox VE's commands print either a REST result or the JSON of Kvorum's own command.
ALIASES = (
    "pvesh get /nodes", "pvesh get /cluster/nextid", "pvesh get /cluster/nextid --output-format json", "qm list -o json",
    "qm status 100 -o json", "pct list -o json", "pveum user list -o json", "ha-manager status -o json",
)  # fmt: skip
# The shared samples lack these map entries, whose JSON form only the gateway decides.
JOB = {
    "all": "1",
    "prune-backups": "keep-last=1",
    "fleecing": "enabled=1,storage=local",
    "performance": "max-workers=2",
}
MANUAL = {"method": "manual", "method6": "manual"}
INTERFACES = {
    "vmbr9": {"type": "bridge", "cidr": "192.0.2.2/24", "cidr6": "2001:db8::2/64", "mtu": "9000", "autostart": "1"},
    "vlan7": {"type": "vlan", "vlan-id": "7", "vlan-raw-device": "vmbr9"},
    "port": {"type": "OVSIntPort", "ovs_tag": "7"},
}
ANSWERS = {
    "GetNodeOptions": {"settings": {"acme": "domains=a.example", "description": "x", "startall-onboot-delay": "5"}},
    "ListMigrationTargets": {"obstacles": {"n2": "x", "n3": "x", "n4": ""}, "local_volumes": [{"key": "scsi0"}]},
    "ListBackupJobs": {"jobs": [{"id": "nightly", "options": JOB, "vmids": [100]}]},
    "RunBackupJob": {"tasks": [UPID]},
    "GetNetwork": {"interfaces": [{"name": name, "settings": MANUAL | one} for name, one in INTERFACES.items()]},
}
FAILED_CHECKS = {
    "kvorum config check": ("ListConfigProblems", {"problems": [{"path": "storage.cfg"}]}),
    "kvorum doctor n1": ("ListNodeChecks", {"checks": [{"status": "failure"}]}),
    "kvorum health --check": ("GetHealth", {"status": "error"}),
    "kvorum selftest --last": ("GetSelftestReport", {"report": {"result": "failed"}}),
}
# Text fields of generated responses that need a format.
FIELDS = {"task": UPID, "upid": UPID, "json": "{}"}


def types(name, value):
    yield f"{name}: {KINDS.get(type(value), 'null')}"
    if isinstance(value, dict):
        for key, item in value.items():
            yield from types(f"{name}.{key}", item)
    elif isinstance(value, list):
        for item in value:
            yield from types(f"{name}[]", item)


def script(agent, method, answer):
    """Set the agent's response to a method. Return False if this release lacks the method."""
    kind = next((kind for key, kind in RESPONSES.items() if key.endswith(f"/{method}")), None)
    if kind:
        agent.replies[method] = ParseDict(answer, kind())
    return bool(kind)


def fake_agent():
    """Return an agent that gives every call a response with content."""
    agent = FakeAgent()
    prepare(agent)
    for key, method in METHODS.items():
        response = populated(RESPONSES[key])
        for field, value in response.ListFields():
            if field.name in FIELDS and value == "x":
                setattr(response, field.name, FIELDS[field.name])
        agent.replies.setdefault(method.name, [response] if method.server_streaming else response)
    for method, answer in ANSWERS.items():
        script(agent, method, answer)
    agent.replies["StreamTaskLog"] = []
    page = agent.replies["ListAuditRecords"]
    agent.replies["ListAuditRecords"] = lambda request: None if request.after else page
    return agent


async def rest_results(gateway):
    lines = []
    for one in OPERATIONS:
        # 0.1.0 has `gives_file` for `returns_file`.
        if not any(getattr(one, name, False) for name in ("talk", "takes_file", "returns_file", "gives_file")):
            path, parameters = sample(one)
            if "/notifications/" in path:
                path = one.path.replace("{name}", "post")
            given = {"params" if one.method in ("GET", "DELETE") else "data": parameters}
            status, _, body = await gateway.ask(one.method, path, headers=BY_TOKEN, **given)
            if status == 200:
                lines += types(f"{one.method} {one.path} answers data", body["data"])
    return lines


def run(*words):
    """Run the program's entry point in this process. Return its exit code and standard output."""
    code = 0
    with (
        CliRunner().isolation() as streams,
        patch.object(sys, "argv", [*words]),
        patch.object(os, "_exit", sys.exit),
        patch.object(time, "sleep", side_effect=RuntimeError("the fake agent never changes")),
    ):
        try:
            main()
        except SystemExit as error:
            code = error.code
        except Exception as error:  # from polling or a placeholder value; the missing result is what gets compared
            code = repr(error)
        sys.stdout.flush()
        return code, streams[0].getvalue()


def commands(words, command):
    """Yield the name and the required arguments of each command that has `-o`."""
    name = " ".join(words)
    if name in NOT_RUN:
        return
    if any("-o" in parameter.opts for parameter in command.params):
        arguments = [
            word for one in command.params if one.required or "--yes" in one.opts for word in example(name, one)
        ]
        yield name, COMMAND_ARGUMENTS[name].split() if name in COMMAND_ARGUMENTS else arguments
    if isinstance(command, click.Group):
        context = click.Context(command)
        for child in command.list_commands(context):
            yield from commands([*words, child], command.get_command(context, child))


def example(command, parameter):
    flags = parameter.opts[:1] if isinstance(parameter, click.Option) else []
    if getattr(parameter, "is_flag", False):
        return flags
    if isinstance(parameter.type, click.Choice):
        return [*flags, parameter.type.choices[0]]
    number = "101" if command.startswith("ct ") else "100"
    return [*flags, ARGUMENTS.get(parameter.name, number if "integer" in parameter.type.name else "x")]


def cli_results():
    own = {f"kvorum {name}": ["-o", "json", *arguments] for name, arguments in commands([], root)}
    for name, arguments in (own | dict.fromkeys(ALIASES, ())).items():
        code, output = run(*name.split(), *arguments)
        with suppress(json.JSONDecodeError):
            yield from types(f"{name} prints json", json.loads(output))
            yield f"{name} exits: {code}"


def exit_codes(agent):
    for line in (
        "kvorum vm list --no-such-option", "kvorum diff --exit-code -f manifest.yaml", "qm status 100", "qm status 999",
        "qm no-such-verb", "qm start 100 --no-such-option 1", "pvesh get /no-such-path",
    ):  # fmt: skip
        yield f"{line} exits: {run(*line.split())[0]}"
    for line, (method, answer) in FAILED_CHECKS.items():
        if script(agent, method, answer):
            yield f"{line} exits after a failed check: {run(*line.split())[0]}"
    with patch.object(Session, "endpoint", side_effect=KeyboardInterrupt):
        yield f"kvorum after Ctrl-C exits: {run('kvorum', 'vm', 'list')[0]}"
    for name, kind in vars(errors).items():
        if isinstance(kind, type) and issubclass(kind, errors.KvorumError):
            agent.replies["StartGuest"] = kind("it failed", remedy="try again")
            yield f"kvorum after {name} exits: {run('kvorum', 'vm', 'start', '100')[0]}"
            yield f"qm after {name} exits: {run('qm', 'start', '100')[0]}"


def refuse_side_effects(event, _arguments):
    """Keep a new command that belongs in `NOT_RUN` from starting programs or using sockets."""
    if event in ("subprocess.Popen", "os.exec", "socket.connect", "socket.bind"):
        raise RuntimeError(f"a command used {event}; add it to NOT_RUN")


async def lines(directory):
    agent = fake_agent()
    (directory / "manifest.yaml").write_text("kind: group\nname: new\n")
    target = f"unix:{directory}/front.sock"
    endpoint = Endpoint(name="", target=target, metadata=(("authorization", f"PVEAPIToken={TOKEN}"),))
    async with front(agent, directory) as gateway:
        found = await rest_results(gateway)
        sys.addaudithook(refuse_side_effects)
        with patch.object(Session, "endpoint", return_value=endpoint):
            return found + await asyncio.to_thread(lambda: [*cli_results(), *exit_codes(agent)])


def documented_exit_codes(source):
    table = re.search(r"^\| exit code .*?\n\n", (source / "docs/operating/cli.md").read_text(), re.I | re.M | re.S)
    return [f"the manual has exit code {code}: yes" for code in re.findall(r"^\| (\d+) \|", table[0], re.M)]


if __name__ == "__main__":
    documented = documented_exit_codes(Path(sys.argv[1]))
    with tempfile.TemporaryDirectory() as temporary:
        os.chdir(temporary)
        os.environ["XDG_CONFIG_HOME"] = temporary
        print(*sorted({*documented, *asyncio.run(lines(Path(temporary)))}), sep="\n")
