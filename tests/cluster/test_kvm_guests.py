"""The KVM driver on a real node: libvirtd, QEMU and the micro guest."""

import asyncio
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cluster.kvm_lab import CONFIG, Failed, KvmNode, kvm_lab, micro_disk, until

pytestmark = pytest.mark.cluster

DISK = Path("/var/lib/vz/images/100/vm-100-disk-0.raw")


@pytest.fixture
async def node() -> AsyncIterator[KvmNode]:
    async with kvm_lab(1) as (_, nodes):
        micro_disk(nodes[0].node.layout.disk / "var/lib/vz/images/100/vm-100-disk-0.raw")
        yield nodes[0]


async def test_a_guest_starts_prints_powers_off_and_leaves_nothing(node: KvmNode) -> None:
    assert await node.state() == "stopped"
    await node.start(DISK)
    seen = await node.call("observe")
    assert seen["state"] == "running"
    command_line = Path(node.node.path(f"/proc/{seen['pid']}/cmdline")).read_bytes()
    assert b"guest=kvorum-100," in command_line
    assert node.node.run(["ps", "-o", "user:20=,group:20=", str(seen["pid"])]).stdout.split() == ["libvirt-qemu"] * 2
    await node.beats_after(2)
    assert await node.call("console_log", tail_bytes=4) == (await node.call("console_log"))[-4:]
    await node.call("shutdown", timeout_s=30)
    assert await node.state() == "stopped"
    assert await node.call("observe_all") == {}
    assert "OFF\n" in await node.call("console_log")
    await node.call("forget")
    assert await node.call("console_log") == ""
    # Stop is idempotent, and no port is left listening.
    await node.call("stop")
    assert await node.call("listening") == []


async def test_paused_guest_halts_and_rejects_shutdown(node: KvmNode) -> None:
    await node.start(DISK)
    await node.beats_after(0)
    await node.call("pause")
    assert await node.state() == "paused"
    last = (await node.beats())[-1]
    with pytest.raises(Failed, match="paused"):
        await node.call("shutdown", timeout_s=5)
    assert (await node.beats())[-1] == last
    await node.call("resume")
    await node.beats_after(last[1])
    await node.call("stop")
    assert await node.state() == "stopped"


async def test_start_is_refused_if_guest_or_disk_is_in_use(node: KvmNode) -> None:
    await node.start(DISK)
    with pytest.raises(Failed, match="REFUSED: guest 100 is already running"):
        await node.start(DISK)
    with pytest.raises(Failed, match="LOCKED: guest 101: a disk image is in use by another process"):
        await node.start(DISK, vmid=101)
    assert list(await node.call("observe_all")) == ["100"]


async def test_missing_resources_are_reported_with_remedy(node: KvmNode) -> None:
    with pytest.raises(
        Failed, match=r"NOT_FOUND: guest 100: scsi0: disk image /nowhere[^ ]* does not exist"
    ) as missing:
        await node.start(Path("/nowhere"))
    assert "storage" in missing.value.remedy
    with pytest.raises(Failed, match="NOT_FOUND: guest 100: bridge vmbr7 does not exist") as bridge:
        await node.start(DISK, config=CONFIG + "net0: virtio=BC:24:11:00:00:01,bridge=vmbr7\n")
    assert "bridge" in bridge.value.remedy
    with pytest.raises(Failed, match="not enough memory"):
        await node.start(DISK, config=CONFIG.replace("memory: 16", "memory: 4000000"))
    assert await node.call("observe_all") == {}


async def test_a_guest_with_a_display_and_a_network_card_listens_on_no_port(node: KvmNode) -> None:
    await node.start(DISK, config=CONFIG.replace("vga: none", "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0"))
    await node.beats_after(0)
    assert Path(node.node.path("/run/kvorum/vnc/100.sock")).is_socket()
    assert await node.call("listening") == []
    traffic = await node.call("traffic")
    assert list(traffic) == ["100"]
    # The guest booted from disk; the bridge is idle but has counters.
    assert traffic["100"]["read_bytes"] > 0
    assert all(isinstance(traffic["100"][f"{way}_bytes"], int) for way in ("read", "written", "received", "sent"))


@pytest.mark.parametrize(
    "config",
    [
        "scsi0: a:b\nide2: none,media=cdrom\nscsi7: none,media=cdrom\nagent: 1\nsata5: none,media=cdrom",
        "scsi0: a:b\nscsihw: virtio-scsi-single\nscsi30: none,media=cdrom\nrng0: source=/dev/urandom\nballoon: 0",
        "scsi0: a:b\nmachine: q35\nide0: none,media=cdrom\nsata0: none,media=cdrom\nsata5: none,media=cdrom\ntablet: 1",
        "scsi0: a:b,discard=on,ssd=1,mbps=50,serial=x1\nscsihw: pvscsi\nnet0: e1000,bridge=vmbr0,link_down=1,mtu=1400",
        "scsi0: a:b,aio=threads,cache=writeback\nscsihw: megasas\nvga: none\ncores: 2\nsockets: 2\ncpu: x86-64-v2-AES",
        "scsi0: a:b\nsmbios1: manufacturer=K,serial=7\nboot: order=net0;scsi0\nnet0: virtio,bridge=vmbr0\ncpu: host",
    ],
    ids=lambda config: config.replace("\n", "; ")[:60],
)
async def test_libvirt_and_qemu_accept_config(node: KvmNode, config: str) -> None:
    await node.start(DISK, config=config + "\nserial0: socket\nmemory: 32\n")
    assert await node.state() == "running"
    if "order=net0" not in config:
        await node.beats_after(0)
    await node.call("stop")


async def test_guest_survives_libvirtd_crash(node: KvmNode) -> None:
    await node.start(DISK)
    boot, count = await node.beats_after(0)
    pid = (await node.call("observe"))["pid"]
    await until_event(node, [100, "started"])

    await asyncio.to_thread(node.node.kill_unit, "libvirtd", signal.SIGKILL)
    seen = await until_answer(node)

    assert (seen["state"], seen["pid"]) == ("running", pid)
    assert (await node.beats_after(count + 2))[0] == boot
    # Events and commands work over the new connection.
    await node.call("stop")
    await until_event(node, [100, "stopped"])
    assert await node.state() == "stopped"


@pytest.fixture
async def hangs(node: KvmNode) -> AsyncIterator[Path]:
    """Yield a file that a libvirt hook creates before QEMU starts. The start blocks until it is removed."""
    hook = Path(node.node.path("/etc/libvirt/hooks/qemu"))
    hook.parent.mkdir(parents=True, exist_ok=True)
    hook.write_text(
        '#!/bin/sh\n[ "$2" = prepare ] || exit 0\ntouch /run/hangs\nwhile [ -e /run/hangs ]; do sleep 0.1; done\n'
    )
    hook.chmod(0o755)
    try:
        await asyncio.to_thread(node.node.stop_unit, "libvirtd")
        await asyncio.to_thread(node.node.start_unit, "libvirtd")
        await until_answer(node)
        yield Path(node.node.path("/run/hangs"))
    finally:
        hook.unlink()


async def test_hung_start_does_not_stall_other_calls(node: KvmNode, hangs: Path) -> None:
    starting = asyncio.ensure_future(node.start(DISK))
    await until(lambda: asyncio.to_thread(hangs.exists))
    try:
        # On a shared connection, libvirt 9 holds some of these back until the next keepalive.
        assert len(await node.call("query", times=3000)) == 3000
    finally:
        hangs.unlink()
        await starting
    assert await node.state() == "running"


async def test_guest_never_runs_if_lease_expires_during_start(node: KvmNode, hangs: Path) -> None:
    starting = asyncio.ensure_future(node.start(DISK))
    await until(lambda: asyncio.to_thread(hangs.exists))
    Path(node.node.path("/run/lease-is-over")).touch()
    hangs.unlink()
    with pytest.raises(Failed, match="the lease ran out"):
        await starting
    await until_event(node, [100, "stopped"])
    assert [100, "resumed"] not in await node.call("events")
    assert await node.call("observe_all") == {}


async def test_end_late_start_waits_for_hung_start_of_dead_agent(node: KvmNode, hangs: Path) -> None:
    await node.call("end_late_start")  # returns immediately for an unknown guest
    await _replace_agent_in_a_start(node, hangs)
    ended = asyncio.ensure_future(_ended(node))
    await asyncio.sleep(3.0)
    assert not ended.done(), "libvirt is still starting it"
    hangs.unlink()
    await ended
    await asyncio.sleep(3.0)
    assert await node.call("observe_all") == {}


async def test_orphaned_start_stays_paused_until_new_agent_stops_it(node: KvmNode, hangs: Path) -> None:
    await _replace_agent_in_a_start(node, hangs)
    await node.call("observe", vmid=101)  # connect, so that no event is missed
    hangs.unlink()
    await until_event(node, [100, "started"])
    assert await node.state() == "paused"
    await _ended(node)
    assert await node.call("observe_all") == {}


async def test_guest_paused_after_running_is_not_a_late_start(node: KvmNode) -> None:
    await node.start(DISK)
    await node.call("end_late_start")
    await node.call("pause")
    await node.call("end_late_start")
    assert await node.state() == "paused"


async def _replace_agent_in_a_start(node: KvmNode, hangs: Path) -> None:
    node.send("start", vmid=100, config=CONFIG, volumes=[["scsi0", str(DISK), "raw"]])
    await until(lambda: asyncio.to_thread(hangs.exists))
    await node.kill()
    await node.open()


async def _ended(node: KvmNode) -> None:
    """Retry until it succeeds, as the agent does."""
    while True:
        try:
            await node.call("end_late_start")
            return
        except Failed:
            await asyncio.sleep(0.2)


async def test_stop_works_without_libvirtd(node: KvmNode) -> None:
    await node.start(DISK)
    await asyncio.to_thread(node.node.stop_unit, "libvirtd")
    with pytest.raises(Failed, match="UNREACHABLE"):
        await node.call("observe")
    await node.call("stop")
    await asyncio.to_thread(node.node.start_unit, "libvirtd")
    assert (await until_answer(node))["state"] == "stopped"


async def until_event(node: KvmNode, event: list[object]) -> None:
    async def look() -> bool:
        return event in await node.call("events")

    await until(look)


async def until_answer(node: KvmNode) -> dict[str, object]:
    async def look() -> dict[str, object] | None:
        try:
            found: dict[str, object] = await node.call("observe")
        except Failed as error:
            assert error.reason == "UNREACHABLE", error
            return None
        return found

    found: dict[str, object] = await until(look)
    return found
