"""Removal of a stale lock from a guest's config."""

from agent.storage import mounts
from kvorum.errors import Locked
from kvorum.ids import Vmid

from . import container_mount
from .context import MOUNTED, OperationContext
from .migration_lock import released


async def unlock_guest(context: OperationContext, vmid: Vmid) -> None:
    """Remove the guest's lock. Raises Locked if an operation is still running, or the guest is mounted."""
    if vmid in context.backing_up:
        raise Locked(f"guest {vmid} is being backed up or restored", remedy="cancel that with 'kvorum task cancel'")
    if (holder := context.queue.holder(vmid)) or context.is_migrating(vmid):
        raise Locked(
            f"guest {vmid} is busy with {holder.what if holder else 'a migration'}",
            remedy="wait for the task, or cancel it with 'kvorum task cancel'",
        )
    async with context.queue.queue_slot(vmid, "unlock"):
        file = await context.own(vmid)
        if file.config.get("lock") == MOUNTED and mounts.is_mounted(container_mount.root_of(vmid)):
            raise Locked(f"container {vmid} is mounted", remedy=f"run 'kvorum ct unmount {vmid}'")
        config = released(file.config).without("lock")
        for section in config.sections:
            # Otherwise recovery would later finish the rollback and discard what the guest has written since.
            if section.get("snapstate") == "rollback":
                config = config.with_section(section.name, section.without("snapstate"))
        if config != file.config:
            await context.without_quota_limits().rewrite(file, config, reason="unlock guest")
