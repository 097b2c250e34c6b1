"""Guest lifecycle on a real cluster: create, start, read console, shut down, stop and delete, from any node."""

import os
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from click.testing import CliRunner

import kvorum
from kvorum.cli.main import root
from kvorum.errors import (
    AlreadyExists,
    Cancelled,
    InvalidInput,
    KvorumError,
    NotFound,
    Refused,
    Unreachable,
)
from kvorum.node import AGENT_SOCKET
from kvorum.v1 import guest_pb2, task_pb2
from lab.cluster import Lab
from lab.images import debian_container

from cluster.guest_lab import BUSYBOX, TEMPLATE, beat_after, client_of, cluster_lab, micro, state, until

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with cluster_lab("guest-life", 2) as lab:
        yield lab


@pytest.fixture
def client(lab: Lab) -> Iterator[kvorum.Client]:
    with client_of(lab.node("n1")) as client:
        yield client


def test_vm_lifecycle(lab: Lab, client: kvorum.Client) -> None:
    n1 = lab.node("n1")
    assert client.guests.next_id() == 100
    # Requested on n1: the task runs on n2 and is visible on n1.
    upid = client.guests.create(100, guest_pb2.GUEST_KIND_VM, micro("local"), node="n2")
    assert upid.startswith("UPID:n2:") and upid.endswith(":qmcreate:100:root@pam:")
    client.tasks.wait(upid)
    guest = client.guests.get(100)
    assert (guest.node, guest.display_name, guest.lock) == ("nodes/n2", "micro", "")
    assert guest.config["scsi0"] == "local:100/vm-100-disk-0.raw,size=1M"
    assert client.guests.next_id() == 101

    client.tasks.wait(client.guests.start(100))
    _, count = beat_after(client, 100, 0)
    running = client.guests.get(100)
    assert state(client, 100) == "running" and running.pid
    with pytest.raises(Refused, match="running"):
        client.tasks.wait(client.guests.delete(100))
    assert "TASK OK" in client.tasks.log(upid)

    # A daemon restart neither affects nor loses the guest.
    n2 = lab.node("n2")
    n2.restart("agent")
    until(lambda: _answers(client), "n2's agent")
    again = client.guests.get(100)
    assert (again.state, again.pid) == (running.state, running.pid)
    beat_after(client, 100, count + 1)

    client.tasks.wait(client.guests.shutdown(100, timeout_s=60))
    assert state(client, 100) == "stopped"
    client.tasks.wait(client.guests.start(100))
    client.tasks.wait(client.guests.stop(100))
    client.tasks.wait(client.guests.delete(100))
    with pytest.raises(NotFound):
        client.guests.get(100)
    assert not list((n2.layout.disk / "var/lib/vz/images").glob("100/*"))
    assert "100" not in n1.run(["ls", "/etc/kvorum/nodes/n2/qemu-server"]).stdout


def test_container_lifecycle(lab: Lab, client: kvorum.Client) -> None:
    client.tasks.wait(
        client.guests.create(
            101,
            guest_pb2.GUEST_KIND_CONTAINER,
            {**BUSYBOX, "rootfs": "local:0.1"},
            node="n1",
            template=TEMPLATE,
            start=True,
        )
    )
    assert state(client, 101) == "running"
    until(lambda: client.guests.console_log(101), "the container's console")
    client.tasks.wait(client.guests.shutdown(101, timeout_s=60, force_stop=True))
    assert state(client, 101) == "stopped"
    client.tasks.wait(client.guests.delete(101))
    assert not list((lab.node("n1").layout.disk / "var/lib/vz/images").glob("101/*"))


# Runs the commands in /next as PID 1. Its exit status after a shutdown request would otherwise count as a crash.
OBEDIENT_INIT = """#!/bin/sh
trap 'exit 3' USR1 PWR
while :; do
    if [ -s /next ]; then next=$(cat /next); rm /next; eval "$next"; fi
    sleep 0.1
done
"""


class Container:
    vmid = 110

    def __init__(self, lab, client):
        self.node, self.client = lab.node("n1"), client

    def do(self, verb, *arguments, **options):
        self.client.tasks.wait(getattr(self.client.guests, verb)(self.vmid, *arguments, **options))

    @property
    def pid(self):
        return self.client.guests.get(self.vmid).pid

    def write(self, path, text):
        self.node.run(["sh", "-c", 'printf %s "$1" >"$0.new"; chmod +x "$0.new"; mv "$0.new" "$0"',
                       f"/proc/{self.pid}/root{path}", text])  # fmt: skip

    def kill(self, pid=None):
        self.node.run(["kill", "-KILL", str(pid or self.pid)])

    def crashes(self):
        return [one for one in self.client.health.get().problems if one.kind == "guest-crashed"]

    def is_listed_until_started(self, what):
        (problem,) = until(self.crashes, what, max_wait_s=10)
        assert problem.id == f"guest-crashed/{self.vmid}" and "/lxc/110.log" in problem.remedy
        self.do("start")
        until(lambda: not self.crashes(), f"the end of {what}", max_wait_s=10)

    def stays_unlisted(self, expected_state):
        until(lambda: state(self.client, self.vmid) == expected_state, expected_state)
        deadline = time.monotonic() + 2
        while time.monotonic() < deadline:
            assert not self.crashes()
            time.sleep(0.1)


@pytest.fixture
def container(lab, client):
    one = Container(lab, client)
    settings = {**BUSYBOX, "rootfs": "local:0", "swap": "0"}
    one.do("create", guest_pb2.GUEST_KIND_CONTAINER, settings, node="n1", template=TEMPLATE, start=True)
    yield one
    one.do("stop")
    one.do("delete")
    until(lambda: not one.crashes(), "the end of a deleted container's problem", max_wait_s=10)


def test_a_killed_container_is_a_problem_until_it_is_started(container):
    container.kill()
    container.is_listed_until_started("the crash")


@pytest.mark.soak
def test_every_abnormal_end_of_a_container_is_a_problem(container, client):
    container.write("/sbin/init", OBEDIENT_INIT)
    container.do("reboot")
    for command in ("exit 3", "ulimit -s 256; f() { f; }; f", "exec tail /dev/zero", "chmod 0 /sbin/init; reboot -f"):
        container.write("/next", command)
        until(lambda: state(client, 110) == "stopped", command)
        container.node.run(["sh", "-c", "chmod 755 /var/lib/vz/images/110/*/sbin/init"])
        container.is_listed_until_started(command)
    monitor = container.node.run(["ps", "-o", "ppid=", "-p", str(container.pid)]).stdout.strip()
    container.kill(monitor)
    container.is_listed_until_started("the death of the monitor")
    # A new agent watches the containers that it finds, also across their reboots.
    container.node.restart("agent")
    until(lambda: _answers(client, 110), "n1's agent")
    before, log = container.pid, container.node.layout.disk / "var/log/kvorum/lxc/110.log"
    os.truncate(log, 2 << 20)
    container.write("/next", "reboot -f")
    until(lambda: container.pid not in (0, before), "the reboot")
    container.stays_unlisted("running")
    assert log.stat().st_size < 1 << 20
    container.kill()
    until(container.crashes, "the crash", max_wait_s=10)
    client.health.acknowledge("guest-crashed/110")
    until(lambda: all(one.HasField("acknowledgement") for one in container.crashes()), "the acknowledgement")


@pytest.mark.soak
def test_an_intended_stop_of_a_container_is_no_problem(container, client):
    container.write("/sbin/init", OBEDIENT_INIT)
    container.do("reboot")
    for command in ("poweroff -f", "halt -f", "exit 0"):
        container.write("/next", command)
        container.stays_unlisted("stopped")
        container.do("start")
    for verb in ("stop", "shutdown"):
        container.do(verb)
        container.stays_unlisted("stopped")
        container.do("start")
    backup = client.backups.create({"vmid": "110", "storage": "local", "mode": "stop"})
    until(lambda: container.crashes() or client.tasks.get(backup).exit_status, "the backup")
    assert not container.crashes()
    client.tasks.wait(backup)
    container.stays_unlisted("running")
    container.do("migrate", "n2", restart=True)
    container.stays_unlisted("running")
    container.do("migrate", "n1", restart=True)
    client.ha.add("ct:110")
    try:
        before = container.pid
        until(lambda: [one.cause for one in client.ha.status().resources] == ["running on n1"], "HA")
        container.kill()
        until(lambda: container.pid not in (0, before), "the restart")
        until(lambda: not container.crashes(), "the end of the problem", max_wait_s=10)
        container.stays_unlisted("running")
    finally:
        client.ha.remove("ct:110")


@pytest.mark.soak
@pytest.mark.timeout(1500)
def test_a_container_with_systemd_is_a_problem_only_if_systemd_crashes(lab, client):
    one = Container(lab, client)
    shutil.copy(debian_container.build(), one.node.path("/srv/shared/template/cache"))
    settings = {"rootfs": "local:1", "unprivileged": "1", "net0": "bridge=vmbr0"}
    template = f"shared:vztmpl/{debian_container.FILE_NAME}"
    one.do("create", guest_pb2.GUEST_KIND_CONTAINER, settings, node="n1", template=template, password="hunter2")

    def inside(command):
        return b"".join(part.stdout for part in client.containers.run(one.vmid, ["sh", "-c", command])).strip()

    def once_booted(command):
        until(lambda: inside("systemctl is-system-running") in (b"running", b"degraded"), "systemd")
        inside(f"systemd-run --on-active=0.3 --timer-property=AccuracySec=1ms {command}")

    try:
        one.do("start")
        before = one.pid
        once_booted("reboot")
        until(lambda: one.pid not in (0, before), "the reboot")
        one.stays_unlisted("running")
        for command in ("poweroff", "halt"):
            once_booted(command)
            one.stays_unlisted("stopped")
            log = (one.node.layout.disk / "var/log/kvorum/lxc/110.log").read_text()
            assert "ended on signal" in log and "hunter2" not in log
            one.do("start")
        once_booted("kill -SEGV 1")
        one.is_listed_until_started("the crash of systemd")
    finally:
        one.do("stop")
        one.do("delete")


def test_invalid_create_is_rejected_and_leaves_nothing(lab: Lab, client: kvorum.Client) -> None:
    with pytest.raises(InvalidInput) as caught:
        client.guests.create(103, guest_pb2.GUEST_KIND_VM, {"coers": "2"})
    assert caught.value.field == "coers"
    with pytest.raises(InvalidInput, match="nowhere"):
        client.guests.create(103, guest_pb2.GUEST_KIND_VM, {"scsi0": "local:0.01", "scsi1": "nowhere:1"})
    with pytest.raises(NotFound):
        client.guests.get(103)
    assert not list((lab.node("n1").layout.disk / "var/lib/vz/images").glob("103/*"))
    client.tasks.wait(client.guests.create(103, guest_pb2.GUEST_KIND_VM, {"memory": "16"}, node="n1"))
    with pytest.raises(AlreadyExists):
        client.guests.create(103, guest_pb2.GUEST_KIND_VM, {"memory": "16"}, node="n2")
    client.tasks.wait(client.guests.delete(103))


def test_tasks_stay_visible_while_their_node_is_unreachable(lab: Lab, client: kvorum.Client) -> None:
    n2, spec = lab.node("n2"), {"memory": "16"}
    with client_of(n2) as there:
        made = there.guests.create(104, guest_pb2.GUEST_KIND_VM, spec, node="n2", idempotency_key="first")
        there.tasks.wait(made)
    # Repeat the request on the other node.
    assert client.guests.create(104, guest_pb2.GUEST_KIND_VM, spec, node="n2", idempotency_key="first") == made
    with pytest.raises(Refused, match="another request"):
        client.guests.create(105, guest_pb2.GUEST_KIND_VM, spec, node="n2", idempotency_key="first")
    (listed,) = client.tasks.list(vmid=104, types=["qmcreate"])
    assert (listed.upid, listed.exit_status, listed.node) == (made, "OK", "nodes/n2")
    page = client.tasks.log_page(made, start=1, limit=1)
    assert page.total_size == len(client.tasks.log(made)) and page.lines[0].number == 2

    until(lambda: _has_told(client, made), "what n2 tells of its tasks")
    n2.stop_unit("agent")
    try:
        answer = client.tasks.page(task_pb2.ListTasksRequest(vmid=104))
        assert list(answer.unreachable_nodes) == ["nodes/n2"]
        assert [(task.upid, task.exit_status) for task in answer.tasks] == [(made, "OK")]
        assert client.tasks.get(made).end_time == listed.end_time
        with pytest.raises(Unreachable):
            client.tasks.log(made)
        assert client.guests.create(104, guest_pb2.GUEST_KIND_VM, spec, node="n2", idempotency_key="first") == made
    finally:
        n2.start_unit("agent")
    until(lambda: not client.tasks.page(task_pb2.ListTasksRequest()).unreachable_nodes, "n2's agent")
    client.tasks.wait(client.guests.delete(104))


def test_queued_task_shows_position_and_agent_crash_interrupts_task(lab: Lab, client: kvorum.Client) -> None:
    client.tasks.wait(client.guests.create(104, guest_pb2.GUEST_KIND_VM, {"memory": "16"}, node="n2", start=True))
    # This guest ignores the power button.
    busy = client.guests.shutdown(104, timeout_s=600)
    until(lambda: client.tasks.get(busy).phase == "shutdown", "the shutdown")
    assert client.guests.update(104, {"memory": "32"}).config["memory"] == "32"
    waits = client.guests.start(104)
    place = until(lambda: _waiting(client, waits), "its place in the line")
    assert (place.subject, place.place) == ("guest 104", 1) and place.busy_with.startswith("shutdown for")
    client.tasks.cancel(waits)
    with pytest.raises(Cancelled):
        client.tasks.wait(waits)
    assert client.tasks.log(waits)[0].startswith("waiting for guest 104 (busy with shutdown for")

    lab.node("n2").kill_unit("agent")
    ended = until(lambda: _ended(client, busy), "n2's next agent")
    assert (ended.state, ended.exit_status) == (
        task_pb2.TASK_STATE_INTERRUPTED,
        "interrupted: the agent ended while the task ran",
    )
    # The agent publishes its tasks before it serves requests.
    until(lambda: not client.tasks.page(task_pb2.ListTasksRequest()).unreachable_nodes, "n2's agent")
    assert client.tasks.log(busy)[-1] == f"TASK ERROR: {ended.exit_status}"
    client.tasks.wait(client.guests.stop(104))
    client.tasks.wait(client.guests.delete(104))


def _waiting(client: kvorum.Client, upid: str) -> task_pb2.TaskWaiting | None:
    task = client.tasks.get(upid)
    return task.waiting if task.HasField("waiting") else None


def _ended(client: kvorum.Client, upid: str) -> task_pb2.Task | None:
    try:
        task = client.tasks.get(upid)
    except KvorumError:
        return None
    return task if task.state not in (task_pb2.TASK_STATE_RUNNING, task_pb2.TASK_STATE_UNKNOWN) else None


def _has_told(client: kvorum.Client, upid: str) -> bool:
    try:
        return upid.encode() in client.status.get("tasklist", node="n2").value.value
    except NotFound:
        return False


def _answers(client: kvorum.Client, vmid: int = 100) -> bool:
    try:
        return not client.guests.list().unreachable_nodes and state(client, vmid) == "running"
    except KvorumError:
        return False


def _cli(lab, *words, text=""):
    done = CliRunner().invoke(root, ["--connect", f"unix:{lab.node('n1').path(AGENT_SOCKET)}", *words], input=text)
    assert done.exit_code == 0, (done.output, done.exception)
    return done.output


@pytest.mark.soak
def test_twenty_parallel_creations_on_two_nodes_stay_within_a_quota(lab: Lab, client: kvorum.Client) -> None:
    client.access.create_pool("team")
    kvorum_cli = partial(_cli, lab)
    kvorum_cli("pool", "quota", "team", "guests=1", "vcpus=1")
    kvorum_cli("apply", "-f", "-", text="{kind: pool, name: team, quota: {guests: 9, disk: 7M}}")

    def create(vmid):
        with client_of(lab.node(f"n{vmid % 2 + 1}")) as own:
            try:
                settings = {"memory": "16", "scsi0": "local:1M,format=raw"}
                own.tasks.wait(own.guests.create(vmid, guest_pb2.GUEST_KIND_VM, settings, pool="team"))
            except KvorumError as error:
                return error.message
        return ""

    with ThreadPoolExecutor(20) as threads:
        refusals = [message for message in threads.map(create, range(800, 820)) if message]
    assert len(refusals) == 13
    assert all("the quota of pool 'team' would be exceeded" in message for message in refusals), refusals
    until(lambda: len(client.access.pools("team")[0].vmids) == 7, "the pool's members")
    members = list(client.access.pools("team")[0].vmids)
    assert [guest.vmid for guest in client.guests.list().guests if 800 <= guest.vmid < 820] == members
    assert [" ".join(line.split()[1:]) for line in kvorum_cli("pool", "usage").splitlines()[1:]] == [
        *("guests 7 9", "vcpus 7 unlimited", "memory 112 MiB unlimited", "disk 7 MiB 7 MiB")
    ]

    # Neither a migration that renames a volume nor a restore in place needs room in the pool.
    vmid = members[0]
    target = "n2" if client.guests.get(vmid).node == "nodes/n1" else "n1"
    (images := lab.node(target).layout.disk / f"var/lib/vz/images/{vmid}").mkdir(parents=True)
    (images / f"vm-{vmid}-disk-0.raw").write_bytes(bytes(4096))
    client.tasks.wait(client.guests.migrate(vmid, target, with_local_disks=True))
    assert "disk-1" in client.guests.get(vmid).config["scsi0"]
    client.tasks.wait(client.backups.create({"vmid": str(vmid), "storage": "local"}, node=target))
    (backup,) = client.volumes.list("local", node=target, content="backup")
    client.tasks.wait(client.backups.restore(backup.volid, vmid, node=target, force=True))
    with pytest.raises(KvorumError, match="disk: 7 MiB used, 7 MiB allowed, 1 MiB more needed"):
        client.tasks.wait(client.backups.restore(backup.volid, 820, node=target, pool="team"))
    for vmid in members:
        client.tasks.wait(client.guests.delete(vmid))
    until(lambda: not client.access.pools("team")[0].vmids, "an empty pool")
