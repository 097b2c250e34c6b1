"""VM starts, migrations and checks follow the accelerator probe."""

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from agent.doctor import facts
from agent.guests.inventory import GuestKind
from agent.host.paths import Paths
from agent.hypervisors.driver import Guest
from agent.hypervisors.kvm import accel
from agent.migration import cpu
from agent.services.guest_runtime import VmDriver
from kvorum.config import GuestConfig
from kvorum.errors import Busy, Refused

from support.probe_emulator import BUSY, FAILS, WORKS, write_emulator


class Node:
    """A VM driver and its accelerator. For libvirt, it runs one VM under KVM."""

    def __init__(self, directory, script, setting="auto"):
        directory.mkdir()
        self.emulator = write_emulator(directory / "qemu", script)
        self.accelerator = accel.Accelerator(setting, cache=directory / "cache", emulator=self.emulator)
        identity = SimpleNamespace(cluster_name="c")
        self.driver = VmDriver(SimpleNamespace(accelerator=self.accelerator, require_identity=lambda: identity))
        self.driver.link = self
        self.drivers = {GuestKind.vm: self.driver}

    async def call(self, work, **_):
        return work(self)

    def lookupByName(self, name):
        return SimpleNamespace(XMLDesc=lambda flags: '<domain type="kvm"><cpu/></domain>')

    def getDomainCapabilities(self, *_):
        return '<domainCapabilities><cpu><mode name="host-model"/></cpu></domainCapabilities>'

    def baselineCPU(self, *_):
        return "<cpu/>"

    async def describe_cpu(self, is_emulated):
        return await cpu.describe_node(self, is_emulated=is_emulated)

    async def starts_with_kvm(self, text=""):
        guest = Guest(987_654_320, GuestConfig.parse(text), (), "n1", 1)
        return 'type="kvm"' in await self.driver._prepare_start(guest)


@pytest.fixture(autouse=True)
def _isolated(monkeypatch):
    monkeypatch.setattr(accel, "DEVICE", Path(os.devnull))
    monkeypatch.setattr(accel, "WALL_LIMIT_S", 0.5)
    monkeypatch.setattr(cpu, "_cache", {})
    monkeypatch.setattr(VmDriver, "_make_directories", lambda _: None)


async def test_a_migration_probes_the_target_again_before_it_is_refused(tmp_path):
    source, target = Node(tmp_path / "n1", WORKS), Node(tmp_path / "n2", FAILS)
    await asyncio.gather(source.accelerator.detect(), target.accelerator.detect())
    with pytest.raises(Refused, match="no usable KVM"):
        await cpu.require_compatible(source, 100, "n2", target)
    write_emulator(target.emulator, WORKS)
    await cpu.require_compatible(source, 100, "n2", target)
    assert target.driver.host.accel == "kvm"


async def test_a_running_vm_needs_kvm_whatever_the_source_has_probed(tmp_path):
    source = Node(tmp_path / "n1", BUSY)
    await cpu.require_compatible(source, 100, "n2", Node(tmp_path / "n2", WORKS))
    with pytest.raises(Refused, match="no usable KVM"):
        await cpu.require_compatible(source, 100, "n3", Node(tmp_path / "n3", FAILS))


async def test_a_busy_target_is_not_said_to_lack_kvm(tmp_path, monkeypatch):
    monkeypatch.setattr(accel, "CALL_WAIT_S", 1.0)
    source, target = Node(tmp_path / "n1", WORKS), Node(tmp_path / "n2", BUSY)
    await source.accelerator.detect()
    with pytest.raises(Busy, match="too busy"):
        await cpu.require_compatible(source, 100, "n2", target)


async def test_a_start_on_a_busy_node_waits_for_kvm(tmp_path, caplog):
    node = Node(tmp_path / "n1", BUSY)
    start = asyncio.ensure_future(node.starts_with_kvm())
    assert not (await asyncio.wait([start], timeout=1.5))[0]
    assert not await node.starts_with_kvm("kvm: 0")
    write_emulator(node.emulator, WORKS)
    assert await start
    assert accel.FALLBACK_WARNING not in caplog.messages


async def test_doctor_and_health_share_the_agents_answer(tmp_path, monkeypatch):
    monkeypatch.setattr(accel, "CALL_WAIT_S", 1.0)
    node = Node(tmp_path / "n1", BUSY)

    async def kvm_works(is_periodic):
        return (await facts.collect(Paths(), node.accelerator, is_periodic=is_periodic)).kvm_works

    monkeypatch.setattr(facts, "_read_host", lambda _: facts.Facts(now=None))
    for name in ("_read_programs", "_read_cluster"):
        monkeypatch.setattr(facts, name, lambda *_, **__: asyncio.sleep(0))
    assert (await kvm_works(False), await kvm_works(True)) == (None, None)
    write_emulator(node.emulator, WORKS)
    monkeypatch.setattr(accel, "CALL_WAIT_S", 60.0)
    assert (await kvm_works(False), await kvm_works(True)) == (True, True)


async def test_every_start_warns_until_kvm_works(tmp_path, caplog):
    node = Node(tmp_path / "n1", FAILS)
    assert [await node.starts_with_kvm() for _ in range(2)] == [False, False]
    write_emulator(node.emulator, WORKS)
    assert await node.starts_with_kvm()
    assert caplog.messages == [accel.FALLBACK_WARNING] * 2


@pytest.mark.parametrize(("setting", "text"), [("auto", "kvm: 0"), ("tcg", "")])
async def test_requested_emulation_is_no_warning(tmp_path, caplog, setting, text):
    assert not await Node(tmp_path / "n1", FAILS, setting).starts_with_kvm(text)
    assert not caplog.messages
