"""The record of firewall changes that were rolled back because they were not confirmed."""

import contextlib

import msgspec

from agent.store.edit import FileStore, change, load
from agent.store.reader import GuestStore
from kvorum.firewall.scope import Scope

PATH = "firewall/rolled-back.json"
RECORDS_MAX = 100


class _Record(msgspec.Struct, frozen=True):
    # The version of the restored file. The record applies only until the file changes again.
    version: int
    time: float


def _decode(content: bytes) -> dict[str, _Record]:
    with contextlib.suppress(msgspec.DecodeError):
        return msgspec.json.decode(content, type=dict[str, _Record])
    return {}


async def record(store: FileStore, scope: Scope, version: int, time: float) -> None:
    """Record that `version` of a file is the result of a rollback. Several nodes may record the same rollback."""

    def edit(content: bytes) -> tuple[None, bytes]:
        records = _decode(content)
        if scope.path not in records or records[scope.path].version < version:
            records[scope.path] = _Record(version, time)
        return None, msgspec.json.encode(dict(sorted(records.items(), key=lambda item: item[1].version)[-RECORDS_MAX:]))

    await change(store, PATH, edit, reason="record a firewall rollback")


async def rolled_back(store: GuestStore) -> dict[Scope, float]:
    """Return the firewalls whose last change was rolled back, with the Unix time of the rollback."""
    return {
        scope: one.time
        for path, one in _decode((await load(store, PATH))[0]).items()
        if (scope := Scope.of_path(path)) and (await load(store, path))[1] == one.version
    }
