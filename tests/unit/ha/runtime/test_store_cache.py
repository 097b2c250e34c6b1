"""The store cache: listed once, then updated by a watch."""

import asyncio
import itertools
from typing import Any, cast

import pytest

from clusterfs.client import Listing, StoreClient
from ha.runtime.store_cache import StoreCache
from kvorum.errors import NotFound
from kvorum.v1 import store_pb2

from support.served_store import served_store


def _entry(path: str, version: int) -> store_pb2.Entry:
    return store_pb2.Entry(path=path, content=b"x", version=version)


class FakeStore:
    """A file tree with a listing index per top-level directory."""

    def __init__(self, **tops: tuple[int, dict[str, int]]) -> None:
        self.tops = tops

    async def list(self, path: str, *, recursive: bool, with_content: bool) -> Listing:
        if path not in self.tops:
            raise NotFound(f"there is no {path}")
        index, files = self.tops[path]
        return Listing(tuple(_entry(f"{path}/{name}", version) for name, version in files.items()), index)

    async def get_at(self, path: str) -> store_pb2.GetEntryResponse:
        if path:
            raise NotFound(f"there is no {path}")
        return store_pb2.GetEntryResponse(applied_index=min(index for index, _ in self.tops.values()))


async def _mirror(**tops: tuple[int, dict[str, int]]) -> tuple[StoreCache, list[int]]:
    changes: list[int] = []
    mirror = StoreCache(cast(StoreClient, FakeStore(**tops)), lambda: changes.append(1))
    await mirror.load()
    return mirror, changes


def _told(index: int, **change: Any) -> store_pb2.WatchEntriesResponse:
    return store_pb2.WatchEntriesResponse(index=index, **change)


async def test_load_lists_all_files() -> None:
    mirror, changes = await _mirror(ha=(40, {"resources.cfg": 12}), nodes=(42, {"n1/lxc/101.conf": 41}))
    assert sorted(mirror.files) == ["ha/resources.cfg", "nodes/n1/lxc/101.conf"]
    assert (mirror.index, mirror.revision, len(changes)) == (40, 1, 1)


async def test_events_older_than_listing_are_ignored() -> None:
    mirror, _ = await _mirror(ha=(40, {}), nodes=(42, {"n2/lxc/101.conf": 42}))
    before = dict(mirror.files)
    assert mirror.apply(
        _told(
            41,
            moved=store_pb2.WatchEntriesResponse.Move(
                path="nodes/n2/lxc/101.conf", entry=_entry("nodes/n1/lxc/101.conf", 41)
            ),
        )
    )
    assert mirror.apply(_told(41, deleted="nodes/n2"))
    assert mirror.files == before


@pytest.mark.parametrize(
    ("change", "files"),
    [
        ({"written": _entry("ha/rules.cfg", 43)}, ["ha/a", "ha/rules.cfg", "nodes/n1/x"]),
        ({"written": _entry("user.cfg", 43)}, ["ha/a", "nodes/n1/x"]),
        ({"deleted": "nodes"}, ["ha/a"]),
        ({"deleted": "nodes/n"}, ["ha/a", "nodes/n1/x"]),
        (
            {"moved": store_pb2.WatchEntriesResponse.Move(path="nodes/n1/x", entry=_entry("nodes/n2/x", 43))},
            ["ha/a", "nodes/n2/x"],
        ),
        (
            {"moved": store_pb2.WatchEntriesResponse.Move(path="nodes/n1/x", entry=_entry("elsewhere/x", 43))},
            ["ha/a"],
        ),
        ({"bookmark": True}, ["ha/a", "nodes/n1/x"]),
    ],
)
async def test_relevant_changes_are_applied_and_notified(change: dict[str, Any], files: list[str]) -> None:
    mirror, changes = await _mirror(ha=(42, {"a": 1}), nodes=(42, {"n1/x": 2}))
    snapshot, revision = mirror.snapshot(), mirror.revision
    assert mirror.apply(_told(43, **change))
    assert sorted(mirror.files) == files
    has_changed = files != ["ha/a", "nodes/n1/x"]
    assert (mirror.revision > revision, len(changes) > 1) == (has_changed, has_changed)
    assert (mirror.snapshot() is snapshot) is not has_changed
    assert sorted(snapshot) == ["ha/a", "nodes/n1/x"], "an earlier snapshot must not change"


async def test_directory_move_requires_reload() -> None:
    mirror, _ = await _mirror(ha=(42, {}), nodes=(42, {"n1/x": 2}))
    assert not mirror.apply(
        _told(43, moved=store_pb2.WatchEntriesResponse.Move(path="nodes/n1", entry=_entry("nodes/n9", 43)))
    )


async def test_an_older_listing_changes_nothing() -> None:
    mirror, _ = await _mirror(ha=(42, {"a": 1}))
    mirror._store = cast(StoreClient, FakeStore(ha=(41, {})))
    await mirror.load()
    assert sorted(mirror.files) == ["ha/a"]


async def test_a_removed_directory_ha_is_empty() -> None:
    mirror, _ = await _mirror(nodes=(42, {"n1/x": 2}))
    assert sorted(mirror.files) == ["nodes/n1/x"]
    assert mirror.index == 42


@pytest.mark.parametrize("reads_before", range(1, 6))
@pytest.mark.parametrize("known", ["user.cfg", "nodes/n1/lrm_status", "storage.cfg"])
async def test_files_that_arrive_during_the_load_are_not_missed(tmp_path, monkeypatch, known, reads_before) -> None:
    """A node that has just joined loads its cache while its replica catches up."""
    arriving = {"ha/manager_status", "nodes/n2/qemu-server/100.conf", "datacenter.cfg", "storage.cfg"}
    async with served_store(tmp_path) as store:
        store.write(known)
        pending = sorted(arriving - {known})
        reads = itertools.count(1)

        def catch_up():
            while pending:
                store.write(pending.pop())

        def counted(read):
            async def call(path, **options):
                try:
                    return await read(path, **options)
                finally:
                    if next(reads) == reads_before:
                        catch_up()

            return call

        for name in ("list", "get_at"):
            monkeypatch.setattr(store.client, name, counted(getattr(store.client, name)))
        changed = asyncio.Event()
        mirror = StoreCache(store.client, changed.set)
        running = asyncio.create_task(mirror.run())
        try:
            async with asyncio.timeout(20):
                await changed.wait()
                catch_up()
                store.write("ha/last")
                store.machine.settled()
                while "ha/last" not in mirror.files:
                    changed.clear()
                    await changed.wait()
        finally:
            running.cancel()
            await asyncio.wait([running])
        assert arriving <= mirror.files.keys()
