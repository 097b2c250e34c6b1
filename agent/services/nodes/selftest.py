"""SelftestService: checks the cluster with temporary guests."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any

from agent.selftest import drill
from agent.selftest.plan import CHECK_TIMEOUT_S, Node, Plan, Spec, Storage, make_plan
from agent.selftest.report import Recorder, load_report
from agent.selftest.resources import Resources, is_test_guest
from agent.selftest.run import Selftest
from agent.services.idempotency import idempotent
from agent.services.node_rpc import NodeRpcService, on_node
from agent.services.registry import Registry
from agent.storage.config import Entry
from agent.storage.driver import GuestVolumes
from agent.storage.naming import GUEST_CONTENT
from agent.tasks import TaskHandle
from kvorum.client.aio import AioClient, connect_aio
from kvorum.errors import KvorumError, Locked, Refused
from kvorum.ids import NodeName, Vmid
from kvorum.v1 import selftest_pb2 as pb
from kvorum.v1 import selftest_pb2_grpc as rpc
from kvorum.v1.cluster_pb2 import NODE_STATE_ONLINE
from kvorum.v1.task_pb2 import TASK_STATE_RUNNING

# After a restart: the pause between attempts to remove what an interrupted run left, and their number.
RETRY_S, RETRIES = 5.0, 60


def register(registry: Registry) -> None:
    service, context = SelftestService(registry), registry.context
    rpc.add_SelftestServiceServicer_to_server(service, registry.server)
    registry.add_undo(drill.RESUME_KEEPER, lambda _: drill.resume_keeper(context.paths.keeper), needs_quorum=False)
    registry.add_loop("self-test cleanup", service.clean_up)


class SelftestService(NodeRpcService, rpc.SelftestServiceServicer):
    def __init__(self, registry: Registry) -> None:
        super().__init__(registry)
        self._report_path = self._context.paths.tasks.with_name("selftest-report.json")

    @idempotent
    @on_node
    async def RunSelftest(self, request: pb.RunSelftestRequest, context: Any) -> pb.RunSelftestResponse:
        spec = Spec(
            nodes=tuple(request.nodes),
            storages=tuple(request.storages),
            backup_storages=tuple(request.backup_storages),
            guest_type=request.guest_type,
            failover_node=request.failover_node,
            check_timeout_s=request.check_timeout_seconds or CHECK_TIMEOUT_S,
        )
        async with self._connect() as client:
            plan = await self._plan(client, spec)
            await _require_no_other_run(client)
        return pb.RunSelftestResponse(task=self.start_task("selftest", "", partial(self._run, spec, plan)))

    @on_node
    async def GetSelftestReport(
        self, request: pb.GetSelftestReportRequest, context: Any
    ) -> pb.GetSelftestReportResponse:
        # Listed first, so that a test that finishes meanwhile does not count as interrupted.
        running = {record.upid for record in self._context.tasks.running("")}
        report = await asyncio.to_thread(load_report, self._report_path)
        if report is not None and report.result == "running" and report.task not in running:
            report.result = "interrupted"
        return pb.GetSelftestReportResponse(report=report)

    @on_node
    async def SuspendKeeper(self, request: pb.SuspendKeeperRequest, context: Any) -> pb.SuspendKeeperResponse:
        node, inventory, keeper = self._host.node(), self._host.inventory, self._context.paths.keeper
        file = await self._host.own(Vmid(request.vmid))
        if not is_test_guest(file.vmid, file.config.get("tags", "")):
            raise Refused(f"guest {file.vmid} is not the VM of a failover drill")
        drill.require_no_other_guests(node, [one for one in await inventory.all(linearizable=True) if one.node == node])
        drill.require_guarded(keeper, file.vmid)
        work = partial(drill.suspend_keeper, keeper_dir=keeper, inventory=inventory, node=node)
        return pb.SuspendKeeperResponse(task=self.start_task("selftestreset", str(file.vmid), work))

    async def clean_up(self) -> None:
        """Remove what an interrupted run left, once the cluster is back. Whatever remains waits for the next run."""
        report = await asyncio.to_thread(load_report, self._report_path)
        if report is None or report.result not in ("running", "interrupted"):
            return
        for _ in range(RETRIES):
            await asyncio.sleep(RETRY_S)
            with suppress(KvorumError, TimeoutError):
                async with self._connect() as client:
                    resources = Resources(client, self._host.store)
                    # A run that starts later cannot have added to this list.
                    if not (listed := await resources.listed()):
                        return
                    await _require_no_other_run(client)
                    for resource in listed:
                        with suppress(KvorumError, TimeoutError):
                            await asyncio.wait_for(resources.remove(resource), CHECK_TIMEOUT_S)

    def _connect(self) -> AioClient:
        return connect_aio(f"unix:{self._context.paths.socket}", timeout_s=CHECK_TIMEOUT_S)

    async def _plan(self, client: AioClient, spec: Spec) -> Plan:
        nodes = [
            Node(one.name.removeprefix("nodes/"), one.state == NODE_STATE_ONLINE, one.witness, one.acceleration)
            for one in await client.cluster.nodes()
        ]
        storages = [_storage(entry) for entry in (await self._host.storages()).entries.values()]
        plan = make_plan(spec, nodes, storages, here=self._host.node())
        if node := NodeName(spec.failover_node):
            drill.require_no_other_guests(node, await self._host.inventory.of_node(node))
        return plan

    async def _run(self, spec: Spec, plan: Plan, handle: TaskHandle) -> None:
        async with self._connect() as client:
            # Of two runs that start together, at least one sees the other here.
            await _require_no_other_run(client, handle.upid)
            recorder = Recorder(handle, self._report_path, spec.check_timeout_s)
            await Selftest(client, Resources(client, self._host.store), recorder, plan).run()


async def _require_no_other_run(client: AioClient, own_upid: str = "") -> None:
    for task in await client.tasks.list(types=["selftest"], running_only=True):
        if task.state == TASK_STATE_RUNNING and task.upid != own_upid:
            raise Locked("another self-test is running", remedy=f"wait for it, or run 'kvorum task cancel {task.upid}'")


def _storage(entry: Entry) -> Storage:
    options, reason = entry.options, ""
    if options.is_disabled:
        reason = "the storage is disabled"
    elif options.content & set(GUEST_CONTENT) and not isinstance(entry.driver, GuestVolumes):
        reason = f"a storage of type {options.type} cannot create volumes"
    error = str(entry.error) if entry.error and not options.is_disabled else ""
    return Storage(options.id, frozenset(map(str, options.content)), options.is_shared, options.nodes, reason, error)
