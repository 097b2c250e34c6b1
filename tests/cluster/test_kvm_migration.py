"""Live migration between two real libvirtds, through the tunnel and QEMU's TLS.

The guest's boot id and in-memory counter show that it did not restart. The test acts as the orchestrator.
"""

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from agent.host import qemu_user
from lab.cluster import Lab

from cluster.kvm_lab import Failed, KvmNode, kvm_lab, micro_disk, until
from support.network_faults import STALLED_COPY, STALLED_HANDSHAKE

pytestmark = pytest.mark.cluster

SHARED_DISK = Path("/srv/shared/images/100/vm-100-disk-0.raw")
LOCAL_DISK = Path("/var/lib/vz/images/100/vm-100-disk-0.raw")
MEMORY_PORT, RELAY_PORTS = 60000, [60001, 60002]
# These show where a migration hangs.
DIAGNOSTICS = (
    ["ss", "--tcp", "--unix", "--all", "--numeric", "--info", "--processes"],
    ["ps", "-eLo", "pid,stat,time,wchan:24,comm"],
    ["find", "/var/log/libvirt", "-name", "*.log", "-exec", "tail", "-vn15", "{}", "+"],
)


class Pair:
    def __init__(self, lab: Lab, source: KvmNode, target: KvmNode) -> None:
        self.lab = lab
        self.source = source
        self.target = target

    async def on_shared(self) -> None:
        # The storage driver does this when it activates a shared volume.
        os.chown(micro_disk(self.lab.shared / "images/100/vm-100-disk-0.raw"), *qemu_user.ids())
        await self.source.start(SHARED_DISK)

    async def on_local(self, *, filled_mib: int) -> None:
        """Start the guest on a local disk, with an empty file of equal size on the target."""
        disk = micro_disk(local(self.source), filled_mib=filled_mib)
        local(self.target).parent.mkdir(parents=True)
        with local(self.target).open("wb") as stream:
            stream.truncate(disk.stat().st_size)
        await self.source.start(LOCAL_DISK)

    async def expect(self) -> None:
        address = self.target.node.address
        await self.target.call("expect", address=address, relay_ports=RELAY_PORTS, source=self.source.uid)

    def migrate(self, **options: Any) -> tuple[int, "asyncio.Future[Any]"]:
        return self.source.send(
            "migrate",
            address=self.target.node.address,
            memory_port=MEMORY_PORT,
            relay_ports=RELAY_PORTS,
            **{"target": self.target.uid, **options},
        )

    async def until_copying(self, migration: "asyncio.Future[Any]") -> None:
        async def look() -> bool:
            if migration.done():
                migration.result()
            return any("disks" in phase for _, phase in await self.source.call("progress"))

        try:
            await until(look)
        except AssertionError as error:
            error.add_note(f"migration: {migration}, progress: {await self.source.call('progress')}")
            for one in (self.source, self.target):
                for command in DIAGNOSTICS:
                    done = one.node.run(["timeout", "5", *command], is_checked=False)
                    error.add_note(f"{one.node.name}# {' '.join(command)}\n{done.stdout}{done.stderr}")
            raise


def local(node: KvmNode) -> Path:
    return node.node.layout.disk / str(LOCAL_DISK).lstrip("/")


@pytest.fixture
async def pair() -> AsyncIterator[Pair]:
    async with kvm_lab(2) as (lab, nodes):
        yield Pair(lab, *nodes)


async def test_shared_storage_migration_keeps_memory_and_arrives_paused(pair: Pair) -> None:
    await pair.on_shared()
    boot, count = await pair.source.beats_after(3)
    await pair.expect()
    await asyncio.wait_for(pair.migrate(shared=["sda"])[1], 60)

    # Ownership is still undecided, so the guest runs on neither node.
    assert await pair.source.state() == "stopped"
    assert await pair.target.state() == "paused"
    assert await pair.target.beats() == []
    before = (await pair.source.beats())[-1]

    await pair.target.call("resume")
    after = await pair.target.beats_after(count)
    assert after == (boot, before[1] + 1)
    assert "READY" not in await pair.target.call("console_log")
    elapsed_s, transferred_bytes, downtime_s = await pair.target.call("statistics")
    assert elapsed_s > 0 and transferred_bytes > 0 and downtime_s is not None
    assert [100, "arrived"] in await pair.target.call("events")
    assert [100, "migrated"] in await pair.source.call("events")


async def test_migration_copies_local_disk(pair: Pair) -> None:
    await pair.on_local(filled_mib=24)
    boot, count = await pair.source.beats_after(1)
    await pair.expect()
    _, migration = pair.migrate(copied=["sda"], bandwidth_limit=8 * 2**20)
    await pair.until_copying(migration)
    # Only the agent's relays listen; 7000 is this test's own.
    assert set(await pair.target.call("listening")) - {7000} == set(RELAY_PORTS)
    await asyncio.wait_for(migration, 60)

    await pair.target.call("resume")
    assert (await pair.target.beats_after(count))[0] == boot
    fractions = [fraction for fraction, _ in await pair.source.call("progress")]
    assert fractions == sorted(fractions) and fractions[0] < 1.0 and fractions[-1] == 1.0
    # The files are identical beyond the sectors that the guest writes.
    ends = [local(node).read_bytes()[2**20 :] for node in (pair.source, pair.target)]
    assert ends[0] == ends[1]


async def test_cancel_keeps_guest_on_source_and_cleans_target(pair: Pair) -> None:
    await pair.on_local(filled_mib=24)
    await pair.expect()
    request, migration = pair.migrate(copied=["sda"], bandwidth_limit=2**20)
    await pair.until_copying(migration)
    await pair.source.call("cancel", request=request)
    with pytest.raises(Failed, match="TASK_CANCELLED"):
        await asyncio.wait_for(migration, 60)
    await goes_on_at_the_source(pair)
    assert await pair.target.call("observe_all") == {}


async def test_cancel_at_the_switch_over_ends_the_job(pair: Pair) -> None:
    def virsh(*words):
        return pair.source.node.run(["virsh", words[0], "kvorum-100", *words[1:]]).stdout

    async def is_paused():
        return "paused" in await asyncio.to_thread(virsh, "domstate")

    await pair.on_local(filled_mib=2)
    await pair.source.beats_after(1)
    # QEMU flushes this drive between pausing the VM and announcing the switch-over, so the abort arrives in between.
    virsh("qemu-monitor-command", "--hmp", "drive_add 0 if=none,id=slow,driver=null-co,latency-ns=3000000000")
    virsh("qemu-monitor-command", "--hmp", 'qemu-io slow "write 0 512"')
    await pair.expect()
    request, migration = pair.migrate(copied=["sda"])
    await until(is_paused)
    await pair.source.call("cancel", request=request)
    with pytest.raises(Failed, match="TASK_CANCELLED"):
        await asyncio.wait_for(migration, 30)
    await goes_on_at_the_source(pair)
    assert await pair.target.call("observe_all") == {}


async def test_guest_continues_when_the_tls_handshake_stalls(pair: Pair) -> None:
    await pair.on_shared()
    await pair.source.beats_after(1)
    await pair.expect()
    pair.source.node.run(["nft", STALLED_HANDSHAKE])
    with pytest.raises(Failed, match="has stalled"):
        await asyncio.wait_for(pair.migrate(shared=["sda"])[1], 50)
    await goes_on_at_the_source(pair)
    assert await pair.target.call("observe_all") == {}


@pytest.mark.parametrize(("channels", "is_cancelled"), [(1, False), (4, True)])
async def test_guest_continues_when_the_memory_copy_stalls(pair: Pair, channels, is_cancelled) -> None:
    async def is_retransmitting():
        return "backoff:" in pair.source.node.run(["ss", "-ti", "dport", f":{MEMORY_PORT}"]).stdout

    await pair.on_shared()
    await pair.source.beats_after(1)
    await pair.expect()
    pair.target.node.run(["nft", STALLED_COPY])
    request, migration = pair.migrate(shared=["sda"], channels=channels)
    if is_cancelled:
        await until(is_retransmitting)
        await pair.source.call("cancel", request=request)
    with pytest.raises(Failed, match="TASK_CANCELLED" if is_cancelled else "has stalled"):
        await asyncio.wait_for(migration, 50)
    await goes_on_at_the_source(pair)
    assert await pair.target.call("observe_all") == {}


async def test_guest_stays_on_source_when_target_dies(pair: Pair) -> None:
    await pair.on_local(filled_mib=24)
    await pair.expect()
    _, migration = pair.migrate(copied=["sda"], bandwidth_limit=2**20)
    await pair.until_copying(migration)
    await asyncio.to_thread(pair.target.node.kill)
    with pytest.raises(Failed):
        await asyncio.wait_for(migration, 60)
    await goes_on_at_the_source(pair)


async def test_guest_stays_on_source_after_partition(pair: Pair) -> None:
    """No TCP reset arrives, so only libvirt's keepalives through the tunnel detect it."""
    await pair.on_local(filled_mib=24)
    await pair.expect()
    _, migration = pair.migrate(copied=["sda"], bandwidth_limit=2**20)
    await pair.until_copying(migration)
    pair.lab.cut(pair.target.node.name)
    with pytest.raises(Failed):
        await asyncio.wait_for(migration, 60)
    await goes_on_at_the_source(pair)


async def test_guest_stays_on_source_when_its_libvirtd_dies(pair: Pair) -> None:
    await pair.on_local(filled_mib=24)
    await pair.expect()
    _, migration = pair.migrate(copied=["sda"], bandwidth_limit=2**20)
    await pair.until_copying(migration)
    await asyncio.to_thread(pair.source.node.kill_unit, "libvirtd", signal.SIGKILL)
    with pytest.raises(Failed):
        await asyncio.wait_for(migration, 60)
    await goes_on_at_the_source(pair)


async def test_wrong_target_node_receives_no_memory_or_disks(pair: Pair) -> None:
    """Its certificate is valid but belongs to another node."""
    await pair.on_shared()
    await pair.expect()
    stranger = "00000000-0000-4000-8000-000000000000"
    with pytest.raises(Failed, match="certificate"):
        await asyncio.wait_for(pair.migrate(shared=["sda"], target=stranger)[1], 60)
    await goes_on_at_the_source(pair)


async def test_migration_is_refused_if_storage_is_not_marked_shared(pair: Pair) -> None:
    await pair.on_shared()
    await pair.expect()
    with pytest.raises(Failed, match=r"REFUSED.*[Uu]nsafe"):
        await asyncio.wait_for(pair.migrate()[1], 60)
    await goes_on_at_the_source(pair)


async def goes_on_at_the_source(pair: Pair) -> None:
    seen = await pair.source.beats()
    last = seen[-1][1] if seen else 0
    await pair.source.beats_after(last + 2)
    assert await pair.source.state() == "running"
    assert len({boot for boot, _ in await pair.source.beats()}) == 1
