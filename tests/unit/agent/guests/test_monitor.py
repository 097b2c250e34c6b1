"""The QEMU monitor: which commands reach QEMU, for whom, and when."""

import asyncio
import contextlib
import io
import os
import random
import threading
from types import SimpleNamespace

import pytest
from PIL import Image

from agent.access.authz.authorizer import serve_with
from agent.access.authz.permissions import build_acl_index
from agent.access.authz.requirements import Principal
from agent.access.caller import LOCAL_ROOT, Caller, CallerKind, calling_as
from agent.background import Background
from agent.context import AgentContext
from agent.hypervisors.driver import RunState
from agent.hypervisors.kvm import monitor, monitor_commands
from agent.hypervisors.kvm.connection import LibvirtConnection
from agent.hypervisors.kvm.monitor_commands import Access, audit_text, parse, parse_screendump, shown_output
from agent.services.guests.vm import VmService
from agent.tasks import TaskRunner
from ha.lease_state import LeaseState
from kvorum.config.user_cfg import UserConfig
from kvorum.errors import CommandFailed, Fenced, InvalidInput, Locked, PermissionDenied, Refused, Timeout, Unsupported
from kvorum.node import Identity
from kvorum.v1.vm_pb2 import RunMonitorCommandRequest

from support.guest_fakes import FakeDriver, FakeStore, fake_host

PATH = "nodes/n1/qemu-server/100.conf"
USERS = """user:root@pam:1:0::::::
token:root@pam!t:0:0::
user:auditor@pve:1:0::::::
user:vm-admin@pve:1:0::::::
user:admin@pve:1:0::::::
acl:1:/:auditor@pve:PVEAuditor:
acl:1:/vms/100:vm-admin@pve:Administrator:
acl:1:/:admin@pve:Administrator:
"""
IDENTITY = Identity(uid="00000000-0000-0000-0000-000000000001", name="n1", address="10.0.0.1", cluster_name="c")


@pytest.mark.parametrize(
    "line",
    ["info", " info\tblock -n -v libvirt-1-format\r\n", "info qom-tree /machine/unattached/device[0]", "?", "help x"],
)
def test_queries_need_no_further_privilege(line):
    assert parse(line).access is Access.audit


@pytest.mark.parametrize(
    "line", ["xp/4x 0x10", "x /8i $pc-4", "qom-get /machine type", "qom-list /", "info virtio-queue-element /a/b 0 1"]
)
def test_formats_and_paths_may_have_slashes(line):
    assert parse(line).line == line


@pytest.mark.parametrize(
    "line",
    [
        *("", " ", "info status\nstop", "info\rstop", "info\0", "info\u00a0status", "info " + "a" * 1024),
        *("x/4097x 0", "xp  /99999999999g 0", "info lapic 1/-1", "info lapic 1 /-1", "info registers $pc"),
        # These crash QEMU.
        *("info lapic 1 *0x8000000000000000/-1", "p/x 0x8000000000000000/-1", "mouse_button 0x8000000000000000%-1"),
    ],
)
def test_malformed_and_oversized_commands_are_invalid(line):
    with pytest.raises(InvalidInput):
        parse(line)


@pytest.mark.parametrize(
    "line",
    [
        *("inf status", "INFO", "info;stop", '"info"', "/info", "info tlb", "info  mem/", "q", "quit", "migrate -d x"),
        *("device_add usb-host", "drive_del a", "savevm", "qemu-io a b", "pmemsave 0 1 a", "logfile a", "commit all"),
    ],
)
def test_unlisted_commands_are_refused(line):
    with pytest.raises(Refused):
        parse(line)


def test_qemu_reads_the_same_name_that_was_checked():
    parts, generator = (
        ["info", "stop", "x", "?", "/", " ", "\t", "\n", "\v", "\x1c", "\x85", "\0", '"'],
        random.Random(1),
    )
    accepted = 0
    for _ in range(3000):
        try:
            command = parse("".join(generator.choices(parts, k=generator.randint(1, 4))))
        except (InvalidInput, Refused):
            continue
        accepted += 1
        assert command.line.encode().split()[0].split(b"/")[0] == command.name.encode()
    assert accepted > 100


def test_the_audit_log_gets_no_secrets():
    lines = ["set_password vnc s3cret", "sendkey s", "s3cret", "info\ns3cret", " balloon 512"]
    assert [*map(audit_text, lines)] == [
        "set_password",
        "sendkey",
        "(unknown command)",
        "(unknown command)",
        "balloon 512",
    ]


def test_output_is_limited():
    shown = shown_output(parse("info qtree"), "a" * 2**21)
    assert len(shown) < monitor_commands.OUTPUT_MAX + 100 and "truncated" in shown


@pytest.mark.parametrize("arguments", ["", "a.ppm", "/a -f gif", "/a video0", '"/a'])
def test_screendump_needs_an_absolute_path_and_a_known_format(arguments):
    with pytest.raises(InvalidInput, match="usage"):
        parse_screendump(parse(f"screendump {arguments}"))


async def test_screendump_writes_only_regular_files(tmp_path, monkeypatch):
    async def screenshot(*_, **__):
        Image.new("RGB", (2, 1), "red").save(png := io.BytesIO(), "PNG")
        return png.getvalue()

    monkeypatch.setattr(monitor, "take_screenshot", screenshot)
    (tmp_path / "kept").write_text("a longer text than the image")
    (tmp_path / "link").symlink_to("kept")
    os.mkfifo(tmp_path / "pipe")
    for name in ("link", "pipe", "missing/file", "."):
        with pytest.raises(CommandFailed, match="cannot write"):
            await monitor.HumanMonitor(None).run(100, parse(f"screendump {tmp_path}/{name}"))
    assert (tmp_path / "kept").read_text().startswith("a longer")
    await monitor.HumanMonitor(None).run(100, parse(f"screendump {tmp_path}/kept"))
    assert (tmp_path / "kept").read_bytes() == b"P6\n2 1\n255\n\xff\0\0\xff\0\0"


async def test_a_hung_vm_times_out_and_delays_no_other(monkeypatch):
    release, sent = threading.Event(), []

    def execute(domain, _, **arguments):
        sent.append(arguments["command-line"])
        return "ok" if domain == "kvorum-101" or release.wait(30) else ""

    async def connected():
        pass

    link = LibvirtConnection()
    monkeypatch.setattr(link, "_connected", connected)
    monkeypatch.setattr(link._pool, "lend", lambda **_: contextlib.nullcontext(SimpleNamespace(lookupByName=str)))
    monkeypatch.setattr(monitor.nbd, "execute", execute)
    human = monitor.HumanMonitor(link)
    try:
        with monkeypatch.context() as patch:
            patch.setattr(monitor, "TIMEOUT_S", 0.05)
            calls = [human.run(100, parse(line)) for line in ("info a", *["stop"] * 8)]
            assert {type(one) for one in await asyncio.gather(*calls, return_exceptions=True)} == {Timeout}
        assert await human.run(101, parse("info b")) == "ok"
    finally:
        release.set()
    assert await human.run(100, parse("info c")) == "ok"
    assert sorted(sent) == ["info a", "info b", "info c"], "commands that timed out while waiting are dropped"
    await link.close()


class World:
    def __init__(self, tmp_path, files=(), lease=None):
        driver, self.sent = FakeDriver(), []
        driver.states[100] = RunState.paused
        store = FakeStore({PATH: "", "nodes/n2/qemu-server/101.conf": "", "nodes/n2/lxc/102.conf": "", **dict(files)})
        self.host = fake_host(store, driver=driver, lease=lease)
        context = AgentContext(
            store=store,
            peers=self,
            identity=lambda: IDENTITY,
            tasks=TaskRunner("n1", tmp_path),
            background=Background(),
        )
        self.service = VmService(context, SimpleNamespace(host=self.host, vms=SimpleNamespace(monitor=self)))

    async def reach(self, node):
        raise Unsupported("Method not found!")

    async def run(self, vmid, command):
        self.sent.append(command.line)
        return ""

    async def principal(self, caller, **_):
        return Principal(caller, build_acl_index(UserConfig.parse(USERS)), 0.0)

    async def ask(self, command, caller=LOCAL_ROOT, vmid=100):
        serve_with(self)
        with calling_as(caller):
            await self.service.RunMonitorCommand(RunMonitorCommandRequest(name=f"guests/{vmid}", command=command), None)


@pytest.mark.parametrize(
    ("user", "allowed"), [("auditor@pve", 1), ("vm-admin@pve", 1), ("admin@pve", 4), ("root@pam!t", 4), ("root@pam", 6)]
)
async def test_each_command_needs_its_privilege(tmp_path, user, allowed):
    world, commands = World(tmp_path), ["info block", "sendkey a", "xp/1x 0", "c", "screendump /a", "nmi"]
    for command in commands[:allowed]:
        await world.ask(command, Caller(CallerKind.user, user))
    for command in commands[allowed:]:
        with pytest.raises(PermissionDenied):
            await world.ask(command, Caller(CallerKind.user, user))
    assert world.sent == commands[:allowed]


@pytest.mark.parametrize(
    ("files", "is_migrating", "error"),
    [
        ({PATH: "lock: backup\n"}, False, Locked),
        ({PATH: "lock: migrate\n"}, True, Locked),
        ({}, True, Refused),
        ({PATH: "vmstate: local:100/vm-100-state-suspend.raw\n"}, False, Refused),
        ({"ha/resources.cfg": "vm: 100\n\tstate started\n"}, False, Fenced),
    ],
)
async def test_a_vm_that_may_not_run_here_only_answers_queries(tmp_path, files, is_migrating, error):
    world = World(tmp_path, files, LeaseState())
    world.host.is_migrating = lambda _: is_migrating
    for command in ("cont", "c", "system_wakeup"):
        with pytest.raises(error):
            await world.ask(command)
    await world.ask("info migrate")
    assert world.sent == ["info migrate"]


@pytest.mark.parametrize(("vmid", "message"), [(101, "node n2 runs an older release"), (102, "is a container")])
async def test_an_older_node_and_a_container_are_named(tmp_path, vmid, message):
    with pytest.raises(Unsupported, match=message):
        await World(tmp_path).ask("info status", vmid=vmid)
