"""The trash's records in the cluster store, and the pure decisions about them.

A volume in the trash is an ordinary volume with a reserved name, such as `vm-100-trash-1f2e3d4c-0`. Its record is
written before it gets that name and removed after it is gone, so a record may list a volume that does not exist.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Protocol

import msgspec

from agent.store import edit
from kvorum.errors import AlreadyExists, NotFound, Refused, StaleVersion
from kvorum.ids import Vmid, Volid

# Private, because a guest's config can contain password hashes.
DIRECTORY = "priv/trash"
DAY_S = 24 * 3600
# The share of a storage that the trash leaves free.
RESERVE = 0.1
ENTRY_ID = re.compile(r"[0-9a-f]{8}")
_STORED_NAME = re.compile(rf"[:/](?:vm|subvol)-[0-9]+-trash-({ENTRY_ID.pattern})-[0-9]+(?:\.\w+)?$")


class TrashedVolume(msgspec.Struct, frozen=True, kw_only=True):
    # The ID that it had.
    volid: Volid
    stored_as: Volid
    size_bytes: int
    used_bytes: int
    expires_s: int
    is_shared: bool
    # The present ID of a linked clone's base volume, which changes when that goes to the trash too.
    base: str = ""
    # Its files refer to each other by name, so it works only under its old name.
    is_name_fixed: bool = False
    # Its deletion has begun.
    is_purging: bool = False

    @property
    def storage(self) -> str:
        return self.volid.partition(":")[0]


class DeletedGuest(msgspec.Struct, frozen=True, kw_only=True):
    # `vm` or `ct`.
    kind: str
    name: str
    # With the VMID, this identifies the guest: a later one with the same ID has a higher generation.
    generation: int
    config: str
    firewall: str = ""


class TrashEntry(msgspec.Struct, frozen=True, kw_only=True):
    """One deleted volume, or a deleted guest with its volumes."""

    version: int = 1
    id: str
    vmid: Vmid
    node: str
    deleted_s: int
    volumes: tuple[TrashedVolume, ...] = ()
    guest: DeletedGuest | None = None
    # Until then, a node is renaming or deleting its volumes, and the others leave it alone.
    busy_until_s: int = 0

    @property
    def recoverable(self) -> list[TrashedVolume]:
        return [one for one in self.volumes if not one.is_purging]

    def volumes_at(self, node: str) -> list[TrashedVolume]:
        return [one for one in self.volumes if one.is_shared or node == self.node]

    def claimed(self, now_s: float, duration_s: int) -> "TrashEntry":
        if self.busy_until_s > now_s:
            raise Refused(f"trash entry {self.id} is in use by another task", remedy="try again later")
        return msgspec.structs.replace(self, busy_until_s=int(now_s) + duration_s)

    def released(self) -> "TrashEntry":
        return msgspec.structs.replace(self, busy_until_s=0)

    def with_volume(self, volume: TrashedVolume) -> "TrashEntry":
        """Add a volume, or replace the one that is stored under the same name."""
        volumes = {one.stored_as: one for one in (*self.volumes, volume)}
        return msgspec.structs.replace(self, volumes=tuple(volumes.values()))

    def changed(self, volume: TrashedVolume, **changes: object) -> "TrashEntry":
        volumes = (
            msgspec.structs.replace(one, **changes) if one.stored_as == volume.stored_as else one
            for one in self.volumes
        )
        return msgspec.structs.replace(self, volumes=tuple(volumes))

    def without(self, *gone: TrashedVolume) -> "TrashEntry":
        names = {one.stored_as for one in gone}
        return msgspec.structs.replace(self, volumes=tuple(one for one in self.volumes if one.stored_as not in names))


Item = tuple[TrashEntry, TrashedVolume]


def entry_id_of(volid: str) -> str:
    """Return the entry in the name of a volume in the trash, or an empty string for any other volume."""
    return match[1] if (match := _STORED_NAME.search(volid)) else ""


def items_on(entries: Iterable[TrashEntry], node: str, storage: str) -> list[Item]:
    """Return the volumes that a node sees on a storage, oldest first."""
    ordered = sorted(entries, key=lambda entry: (entry.deleted_s, entry.id))
    return [(entry, one) for entry in ordered for one in entry.volumes_at(node) if one.storage == storage]


def select_for_purge(items: Sequence[Item], now_s: float, missing_bytes: int, *, may_expire: bool = True) -> list[Item]:
    """Return the expired volumes, and then the oldest others until `missing_bytes` are made up for."""
    due_s = now_s if may_expire else 0
    idle = [(entry, volume) for entry, volume in items if entry.busy_until_s <= now_s]
    chosen = [(entry, volume) for entry, volume in idle if volume.is_purging or volume.expires_s <= due_s]
    # A deletion in progress will free its space. One that has failed before may fail again.
    coming = [volume for entry, volume in items if volume.is_purging and entry.busy_until_s > now_s]
    coming += [volume for _, volume in chosen if not volume.is_purging]
    missing_bytes -= sum(volume.used_bytes for volume in coming)
    for entry, volume in idle:
        if missing_bytes > 0 and not volume.is_purging and volume.expires_s > due_s:
            chosen.append((entry, volume))
            # The size of a directory is not measured, so assume that it is enough until the next check.
            missing_bytes -= volume.used_bytes if volume.size_bytes else missing_bytes
    return chosen


class RecordStore(edit.FileStore, Protocol):
    async def delete(self, path: str, *, expected_version: int = 0, reason: str = "") -> None: ...


class TrashRecords:
    def __init__(self, store: RecordStore) -> None:
        self._store = store

    async def all(self) -> list[TrashEntry]:
        """Return the entries in this node's replica of the store, skipping any of an unknown format."""
        try:
            files = await self._store.list(DIRECTORY, with_content=True)
        except NotFound:
            return []
        return [entry for file in files if (entry := _parse(file.content))]

    async def find(self, id_: str) -> TrashEntry | None:
        """Read an entry with quorum."""
        return (await self._load(id_))[0]

    async def get(self, id_: str) -> TrashEntry:
        if entry := await self.find(id_):
            return entry
        raise _missing(id_)

    async def change(
        self, id_: str, change: Callable[[TrashEntry], TrashEntry], *, new: TrashEntry | None = None
    ) -> TrashEntry:
        """Edit an entry, or `new` if it does not exist. An entry without volumes is removed. Raises NotFound."""
        path = f"{DIRECTORY}/{id_}.json"
        for _ in range(edit.TRIES):
            before, version = await self._load(id_)
            if (before := before or new) is None:
                raise _missing(id_)
            after = change(before)
            with suppress(StaleVersion, AlreadyExists, NotFound):
                if after.volumes:
                    content = msgspec.json.encode(after) + b"\n"
                    await self._store.write(
                        path,
                        content,
                        expected_version=version or None,
                        absent=not version,
                        parents=True,
                        reason="trash",
                    )
                else:
                    await self._store.delete(path, expected_version=version, reason="trash")
                return after
        raise StaleVersion(f"cannot update {path}: too many concurrent changes", remedy="try again")

    async def _load(self, id_: str) -> tuple[TrashEntry | None, int]:
        if not ENTRY_ID.fullmatch(id_):
            return None, 0
        content, version = await edit.load(self._store, f"{DIRECTORY}/{id_}.json", linearizable=True)
        return _parse(content), version


def _parse(content: bytes) -> TrashEntry | None:
    try:
        entry = msgspec.json.decode(content, type=TrashEntry)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None
    # Purging deletes whatever a record names, so an edited one must not name anything else.
    is_valid = entry.version == 1 and all(entry_id_of(one.stored_as) == entry.id for one in entry.volumes)
    return entry if is_valid else None


def _missing(id_: str) -> NotFound:
    return NotFound(f"the trash has no entry {id_[:40]!r}", remedy="list the entries with 'kvorum volume trash list'")
