"""Commands and observations for a lab with the HA guests vm:100 and ct:101."""

import json
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import kvorum
from kvorum.errors import KvorumError
from kvorum.v1 import ha_pb2
from lab.cluster import Lab
from lab.double_run_detector import DoubleRunDetector
from lab.node import Node

from cluster.guest_lab import beats, client_of, until

VM, CONTAINER = "vm:100", "ct:101"
SIDS = (VM, CONTAINER)
STATE_FILE = "/run/kvorum/keeper/state.json"


def command(lab: Lab, node: Node, text: str) -> dict[str, str]:
    """Submit an operator command and return HA's final answer."""
    name = secrets.token_hex(4)
    script = f"mkdir -p /etc/kvorum/ha/commands && echo '{text}' >/etc/kvorum/ha/commands/{name}"
    node.run(["sh", "-c", script])

    def answer() -> dict[str, str] | None:
        reported = json.loads(node.run(["cat", "/etc/kvorum/ha/manager_status"]).stdout).get("answers", {}).get(name)
        return reported if reported is not None and reported["state"] != "accepted" else None

    return until(answer, f"the answer to {text!r}")


@contextmanager
def client_at(lab: Lab, node: Node | None = None) -> Iterator[kvorum.Client]:
    """Connect to `node`, or to any running, reachable node."""
    if node is None:
        isolated, _ = lab.switch.cuts()
        well = (n for n in lab.nodes if n.is_on and not n.is_frozen and n.layout.switch_port not in isolated)
        node = next(well)
    with client_of(node) as client:
        yield client


def status(lab: Lab) -> ha_pb2.GetHaStatusResponse | None:
    """Return None while unavailable, as during an election."""
    with suppress(KvorumError), client_at(lab) as client:
        return client.ha.status()
    return None


def kvorum_ha(node: Node, *arguments: str, fails: bool = False) -> str:
    """Run `kvorum ha` on the node; return stdout and stderr."""
    done = node.run(["kvorum", "--timeout", "60", "ha", *arguments], timeout_s=120.0, is_checked=False)
    assert (done.returncode != 0) == fails, (arguments, done.stdout, done.stderr)
    return str(done.stdout + done.stderr)


def told_after(text: str, words: str) -> str:
    return text.partition(words)[2].partition(" about")[0]


def known_status(lab: Lab) -> ha_pb2.GetHaStatusResponse:
    return until(lambda: status(lab), "HA's status")


def resource(lab: Lab, sid: str) -> ha_pb2.HaResource:
    found = until(lambda: status(lab), "HA's status")
    return next((one for one in found.resources if one.sid == sid), ha_pb2.HaResource())


def owner(lab: Lab, sid: str) -> Node:
    return lab.node(resource(lab, sid).node.removeprefix("nodes/"))


def manager(lab: Lab) -> Node:
    def name() -> str:
        found = status(lab)
        return found.manager_node.removeprefix("nodes/") if found is not None else ""

    return lab.node(until(name, "a manager"))


def is_started(lab: Lab, sid: str) -> bool:
    """True if HA saw it running on its assigned node."""
    found = resource(lab, sid)
    return found.state == "started" and found.cause == f"running on {found.node.removeprefix('nodes/')}"


def is_all_well(lab: Lab, watch: DoubleRunDetector) -> bool:
    found = status(lab)
    if found is None or sorted(node.state for node in found.nodes) != ["online"] * 3:
        return False
    return all(is_started(lab, sid) and watch.where(sid) == {owner(lab, sid).name} for sid in SIDS)


def pid(lab: Lab, sid: str) -> int:
    """Return the PID on the guest's node."""

    def ask() -> int:
        with suppress(KvorumError), client_at(lab) as client:
            return int(client.guests.get(int(sid.partition(":")[2])).pid)
        return 0

    return until(ask, f"the process of {sid}")


def log_of_vm(lab: Lab) -> list[tuple[str, int]]:
    """Return (boot id, counter) of each line on the current node, including earlier boots."""
    with client_at(lab) as client:
        return beats(client, 100)


def newest_beat(lab: Lab) -> tuple[str, int]:
    """Wait for a new heartbeat: the log's last line may be from an earlier boot on the same node."""
    before = log_of_vm(lab)[-1:]
    return until(lambda: [beat for beat in log_of_vm(lab)[-1:] if [beat] != before], "the guest's voice")[0]


def goes_on(lab: Lab, boot: str, count: int) -> None:
    """Wait until this boot counts past `count`, and check that it is the latest boot."""
    until(lambda: any(one == boot and at > count for one, at in log_of_vm(lab)), "the guest to go on")
    assert log_of_vm(lab)[-1][0] == boot


def has_booted_anew(lab: Lab, boot: str) -> bool:
    return any(one != boot for one, _ in log_of_vm(lab)[-1:])


def runs_elsewhere(lab: Lab, watch: DoubleRunDetector, sid: str, victim: Node) -> str:
    return until(lambda: min(watch.where(sid) - {victim.name}, default=""), f"{sid} on another node")


def seen(watch: DoubleRunDetector, begin: int, sid: str, node: str) -> list[float]:
    """Return the times the guest was seen on `node` since sample `begin`."""
    return [one.time_s for one in watch.samples[begin:] if any(r.sid == sid and r.node == node for r in one.runs)]


def migrate(lab: Lab, target: Node) -> None:
    with client_at(lab) as client:
        client.tasks.wait(client.guests.migrate(100, target.name))
    until(lambda: owner(lab, VM).name == target.name and is_started(lab, VM), "HA at the target")


def renewed(node: Node) -> None:
    """Wait for the keeper's next lease renewal."""
    before = valid_until(node)
    until(lambda: valid_until(node) > before, "the lease's next renewal")


def valid_until(node: Node) -> float:
    try:
        return float(json.loads(node.path(STATE_FILE).read_text())["valid_until_boottime"])
    except (OSError, ValueError):
        return 0.0


def announce_reboot(node):
    # The lab has no systemd to report a shutdown. This stub disappears with the node's mounts.
    node.run(["mount", "-t", "tmpfs", "none", "/usr/local/sbin"])
    systemctl = node.path("/usr/local/sbin/systemctl")
    systemctl.write_text("#!/bin/sh\necho 1 reboot.target start waiting\n")
    systemctl.chmod(0o755)


def set_shutdown_policy(node, policy):
    script = 'touch "$0" && sed -i /^ha:/d "$0" && echo "ha: shutdown_policy=$1" >>"$0"'
    node.run(["sh", "-c", script, "/etc/kvorum/datacenter.cfg", policy])


def wait_for_mode(lab, node, mode):
    path = f"/etc/kvorum/nodes/{node.name}/lrm_status"
    until(lambda: json.loads(manager(lab).run(["cat", path]).stdout)["mode"] == mode, f"mode {mode}")


def owner_other_than_manager(lab, sid):
    """Move the guest off the manager's node, if it is there, and return its node."""
    node = manager(lab)
    if owner(lab, sid).name == node.name:
        kvorum_ha(node, "migrate", sid, next(one.name for one in lab.nodes if one.name != node.name))
        until(lambda: is_started(lab, sid), "its start")
    return owner(lab, sid)


@contextmanager
def disarmed(node):
    kvorum_ha(node, "disarm", "--for", "5m")
    try:
        with client_of(node) as client:
            until(lambda: client.ha.status().disarm.state == "disarmed", "HA disarmed")
        yield "HA is disarmed"
    finally:
        kvorum_ha(node, "arm")


@contextmanager
def damaged_status(node):
    with client_of(node) as client:
        valid = client.store.get("ha/manager_status").content
        client.store.write("ha/manager_status", b"{broken")
        try:
            yield "invalid HA status"
        finally:
            client.store.write("ha/manager_status", valid)


@contextmanager
def hook(node, phase, command):
    """Run a shell command in one phase of the container's life."""
    path = "/srv/shared/snippets/hook"
    script = f'#!/bin/sh\n[ "$2" != {phase} ] || {command}\n'
    node.run(["sh", "-c", 'mkdir -p "${0%/*}" && printf %s "$1" >"$0" && chmod +x "$0"', path, script])
    with client_of(node) as client:
        client.guests.update(101, {"hookscript": "shared:snippets/hook"})
    try:
        yield
    finally:
        node.run(["truncate", "--size", str(len("#!/bin/sh")), path])


def container_pid(lab):
    with client_at(lab) as client:
        return client.guests.get(101).pid


@contextmanager
def rule(node, words):
    kind, *options = words.split()
    kvorum_ha(node, "rule", "add", kind, "obstacle", *options)
    try:
        yield
    finally:
        kvorum_ha(node, "rule", "remove", "obstacle")


@contextmanager
def power_switch(lab):
    """Give the VM's node a fence device. Yield the node and a function that reads the switch."""
    node = owner_other_than_manager(lab, VM)
    other = manager(lab)
    path = "/srv/shared/power"
    other.run(["sh", "-c", 'printf on >"$0"', path])
    with client_of(other) as client:
        config = f"device switch fence_dummy status_file={path}\nconnect switch node={node.name}\n"
        client.store.write("ha/fence.cfg", config.encode())
        try:
            yield node, lambda: other.run(["cat", path]).stdout
        finally:
            client.store.write("ha/fence.cfg", b"")
