"""DrainService: migration targets for one guest, the CPU baseline, and moving all guests off a node."""

import asyncio
import contextlib
import time
from collections.abc import Mapping
from functools import partial
from typing import Any

import msgspec

from agent.guests.disk_config import size_of
from agent.guests.inventory import GuestFile
from agent.ha.admission import admit_migration
from agent.hypervisors.driver import RunState
from agent.migration import cpu
from agent.migration.drain import RESUME_DRAIN, Drain, DrainSpec, unavailable_nodes
from agent.migration.preflight import MigrationMode, MigrationSpec, local_volumes
from agent.migration.task import check_migration
from agent.services.guest_rpc import GuestRpcService, on_owner, task_user
from agent.services.registry import Registry
from kvorum.errors import InvalidInput, KvorumError, NotFound
from kvorum.ids import NodeName, node_resource
from kvorum.preflight import requirements
from kvorum.v1 import drain_pb2 as pb
from kvorum.v1 import drain_pb2_grpc

# How long a resumed drain waits for the recovery of interrupted migrations.
RECOVERY_WAIT_S = 120.0
# Shorter than a client's deadline, so that one slow node does not hide the others.
CPU_QUERY_S = 5.0


def register(registry: Registry) -> None:
    service = DrainService(registry.context, registry.guests)
    drain_pb2_grpc.add_DrainServiceServicer_to_server(service, registry.server)
    registry.add_loop("drains", lambda: registry.context.tasks.outlast(RESUME_DRAIN, service.resume))


class DrainService(GuestRpcService, drain_pb2_grpc.DrainServiceServicer):
    @on_owner
    async def ListMigrationTargets(  # noqa: N802
        self, request: pb.ListMigrationTargetsRequest, context: Any, file: GuestFile
    ) -> pb.ListMigrationTargetsResponse:
        snapshot = await self._runtime.ha_snapshot()
        obstacles = unavailable_nodes(snapshot)

        async def check(node: NodeName) -> None:
            spec = MigrationSpec(file.vmid, node, with_local_disks=True, restart=True)
            try:
                mode = (await check_migration(self._runtime.source_context, file, spec)).mode
                if mode is not MigrationMode.offline:
                    is_restart = mode is MigrationMode.restart
                    admit_migration(snapshot.view, file.sid, node, is_restart=is_restart, now=time.time())
            except KvorumError as error:
                obstacles[node] = error.message

        await asyncio.gather(*(check(node) for node, why in obstacles.items() if not why))
        needs = requirements(file.kind, file.config)
        return pb.ListMigrationTargetsResponse(
            running=(await self._host.observe(file)).state is not RunState.stopped,
            obstacles={str(node): why for node, why in obstacles.items()},
            local_volumes=[
                pb.LocalVolume(key=disk.key, volid=volid, size_bytes=size_of(disk) or 0, cdrom=disk.is_cdrom)
                for volid, disk in local_volumes(file, await self._host.storages()).items()
            ],
            local_resources=[need.key for need in needs if need.kind in ("path", "device") and not need.is_shared],
            mapped_resources=[need.key for need in needs if need.kind == "mapping"],
        )

    async def GetCpuBaseline(self, request: pb.GetCpuBaselineRequest, context: Any) -> pb.GetCpuBaselineResponse:  # noqa: N802
        snapshot, found, problems = await self._runtime.ha_snapshot(), dict[str, cpu.NodeCpu](), dict[str, str]()
        online = {one.name for one in snapshot.reading.replica.members if one.connected}

        async def ask(node: NodeName) -> None:
            try:
                async with asyncio.timeout(CPU_QUERY_S):
                    if node == self._host.node():
                        found[node] = await cpu.describe_node(self._host)
                    elif node not in online:
                        problems[node] = f"{node} is offline"
                    elif answer := await self._runtime.source_context.target(node).describe_cpu(False):
                        found[node] = answer
                    else:
                        problems[node] = f"{node} runs an older version"
            except TimeoutError:
                problems[node] = f"{node} did not answer within {CPU_QUERY_S:g} s"
            except KvorumError as error:
                problems[node] = error.message

        await asyncio.gather(*map(ask, snapshot.view.nodes))
        for name in [name for name, one in found.items() if not one.features]:
            problems[name] = f"libvirt does not know the CPU model {found.pop(name).model}"
        common = cpu.baseline(found.values())
        nodes = [pb.NodeCpu(name=name, problem=problem) for name, problem in problems.items()]
        for name, one in found.items():
            extra = sorted(one.features - common.features)
            nodes.append(
                pb.NodeCpu(name=name, model=one.model, level=cpu.best_level(one.features), extra_features=extra)
            )
        return pb.GetCpuBaselineResponse(
            level=common.model,
            models=sorted(common.usable_models),
            features=sorted(common.features),
            nodes=sorted(nodes, key=lambda node: node.name),
        )

    async def PlanDrain(self, request: pb.PlanDrainRequest, context: Any) -> pb.PlanDrainResponse:  # noqa: N802
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        response = pb.PlanDrainResponse()
        for step in await self._drain(await self._spec(request)).plan(now=time.time(), maintenance=request.maintenance):
            target = node_resource(step.target) if step.target else ""
            response.steps.add(vmid=step.file.vmid, target_node=target, mode=step.mode, cause=step.cause)
        return response

    async def DrainNode(self, request: pb.DrainNodeRequest, context: Any) -> pb.DrainNodeResponse:  # noqa: N802
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        return pb.DrainNodeResponse(task=self._start(await self._spec(request, request.max_workers)))

    async def resume(self, arguments: Mapping[str, str]) -> None:
        """Continue an interrupted drain in a new task, once there is quorum and its migrations are recovered."""
        deadline = time.monotonic() + RECOVERY_WAIT_S
        while True:
            await asyncio.sleep(1.0)
            with contextlib.suppress(KvorumError):
                await self._runtime.ha_snapshot()
                if not self._runtime.source_context.records.departures() or time.monotonic() > deadline:
                    self._start(msgspec.json.decode(arguments["spec"], type=DrainSpec))
                    break
        # Let the new task store its own continuation before the old one is removed.
        await asyncio.sleep(0)

    async def _spec(self, request: pb.PlanDrainRequest | pb.DrainNodeRequest, max_workers: int = 0) -> DrainSpec:
        here = self._host.node()
        target = ""
        if request.target_node:
            target = (await self._runtime.ha_snapshot()).node(request.target_node, field="target_node")
        if target == here:
            raise InvalidInput(f"the guests are already on {here}", field="target_node")
        if missing := set(request.vmids) - {file.vmid for file in await self._inventory.of_node(here)}:
            raise NotFound(f"guest {min(missing)} is not on {here}")
        return DrainSpec(
            user=task_user(),
            target=target,
            vmids=tuple(request.vmids),
            with_local_disks=request.with_local_disks,
            max_workers=max_workers,
        )

    def _start(self, spec: DrainSpec) -> str:
        return self._tasks.start("migrateall", "", spec.user, partial(self._drain(spec).run, now=time.time()))

    def _drain(self, spec: DrainSpec) -> Drain:
        return Drain(self._runtime.source_context, self._tasks, self._runtime.ha_snapshot, spec)
