"""Purges that take long or fail."""

import asyncio
import time

from agent.guests.volume_access import remove_volume
from agent.storage.trash_records import DAY_S, items_on
from kvorum.errors import CommandFailed, NoQuorum, Timeout

from .test_trash import SIZE, Node


async def begin_slow_purge(node, monkeypatch):
    """Start a purge on shared storage that lasts until it is cancelled, as wiping a large logical volume does."""
    began = asyncio.Event()

    async def wipe(name):
        began.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(node.storages.driver("nas"), "free", wipe)
    entry = await node.trash.records.get(await node.entry())
    purge = asyncio.create_task(node.trash.purge(entry.id, entry.volumes))
    await began.wait()
    return purge


async def test_a_long_purge_keeps_other_nodes_away(tmp_path, monkeypatch):
    """A second wipe would continue on extents that the first node has freed and given to a new disk."""
    node = Node(tmp_path)
    await node.run(remove_volume, await node.disk(b"x", storage="nas"))
    monkeypatch.setattr("agent.storage.trash._RENEW_S", 0.01, raising=False)
    purge = await begin_slow_purge(node, monkeypatch)
    monkeypatch.setattr("clusterfs.cluster_time.now", lambda: time.time() + DAY_S / 24)
    await asyncio.sleep(0.1)
    await Node(tmp_path, "n2", node.store).sweep("nas", 1 / 24)
    purge.cancel()
    await asyncio.wait([purge])
    assert len(node.files()) == 1


async def test_a_purge_stops_when_its_node_cannot_keep_the_claim(tmp_path, monkeypatch):
    async def fail(*arguments, **more):
        raise NoQuorum("no quorum")

    node = Node(tmp_path)
    await node.run(remove_volume, await node.disk(b"x", storage="nas"))
    monkeypatch.setattr("agent.storage.trash._RENEW_S", 0.01, raising=False)
    monkeypatch.setattr("agent.storage.trash._HOLD_S", 0.5, raising=False)
    purge = await begin_slow_purge(node, monkeypatch)
    monkeypatch.setattr(node.store, "write", fail)
    assert (await asyncio.wait([purge], timeout=10))[0]
    assert isinstance(purge.exception(), NoQuorum | Timeout)


async def test_space_that_another_node_is_freeing_counts(tmp_path, monkeypatch):
    node = Node(tmp_path)
    for vmid in (100, 101):
        await node.run(remove_volume, await node.disk(b"x", vmid, storage="nas"))
    purge, other = await begin_slow_purge(node, monkeypatch), Node(tmp_path, "n2", node.store)
    other.free_bytes = 99 * SIZE
    await other.sweep("nas")
    purge.cancel()
    await asyncio.wait([purge])
    assert len(node.files()) == 2


async def test_a_volume_that_cannot_be_purged_does_not_keep_the_storage_full(tmp_path, monkeypatch):
    node = Node(tmp_path)
    for vmid in (100, 101):
        await node.run(remove_volume, await node.disk(b"x", vmid))
    (oldest, _), _ = items_on(await node.trash.records.all(), "n1", "local")
    free = node.storages.driver("local").free

    async def free_unless_busy(name):
        if oldest.id in name:
            raise CommandFailed("dataset is busy")
        await free(name)

    monkeypatch.setattr(node.storages.driver("local"), "free", free_unless_busy)
    node.free_bytes = 99 * SIZE
    for _ in range(2):
        await node.sweep("local")
    assert [entry.id for entry in await node.trash.records.all()] == [oldest.id]


async def test_nothing_expires_by_a_clock_that_is_in_doubt(tmp_path, monkeypatch):
    node = Node(tmp_path)
    await node.run(remove_volume, await node.disk(b"x"))
    monkeypatch.setattr("clusterfs.cluster_time.is_clock_trusted", lambda: False)
    await node.sweep("local", 366)
    assert len(node.files()) == 1
    node.free_bytes = 0
    await node.sweep("local", 366)
    assert not node.files()


async def test_an_entry_of_a_removed_storage_can_be_purged(tmp_path):
    node = Node(tmp_path)
    await node.run(remove_volume, await node.disk(b"x", storage="nas"))
    entry = await node.trash.records.get(await node.entry())
    del node.storages.entries["nas"]
    await node.trash.purge(entry.id, entry.volumes)
    assert await node.trash.records.all() == [] and len(node.files()) == 1
