"""Management of a Ceph cluster on the nodes, with Ceph's own commands, units and ceph-volume.

The store holds only ceph.conf and the administrator's key. Everything else is read from Ceph. Other packages import
the modules here on first use, so that a cluster without Ceph does not load them.
"""

from contextlib import suppress
from typing import TYPE_CHECKING

from agent.context import AgentContext
from agent.store.edit import load
from kvorum.errors import KvorumError

if TYPE_CHECKING:
    from .cluster import Ceph

# The same paths as in Proxmox VE.
CONFIG = "ceph.conf"
KEYRING = "priv/ceph.client.admin.keyring"
# The undo step kind for an OSD that was being prepared.
UNDO_OSD = "ceph-osd"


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
