"""Makes the trash give way to data that is being written. A sparse volume is allocated long before it needs its space."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from clusterfs import cluster_time
from kvorum.errors import CommandFailed, KvorumError, QuotaExceeded
from kvorum.ids import Volid, parse_volid

from .connection import report
from .trash_records import items_on, select_for_purge

if TYPE_CHECKING:
    from .manager import Storages

# A write that fails with more than this left has another cause.
_FULL_BYTES = 8 << 20


async def filling(storages: "Storages", targets: Sequence[Volid], write: Callable[[], Awaitable[None]]) -> None:
    """Fill new volumes. If that fails on a full storage with a trash, purge the oldest entries and start again."""
    try:
        await write()
        return
    except (CommandFailed, QuotaExceeded):
        is_purged = False
        with suppress(KvorumError):
            for storage in {parse_volid(volid)[0] for volid in targets}:
                is_purged |= await _make_room(
                    storages, storage, [one for one in targets if parse_volid(one)[0] == storage]
                )
        if not is_purged:
            raise
    await write()


async def _make_room(storages: "Storages", storage: str, targets: Sequence[Volid]) -> bool:
    if (trash := storages.trash) is None or not (items := items_on(await trash.records.all(), trash.node, storage)):
        return False
    if (await storages.status(storage)).free_bytes > _FULL_BYTES:
        return False
    volumes = [await storages.describe(volid) for volid in targets]
    # Nothing limits a directory without a size.
    needed = sum(one.size_bytes - one.used_bytes if one.size_bytes else 1 << 60 for one in volumes)
    chosen = select_for_purge(items, cluster_time.now(), max(needed, _FULL_BYTES))
    for entry, volume in chosen:
        report(f"purging {volume.volid} of trash entry {entry.id}: the storage needs the space")
        await trash.purge(entry.id, [volume])
    return bool(chosen)
