"""The access cache: clusterfs restarts, and the cost of a reload."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest

from agent.access.authn.secret_files import REVOKED_TICKETS
from agent.access.cache import AccessCache, touched
from agent.services.access import access_messages
from agent.store.connection import LocalClusterfs
from kvorum.config import user_cfg
from kvorum.v1 import store_pb2

from support.counting import count_calls


class Restarted:
    """A replica that lags by one change until the first linearizable read."""

    def __init__(self) -> None:
        self.is_behind = True

    async def read(self, path: str, *, linearizable: bool = False) -> store_pb2.Entry | None:
        self.is_behind = self.is_behind and not linearizable
        is_there = path == REVOKED_TICKETS and not self.is_behind
        return store_pb2.Entry(path=path, content=b'{"alice@pve":7}') if is_there else None

    async def watch(self, _request: Any) -> AsyncIterator[store_pb2.WatchEntriesResponse]:
        yield store_pb2.WatchEntriesResponse(bookmark=True)
        await asyncio.Event().wait()


@pytest.mark.parametrize("is_followed", [False, True])
async def test_revocation_survives_clusterfs_restart(is_followed: bool) -> None:
    register = AccessCache(cast(LocalClusterfs, Restarted()), is_member=lambda: True)
    following = asyncio.create_task(register.run())
    async with asyncio.timeout(10):
        while is_followed and not register.is_followed:
            await asyncio.sleep(0)
    assert (await register.known()).revoked == {"alice@pve": 7}
    following.cancel()


@pytest.mark.parametrize(
    ("source", "target", "needs_reload"), [("sdn", "sdn.old", True), ("sdn.old", "sdn", True), ("sd", "other", False)]
)
def test_a_moved_directory_changes_the_files_in_it(source, target, needs_reload):
    move = store_pb2.WatchEntriesResponse.Move(path=source, entry=store_pb2.Entry(path=target))
    assert bool(touched(store_pb2.WatchEntriesResponse(moved=move))) == needs_reload


async def test_a_reload_parses_only_changed_lines(monkeypatch):
    files = {user_cfg.USER_CFG: b"".join(b"user:u%d@pve:1:0::::::\n" % number for number in range(100))}

    class Store:
        async def read(self, path):
            return store_pb2.Entry(content=files.get(path, b""))

    cache = AccessCache(Store(), is_member=lambda: True)
    first = await cache.reload()
    parsed = count_calls(monkeypatch, user_cfg, "_row")
    assert await cache.reload() is first
    files[user_cfg.USER_CFG] = files[user_cfg.USER_CFG].replace(b"u7@pve:1", b"u7@pve:0")
    assert not (await cache.reload()).config.users["u7@pve"].is_enabled
    assert len(parsed) == 1


def test_listing_users_passes_over_the_file_a_fixed_number_of_times():
    class Rows(tuple):
        passes = 0

        def __iter__(self):
            self.passes += 1
            return super().__iter__()

    lines = "".join(
        f"user:u{n}@pve:1:0::::::\ntoken:u{n}@pve!ci:0:1::\ngroup:g{n}:u{n}@pve,u0@pve::\n" for n in range(50)
    )
    config = user_cfg.UserConfig(Rows(user_cfg.UserConfig.parse(lines).rows))
    root, _, second, *_ = access_messages.users(config)
    assert (root.user, second.user, second.groups, second.tokens[0].token) == (
        "root@pam",
        "u10@pve",
        ["g10"],
        "u10@pve!ci",
    )
    assert config.rows.passes <= 3
