"""Containers as an administrator uses them: login, commands, files, devices and limits."""

import itertools
import os
import shutil
import subprocess

import pytest

from kvorum.errors import KvorumError
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER
from lab.images import debian_container

from cluster.guest_lab import BUSYBOX, SHARED_TEMPLATE, client_of, cluster_lab, state, until

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("ct", 2) as one:
        yield one


@pytest.fixture(scope="module")
def client(lab):
    with client_of(lab.node("n1")) as one:
        extras = {"dev0": "/dev/net/tun,gid=44", "features": "fuse=1", "mp0": "local:0.05,mp=/data,mountoptions=noexec"}
        config = {**BUSYBOX, "rootfs": "local:0.1", "unprivileged": "1", **extras}
        one.tasks.wait(one.guests.create(100, GUEST_KIND_CONTAINER, config, template=SHARED_TEMPLATE, start=True))
        yield one


def inside(client, script, vmid=100):
    return (
        b"".join(part.stdout + part.stderr for part in client.containers.run(vmid, ["sh", "-c", script]))
        .decode()
        .strip()
    )


def test_commands_and_files_pass_through_another_node(lab, client, tmp_path):
    n2 = lab.node("n2")
    done = n2.run(
        ["kvorum", "ct", "exec", "100", "--", "sh", "-c", "cat; echo e >&2; exit 7"], stdin="in", is_checked=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (7, "in", "e\n")
    (tmp_path / "sent").write_bytes(data := os.urandom(6 << 20))
    n2.run(["kvorum", "ct", "push", "100", str(tmp_path / "sent"), "/data/a b", "--perms", "600", "--user", "5"])
    assert inside(client, "stat -c %a:%u '/data/a b'") == "600:5"
    n2.run(["kvorum", "ct", "pull", "100", "/data/a b", str(tmp_path / "back")])
    assert (
        "No such file"
        in n2.run(["kvorum", "ct", "pull", "100", "/none", str(tmp_path / "back")], is_checked=False).stderr
    )
    assert (tmp_path / "back").read_bytes() == data


def test_push_keeps_the_setuid_bit_and_special_files(lab, client):
    def push(*words):
        lab.node("n1").run(["kvorum", "ct", "push", "100", "-", *words], stdin="new")

    inside(client, "mkfifo /pipe; (timeout 60 cat /pipe >/read &) >/dev/null 2>&1")
    push("/pipe")
    push("/tool", "--perms", "4755")
    assert inside(client, "stat -c %a /tool; stat -c %F /pipe; cat /read").split() == ["4755", "fifo", "new"]


def test_pct_push_and_pull_survive_an_agent_restart(lab, client):
    node = lab.node("n1")
    pct = ["kvorum", "api", "pve", "--", "pct"]
    inside(client, "mkfifo /slow")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        node.popen([*pct, "push", "100", "/dev/stdin", "/pushed"], **pipes) as push,
        node.popen([*pct, "pull", "100", "/slow", "/run/pulled"], **pipes) as pull,
    ):
        try:
            copies = "ps -o comm,args | grep -cE '^(dd .*65536|cat .*/slow)'"
            until(lambda: inside(client, copies) == "2", "both copies")
            node.restart("agent")
            push.communicate(b"late", timeout=60)
            fill = ["lxc-attach", "--name", "100", "--", "timeout", "30", "sh", "-c", "cat /pushed >/slow"]
            node.run(fill)
            assert (push.returncode, pull.wait(60)) == (0, 0)
        finally:
            push.kill()
            pull.kill()
    assert node.path("/run/pulled").read_text() == "late"
    until(lambda: node.run(["kvorum", "ct", "exec", "100", "true"], is_checked=False).returncode == 0, "the agent")


def test_pull_onto_a_full_file_system_keeps_the_destination(lab, client):
    inside(client, "head -c 200000 /dev/urandom >/large")
    script = """mkdir /run/small; mount -t tmpfs -o size=300k small /run/small; echo old >/run/small/file
        kvorum ct pull 100 /large /run/small/file; echo old | cmp - /run/small/file && echo same; umount /run/small"""
    done = lab.node("n1").run(["sh", "-c", script])
    assert "No space left" in done.stderr and done.stdout == "same\n"


def test_pull_sets_the_mode_and_owner(lab, client):
    inside(client, "echo key >/key")
    script = """echo a longer one >/run/key; kvorum ct pull 100 /key /run/key --perms 640 --user 5 --group root
        stat -c %a:%u:%g /run/key; cat /run/key; kvorum ct pull 100 /key /dev/stdout"""
    assert lab.node("n1").run(["sh", "-ec", script]).stdout == "640:5:0\nkey\nkey\n"


def test_a_command_has_a_clean_environment_and_shell_exit_codes(lab, client):
    def run(*command):
        return lab.node("n1").run(["kvorum", "ct", "exec", "100", "--", *command], is_checked=False)

    assert {line.partition("=")[0] for line in run("env").stdout.split()} == {"PATH", "HOME", "TERM", "container"}
    assert (run("nothing").returncode, run("nothing").stderr) == (127, "nothing: command not found\n")
    assert run("sh", "-c", "kill -PIPE $$").returncode == 141


def test_a_privileged_container_reports_a_command_that_cannot_run(lab, client):
    def run(*command):
        done = lab.node("n1").run(["kvorum", "ct", "exec", "111", "--", *command], stdin="in", is_checked=False)
        return done.returncode, done.stdout, done.stderr

    config = {**BUSYBOX, "rootfs": "local:0.1", "unprivileged": "0"}
    client.tasks.wait(client.guests.create(111, GUEST_KIND_CONTAINER, config, template=SHARED_TEMPLATE, start=True))
    try:
        assert run("nothing") == (127, "", "nothing: command not found\n")
        assert run("/etc/hostname") == (126, "", "/etc/hostname: cannot execute\n")
        assert run("sh", "-c", "cat; echo own >&2; exit 127") == (127, "in", "own\n")
        assert run("sh", "-c", "kill -PIPE $$") == (141, "", "")
        assert run("ls", "/proc/self/fd")[1].split() == ["0", "1", "2", "3"]
    finally:
        client.tasks.wait(client.guests.stop(111))
        client.tasks.wait(client.guests.delete(111))


@pytest.mark.parametrize("rule", ["allow", "deny"])
def test_a_device_rule_of_an_unprivileged_container_affects_only_that_device(lab, client, rule):
    config = {**BUSYBOX, "rootfs": "local:0.1", "unprivileged": "1"}
    client.tasks.wait(client.guests.create(110, GUEST_KIND_CONTAINER, config, template=SHARED_TEMPLATE))
    try:
        recipe = f"lxc.cgroup2.devices.{rule}: c 10:200 rwm\n"
        recipe += "lxc.mount.entry: /run/nodes/tun dev/net/tun none bind,create=file\n"
        # The machine's own device node may be closed to other users, and the node's /run allows no devices.
        prepare = "mkdir -p /run/nodes; mount -t tmpfs nodes /run/nodes; mknod -m 666 /run/nodes/tun c 10 200"
        lab.node("n1").run(["sh", "-ec", prepare])
        recipe += "lxc.cgroup.devices.allow: c 188:0 rwm\n"
        lab.node("n1").run(["tee", "-a", "/etc/kvorum/lxc/110.conf"], stdin=recipe)
        started = lab.node("n1").run(["kvorum", "ct", "start", "110"])
        assert "c 188:0 rwm' has no effect" in started.stdout + started.stderr
        assert inside(client, "echo >/dev/null && head -c 5 /dev/urandom | wc -c", 110) == "5"
        tun = inside(client, "true </dev/net/tun && echo opened", 110)
        assert ("opened" if rule == "allow" else "Operation not permitted") in tun
    finally:
        client.tasks.wait(client.guests.stop(110))
        client.tasks.wait(client.guests.delete(110))


def test_liblxc_sees_a_pause(lab, client):
    for change, expected in ((client.guests.suspend, "FROZEN"), (client.guests.resume, "RUNNING")):
        client.tasks.wait(change(100))
        assert lab.node("n1").run(["lxc-info", "-n", "100", "-sH"]).stdout.strip() == expected


@pytest.mark.soak
def test_a_hung_monitor_fails_a_pause_but_not_a_resume(lab, client):
    def signal_monitor(name):
        lab.node("n1").run(["sh", "-c", f"kill -{name} $(cat /sys/fs/cgroup/kvorum-lxc-100/cgroup.procs)"])

    client.tasks.wait(client.guests.suspend(100))
    signal_monitor("STOP")
    try:
        client.tasks.wait(client.guests.resume(100))
        assert state(client, 100) == "running"
        with pytest.raises(KvorumError, match="liblxc did not freeze container 100"):
            client.tasks.wait(client.guests.suspend(100))
        assert state(client, 100) == "running"
    finally:
        signal_monitor("CONT")
    assert inside(client, "echo runs") == "runs"
    for change, expected in ((client.guests.suspend, "paused"), (client.guests.resume, "running")):
        client.tasks.wait(change(100))
        assert state(client, 100) == expected


def test_a_cancelled_command_is_killed(client):
    output = client.containers.run(100, ["sh", "-c", "echo up; exec sleep 999"])
    next(output)
    output.close()
    until(lambda: "999" not in inside(client, "ps -o args"), "the command to exit")


@pytest.mark.soak
def test_a_command_from_another_node_may_leave_its_input_unread(lab, client):
    with client_of(lab.node("n2")) as other:
        for _ in range(300):  # the end of the call meets a write in about one run of a hundred
            *output, last = other.containers.run(100, ["sh", "-c", "head -c 3; exit 7"], itertools.repeat(b"y" * 65536))
            assert (b"".join(part.stdout for part in output), last.exit_code) == (b"yyy", 7)


def test_a_command_from_another_node_is_refused_with_the_reason_while_input_flows(lab, client):
    config = {**BUSYBOX, "rootfs": "local:0.1"}
    client.tasks.wait(client.guests.create(190, GUEST_KIND_CONTAINER, config, template=SHARED_TEMPLATE))
    with client_of(lab.node("n2")) as other:
        for _ in range(50):
            with pytest.raises(KvorumError, match="container 190 is not running"):
                list(other.containers.run(190, ["true"], itertools.repeat(b"y" * 65536)))


def test_devices_and_mount_options_apply(client):
    assert inside(client, ": </dev/net/tun && test -c /dev/fuse && stat -c %a:%g /dev/net/tun") == "660:44"
    assert "noexec" in inside(client, "grep ' /data ' /proc/mounts")


def test_names_change_at_the_next_start(client):
    client.guests.update(100, {"hostname": "renamed", "nameserver": "192.0.2.53"})
    assert inside(client, "cat /etc/hostname") == "box"
    client.tasks.wait(client.guests.reboot(100))
    assert inside(client, "cat /etc/hostname /etc/resolv.conf").split() == ["renamed", "nameserver", "192.0.2.53"]


@pytest.mark.soak
@pytest.mark.timeout(1500)
def test_debian_boots_cleanly_and_accepts_logins(lab, client, tmp_path):
    n1, key = lab.node("n1"), str(tmp_path / "key")
    shutil.copy(debian_container.build(), n1.path("/srv/shared/template/cache"))
    n1.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key])
    create = ["kvorum", "ct", "create", f"shared:vztmpl/{debian_container.FILE_NAME}", "--id", "101", "--start"]
    create += ["hostname=web", "unprivileged=1", "rootfs=local:1", "net0=bridge=vmbr0,ip=10.77.0.101/24,gw=10.77.0.1"]
    n1.run([*create, "--password-file", "-", "--ssh-public-keys", f"{key}.pub"], stdin="hunter2\n", timeout_s=300)
    assert client.guests.get(101).config["ostype"] == "debian"
    until(lambda: inside(client, "systemctl is-system-running", 101) in ("running", "degraded"), "systemd")
    assert inside(client, "systemctl --failed --no-legend", 101) == ""
    ssh = [
        "ssh",
        "-Fnone",
        "-i",
        key,
        "-oStrictHostKeyChecking=no",
        "-oUserKnownHostsFile=/dev/null",
        "root@10.77.0.101",
    ]
    assert n1.run([*ssh, "getcap /usr/bin/ping"]).stdout == "/usr/bin/ping cap_net_raw=ep\n"
    assert inside(client, "systemctl is-active container-getty@1", 101) == "active"
    assert inside(client, "printf 'hunter2\\0' | unix_chkpwd root nonull && echo valid", 101) == "valid"
