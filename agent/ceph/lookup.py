"""Finds out whether Kvorum manages a Ceph cluster. Every agent loads this module."""

from contextlib import suppress
from typing import TYPE_CHECKING

from agent.context import AgentContext
from agent.store.edit import load
from kvorum.errors import KvorumError

from . import CONFIG, KEYRING

if TYPE_CHECKING:
    from .cluster import Ceph


async def managed(context: AgentContext, *, linearizable: bool = False) -> "Ceph | None":
    """Return the Ceph cluster that Kvorum manages, or None."""
    config, _ = await load(context.store, CONFIG, linearizable=linearizable)
    if not config or not (keyring := (await load(context.store, KEYRING))[0]):
        return None
    from .cluster import Ceph

    return Ceph(context, config.decode(errors="replace"), keyring)


async def if_managed(context: AgentContext) -> "Ceph | None":
    """Like `managed`, for operations that must also work while the store is down or the node is in no cluster."""
    with suppress(KvorumError):
        return await managed(context) if context.identity() else None
    return None
