"""Remote clients: the example, authenticated health and reflection, JSON output, and daemon restarts."""

import contextlib
import json
import secrets
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from kvorum.client.credentials import Credentials
from kvorum.errors import KvorumError
from kvorum.node import ANY_NODE
from kvorum.v1 import guest_pb2, guest_pb2_grpc
from lab.cluster import Lab
from lab.node import Node

from cluster.api_document import test_each_documented_example_performs_its_five_tasks  # noqa: F401 - collected here
from cluster.client_scenarios import (  # noqa: F401 - collected here
    elsewhere,
    test_apply_is_atomic_and_idempotent,
    test_examples_work_as_documented,
    test_plain_grpc_client_authenticates_with_token,
)
from cluster.console_scenarios import (  # noqa: F401 - collected here
    test_guest_agent_answers_queries_and_runs_commands,
    test_latest_client_takes_over_serial_console,
    test_node_shell_requires_login_for_non_root,
    test_root_opens_container_and_node_shells_from_any_node,
    test_ticket_alone_opens_vnc_console_once,
    test_vm_suspend_resume_sendkey_and_reset,
    tiny,
)
from cluster.guest_lab import BUSYBOX, SHARED_TEMPLATE, beat_after, beats, client_of, micro, state, until
from cluster.rest_files import (  # noqa: F401 - collected here
    test_disk_resizes_and_moves,
    test_node_reports_time_dns_and_network,
    test_proxmoxer_transfers_files_to_new_storage,
)
from cluster.rest_options import (  # noqa: F401 - collected here
    test_a_backup_job_takes_every_option,
    test_a_proxmox_8_job_is_valid_and_has_the_objects_that_clients_decode,
    test_empty_fields_of_proxmox_forms_are_unset_but_never_erase_a_secret,
    test_every_storage_type_takes_every_option,
    test_firewall_errors_have_the_phrases_that_clients_match,
)
from cluster.rest_scenarios import (  # noqa: F401 - collected here
    rest,
    test_api_command_works_on_node_without_http,
    test_forged_token_is_rejected,
    test_gateway_runs_unprivileged_with_own_certificate,
    test_lists_show_cluster_resources,
    test_proxmoxer_creates_starts_updates_and_deletes_guest,
    test_start_supports_wait_events_graphs_and_metrics,
    test_two_factor_session_is_listed_and_revoked_on_other_node,
)

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

ROOT = Path(__file__).parent.parent.parent
EXAMPLE = ROOT / "docs/examples/client.py"
PROGRAM = Path(sys.executable).parent / "kvorum"
SERVICES = {f"kvorum.v1.{name}Service" for name in ("Cluster", "Store", "Guest", "Task", "Ha")}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """A micro VM on n1 and a container on n2, both stopped."""
    with Lab(f"q{secrets.token_hex(3)}") as one:
        one.up(2)
        with client_of(one.node("n1")) as client:
            client.tasks.wait(client.guests.create(100, guest_pb2.GUEST_KIND_VM, micro("local"), node="n1"))
            box = {**BUSYBOX, "rootfs": "local:0.1"}
            client.tasks.wait(
                client.guests.create(101, guest_pb2.GUEST_KIND_CONTAINER, box, node="n2", template=SHARED_TEMPLATE)
            )
        yield one
    assert one.leftovers() == []


@pytest.fixture(scope="module")
def address(lab: Lab) -> str:
    """Publish n1's agent on loopback through the CLI and return the address."""
    words = [str(PROGRAM), "lab", "--name", lab.layout.name, "publish", "n1", "8005"]
    done = subprocess.run(words, capture_output=True, text=True, check=True, timeout=30)
    host, _, port = done.stdout.strip().rpartition(":")
    assert host == "127.0.0.1" and port.isdigit()
    return done.stdout.strip()


@pytest.fixture(scope="module")
def credentials(lab: Lab, address: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create credentials on n1 and copy them out."""
    n1 = lab.node("n1")
    n1.run(["kvorum", "cluster", "credentials", "--out", "/run/admin.json", "--address", address])
    inside = n1.path("/run/admin.json")
    assert inside.stat().st_mode & 0o777 == 0o600
    outside = tmp_path_factory.mktemp("credentials") / "admin.json"
    outside.write_bytes(inside.read_bytes())
    return outside


def example(credentials: Path) -> str:
    words = [sys.executable, str(EXAMPLE), "--credentials", str(credentials)]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_example_lists_cluster_and_starts_stopped_guest(lab: Lab, credentials: Path) -> None:
    with client_of(lab.node("n1")) as client:
        for vmid in (100, 101):
            assert state(client, vmid) == "stopped"
        output = example(credentials)
        assert f"cluster {lab.layout.name}: quorate, leader nodes/" in output
        for node in lab.nodes:
            assert f"nodes/{node.name}  {node.address}" in output
        assert "guests/100  micro        stopped  on nodes/n1" in output
        assert "guests/101  box          stopped  on nodes/n2" in output
        assert output.endswith("guests/100 runs\n")
        assert (state(client, 100), state(client, 101)) == ("running", "stopped")

        # The next stopped guest is on the other node.
        assert example(credentials).endswith("guests/101 runs\n")
        assert state(client, 101) == "running"
        output = example(credentials)
        assert "guests/100  micro        running  on nodes/n1" in output
        assert output.endswith("no guest is stopped: nothing to start\n")


def test_example_reports_missing_credentials(tmp_path: Path) -> None:
    words = [sys.executable, str(EXAMPLE), "--credentials", str(tmp_path / "none.json")]
    done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1
    assert done.stderr.startswith("error: there is no credentials file")
    assert "kvorum cluster credentials" in done.stderr


def test_health_and_reflection_work_with_credentials(credentials: Path) -> None:
    with contextlib.closing(channel_of(Credentials.load(credentials))) as channel:
        health = health_pb2_grpc.HealthStub(channel)
        for service in ("", *SERVICES):
            answer = health.Check(health_pb2.HealthCheckRequest(service=service), timeout=20)
            assert answer.status == health_pb2.HealthCheckResponse.SERVING, service
        reflection = reflection_pb2_grpc.ServerReflectionStub(channel)
        asked = [
            reflection_pb2.ServerReflectionRequest(list_services=""),
            reflection_pb2.ServerReflectionRequest(file_containing_symbol="kvorum.v1.GuestService"),
        ]
        listed, described = reflection.ServerReflectionInfo(iter(asked), timeout=20)
        assert {service.name for service in listed.list_services_response.service} >= SERVICES
        assert described.file_descriptor_response.file_descriptor_proto


def channel_of(credentials: Credentials) -> grpc.Channel:
    """Open a plain gRPC channel without our library."""
    tls = grpc.ssl_channel_credentials(
        credentials.ca.encode(), credentials.key.encode(), credentials.certificate.encode()
    )
    return grpc.secure_channel(credentials.addresses[0], tls, options=[("grpc.ssl_target_name_override", ANY_NODE)])


def test_cli_json_output(lab: Lab, credentials: Path) -> None:
    def ask(*words: str) -> Any:
        command = [str(PROGRAM), "--credentials", str(credentials), *words, "-o", "json"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    names = {f"nodes/{node.name}" for node in lab.nodes}
    status = ask("cluster", "status")
    assert status["quorate"] is True
    assert {node["name"] for node in status["nodes"]} == names
    assert {node["name"] for node in ask("node", "list")} == names
    assert {guest["vmid"] for guest in ask("guest", "list")["guests"]} >= {100, 101}
    machines = {guest["vmid"] for guest in ask("vm", "list")["guests"]}
    assert 100 in machines and 101 not in machines
    assert {guest["vmid"] for guest in ask("ct", "list")["guests"]} == {101}
    assert ask("vm", "status", "100")["display_name"] == "micro"
    assert {"qmcreate", "vzcreate"} <= {task["type"] for task in ask("task", "list", "--limit", "1000")}
    assert "storage.cfg" in {entry["path"] for entry in ask("store", "list")}
    assert {node["name"] for node in ask("ha", "status")["nodes"]} == names


def test_token_permissions_and_revocation_apply_cluster_wide(lab: Lab, credentials: Path) -> None:
    """Calls n1 about the container on n2. Root's certificate is only used to connect."""
    n1, n2 = lab.node("n1"), lab.node("n2")
    n1.run(["kvorum", "user", "create", "alice@pve", "--password-file", "-"], stdin="correct horse\n")
    n1.run(["kvorum", "acl", "grant", "/vms/101", "alice@pve", "PVEVMAdmin"])
    made = n2.run(["kvorum", "token", "create", "alice@pve!ci", "--no-separate", "-o", "json"]).stdout
    token = f"PVEAPIToken=alice@pve!ci={json.loads(made)['secret']}"
    with contextlib.closing(channel_of(Credentials.load(credentials))) as channel:
        guests = guest_pb2_grpc.GuestServiceStub(channel)

        def listed(authorization: str) -> list[int]:
            metadata = (("authorization", authorization),)
            answer = guests.ListGuests(guest_pb2.ListGuestsRequest(), metadata=metadata, timeout=30)
            return [guest.vmid for guest in answer.guests]

        def refusal(authorization: str, vmid: int) -> grpc.StatusCode | None:
            change = guest_pb2.UpdateGuestRequest(name=f"guests/{vmid}", config={"tags": "mine"})
            try:
                guests.UpdateGuest(change, metadata=(("authorization", authorization),), timeout=30)
            except grpc.RpcError as error:
                assert isinstance(error, grpc.Call)
                return error.code()
            return None

        # A permission granted on one node applies on the other once it has replicated.
        until(lambda: listed(token) == [101], "the token sees its guest")
        assert refusal(token, 101) is None
        assert refusal(token, 100) is grpc.StatusCode.PERMISSION_DENIED
        (record,) = json.loads(n2.run(["kvorum", "audit", "list", "--last", "1", "-o", "json"]).stdout)
        assert (record["author"], record["via"], record["result"]) == ("alice@pve!ci", "n1", "OK")
        assert record["what"] == {"name": "guests/101", "config.tags": "mine"}
        with client_of(n2) as client:
            ticket = f"PVEAuthCookie={client.access.login('alice@pve', 'correct horse').ticket}"
        assert listed(ticket) == [101]
        n2.run(["kvorum", "token", "delete", "alice@pve!ci"])
        n2.run(["kvorum", "user", "logout", "alice@pve"])
        for shown in (token, ticket):
            until(lambda shown=shown: refusal(shown, 101) is grpc.StatusCode.UNAUTHENTICATED, "revoked on n1 as well")
    assert "user:alice@pve:1:" in n1.run(["cat", "/etc/kvorum/user.cfg"]).stdout
    assert n1.run(["stat", "-c", "%a", "/etc/kvorum/priv/shadow.cfg"]).stdout.strip() == "600"
    assert "verified up to record" in n2.run(["kvorum", "audit", "verify"]).stdout
    n1.run(["kvorum", "user", "delete", "alice@pve"])


@pytest.mark.parametrize("where", ["n1", "n2"])
def test_daemon_restarts_do_not_affect_guest(lab: Lab, where: str) -> None:
    """n1 runs a VM, n2 a container."""
    node = lab.node(where)
    vmid = 100 if where == "n1" else 101
    with client_of(node) as client:
        if state(client, vmid) == "stopped":
            client.tasks.wait(client.guests.start(vmid))
        before = client.guests.get(vmid)
        beat_after(client, vmid, 0)
        boots = {boot for boot, _ in beats(client, vmid)}
    assert before.pid
    restarted = []
    for unit in [found["unit"] for found in node.units() if found["state"] != "missing"]:
        node.restart(unit)
        node.wait_ready([unit])
        after = until(lambda: look(node, vmid), f"{unit} of {where} is back")
        assert (after.pid, after.state) == (before.pid, guest_pb2.GUEST_STATE_RUNNING), unit
        restarted.append(unit)
    assert {"libvirtd", "kvorum-clusterfs", "kvorum-agent", "kvorum-keeper"} <= set(restarted)
    with client_of(node) as client:
        beat_after(client, vmid, beats(client, vmid)[-1][1])
        assert {boot for boot, _ in beats(client, vmid)} == boots, "it was never rebooted"


def look(node: Node, vmid: int) -> guest_pb2.Guest | None:
    """Return the guest, or None while its state is unknown."""
    try:
        with client_of(node) as client:
            found = client.guests.get(vmid)
    except KvorumError:
        return None
    return found if found.state != guest_pb2.GUEST_STATE_UNKNOWN else None
