"""Proxmox VE's commands: the table of verbs, the requests that they send and what they print."""

import asyncio
import json
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from gateway.shell import engine, formats, guest_steps, layouts, native, this_node
from gateway.shell.api import Api, operations
from gateway.shell.parser import REST
from gateway.shell.table import PROGRAMS
from gateway.shell.verb import Missing, Native, Verb
from kvorum.cli.main import root
from kvorum.cli.session import Session
from kvorum.cli.setup import aliases
from kvorum.client.endpoint import Endpoint
from kvorum.errors import NotFound, Refused
from kvorum.v1 import (
    backup_pb2,
    cluster_pb2,
    config_pb2,
    firewall_pb2,
    guest_agent_pb2,
    guest_pb2,
    ha_pb2,
    imports_pb2,
    options_pb2,
    task_pb2,
    vm_pb2,
)

from support.gateway_agent import TOKEN, UPID, FakeAgent, known_guest

ROOT = Path(__file__).parents[3]
VERBS = {f"{program} {name}".strip(): verb for program, one in PROGRAMS.items() for name, verb in one.verbs.items()}


def invoke(line, *, stdin=""):
    words = ["--connect", "unix:/nonexistent", "api", "pve", "--", *shlex.split(line)]
    return CliRunner().invoke(root, words, input=stdin, catch_exceptions=False)


@pytest.fixture
def delegated(monkeypatch):
    """The `kvorum` commands that were run."""
    lines = []
    monkeypatch.setattr(engine, "run_native", lambda arguments: lines.append(" ".join(arguments)))
    monkeypatch.setattr(this_node, "require_here", lambda *_: None)
    return lines


@pytest.fixture
async def agent(tmp_path, monkeypatch):
    fake = FakeAgent()
    endpoint = Endpoint(name="", target=f"unix:{tmp_path / 's'}", metadata=(("authorization", f"PVEAPIToken={TOKEN}"),))
    monkeypatch.setattr(Session, "endpoint", lambda _: endpoint)
    fake.replies["ListNodes"] = cluster_pb2.ListNodesResponse(nodes=[cluster_pb2.Node(name="nodes/n1", local=True)])
    async with fake.serving(tmp_path / "s"):
        fake.run = lambda line, **more: asyncio.to_thread(invoke, line, **more)
        yield fake


@pytest.mark.parametrize(
    ("status", "line"),
    [
        ({"datacenter_enabled": True, "active": True}, "enabled/running"),
        ({"datacenter_enabled": True, "active": True, "failed": True}, "enabled/stopped"),
        ({"datacenter_enabled": True}, "enabled/stopped"),
        ({}, "disabled/running"),
    ],
)
async def test_the_firewall_runs_only_if_its_rules_are_loaded(agent, status, line):
    agent.replies["GetFirewallStatus"] = firewall_pb2.GetFirewallStatusResponse(**status, problems=["why"])
    assert (await agent.run("pve-firewall status")).stdout == f"Status: {line}\n"


@pytest.mark.parametrize(
    ("path", "is_warning", "state"),
    [
        ("firewall/cluster.fw", False, "degraded"),
        ("nodes/n1/host.fw", False, "degraded"),
        ("firewall/cluster.fw", True, "running"),
        ("firewall/100.fw", False, "running"),
    ],
)
async def test_the_firewall_status_reports_invalid_lines(agent, path, is_warning, state):
    def check(request):
        problem = config_pb2.ConfigFileProblem(path=path, line=2, cause="typo", warning=is_warning)
        return (
            config_pb2.ListConfigProblemsResponse(problems=[problem]) if request.path in path else NotFound("no file")
        )

    known = [f"{path}:2: typo"] if "host" in path else []
    agent.replies["GetFirewallStatus"] = firewall_pb2.GetFirewallStatusResponse(
        datacenter_enabled=True, active=True, problems=known
    )
    agent.replies["ListConfigProblems"] = check
    found = await agent.run("pve-firewall status")
    assert (found.stdout, found.stderr) == (f"Status: enabled/{state}\n", f"warning: {path}:2: typo\n")


@pytest.mark.parametrize("line", ["qm unlock 999", "pct exec 999 true", "pct fstrim 999"])
async def test_delegated_verbs_exit_with_2_for_an_unknown_guest(agent, line):
    agent.replies["GetGuest"] = NotFound("no guest 999")
    assert (await agent.run(line)).exit_code == 2


def test_every_program_has_a_link():
    assert {*PROGRAMS, "pvesh"} == aliases.PROGRAMS


def test_every_verb_maps_onto_an_operation_and_names_its_parameters():
    for name, verb in VERBS.items():
        if isinstance(verb, Verb):
            operation, syntax = operations()[verb.route], engine.syntax_of(verb)
            assert {one.removesuffix(REST) for one in syntax.arguments} <= syntax.parameters.keys(), name
            assert verb.fixed.keys() <= operation.parameters.keys(), name
            assert verb.run or (verb.inherits and not verb.options), name
    for program in PROGRAMS.values():
        assert set(program.aliases.values()) <= program.verbs.keys()


def test_every_route_that_a_step_names_exists():
    sources = "".join(path.read_text() for path in (ROOT / "gateway/shell").glob("*steps.py"))
    routes = re.findall(r'call\(\s*f?"([A-Z]+ [^"]+)"', sources.replace("{VM}", "/nodes/{node}/qemu/{vmid}"))
    routes = {route.replace("{guest_path}", "/nodes/{node}/lxc/{vmid}") for route in routes if "(" not in route}
    assert len(routes) > 10 and routes <= operations().keys()


@pytest.mark.parametrize("name", [name for name, verb in VERBS.items() if isinstance(verb, Native)])
def test_every_native_verb_gives_its_command_valid_arguments(name, monkeypatch):
    verb, parsed = VERBS[name], []

    def parse_only(arguments):
        with native.find_command(arguments).make_context(name, arguments[2:]) as context:
            parsed.append(context.params)

    monkeypatch.setattr(engine, "run_native", parse_only)
    monkeypatch.setattr(this_node, "require_here", lambda *_: None)
    samples = {"file": __file__, "iface": "serial1", "keep-env": "0", "full": "1", "ignore-mountpoints": "1"}
    arguments = verb.arguments.replace(REST, "").split()
    options = [f"--{key}={samples.get(key, '100')}" for key in verb.parameters if key not in arguments]
    assert invoke(shlex.join([*name.split(), *options, *(samples.get(key, "100") for key in arguments)])).exit_code == 0
    assert len(parsed) == 1


def test_the_manual_explains_every_missing_verb():
    manual = (ROOT / "docs/operating/proxmox-commands.md").read_text().partition("## Missing verbs")[2]
    for name, verb in VERBS.items():
        program, _, words = name.partition(" ")
        if isinstance(verb, Missing):
            assert re.search(rf"(?m)^\| `{program}[^|]*[` ]{words}`", manual), name


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("pct exec 101 ip a s dev eth0", "ct exec -- 101 ip a s dev eth0"),
        ("pct exec 101 -- curl -o x --help", "ct exec -- 101 curl -o x --help"),
        ("qm wait 100 -timeout 5", "vm pve-wait --timeout=5 -- 100"),
        ("ha-manager migrate vm:100 n2", "ha migrate -- vm:100 n2"),
        ("pvecm create home --link0 address=10.0.0.1", "cluster init --address=10.0.0.1 -- home"),
        (
            "pvecm add n1 - --link1 10.1.0.2 --link2 address=10.2.0.2",
            "cluster join --link=1=10.1.0.2 --link=2=10.2.0.2 -- n1 -",
        ),
        # Lines that only Kvorum 0.2 accepts.
        ("qm start --no-wait 100 -o json", "vm start 100 --no-wait --output json"),
        ("qm resize 100 scsi0 +1048576 --no-wait", "vm resize-disk 100 scsi0 +1024K --no-wait"),
        ("qm set 100 --mem 32 --dry-run", "vm set 100 memory=32 --pve --dry-run"),
        ("qm stop 100 -o json", "vm stop 100 --output json"),
        ("qm destroy --purge 100", "vm delete 100 --yes --purge"),
        ("qm set 100 memory=512", "vm set 100 memory=512 --pve"),
        ("qm create 100 --memory 512 --node n2", "vm create --id 100 --node n2 memory=512"),
        ("pveum user list --output json", "user list --output json"),
        ("pveum user add a@pve --first-name A", "user create a@pve --first-name A"),
        ("pvesh get /cluster/resources type=vm", "api get /cluster/resources type=vm"),
        ("ha-manager add vm:100 --max-restart 2 --priority 3", "ha add vm:100 --max-restart 2 --priority 3"),
        ("pvecm add n1 secret --witness", "cluster join n1 secret --witness"),
    ],
)
def test_lines_that_run_a_kvorum_command(line, command, delegated):
    assert (invoke(line).exit_code, delegated) == (0, [command])


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("qm", 255, "incomplete command"),
        ("qm frobnicate", 255, "unknown command 'qm frobnicate'"),
        ("qm showcmd 100", 255, "'qm showcmd' is not available: libvirt"),
        ("qm start", 255, "400 not enough arguments\nqm start <vmid> [OPTIONS]"),
        ("qm set 100 --colour red", 255, "colour: unknown option"),
        ("qm set 100 --no-wait --colour red", 255, "colour: unknown option"),
        ("qm importdisk 100 a.img local --no-wait", 255, "has to wait"),
        ("vzdump 100 --stdout --no-wait", 255, "--stdout excludes"),
        ("pct restore 123 local:backup/a.tar --dry-run", 255, "dry-run: unknown option"),
        ("qm set 100 --cores many", 255, "400 Parameter verification failed.\ncores: type check"),
        # An empty shell variable must not become the value 1.
        ("qm set 100 --memory", 255, "memory: this option requires a value"),
        ("qm set 100 --name --cores 2", 255, "name: the value seems to be missing"),
        ("qm set 100 --sshkeys /nonexistent", 255, "/nonexistent: No such file"),
        ("qm unlink 100", 255, "idlist: property is missing"),
        ("pveum acl modify / --users a@pve --roles PVEAdmin --delete 1", 255, "delete: unknown option"),
        ("pveum passwd a@pve", 255, "standard input has no password"),
        ("pct exec 101 --keep-env 1 -- env", 255, "env NAME=VALUE"),
        ("pveam remove local:100/vm-100-disk-0.raw", 255, "not a container template"),
        ("pvecm create home --link0 10.0.0.1,priority=15", 255, "kvorum cluster link set 0 --priority 15"),
        ("pvesh get /nodes/n1/qemu/100/config --vmid 101", 255, "vmid: "),
        ("pvesh get /nothing", 1, "No 'get' handler defined for '/nothing'"),
        ("pvesh get /version --output-format xml", 255, "enumeration"),
    ],
)
def test_errors_go_to_standard_error_with_the_exit_code_of_proxmox_ve(line, code, message, delegated):
    found = invoke(line)
    assert (found.exit_code, found.stdout, delegated) == (code, "", [])
    assert message in found.stderr


@pytest.mark.parametrize(
    "line",
    ["qm --help", "qm help disk import", "qm disk import --help", "pveum user -h", "vzdump help", "pvesh usage /pools"],
)
def test_help_needs_no_agent(line):
    found = invoke(line)
    assert found.exit_code == 0 and found.stdout.startswith(f"USAGE: {line.split()[0]} ")


def test_pvesh_and_pveversion_print_what_scripts_parse():
    assert re.match(r"pve-manager/9\.2\.0/kvorum-\S+ \(running kernel: ", invoke("pveversion").stdout)
    assert json.loads(invoke("pvesh get --output-format json /version").stdout)["release"] == "9.2"
    assert '\n   "release" : "9.2",\n' in invoke("pvesh get version --output json-pretty").stdout
    assert invoke("pvesh get /version --output-format=yaml").stdout.startswith("---\nrelease: '9.2'\n")
    assert "release 9.2\n" in invoke("pvesh get /version --noborder --noheader").stdout
    assert "\nDr-c-        users\n---c-        vncticket\n" in invoke("pvesh ls /access").stdout


def test_tables_have_the_borders_columns_and_units_of_proxmox_ve():
    rows = [{"node": "n2", "status": "a\nb", "maxmem": 2**31}, {"node": "n1", "status": "online", "uptime": 3661}]
    assert formats.format_result(rows, {}, path="/nodes") == [
        "┌──────┬────────┬──────────┬──────────┐",
        "│ node │ status │   maxmem │   uptime │",
        "╞══════╪════════╪══════════╪══════════╡",
        "│ n1   │ online │          │ 1h 1m 1s │",
        "├──────┼────────┼──────────┼──────────┤",
        "│ n2   │ a      │ 2.00 GiB │          │",
        "│      │ b      │          │          │",
        "└──────┴────────┴──────────┴──────────┘",
    ]


def test_storage_status_has_the_state_in_column_3_and_free_kib_in_column_6():
    rows = [
        {"storage": "off", "type": "nfs", "enabled": 0, "active": 0},
        {"storage": "local", "type": "dir", "enabled": 1, "active": 1, "total": 4096, "used": 1024, "avail": 2048},
    ]
    assert [line.split() for line in layouts.storage_status(rows)][1:] == [
        ["local", "dir", "active", "4", "1", "2", "25.00%"],
        ["off", "nfs", "disabled", "0", "0", "0", "N/A"],
    ]


def test_the_operations_load_without_the_http_server():
    """Importing aiohttp would add a third to each command's run time."""
    code = "import sys, gateway.shell.engine, gateway.shell.api; sys.exit('aiohttp' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)


async def test_a_guest_is_found_on_its_node_and_a_failed_task_exits_255(agent):
    agent.replies["GetGuest"] = guest_pb2.GetGuestResponse(guest=guest_pb2.Guest(vmid=100, node="nodes/n2"))
    agent.replies["StartGuest"] = guest_pb2.StartGuestResponse(task=UPID)
    failed = task_pb2.Task(upid=UPID, state=task_pb2.TASK_STATE_FAILED, error="no memory", end_time={"seconds": 1})
    agent.replies["StreamTaskLog"] = [
        *(task_pb2.StreamTaskLogResponse(line=1, text=line) for line in ("go", "WARNING: w", "TASK ERROR: no memory")),
        task_pb2.StreamTaskLogResponse(task=failed),
    ]
    found = await agent.run("qm start 100")
    assert agent.requests("StartGuest")[0].name == "nodes/n2/vms/100"
    assert (found.exit_code, found.stdout) == (255, "go\n") and re.match(
        "warning: .* on node n2.*\nWARNING: w\n.*no memory", found.stderr
    )
    agent.replies["GetGuest"] = NotFound("guest 100 does not exist")
    found = await agent.run("qm status 100")
    assert (found.exit_code, found.stderr) == (2, "Configuration file 'nodes/n1/qemu-server/100.conf' does not exist\n")


@pytest.mark.parametrize("option", ["--wait", "--no-wait"])
@pytest.mark.parametrize(
    ("line", "method", "response"),
    [
        ("qm set 100 --mem 32", "UpdateGuest", guest_pb2.UpdateGuestResponse),
        ("vzdump 100 --compr zstd", "CreateBackup", backup_pb2.CreateBackupResponse),
        ("qmrestore local:backup/vzdump-qemu-100.vma 123", "RestoreBackup", backup_pb2.RestoreBackupResponse),
        ("pct restore 123 local:backup/vzdump-lxc-101.tar", "RestoreBackup", backup_pb2.RestoreBackupResponse),
    ],
)
async def test_a_wait_option_changes_only_the_waiting(agent, line, method, response, option):
    done = task_pb2.Task(upid=UPID, state=task_pb2.TASK_STATE_OK, end_time={"seconds": 1})
    agent.replies[method] = response(task=UPID)
    agent.replies["StreamTaskLog"] = [task_pb2.StreamTaskLogResponse(line=1, text="go", task=done)]
    plain = await agent.run(line)
    found = await agent.run(f"{line} {option}")
    assert (found.exit_code, found.stdout) == (0, plain.stdout if option == "--wait" else f"{UPID}\n")
    assert len(agent.requests("StreamTaskLog")) == 1 + (option == "--wait")
    first, second = agent.requests(method)
    assert first == second


async def test_qm_monitor_continues_after_errors_and_never_sends_quit(agent):
    def answer(request):
        if request.command == "info balloon":
            return Refused("VM 100 not running", remedy="start it", details={"state": "stopped"})
        if request.command == "eject":
            return Refused("not available", remedy="do it otherwise")
        return vm_pb2.RunMonitorCommandResponse(output="VM status: running\r\n")

    agent.replies["RunMonitorCommand"] = answer
    found = await agent.run("qm monitor 100", stdin="info balloon\r\n\neject\ninfo status\n quit \nstop\n")
    assert (found.exit_code, found.stdout.splitlines()[1:]) == (
        0,
        ["ERROR: VM 100 not running", "ERROR: not available; do it otherwise", "VM status: running"],
    )
    assert len(agent.requests("RunMonitorCommand")) == 3
    found = await agent.run("pvesh create /nodes/n1/qemu/100/monitor --command 'info balloon'")
    assert (found.exit_code, found.stdout.strip()) == (0, "ERROR: VM 100 not running")
    assert (await agent.run("pvesh create /nodes/n1/qemu/100/monitor --command eject")).exit_code == 255


async def test_passwords_and_key_files_reach_the_agent_but_not_the_output(agent, tmp_path):
    (tmp_path / "keys").write_text("ssh-ed25519 AAAA+/= me\n")
    found = await agent.run(f"qm set 100 --sshkey {tmp_path / 'keys'} --cipassword -onboot", stdin="s3cret\ns3cret\n")
    config = agent.requests("UpdateGuest")[0].config
    assert dict(config) == {"sshkeys": "ssh-ed25519%20AAAA%2B%2F%3D%20me%0A", "cipassword": "s3cret", "onboot": "1"}
    assert found.stdout.startswith("update VM 100: -cipassword <hidden> -onboot 1 ") and "s3cret" not in found.output


@pytest.mark.parametrize(("size", "size_bytes"), [("+2", 2**31), ("+512M", 2**29), ("1073741824", 2**30)])
async def test_a_size_without_a_unit_is_bytes_unless_it_can_only_mean_gib(agent, size, size_bytes):
    await agent.run(f"qm resize 100 scsi0 {size}")
    assert agent.requests("ResizeDisk")[0].size_bytes == size_bytes


async def test_pveam_lists_the_template_in_column_2_and_downloads_it(agent):
    name = "debian-13-standard_13.1-2_amd64.tar.zst"
    agent.replies["ListImages"] = imports_pb2.ListImagesResponse(
        images=[imports_pb2.Image(name=name, content="vztmpl")]
    )
    assert (await agent.run("pveam available -section system")).stdout.split() == ["system", name, "amd64"]
    assert (await agent.run("pveam available -section mail")).stdout == ""
    assert (await agent.run("pveam update")).stdout == "update successful\n"
    await agent.run(f"pveam download local {name}")
    assert [(one.node, one.storage, one.image) for one in agent.requests("FetchImage")] == [("nodes/n1", "local", name)]


async def test_guest_exec_waits_for_the_program_and_prints_its_status(agent):
    states = [guest_agent_pb2.GetGuestExecutionResponse(exited=True, exit_code=3, output=b"hi"), None]
    agent.replies["ExecuteInGuest"] = guest_agent_pb2.ExecuteInGuestResponse(pid=7)
    agent.replies["GetGuestExecution"] = lambda _: states.pop()
    found = await agent.run("qm guest exec 100 --pass-stdin 1 -- sh -c cat", stdin="hi")
    assert json.loads(found.stdout) == {"exited": 1, "exitcode": 3, "out-data": "hi"}
    assert [(list(one.command), one.input) for one in agent.requests("ExecuteInGuest")] == [
        (["sh", "-c", "cat"], b"hi")
    ]


async def test_pvesh_prints_json_into_a_pipe_unless_an_output_option_is_given(agent, monkeypatch):
    assert json.loads((await agent.run("pvesh get /version")).stdout)["release"] == "9.2"
    assert json.loads((await agent.run("pvesh get /pools")).stdout) == []
    assert {"subdir": "users"} in json.loads((await agent.run("pvesh get /access")).stdout)
    for options in ("--output-format text", "--noborder", "--noheader", "--human-readable 0"):
        assert re.search(r"release\W+9\.2\W*\n", (await agent.run(f"pvesh get /version {options}")).stdout)
        assert '"release"' not in (await agent.run(f"pvesh get /version {options}")).stdout
    monkeypatch.setattr(engine, "is_terminal", lambda: True)
    assert re.search(r"[│|] release +[│|] 9\.2 ", (await agent.run("pvesh get /version")).stdout)


async def test_pvesh_prints_only_the_bare_task_id_into_a_pipe(agent):
    done = task_pb2.Task(upid=UPID, state=task_pb2.TASK_STATE_OK, end_time={"seconds": 1})
    agent.replies["StartGuest"] = guest_pb2.StartGuestResponse(task=UPID)
    agent.replies["StreamTaskLog"] = [task_pb2.StreamTaskLogResponse(line=1, text="go", task=done)]
    found = await agent.run("pvesh create /nodes/n1/qemu/100/status/start")
    assert (found.exit_code, found.stdout, found.stderr) == (0, f"{UPID}\n", "go\n")


@pytest.mark.parametrize(
    ("line", "values"),
    [
        ("pvesh create /nodes/n1/qemu --node n1 --vmid 100", {"node": "n1", "vmid": 100}),
        ("pvesh set /nodes/n1/qemu/100/config --agent", {"agent": "1"}),
        ("vzdump 100 --stdout", {"stdout": True}),
        ("vzdump 100 --dumpdir a:b --tmpdir .", {"dumpdir": str(Path.cwd() / "a:b"), "tmpdir": str(Path.cwd())}),
        ("qm set 100 --hotplug", {"hotplug": "1"}),
        ("vzdump 100 --compress --storage nas", {"compress": "1"}),
    ],
)
def test_bare_switches_and_repeated_path_values_are_accepted(line, values, monkeypatch):
    calls = []
    monkeypatch.setattr(engine, "_call", lambda _session, _verb, given: calls.append(given))
    monkeypatch.setattr(this_node, "require_here", lambda *_: None)
    assert invoke(line).exit_code == 0
    assert values.items() <= calls[0].items()


async def test_guest_exec_refuses_more_input_than_the_agent_takes(agent):
    found = await agent.run("qm guest exec 100 --pass-stdin 1 -- cat", stdin="x" * (2**16 + 1))
    assert (found.exit_code, found.stderr) == (255, "standard input is larger than 64 KiB\n")


def test_config_listings_hide_the_cloud_init_password():
    """Root reads it from the agent, in plain text for Windows, and these listings get pasted into forums."""
    assert list(layouts.config({"cipassword": "s3cret", "name": "a"})) == ["cipassword: **********", "name: a"]
    rows = [{"key": "cipassword", "value": "s3cret", "pending": "other"}]
    assert list(layouts.pending(rows)) == ["cur cipassword: **********", "new cipassword: **********"]


@pytest.mark.parametrize(
    "line",
    [
        *("qm destroy 200", "qm stop 200 --no-wait", "qm unlock 200", "qm clone 200 201", "pct exec 200 true"),
        # IDs as scripts cut them from a table, or read them from a file with CRLF.
        *("qm destroy ' 200'", "qm destroy '200\r'", "pct stop +200 --no-wait"),
    ],
)
@pytest.mark.parametrize("scope", ["node", "cluster", ""])
async def test_another_nodes_guest_is_left_alone_unless_the_cluster_keeps_the_wider_scope(
    agent, line, scope, monkeypatch
):
    acted = []
    monkeypatch.setattr(engine, "run_native", acted.append)
    monkeypatch.setattr(engine, "_call", lambda *arguments: acted.append(arguments))
    agent.replies["GetGuest"] = guest_pb2.GetGuestResponse(guest=guest_pb2.Guest(node="nodes/n2"))
    settings = {"qm-scope": scope} if scope else {}
    agent.replies["GetClusterOptions"] = options_pb2.GetClusterOptionsResponse(settings=settings)
    found = await agent.run(line)
    assert (found.exit_code, len(acted)) == ((2, 0) if scope == "node" else (0, 1))
    assert found.stderr.startswith("Configuration file 'nodes/n1/" if scope == "node" else "warning: ")
    assert "guest 200 is on node n2" in found.stderr


async def test_certificate_info_has_one_line_for_each_property(agent, monkeypatch):
    monkeypatch.setattr(Api, "call", lambda *_: [{"fingerprint": one, "pem": "-----BEGIN"} for one in ("AA", "BB")])
    shown = (await agent.run("pvenode cert info --noborder")).stdout
    assert shown.splitlines() == ["fingerprint AA", "fingerprint BB"]
    assert "BEGIN" in (await agent.run("pvenode cert info --output-format json")).stdout


async def test_localhost_is_the_node_that_receives_the_request(agent):
    assert (await agent.run("pvesh get /nodes/localhost/tasks")).exit_code == 0
    assert "n1" in str(agent.requests("ListTasks")) and "localhost" not in str(agent.requests("ListTasks"))


async def test_a_dead_node_is_not_shown_as_active(agent):
    nodes = [ha_pb2.HaNode(name=f"nodes/{state}", state=state, mode="active") for state in ("online", "unknown")]
    agent.replies["GetHaStatus"] = ha_pb2.GetHaStatusResponse(nodes=nodes)
    shown = (await agent.run("ha-manager status")).stdout
    assert "lrm online (active)" in shown and "lrm unknown (old timestamp - dead?, " in shown


@pytest.mark.parametrize(("age_s", "fence_in_s", "is_dead"), [(60, 0, True), (60, -1, False), (10, 8, False)])
async def test_an_expired_lease_shows_a_dead_node_without_the_manager(agent, age_s, fence_in_s, is_dead):
    node = ha_pb2.HaNode(name="nodes/n2", state="online", lease_age_seconds=age_s, fence_in_seconds=fence_in_s)
    agent.replies["GetHaStatus"] = ha_pb2.GetHaStatusResponse(nodes=[node])
    assert ("lrm n2 (old timestamp - dead?" in (await agent.run("ha-manager status")).stdout) == is_dead


async def test_a_resource_is_purged_on_request(agent):
    for options in ("", "--purge 1"):
        assert (await agent.run(f"ha-manager remove vm:100 {options}")).exit_code == 0
    assert [one.purge for one in agent.requests("RemoveHaResource")] == [False, True]


async def test_the_new_id_of_a_clone_need_not_exist(agent, monkeypatch):
    acted = []
    monkeypatch.setattr(engine, "run_native", acted.append)
    agent.replies["GetGuest"] = lambda request: known_guest(request) if "100" in request.name else NotFound("no guest")
    assert (await agent.run("qm clone 100 123 --no-wait")).exit_code == 0
    assert acted == [["vm", "clone", "100", "123", "--no-wait"]]


@pytest.mark.parametrize("line", ["qm unlock 101", "qm stop 101 --no-wait", "pct exec 100 true", "pct fstrim 100"])
async def test_a_guest_of_the_other_kind_does_not_exist(agent, line):
    found = await agent.run(line)
    assert found.exit_code == 2 and found.stderr.startswith("Configuration file 'nodes/n1/")


@pytest.mark.parametrize("line", ["pct push 101 /nonexistent /a", "pct pull 101 /a /"])
async def test_a_bad_local_path_does_not_look_like_a_missing_container(agent, line):
    found = await agent.run(line)
    assert found.exit_code == 255 and "Invalid value" in found.stderr and "kvorum ct" not in found.stderr


@pytest.fixture
def dump(agent, monkeypatch, tmp_path):
    """The directory for `--tmpdir`. The agent's backups write an archive."""

    def create(request):
        archive = Path(request.options["dumpdir"], "vzdump-qemu-100-2026_01_01-00_00_00.vma")
        archive.write_text("archive")
        return backup_pb2.CreateBackupResponse(task=UPID)

    monkeypatch.setattr(guest_steps, "AGENT_SOCKET", tmp_path / "s")
    agent.replies["CreateBackup"] = create
    done = task_pb2.Task(upid=UPID, state=task_pb2.TASK_STATE_OK, end_time={"seconds": 1})
    line = "INFO: creating vzdump archive '/scratch'"
    agent.replies["StreamTaskLog"] = [task_pb2.StreamTaskLogResponse(line=1, text=line, task=done)]
    (tmp_path / "dump").mkdir()
    return tmp_path / "dump"


async def test_vzdump_announces_standard_output_as_backup_programs_expect(agent, dump):
    found = await agent.run(f"vzdump 100 --stdout --tmpdir {dump}")
    assert (found.stdout, found.stderr) == ("archive", "INFO: sending archive to stdout\n")
    assert not list(dump.iterdir())


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
async def test_a_terminated_vzdump_cancels_its_task_and_leaves_no_archive(agent, dump, number):
    endpoint = Session.endpoint(None)
    script = f"""
import os, signal, sys
# The tests may run under nohup.
signal.signal({number:d}, signal.SIG_DFL)
from gateway.shell import guest_steps
from kvorum.cli.main import main
from kvorum.cli.session import Session
from kvorum.client.endpoint import Endpoint
from kvorum.client.tasks import TaskApi
Session.endpoint = lambda _: Endpoint(name="", target={endpoint.target!r}, metadata={endpoint.metadata!r})
guest_steps.AGENT_SOCKET = {str(guest_steps.AGENT_SOCKET)!r}
TaskApi.follow = lambda *_: [os.kill(os.getpid(), {number:d})]
sys.argv = "kvorum api pve -- vzdump 100 --stdout --tmpdir {dump}".split()
main()
"""
    await asyncio.to_thread(subprocess.run, [sys.executable, "-c", script], check=False)
    assert (len(agent.requests("CancelTask")), list(dump.iterdir())) == (1, [])
