"""Store reads are cached only until the change counter advances."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from agent.store.cache import CachedStore
from clusterfs.change_counter import ChangeCounterReader, TreeCounter
from kvorum.errors import NotFound


@dataclass(frozen=True)
class Entry:
    path: str
    content: bytes
    version: int = 1
    placement: int = 1


@dataclass
class FakeStore:
    files: dict[str, bytes]
    is_connected: bool = True
    asked: list[str] = field(default_factory=list)

    async def get(self, path: str, *, linearizable: bool = False) -> Entry:
        self.asked.append(path)
        if path not in self.files:
            raise NotFound(path)
        return Entry(path, self.files[path])

    async def list(self, path: str = "", *, recursive: bool = False, with_content: bool = False) -> Iterable[Entry]:
        return [Entry(name, content) for name, content in self.files.items()]


async def test_file_is_cached_until_counter_changes(tmp_path: Path) -> None:
    store = FakeStore({"a": b"1"})
    remembered = CachedStore(store, ChangeCounterReader(tmp_path / "mark"))
    for _ in range(2):
        assert (await remembered.get("a")).content == b"1"
    assert len(store.asked) == 2, "no change counter yet"
    mark = TreeCounter(tmp_path / "mark")
    for _ in range(3):
        assert (await remembered.get("a")).content == b"1"
    assert len(store.asked) == 3
    store.files["a"] = b"2"
    mark.change()
    assert (await remembered.get("a")).content == b"2"
    await remembered.get("a", linearizable=True)
    assert len(store.asked) == 5


async def test_absence_is_cached_but_not_while_the_store_is_disconnected(tmp_path: Path) -> None:
    store = FakeStore({})
    mark = TreeCounter(tmp_path / "mark")
    remembered = CachedStore(store, ChangeCounterReader(tmp_path / "mark"))
    for _ in range(2):
        with pytest.raises(NotFound):
            await remembered.get("a")
    assert len(store.asked) == 1
    store.files["a"] = b"1"
    mark.change()
    assert (await remembered.get("a")).content == b"1"
    store.is_connected = False
    del store.files["a"]
    with pytest.raises(NotFound):
        await remembered.get("a")


async def test_a_change_spares_what_is_cached_about_other_paths(tmp_path: Path) -> None:
    store = FakeStore({"a/1": b"", "b/1": b"", "c/1": b""})
    mark = TreeCounter(tmp_path / "mark")
    remembered = CachedStore(store, ChangeCounterReader(tmp_path / "mark"))
    for _ in range(2):
        store.asked.clear()
        for path in store.files:
            await remembered.get(path)
        mark.change(["a/1", "b"], 7)
    assert store.asked == ["a/1", "b/1"]
