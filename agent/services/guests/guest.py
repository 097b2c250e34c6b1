"""GuestService: guest configuration, power control and migration, available from any node.

Local guests are read from the store and the drivers, and operations on them run as tasks. Requests for other guests are
forwarded to the owner's agent. This module only adapts requests to the guest operations.
"""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from agent.access.authz.authorizer import current_authorizer
from agent.access.authz.guest_changes import needs_of_erasing, needs_of_update
from agent.access.authz.guest_options import Target
from agent.access.caller import CallerKind, current_caller
from agent.guests.cloudinit_drive import with_hashed_password
from agent.guests.container_mount import mount_container, unmount_container
from agent.guests.container_trim import trim_container
from agent.guests.create import check_create, create_guest, plan_create
from agent.guests.datacenter import load_defaults
from agent.guests.defaults import assign_mac_addresses
from agent.guests.delete import check_deletable, delete_guest
from agent.guests.hooks import watch_poweroffs
from agent.guests.identity import suggest_id
from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.orphans import check_orphan_deletable, delete_orphan
from agent.guests.power import (
    SHUTDOWN_TIMEOUT_S,
    reboot_guest,
    reset_guest,
    resume_guest,
    shutdown_guest,
    start_guest,
    stop_guest,
    suspend_guest,
)
from agent.guests.schema import in_order, split_cleared
from agent.guests.unlock import unlock_guest
from agent.guests.update import QUEUE_TIMEOUT_S as UPDATE_QUEUE_S
from agent.guests.update import check_update, update_guest
from agent.ha.guest_power import start_through_ha, stop_through_ha
from agent.hypervisors.driver import STOPPED, ObservedState
from agent.hypervisors.kvm import keycodes
from agent.hypervisors.lxc.setup.credentials import RootLogin
from agent.migration.task import migrate_guest
from agent.services.guest_messages import KINDS, UNKNOWN_STATE, to_message
from agent.services.guest_rpc import GuestRpcService, GuestTask, Work, guest_task, on_owner
from agent.services.guests.datacenter_limits import authorize_rate, authorize_tags
from agent.services.guests.migration_requests import cancels_migration, migration_spec
from agent.services.guests.new_guest import checked_reservation
from agent.services.idempotency import idempotent
from agent.services.registry import Registry
from agent.store import ha_resources
from agent.tasks import TaskHandle, undoing
from agent.tasks.queue import QUEUE_TIMEOUT_S, TASK_QUEUE_TIMEOUT_S
from ha.lease_state import ORDER_KEY
from kvorum._internal.calls import Request, Response
from kvorum.config.pending import effective
from kvorum.errors import AlreadyExists, InvalidInput, KvorumError, NotFound, Unsupported
from kvorum.ids import (
    NodeName,
    Vmid,
    node_resource,
    parse_node_resource,
    parse_vmid,
)
from kvorum.upid import worker_type
from kvorum.v1 import guest_pb2 as pb
from kvorum.v1 import guest_pb2_grpc

CONSOLE_DEFAULT_BYTES = 64 * 1024
CONSOLE_MAX_BYTES = 1024 * 1024
MAX_SHUTDOWN_S = 24 * 3600
OBSERVE_TIMEOUT_S = 10.0
RESPONSE_MARGIN_S = 2.0
MAX_UPDATE_QUEUE_S = 300.0


def register(registry: Registry) -> None:
    guest_pb2_grpc.add_GuestServiceServicer_to_server(GuestService(registry.context, registry.guests), registry.server)
    for name, loop in registry.guests.loops().items():
        registry.add_loop(name, loop)
    registry.add_loop("hook scripts", partial(watch_poweroffs, registry.guests.host))


class GuestService(GuestRpcService, guest_pb2_grpc.GuestServiceServicer):
    async def GetGuest(self, request: pb.GetGuestRequest, context: Any) -> pb.GetGuestResponse:
        file = await self.find(request.name)
        if request.view == pb.GUEST_VIEW_BASIC:
            return pb.GetGuestResponse(guest=to_message(file, None, is_ha_managed=False))
        if not self._forwarding.is_here(file.node):
            self._forwarding.require_first_hop(f"guest {file.vmid}")
            try:
                return await self._forwarding.call(file.node, request, timeout_s=5)
            except KvorumError as error:
                if error.reason != "UNREACHABLE":
                    raise
                return pb.GetGuestResponse(guest=await self._message(file, None))
        is_opening = file.vmid in self._host.opening_volumes
        return pb.GetGuestResponse(
            guest=await self._message(file, await self._observe(file)), opening_volumes=is_opening
        )

    async def ListGuests(self, request: pb.ListGuestsRequest, context: Any) -> pb.ListGuestsResponse:
        wanted = parse_node_resource(request.node) if request.node else None
        may_see = (await current_authorizer().principal()).judge("VM.Audit")
        files = [
            file
            for file in await self._inventory.all()
            if wanted in (None, file.node) and request.kind in (0, KINDS[file.kind]) and may_see(f"/vms/{file.vmid}")
        ]
        after = parse_vmid(request.page_token, field="page_token") if request.page_token else 0
        rest = [file for file in files if file.vmid > after]
        files = rest[: request.page_size] if request.page_size > 0 else rest
        here = self._forwarding.node
        states, silent = await self._states_elsewhere(
            sorted({file.node for file in files if file.node != here}), request
        )
        states |= await self._states_here(files)
        managed = (await self._host.ha_resources()).states
        guests = [
            to_message(
                file,
                states.get(file.vmid, None),
                is_ha_managed=managed.get(file.sid, ha_resources.IGNORED) != ha_resources.IGNORED,
            )
            for file in files
        ]
        return pb.ListGuestsResponse(
            guests=guests,
            next_page_token=str(files[-1].vmid) if len(files) < len(rest) else "",
            unreachable_nodes=[node_resource(node) for node in silent],
        )

    @idempotent
    async def CreateGuest(self, request: pb.CreateGuestRequest, context: Any) -> pb.CreateGuestResponse:
        # Before forwarding, because a node with an older release would make the container privileged.
        await _default_to_unprivileged(request)
        node = parse_node_resource(request.node) if request.node else self._forwarding.node
        if not self._forwarding.is_here(node):
            self._forwarding.require_first_hop(f"node {node}")
            return await self._forwarding.call(node, request)
        self._forwarding.require_guests_here()
        vmid = parse_vmid(request.vmid)
        kind = next((kind for kind, value in KINDS.items() if value == request.kind), None)
        if kind is None:
            raise InvalidInput("guest kind must be VM or container", field="kind")
        await authorize_tags(current_authorizer(), self._host, "", request.config.get("tags", ""))
        defaults = await load_defaults(self._host.store)
        plan = plan_create(
            vmid,
            kind,
            await with_hashed_password(split_cleared(in_order(request.config), kind)[0], {}),
            template=request.template,
            login=RootLogin(request.password, request.ssh_public_keys),
            rng=random.SystemRandom(),
            mac_prefix=defaults.mac_prefix,
            tag_rules=defaults.tag_rules,
        )
        plan = await check_create(self._host, plan, start=request.start)
        new = await checked_reservation(
            self._host, vmid, kind, request.pool, config=plan.reserved, new_bytes=plan.new_bytes
        )
        if request.validate_only:
            return pb.CreateGuestResponse()

        async def work(handle: TaskHandle) -> None:
            for problem in defaults.problems:
                handle.warn(str(problem))
            await create_guest(self._host, handle, plan, start=request.start, new=new)

        upid = self.start_task(vmid, _task(kind, "create", work))
        await new.wait()
        return pb.CreateGuestResponse(task=upid)

    @idempotent
    @on_owner
    async def UpdateGuest(
        self, request: pb.UpdateGuestRequest, context: Any, file: GuestFile
    ) -> pb.UpdateGuestResponse:
        settings, cleared = split_cleared(in_order(request.config), file.kind)
        delete_keys = [*request.delete_keys, *(key for key in cleared if key not in request.delete_keys)]
        prefix = (await load_defaults(self._host.store)).mac_prefix
        settings = assign_mac_addresses(
            settings, random=random.SystemRandom(), kind=file.kind, mac_prefix=prefix, current=effective(file.config)
        )
        authorizer, target = current_authorizer(), Target(file.kind, file.vmid)

        async def authorize(current: GuestFile) -> None:
            await authorizer.require(
                needs_of_update(target, current.config, settings, delete_keys, request.revert_keys)
            )
            await authorizer.require(needs_of_erasing(current, delete_keys, with_attached=request.erase))
            if "tags" in (*settings, *delete_keys):
                await authorize_tags(authorizer, self._host, current.config.get("tags", ""), settings.get("tags", ""))

        if request.validate_only or request.as_task:
            # Fail before a task exists. The task validates again once it holds the guest's queue slot.
            await authorize(file)
            await check_update(self._host, file, settings, delete_keys, request.revert_keys)
        if request.validate_only:
            return pb.UpdateGuestResponse()

        async def change(handle: TaskHandle, queue_s: float) -> GuestFile:
            version = request.expected_version
            return await update_guest(
                self._host,
                handle,
                file.vmid,
                settings,
                delete_keys,
                revert=request.revert_keys,
                erase=request.erase,
                expected_version=version,
                queue_s=queue_s,
                authorize=authorize,
            )

        async def work(handle: TaskHandle) -> None:
            await change(handle, TASK_QUEUE_TIMEOUT_S)

        if request.as_task:
            return pb.UpdateGuestResponse(task=self.start_task(file.vmid, _task(file.kind, "config", work)))
        async with undoing() as handle:
            written = await change(handle, _sync_queue_timeout(context))
        guest = await self._message(written, await self._observe(written))
        guest.warnings.extend([new for new in handle.warnings if not any(old.endswith(new) for old in guest.warnings)])
        return pb.UpdateGuestResponse(guest=guest)

    @on_owner
    async def UnlockGuest(
        self, request: pb.UnlockGuestRequest, context: Any, file: GuestFile
    ) -> pb.UnlockGuestResponse:
        await unlock_guest(self._host, file.vmid)
        return pb.UnlockGuestResponse()

    async def forward(self, file: GuestFile, request: Request[Response]) -> Response | None:
        """Forward a call to the owner. The deletion of a removed node's guest is handled here instead."""
        try:
            return await super().forward(file, request)
        except NotFound as error:
            if type(request).__name__ == "DeleteGuestRequest" and error.details.get("non_member") == file.node:
                return None
            raise

    @guest_task
    async def DeleteGuest(self, request: pb.DeleteGuestRequest, context: Any, file: GuestFile) -> GuestTask | None:
        if not self._forwarding.is_here(file.node):
            await check_orphan_deletable(self._host, file, purge=request.purge)
            cleanup = partial(delete_orphan, self._host, file=file, hooks=self._runtime.deletion_hooks)
            return None if request.validate_only else _task(file.kind, "destroy", cleanup)
        # Validate now to fail before a task exists. The task validates again once it holds the guest's queue slot.
        await check_deletable(self._host, file, purge=request.purge)
        if request.validate_only:
            return None

        async def work(handle: TaskHandle) -> None:
            await delete_guest(
                self._host,
                handle,
                file.vmid,
                purge=request.purge,
                unreferenced=request.free_unreferenced,
                hooks=self._runtime.deletion_hooks,
            )

        return _task(file.kind, "destroy", work)

    @guest_task
    async def StartGuest(self, request: pb.StartGuestRequest, context: Any, file: GuestFile) -> GuestTask:
        if await self._goes_through_ha(file):
            return GuestTask("hastart", partial(start_through_ha, self._host, file=file))
        by_ha = _is_ha()
        lease = _command_lease(context) if by_ha else None
        queue_s = _queue_timeout()
        reboots = file.vmid in self._host.rebooting
        self._host.rebooting.discard(file.vmid)

        async def work(handle: TaskHandle) -> None:
            await start_guest(self._host, handle, file.vmid, by_ha=by_ha, lease=lease, queue_s=queue_s)

        return GuestTask(worker_type(file.kind.task_prefix, "start"), work, {"reboots": reboots})

    @cancels_migration
    @guest_task
    async def ShutdownGuest(self, request: pb.ShutdownGuestRequest, context: Any, file: GuestFile) -> GuestTask:
        timeout_s = _shutdown_timeout(request.timeout_seconds)
        if await self._goes_through_ha(file):
            return GuestTask("hastop", partial(stop_through_ha, self._host, file=file, timeout_s=timeout_s))
        # Otherwise the shutdown would wait for the reboot's timeout, and the guest could start again afterwards.
        self._cancel_tasks_of(file, "reboot")
        queue_s = _queue_timeout()

        async def work(handle: TaskHandle) -> None:
            await shutdown_guest(
                self._host,
                handle,
                file.vmid,
                timeout_s=timeout_s,
                force_stop=request.force_stop,
                queue_s=queue_s,
            )

        return _task(file.kind, "shutdown", work)

    @cancels_migration
    @guest_task
    async def StopGuest(self, request: pb.StopGuestRequest, context: Any, file: GuestFile) -> GuestTask:
        if await self._goes_through_ha(file):
            return GuestTask("hastop", partial(stop_through_ha, self._host, file=file, timeout_s=0))
        # A hard stop must not wait for a guest that ignores a shutdown request.
        self._cancel_tasks_of(file, "shutdown", "reboot")
        queue_s = _queue_timeout()

        async def work(handle: TaskHandle) -> None:
            await stop_guest(self._host, handle, file.vmid, queue_s=queue_s)

        return _task(file.kind, "stop", work)

    @guest_task
    async def RebootGuest(self, request: pb.RebootGuestRequest, context: Any, file: GuestFile) -> GuestTask:
        timeout_s = _shutdown_timeout(request.timeout_seconds)
        work = partial(reboot_guest, timeout_s=timeout_s)
        return self._plain_task(file, "reboot", work)

    @guest_task
    async def ResetGuest(self, request: pb.ResetGuestRequest, context: Any, file: GuestFile) -> GuestTask:
        if file.kind is not GuestKind.vm:
            raise Unsupported(f"container {file.vmid} does not support reset", remedy="reboot it, or stop and start it")
        return self._plain_task(file, "reset", partial(reset_guest, self._runtime.vms))

    @guest_task
    async def SuspendGuest(self, request: pb.SuspendGuestRequest, context: Any, file: GuestFile) -> GuestTask:
        # As in Proxmox VE, `qmsuspend` means hibernation.
        return self._plain_task(file, "pause" if file.kind is GuestKind.vm else "suspend", suspend_guest)

    @guest_task
    async def ResumeGuest(self, request: pb.ResumeGuestRequest, context: Any, file: GuestFile) -> GuestTask:
        return self._plain_task(file, "resume", resume_guest)

    @guest_task
    async def MountContainer(self, request: pb.MountContainerRequest, context: Any, file: GuestFile) -> GuestTask:
        return self._plain_task(file, "mount", mount_container)

    @guest_task
    async def UnmountContainer(self, request: pb.UnmountContainerRequest, context: Any, file: GuestFile) -> GuestTask:
        return self._plain_task(file, "umount", unmount_container)

    @guest_task
    async def TrimContainer(self, request: pb.TrimContainerRequest, context: Any, file: GuestFile) -> GuestTask:
        return self._plain_task(file, "trim", partial(trim_container, is_root_only=request.root_only))

    @on_owner
    async def SendGuestKeys(
        self, request: pb.SendGuestKeysRequest, context: Any, file: GuestFile
    ) -> pb.SendGuestKeysResponse:
        codes = keycodes.codes_of(request.keys)
        if file.kind is not GuestKind.vm:
            raise Unsupported(f"container {file.vmid} has no keyboard", remedy="open its console")
        await self._runtime.vms.press(file.vmid, codes)
        return pb.SendGuestKeysResponse()

    @guest_task
    async def MigrateGuest(self, request: pb.MigrateGuestRequest, context: Any, file: GuestFile) -> GuestTask | None:
        await authorize_rate(self._host, "migration", request.bandwidth_limit)
        spec = await migration_spec(self._runtime, file, request, by_ha=_is_ha())
        if request.validate_only:
            return None
        work = partial(migrate_guest, self._runtime.source_context, spec=spec, queue_s=_queue_timeout(), by_ha=_is_ha())
        return _task(file.kind, "migrate", work)

    @on_owner
    async def GetGuestConsoleLog(
        self, request: pb.GetGuestConsoleLogRequest, context: Any, file: GuestFile
    ) -> pb.GetGuestConsoleLogResponse:
        tail_bytes = min(request.tail_bytes or CONSOLE_DEFAULT_BYTES, CONSOLE_MAX_BYTES)
        content = await self._host.drivers[file.kind].console_log(file.vmid, tail_bytes=tail_bytes)
        return pb.GetGuestConsoleLogResponse(content=content)

    @on_owner
    async def ListContainerInterfaces(
        self, request: pb.ListContainerInterfacesRequest, context: Any, file: GuestFile
    ) -> pb.ListContainerInterfacesResponse:
        if file.kind is not GuestKind.container:
            raise Unsupported(f"guest {file.vmid} is a VM", remedy="query its guest agent instead")
        found = await self._runtime.containers.interfaces(file.vmid)
        return pb.ListContainerInterfacesResponse(
            interfaces=[
                pb.ContainerInterface(
                    interface=one.name, hardware_address=one.hardware_address, addresses=one.addresses
                )
                for one in found
            ]
        )

    async def GetNextGuestId(self, request: pb.GetNextGuestIdRequest, context: Any) -> pb.GetNextGuestIdResponse:
        ids = (await load_defaults(self._host.store)).ids
        taken = {file.vmid for file in await self._inventory.all()} | self._host.reserving
        if request.vmid in taken:
            raise AlreadyExists(f"guest {request.vmid} already exists", remedy="choose another ID")
        if request.vmid:
            return pb.GetNextGuestIdResponse(vmid=parse_vmid(request.vmid))
        return pb.GetNextGuestIdResponse(vmid=await suggest_id(self._host, taken, ids))

    def _plain_task(self, file: GuestFile, verb: str, operation: Callable[..., Awaitable[None]]) -> GuestTask:
        """Return the task for an operation whose only parameter is the guest ID."""
        queue_s = _queue_timeout()

        async def work(handle: TaskHandle) -> None:
            await operation(self._host, handle, file.vmid, queue_s=queue_s)

        return _task(file.kind, verb, work)

    async def _goes_through_ha(self, file: GuestFile) -> bool:
        return not _is_ha() and await self._host.is_ha_managed(file)

    def _cancel_tasks_of(self, file: GuestFile, *verbs: str) -> None:
        """Cancel the guest's running tasks of the given types."""
        for record in self._tasks.running(str(file.vmid)):
            if record.id.type in (f"{file.kind.task_prefix}{verb}" for verb in verbs):
                self._tasks.cancel(record.upid)

    async def _message(self, file: GuestFile, observed: ObservedState | None) -> pb.Guest:
        return to_message(file, observed, is_ha_managed=await self._host.is_ha_managed(file))

    async def _observe(self, file: GuestFile) -> ObservedState | None:
        """Return the guest's runtime state, or None if the driver fails or times out."""
        try:
            async with asyncio.timeout(OBSERVE_TIMEOUT_S):
                return await self._host.observe(file)
        except (KvorumError, TimeoutError):
            return None

    async def _states_here(self, files: list[GuestFile]) -> dict[Vmid, ObservedState | pb.Guest | None]:
        here = [file for file in files if self._forwarding.is_here(file.node)]
        found: dict[Vmid, ObservedState | pb.Guest | None] = {}
        for kind in {file.kind for file in here}:
            try:
                async with asyncio.timeout(OBSERVE_TIMEOUT_S):
                    running = await self._host.drivers[kind].observe_all()
            except (KvorumError, TimeoutError):
                continue
            found |= {file.vmid: running.get(file.vmid, STOPPED) for file in here if file.kind is kind}
        return found

    async def _states_elsewhere(
        self, nodes: list[NodeName], request: pb.ListGuestsRequest
    ) -> tuple[dict[Vmid, ObservedState | pb.Guest | None], list[str]]:
        if current_caller().via:
            return {}, list(nodes)

        def page_of(node: str) -> pb.ListGuestsRequest:
            return pb.ListGuestsRequest(
                node=node_resource(node), kind=request.kind, page_size=request.page_size, page_token=request.page_token
            )

        answers, silent = await self._forwarding.ask_all(nodes, page_of)
        found: dict[Vmid, ObservedState | pb.Guest | None] = {}
        for answer in answers.values():
            found |= {Vmid(guest.vmid): guest for guest in answer.guests if guest.state != UNKNOWN_STATE}
        return found, silent


async def _default_to_unprivileged(request: pb.CreateGuestRequest) -> None:
    """Set an omitted `unprivileged` for a caller who may not create privileged containers."""
    is_omitted = request.kind == pb.GUEST_KIND_CONTAINER and "unprivileged" not in request.config
    if is_omitted and not (await current_authorizer().principal()).may("/", "Sys.Modify"):
        request.config["unprivileged"] = "1"


def _task(kind: GuestKind, verb: str, work: Work) -> GuestTask:
    return GuestTask(worker_type(kind.task_prefix, verb), work)


def _shutdown_timeout(given_s: int) -> int:
    """Validate a shutdown timeout, using the default for 0. Raises InvalidInput."""
    timeout_s = given_s or int(SHUTDOWN_TIMEOUT_S)
    if not 0 < timeout_s <= MAX_SHUTDOWN_S:
        raise InvalidInput(
            f"invalid shutdown timeout: {timeout_s} s",
            field="timeout_seconds",
            remedy=f"use 1 to {MAX_SHUTDOWN_S} seconds",
        )
    return timeout_s


def _command_lease(context: Any) -> int | None:
    """Return the incarnation of this node's lease under which HA issued the command."""
    for key, value in context.invocation_metadata() or ():
        if key == ORDER_KEY:
            return int(value)
    return None


def _queue_timeout() -> float:
    """Return the queue timeout for a task. It is shorter for HA, which retries and whose commands go stale."""
    return QUEUE_TIMEOUT_S if _is_ha() else TASK_QUEUE_TIMEOUT_S


def _sync_queue_timeout(context: Any) -> float:
    """Return the queue timeout for a synchronous call: the caller's deadline minus time to send an error."""
    left_s = context.time_remaining() if context is not None else None
    return UPDATE_QUEUE_S if left_s is None else min(max(left_s - RESPONSE_MARGIN_S, 1.0), MAX_UPDATE_QUEUE_S)


def _is_ha() -> bool:
    return current_caller().kind is CallerKind.ha
