"""A node that leaves its cluster while it moves to a new address."""

import asyncio
from types import SimpleNamespace

import pytest

from agent.membership.address import _apply_identity


@pytest.mark.parametrize("meanwhile", ["nothing", "leaving", "left"])
async def test_only_a_member_listens_on_its_new_address(meanwhile):
    before, after = (SimpleNamespace(name="n3", address=address) for address in ("10.0.0.3", "10.0.0.4"))
    core, opened = SimpleNamespace(identity=before, changing=asyncio.Lock()), []

    async def close():
        if meanwhile == "leaving":
            await core.changing.acquire()
        elif meanwhile == "left":
            core.identity = None

    core.presence = SimpleNamespace(close=close, open_soon=opened.append)
    await _apply_identity(core, before, after)
    assert opened == ([after] if meanwhile == "nothing" else [])
