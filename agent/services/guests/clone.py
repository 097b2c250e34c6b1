"""CloneService: templates and clones, made on the node that owns the source guest."""

# ruff: noqa: N802 - the methods are named by the proto

from functools import partial
from typing import Any

from agent.access.authz.authorizer import current_authorizer
from agent.access.authz.guest_changes import needs_of_clone
from agent.access.authz.guest_options import Target
from agent.guests.clone import (
    REMOVE_CLONED_FIREWALL,
    ClonePlan,
    CloneSpec,
    check_copies,
    clone_guest,
    plan_clone,
    remove_cloned_firewall,
)
from agent.guests.inventory import GuestFile
from agent.guests.templates import FINISH_TEMPLATE, check_template_change, finish_template, make_template
from agent.migration.preflight import MigrationSpec
from agent.migration.task import migrate_guest
from agent.services.guest_rpc import GuestRpcService, GuestTask, guest_task, on_owner
from agent.services.guests.datacenter_limits import authorize_rate
from agent.services.guests.new_guest import checked_reservation
from agent.services.idempotency import idempotent
from agent.services.registry import Registry
from agent.snapshots.volumes import require_support
from agent.tasks import TaskHandle
from kvorum.errors import InvalidInput, KvorumError, Refused
from kvorum.ids import NodeName, Vmid, Volid, parse_node_resource, parse_vmid
from kvorum.upid import worker_type
from kvorum.v1 import clone_pb2 as pb
from kvorum.v1 import clone_pb2_grpc


def register(registry: Registry) -> None:
    clone_pb2_grpc.add_CloneServiceServicer_to_server(CloneService(registry), registry.server)
    registry.add_undo(REMOVE_CLONED_FIREWALL, partial(remove_cloned_firewall, registry.guests.host))
    registry.add_undo(FINISH_TEMPLATE, partial(finish_template, registry.guests.host))


class CloneService(GuestRpcService, clone_pb2_grpc.CloneServiceServicer):
    def __init__(self, registry: Registry) -> None:
        super().__init__(registry.context, registry.guests)
        self._registry = registry

    @idempotent
    @on_owner
    async def CloneGuest(self, request: pb.CloneGuestRequest, context: Any, file: GuestFile) -> pb.CloneGuestResponse:
        vmid = parse_vmid(request.new_vmid, field="newid")
        full = request.full if request.HasField("full") else None
        spec = CloneSpec(
            file.vmid,
            full,
            request.snapshot,
            request.storage,
            request.format,
            request.display_name,
            request.description,
            request.bandwidth_limit,
        )
        plan = plan_clone(file, spec, await self._host.storages())
        authorizer, clone = current_authorizer(), Target(file.kind, vmid, request.pool)

        async def authorize(final: ClonePlan) -> None:
            await authorizer.require(needs_of_clone(clone, file.vmid, final.config, final.storages))

        await authorize(plan)
        await authorize_rate(self._host, "clone", request.bandwidth_limit)
        target = parse_node_resource(request.target_node, field="target") if request.target_node else file.node
        if problem := (await self._targets(file, plan)).get(target, f"node '{target}' does not exist"):
            raise InvalidInput(f"cannot clone to {target}: {problem}", field="target")
        await check_copies(file, spec, plan, await self._host.storages())
        new = await checked_reservation(self._host, vmid, file.kind, request.pool, config=plan.config)
        if request.validate_only:
            return pb.CloneGuestResponse()

        async def work(handle: TaskHandle) -> None:
            await clone_guest(self._host, handle, spec, new, authorize)
            if target != file.node:
                await self._move(handle, vmid, target)

        upid = self.start_task(file.vmid, GuestTask(worker_type(file.kind.task_prefix, "clone"), work))
        await new.wait()
        return pb.CloneGuestResponse(task=upid)

    @guest_task
    async def MakeTemplate(self, request: pb.MakeTemplateRequest, context: Any, file: GuestFile) -> GuestTask | None:
        await check_template_change(self._host, file, is_template=True)
        work = partial(make_template, self._host, vmid=file.vmid)
        return None if request.validate_only else GuestTask(worker_type(file.kind.task_prefix, "template"), work)

    @on_owner
    async def GetGuestFeature(
        self, request: pb.GetGuestFeatureRequest, context: Any, file: GuestFile
    ) -> pb.GetGuestFeatureResponse:
        if request.feature not in ("snapshot", "clone", "copy"):
            raise InvalidInput("invalid feature", field="feature", remedy="use snapshot, clone or copy")
        storages = await self._host.storages()
        try:
            if request.feature == "snapshot":
                require_support(file, storages)
                return pb.GetGuestFeatureResponse(available=True, nodes=[file.node])
            plan = plan_clone(file, CloneSpec(file.vmid, request.feature == "copy", request.snapshot), storages)
            if request.feature == "clone" and plan.copied and not plan.linked:
                raise Refused("the template's storage cannot link these disks")
        except KvorumError as error:
            return pb.GetGuestFeatureResponse(reason=error.message)
        nodes = [node for node, problem in (await self._targets(file, plan)).items() if not problem]
        return pb.GetGuestFeatureResponse(available=True, nodes=sorted(nodes))

    async def _targets(self, file: GuestFile, plan: ClonePlan) -> dict[str, str]:
        """Return for each node why it cannot receive the clone, or an empty string if it can."""
        storages, problems = await self._host.storages(), {}
        for member in (await self._registry.context.store.status()).members:
            try:
                if member.witness or not member.connected:
                    raise Refused("it is a witness" if member.witness else "it is offline")
                if not all(storages.is_shared(Volid(disk.volume)) for disk in plan.linked):
                    raise Refused("the template is on local storage; make a full clone")
                for storage in plan.storages:
                    storages.require_usable(storage, NodeName(member.name))
                problems[member.name] = ""
            except KvorumError as error:
                problems[member.name] = error.message
        return {**problems, file.node: ""}

    async def _move(self, handle: TaskHandle, vmid: Vmid, target: NodeName) -> None:
        try:
            await self._runtime.require_target(target)
            spec = MigrationSpec((await self._host.own(vmid)).vmid, target)
            await migrate_guest(self._runtime.source_context, handle, spec)
        except KvorumError as error:
            message = f"guest {vmid} was created on {self._host.node()} but cannot move to {target}: {error.message}"
            raise Refused(message, remedy="migrate or delete it") from error
