"""The libvirt migration job: flags, parameters, progress and late cancellation."""

import asyncio
import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import libvirt
import pytest
from lxml import etree

from agent.migration.libvirt_job import (
    POLL_S,
    Destination,
    JobOptions,
    Progress,
    RelaySockets,
    Statistics,
    _flags,
    _parameters,
    is_safe_on_shared,
    migrate,
    progress_of,
    with_paths,
)
from kvorum.errors import CommandFailed, Locked, Refused, Unreachable
from kvorum.ids import NodeUid, Vmid

XML = """\
<domain><devices>
<disk type='file'><driver cache='none'/><source file='/a'/><backingStore type='file'><source file='/b'/></backingStore>
<target dev='sda'/></disk>
<disk type='file'><driver cache='writeback'/><source file='/c'/><target dev='sdb'/></disk>
<disk type='file' device='cdrom'><driver cache='writeback'/><source file='/d'/><target dev='sdc'/><readonly/></disk>
</devices></domain>"""
MIB = 2**20
THERE = Destination(
    Path("/run/t.sock"), "10.0.0.2", 60007, NodeUid("uid-2"), RelaySockets(Path("/run/m"), Path("/run/d"))
)


def test_a_shared_disk_is_safe_unless_it_ignores_flushes() -> None:
    assert is_safe_on_shared(XML, ["sda"])
    assert is_safe_on_shared(XML, ["sda", "sdb"])
    assert not is_safe_on_shared(XML.replace("writeback", "unsafe"), ["sda", "sdb"])
    assert is_safe_on_shared(XML, ["sda", "sdc"])
    assert not is_safe_on_shared(XML, [])
    assert not is_safe_on_shared(XML, ["sdc"])


def test_memory_only_migration_uses_qemu_native_tls() -> None:
    flags, parameters = _flags(XML, JobOptions(shared=["sda"])), _parameters(XML, THERE, JobOptions(shared=["sda"]))
    for needed in ("PEER2PEER", "LIVE", "PAUSED", "TLS", "UNSAFE"):
        assert flags & getattr(libvirt, f"VIR_MIGRATE_{needed}"), needed
    assert not flags & libvirt.VIR_MIGRATE_NON_SHARED_DISK
    assert parameters == {
        "migrate_uri": "tcp://10.0.0.2:60007",
        "listen_address": "10.0.0.2",
        "tls.destination": "uid-2",
    }
    assert _parameters(XML, replace(THERE, address="fd00::2"), JobOptions())["migrate_uri"] == "tcp://[fd00::2]:60007"


def test_migration_with_disks_requires_relays() -> None:
    options = JobOptions(copied=["sdb"], bandwidth_limit=MIB + 1, paths={"sda": Path("/new")})
    flags, parameters = _flags(XML, options), _parameters(XML, THERE, options)
    assert flags & libvirt.VIR_MIGRATE_NON_SHARED_DISK and flags & libvirt.VIR_MIGRATE_PAUSED
    assert not flags & libvirt.VIR_MIGRATE_UNSAFE
    dest = parameters.pop("destination_xml")
    assert parameters == {
        "migrate_uri": "unix:///run/m",
        "disks_uri": "unix:///run/d",
        "migrate_disks": ["sdb"],
        "bandwidth": 2,
    }
    disk = etree.fromstring(dest).find(".//disk")
    assert disk.find("source").get("file") == "/new" and disk.find("backingStore") is None
    with pytest.raises(AssertionError):
        _parameters(XML, replace(THERE, relayed=None), options)


def test_empty_path_map_is_a_no_op() -> None:
    assert etree.canonicalize(with_paths(XML, {})) == etree.canonicalize(XML)


def test_progress_covers_disks_and_memory_and_is_monotonic() -> None:
    start = Progress(0.0, "starting")
    assert progress_of({"memory_total": 0}, start) == start
    copying = progress_of({"disk_total": 60 * MIB, "disk_remaining": 40 * MIB}, start, memory_bytes=40 * MIB)
    assert (round(copying.fraction, 6), copying.phase) == (0.2, "disks 20 of 60 MiB")
    both = {"disk_total": 60 * MIB, "disk_remaining": 0, "memory_total": 40 * MIB, "memory_remaining": 20 * MIB}
    memory = progress_of({**both, "memory_processed": 7}, copying, memory_bytes=40 * MIB)
    assert (round(memory.fraction, 6), memory.transferred_bytes) == (0.8, 7)
    assert memory.phase == "disks 60 of 60 MiB, memory 20 of 40 MiB"
    dirtied = progress_of({**both, "memory_remaining": 39 * MIB, "memory_iteration": 3}, memory)
    assert dirtied.fraction == memory.fraction and dirtied.phase.endswith("round 3")
    assert progress_of({"memory_total": 5, "memory_remaining": 0}, memory).fraction == 0.99


async def test_cancel_at_completion_is_ignored() -> None:
    """Otherwise the rollback would destroy the target copy, by then the only one."""

    class Link:
        async def call(self, work: Any, *, subject: str, is_long: bool = False, **_: Any) -> Any:
            if is_long:
                await asyncio.sleep(POLL_S + 0.05)
                return None
            if not asked:
                asked.append(subject)
                return XML, True, MIB
            try:
                return await asyncio.Event().wait()
            except asyncio.CancelledError:
                migrating.cancel()
                raise

    asked: list[str] = []
    migrating = asyncio.ensure_future(migrate(Link(), Vmid(100), THERE, JobOptions()))  # type: ignore[arg-type]
    assert (await migrating).transferred_bytes == 0


async def test_job_is_aborted_before_connection_loss_is_reported() -> None:
    jobs = [1, 2, 1]

    class Domain:
        def XMLDesc(self, _: int) -> str:
            return XML

        def maxMemory(self) -> int:
            return 1024

        def state(self) -> list[int]:
            return [libvirt.VIR_DOMAIN_RUNNING]

        def jobStats(self) -> dict[str, int]:
            return {}

        def abortJob(self) -> None:
            if not jobs:
                raise Refused("no job is active on the domain")
            if jobs.pop() == 2:
                raise Locked("something else works on it")

    class Link:
        async def call(self, work: Any, *, is_long: bool = False, **_: Any) -> Any:
            if is_long:
                raise Unreachable("the connection to libvirt broke")
            return work(SimpleNamespace(lookupByName=lambda _: Domain()))

    with pytest.raises(Unreachable):
        await migrate(Link(), Vmid(100), THERE, JobOptions())  # type: ignore[arg-type]
    assert not jobs


@pytest.mark.parametrize(
    ("job", "is_aborted"),
    [
        ({"type": "mirror", "status": "concluded", "error": "Input/output error"}, True),
        ({"type": "mirror", "status": "concluded"}, False),
        ({"type": "mirror", "status": "running"}, False),
        ({"type": "backup", "status": "concluded", "error": "Input/output error"}, False),
    ],
)
async def test_stalled_job_is_aborted_only_if_a_mirror_has_failed(monkeypatch, job, is_aborted) -> None:
    """libvirt overlooks a mirror that fails while it cleans up another, and waits for it until an abort."""
    aborted = asyncio.Event()
    monkeypatch.setattr("libvirt_qemu.qemuMonitorCommand", lambda *_: json.dumps({"return": [job]}))
    domain = SimpleNamespace(
        XMLDesc=lambda _: XML,
        maxMemory=lambda: 1024,
        state=lambda: [libvirt.VIR_DOMAIN_RUNNING],
        jobStats=lambda: {"disk_total": MIB, "disk_remaining": 1},
        abortJob=aborted.set,
    )
    polls = []

    class Link:
        async def call(self, work: Any, *, is_long: bool = False, **_: Any) -> Any:
            if not is_long:
                polls.append(work)
                return work(SimpleNamespace(lookupByName=lambda _: domain))
            while len(polls) < 6:
                await asyncio.sleep(POLL_S / 5)
            if aborted.is_set():
                raise CommandFailed("Lost connection to destination host")
            return None

    migrating = migrate(Link(), Vmid(100), THERE, JobOptions(copied=["sda", "sdb"]))
    (result,) = await asyncio.gather(migrating, return_exceptions=True)
    assert isinstance(result, CommandFailed if is_aborted else Statistics)
