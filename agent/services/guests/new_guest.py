"""The ID reservation and pool membership that creating, cloning and restoring a guest share."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from agent.access.authz.authorizer import current_authorizer
from agent.access.authz.guest_changes import Needs
from agent.access.authz.requirements import any_of, perm
from agent.access.user_edits import Edit, PoolMemberChange, require_pool, update_pool
from agent.guests.context import OperationContext
from agent.guests.former_guests import FormerGuest
from agent.guests.identity import with_volumes_left
from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.quotas.pools import GuestChange
from agent.guests.reservation import Reservation
from agent.guests.volume_references import uses_by_others
from agent.store import transaction
from agent.store.edit import load
from agent.tasks import TaskHandle, UndoStep
from kvorum.config import GuestConfig
from kvorum.config.user_cfg import USER_CFG, Grant, UserConfig
from kvorum.errors import NotFound, PermissionDenied
from kvorum.ids import Vmid

LEAVE_POOL = "leave-pool"


async def checked_reservation(
    context: OperationContext,
    vmid: Vmid,
    kind: GuestKind,
    pool: str,
    *,
    config: GuestConfig | None = None,
    new_bytes: int = 0,
) -> Reservation:
    """Return a reservation for a task to write. Raises AlreadyExists, NotFound, PermissionDenied or QuotaExceeded.

    `config` and `new_bytes` of volumes are what is known about the guest. They only let the request fail early.
    """
    reservation = Reservation(context, vmid, kind, partial(_join_pool, context, vmid, pool) if pool else None)
    await reservation.check()
    await _require_right_to_id(context, vmid)
    files = {}
    if pool:
        content, version = await load(context.store, USER_CFG)
        files[USER_CFG] = _joined(vmid, pool)(UserConfig.parse(content)).to_bytes(), version
    planned = GuestFile(vmid, kind, context.node(), (config or GuestConfig()).set("lock", "create").render(), 0, 0)
    await context.quotas.check(GuestChange(vmid, None, planned), new_bytes, files)
    return reservation


async def _require_right_to_id(context: OperationContext, vmid: Vmid) -> None:
    """Keep the volumes that are named after an ID from other teams, since a guest with that ID owns them."""
    records = await with_volumes_left(context, vmid)
    try:
        for need in _needs_of_id(vmid, records, await context.inventory.all()):
            await current_authorizer().require([need])
    except PermissionDenied as error:
        raise PermissionDenied(error.message, remedy="choose another ID", details=error.details) from None


def _needs_of_id(vmid: Vmid, records: Sequence[FormerGuest], files: Sequence[GuestFile]) -> Needs:
    anywhere = perm("/vms", "VM.Allocate")
    for former in records:
        need = any_of(perm(f"/pool/{former.pool}", "VM.Allocate"), anywhere) if former.pool else anywhere
        yield f"ID {vmid}, under which a deleted guest left volumes", need
    for use in uses_by_others(files, vmid):
        if not any(use.volid in former.volumes for former in records):
            need = any_of(perm(f"/vms/{use.vmid}", "VM.Config.Disk"), anywhere)
            yield f"ID {vmid}, which names a volume of another guest", need


def _joined(vmid: Vmid, pool: str) -> Edit:
    return update_pool(pool, members=PoolMemberChange(guests=(vmid,)))


async def _join_pool(context: OperationContext, vmid: Vmid, pool: str, handle: TaskHandle) -> None:
    users = UserConfig.parse((await load(context.store, USER_CFG))[0])
    if vmid in require_pool(users, pool).guests:
        return
    grants = " ".join(_name(grant) for grant in users.grants if grant.path == f"/vms/{vmid}")
    arguments = {"vmid": str(vmid), "pool": pool, "grants": grants}
    handle.undo(partial(leave_pool, context, arguments), UndoStep(kind=LEAVE_POOL, arguments=arguments))
    await _change_users(context, _joined(vmid, pool), f"rights: add guest {vmid} to its pool")


async def leave_pool(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Take a guest that was not completed out of its pool.

    Roles granted on it since it joined are revoked, because they would allow creating that guest outside the pool.
    """
    vmid, earlier = Vmid(int(arguments["vmid"])), arguments["grants"].split()
    with suppress(NotFound):
        if (await context.inventory.find_current(vmid)).config.get("lock") != "create":
            return

    def edit(users: UserConfig) -> UserConfig:
        pool = users.pools.get(arguments["pool"])
        if pool is None or vmid not in pool.guests:
            return users
        users = users.with_item(replace(pool, guests=pool.guests - {vmid}))
        return users.without_grants(lambda grant: grant.path == f"/vms/{vmid}" and _name(grant) not in earlier)

    await _change_users(context, edit, f"rights: undo create guest {vmid}")


def _name(grant: Grant) -> str:
    return f"{grant.subject}:{grant.role}"


async def _change_users(context: OperationContext, edit: Edit, reason: str) -> None:
    def apply(files: Mapping[str, bytes]) -> dict[str, bytes]:
        return {USER_CFG: edit(UserConfig.parse(files[USER_CFG])).to_bytes()}

    async with context.quota_locks[USER_CFG]:
        await transaction.change(context.quotas, (USER_CFG,), apply, reason=reason)
