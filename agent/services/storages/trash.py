"""TrashService: lists, recovers and purges deleted guests and volumes."""

# ruff: noqa: N802 - the methods are named by the proto

from functools import partial
from typing import Any

from agent.context import AgentContext
from agent.guests import trash
from agent.guests.context import OperationContext
from agent.guests.former_guests import FormerGuest
from agent.guests.identity import load_former, owner_of_entry
from agent.guests.inventory import GuestKind
from agent.services.forwarding import Forwarding
from agent.services.guest_rpc import task_user
from agent.services.guests.new_guest import checked_reservation
from agent.services.idempotency import IdempotencyGuard, current_idempotency_key, idempotent
from agent.services.registry import Registry
from agent.storage.trash_records import TrashEntry
from agent.tasks import TaskHandle
from kvorum.errors import InvalidInput
from kvorum.ids import node_resource, parse_vmid
from kvorum.v1 import trash_pb2 as pb
from kvorum.v1 import trash_pb2_grpc


def register(registry: Registry) -> None:
    host = registry.guests.host
    trash_pb2_grpc.add_TrashServiceServicer_to_server(TrashService(registry.context, host), registry.server)
    registry.add_loop("trash", trash.Sweeper(host).run)
    for kind, handler in trash.UNDO_HANDLERS.items():
        registry.add_undo(kind, partial(handler, host))


class TrashService(trash_pb2_grpc.TrashServiceServicer):
    def __init__(self, context: AgentContext, operation_context: OperationContext) -> None:
        self._tasks = context.tasks
        self._host = operation_context
        self._forwarding = Forwarding(context)
        self.once = IdempotencyGuard(context)

    async def ListTrashEntries(self, request: pb.ListTrashEntriesRequest, context: Any) -> pb.ListTrashEntriesResponse:
        entries = await (await trash.trash_of(self._host)).records.all()
        former = await load_former(self._host.store)
        return pb.ListTrashEntriesResponse(
            entries=[
                _message(entry, owner_of_entry(former, entry))
                for entry in sorted(entries, key=lambda entry: (-entry.deleted_s, entry.id))
                if request.vmid in (0, entry.vmid)
                and any(request.storage in ("", one.storage) for one in entry.recoverable)
            ]
        )

    @idempotent
    async def RecoverTrashEntry(
        self, request: pb.RecoverTrashEntryRequest, context: Any
    ) -> pb.RecoverTrashEntryResponse:
        host = self._host
        entry = await (await trash.trash_of(host)).records.get(request.id)
        vmid = parse_vmid(request.vmid or await trash.default_vmid(host, entry))
        if request.pool and not entry.guest:
            raise InvalidInput("only a guest can be recovered into a pool", field="pool", remedy="omit the pool")
        guest = await trash.find_guest(host, vmid) if _is_shared(entry) and not entry.guest else None
        if node := self._forwarding.elsewhere(request.node or node_resource(guest.node if guest else entry.node)):
            request = pb.RecoverTrashEntryRequest(id=entry.id, vmid=vmid, node=node_resource(node), pool=request.pool)
            return await self._forwarding.call(node, request)
        self._forwarding.require_guests_here()
        # Validate now to fail before a task exists. The task validates again once it has claimed the entry.
        await trash.check_recovery(host, entry, vmid)
        in_pool = None
        if entry.guest and request.pool:
            in_pool = await checked_reservation(host, vmid, GuestKind(entry.guest.kind), request.pool)

        async def work(handle: TaskHandle) -> None:
            await trash.recover(host, handle, entry.id, vmid, in_pool)

        return pb.RecoverTrashEntryResponse(
            task=self._tasks.start(
                "trashrecover", str(vmid), task_user(), work, idempotency_key=current_idempotency_key()
            )
        )

    @idempotent
    async def DeleteTrashEntry(self, request: pb.DeleteTrashEntryRequest, context: Any) -> pb.DeleteTrashEntryResponse:
        storages, local = await self._host.storages(), await trash.trash_of(self._host)
        entry = await local.records.get(request.id)
        is_usable_here = _is_shared(entry) and all(one.storage in storages.ids() for one in entry.volumes)
        if node := self._forwarding.elsewhere("" if is_usable_here else node_resource(entry.node)):
            return await self._forwarding.call(node, request)

        async def work(handle: TaskHandle) -> None:
            handle.commit()
            await local.purge(entry.id, entry.volumes)

        return pb.DeleteTrashEntryResponse(
            task=self._tasks.start(
                "trashpurge", f"entry-{entry.id}", task_user(), work, idempotency_key=current_idempotency_key()
            )
        )


def _is_shared(entry: TrashEntry) -> bool:
    return all(one.is_shared for one in entry.volumes)


def _message(entry: TrashEntry, owner: FormerGuest | None) -> pb.TrashEntry:
    message = pb.TrashEntry(id=entry.id, type="volume", vmid=entry.vmid, node=entry.node)
    if owner:
        message.guest_name = owner.name
        message.pool = owner.pool
        message.guest_deleted = entry.guest is None
    if entry.guest:
        message.type, message.guest_name = entry.guest.kind, entry.guest.name
    message.delete_time.FromSeconds(entry.deleted_s)
    for one in entry.recoverable:
        message.volumes.add(volid=one.volid, size_bytes=one.size_bytes).expire_time.FromSeconds(one.expires_s)
    return message
