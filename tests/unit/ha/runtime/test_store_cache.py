"""The store cache: listed once, then updated by a watch."""

import asyncio
import itertools
from contextlib import asynccontextmanager
from typing import Any, cast

import pytest

from clusterfs.client import Listing, StoreClient
from clusterfs.state.commands import Move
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


@asynccontextmanager
async def following(store):
    """Yield a loaded cache of a served store, and a function that waits until it has seen all changes."""
    changed = asyncio.Event()
    mirror = StoreCache(store.client, changed.set)

    async def catch_up():
        store.write("nodes/last")
        store.machine.settled()
        while "nodes/last" not in mirror.files:
            changed.clear()
            await changed.wait()

    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        running = group.create_task(mirror.run())
        await changed.wait()
        yield mirror, catch_up
        running.cancel()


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


@pytest.mark.parametrize(("source", "target"), [("ha", "ha.old"), ("saved", "nodes/n2"), ("nodes/n1", "nodes/n9")])
async def test_a_moved_directory_takes_its_files_along(tmp_path, source, target) -> None:
    async with served_store(tmp_path) as store:
        for path in ("ha/file", "saved/file", "nodes/n1/file"):
            store.write(path)
        async with following(store) as (mirror, catch_up):
            store.apply(Move(source, target))
            await catch_up()
        assert f"{source}/file" not in mirror.files
        assert (f"{target}/file" in mirror.files) == target.startswith("nodes/")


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

        def arrive():
            while pending:
                store.write(pending.pop())

        def counted(read):
            async def call(path, **options):
                try:
                    return await read(path, **options)
                finally:
                    if next(reads) == reads_before:
                        arrive()

            return call

        for name in ("list", "get_at"):
            monkeypatch.setattr(store.client, name, counted(getattr(store.client, name)))
        async with following(store) as (mirror, catch_up):
            arrive()
            await catch_up()
        assert arriving <= mirror.files.keys()
