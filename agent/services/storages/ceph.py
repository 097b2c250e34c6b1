"""CephService. Each method imports its part of `agent.ceph`, so that an agent without Ceph does not load it."""

# ruff: noqa: N802 - the methods are named by the proto

import json
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any

from agent.ceph import UNDO_OSD
from agent.ceph.lookup import managed
from agent.health.ceph_check import CephCheck
from agent.services.idempotency import idempotent
from agent.services.node_rpc import NodeRpcService, on_node
from agent.services.registry import Registry
from agent.tasks import TaskHandle
from kvorum._internal.ceph import FLAGS
from kvorum.errors import InvalidInput, NotFound
from kvorum.upid import subject_of
from kvorum.v1 import ceph_pb2 as pb
from kvorum.v1 import ceph_pb2_grpc as rpc

if TYPE_CHECKING:
    from agent.ceph.cluster import Ceph


def register(registry: Registry) -> None:
    service = CephService(registry)
    rpc.add_CephServiceServicer_to_server(service, registry.server)
    registry.health.node_checks.append(service.check)
    registry.add_undo(UNDO_OSD, service.undo_osd)


def _checked(field: str, value: str, *choices: str) -> str:
    from agent.ceph.rules import checked

    return checked(field, value, choices)


class CephService(NodeRpcService, rpc.CephServiceServicer):
    def __init__(self, registry: Registry) -> None:
        super().__init__(registry)
        self.check = CephCheck(self._context, self._host)

    async def _ceph(self, *, linearizable: bool = True) -> "Ceph":
        if ceph := await managed(self._context, linearizable=linearizable):
            return ceph
        raise NotFound("Ceph is not initialized", remedy="run 'kvorum ceph init' or 'kvorum ceph join'")

    async def _start(self, type_: str, subject: str, work: Callable[["Ceph", TaskHandle], Awaitable[None]]) -> str:
        ceph = await self._ceph()

        async def run(handle: TaskHandle) -> None:
            try:
                await work(ceph, handle)
            finally:
                self.check.wake.set()

        return self.start_task(type_, subject_of(subject), run)

    async def undo_osd(self, arguments: Mapping[str, str]) -> None:
        from agent.ceph import osds

        await osds.undo_prepare(await self._ceph(), arguments)

    @on_node
    async def GetCephReport(self, request: pb.GetCephReportRequest, context: Any) -> pb.GetCephReportResponse:
        return pb.GetCephReportResponse(json=json.dumps(await self._report(request.report, request.arguments)))

    async def _report(self, name: str, arguments: Mapping[str, str]) -> object:
        if name == "host" and "clock" in arguments:
            return time.time()
        # The UI asks for this in every cluster.
        if name == "summary" and not await managed(self._context):
            return {"configured": 0}
        import msgspec

        from agent.ceph import host, reports

        if _checked("report", name, "host", *reports.REPORTS) == "host":
            return msgspec.to_builtins(
                await host.facts(self._context, self._host, arguments.get("devices", "").split())
            )
        return await reports.REPORTS[name](await self._ceph(linearizable=False), arguments)

    async def PlanCephSetup(self, request: pb.PlanCephSetupRequest, context: Any) -> pb.PlanCephSetupResponse:
        from agent.ceph import plan, setup

        found = await setup.plan(self._context, self._host, plan.with_defaults(request.setup))
        return pb.PlanCephSetupResponse(
            problems=found.problems,
            warnings=found.warnings,
            steps=[text for text, _ in found.steps],
            raw_bytes=found.raw_bytes,
            usable_bytes=found.usable_bytes,
        )

    @idempotent
    async def SetUpCeph(self, request: pb.SetUpCephRequest, context: Any) -> pb.SetUpCephResponse:
        from agent.ceph import plan, setup

        wanted = plan.with_defaults(request.setup)
        task = self.start_task("cephsetup", "", lambda handle: setup.set_up(self._context, self._host, handle, wanted))
        return pb.SetUpCephResponse(task=task)

    @on_node
    async def InitCeph(self, request: pb.InitCephRequest, context: Any) -> pb.InitCephResponse:
        from agent.ceph import setup

        await setup.init(self._context, request)
        return pb.InitCephResponse()

    @idempotent
    async def JoinCeph(self, request: pb.JoinCephRequest, context: Any) -> pb.JoinCephResponse:
        from agent.ceph import setup

        ceph = setup.to_join(self._context, request)
        return pb.JoinCephResponse(task=self.start_task("cephjoin", "", lambda handle: setup.join(ceph, handle)))

    @idempotent
    @on_node
    async def CreateCephDaemon(self, request: pb.CreateCephDaemonRequest, context: Any) -> pb.CreateCephDaemonResponse:
        from agent.ceph import daemons

        kind = _checked("type", request.type)
        name = _checked("id", request.id or self.forwarding.node)
        if kind == "mds" and name[0].isdigit():
            raise InvalidInput("a metadata server's ID cannot start with a digit", field="id", remedy="choose another")
        task = await self._start(
            f"cephcreate{kind}",
            f"{kind}.{name}",
            lambda ceph, handle: daemons.create(ceph, self._host, handle, request),
        )
        return pb.CreateCephDaemonResponse(task=task)

    @idempotent
    @on_node
    async def DeleteCephDaemon(self, request: pb.DeleteCephDaemonRequest, context: Any) -> pb.DeleteCephDaemonResponse:
        from agent.ceph import daemons

        name = f"{_checked('type', request.type)}.{_checked('id', request.id)}"
        task = await self._start(
            f"cephdestroy{request.type}", name, lambda ceph, handle: daemons.delete(ceph, self._host, handle, request)
        )
        return pb.DeleteCephDaemonResponse(task=task)

    @idempotent
    @on_node
    async def ControlCephDaemons(
        self, request: pb.ControlCephDaemonsRequest, context: Any
    ) -> pb.ControlCephDaemonsResponse:
        from agent.ceph import daemons

        type_ = "srv" + _checked("action", request.action, "start", "stop", "restart")
        name = _checked("service", request.service) or "ceph.target"
        task = await self._start(type_, name, lambda ceph, handle: daemons.control(ceph, handle, request))
        return pb.ControlCephDaemonsResponse(task=task)

    @idempotent
    @on_node
    async def CreateCephOsd(self, request: pb.CreateCephOsdRequest, context: Any) -> pb.CreateCephOsdResponse:
        from agent.ceph import osds

        name = await osds.check_request(request)
        task = await self._start(
            "cephcreateosd", name, lambda ceph, handle: osds.create(ceph, self._host, handle, request)
        )
        return pb.CreateCephOsdResponse(task=task)

    @on_node
    async def UpdateCephOsd(self, request: pb.UpdateCephOsdRequest, context: Any) -> pb.UpdateCephOsdResponse:
        from agent.ceph import osds

        _checked("action", request.action, "in", "out", "scrub", "deep-scrub")
        await osds.update(await self._ceph(), request)
        return pb.UpdateCephOsdResponse()

    @idempotent
    @on_node
    async def ReplaceCephOsd(self, request: pb.ReplaceCephOsdRequest, context: Any) -> pb.ReplaceCephOsdResponse:
        from agent.ceph import osds

        task = await self._start(
            "cephreplaceosd", f"osd.{request.osd}", lambda ceph, handle: osds.replace(ceph, self._host, handle, request)
        )
        return pb.ReplaceCephOsdResponse(task=task)

    @idempotent
    @on_node
    async def DeleteCephOsd(self, request: pb.DeleteCephOsdRequest, context: Any) -> pb.DeleteCephOsdResponse:
        from agent.ceph import osds

        # A bare number would be taken for a guest's ID.
        name = f"osd.{request.osd}"
        task = await self._start("cephdestroyosd", name, lambda ceph, handle: osds.delete(ceph, handle, request))
        return pb.DeleteCephOsdResponse(task=task)

    async def _start_on_pool(self, type_: str, work: Callable[..., Awaitable[None]], request: Any) -> str:
        name = _checked("name", request.name)
        subject = f"pool.{name}" if name.isdigit() else name
        return await self._start(type_, subject, lambda ceph, handle: work(ceph, self._host, handle, request))

    @idempotent
    @on_node
    async def CreateCephPool(self, request: pb.CreateCephPoolRequest, context: Any) -> pb.CreateCephPoolResponse:
        from agent.ceph import pools

        return pb.CreateCephPoolResponse(task=await self._start_on_pool("cephcreatepool", pools.create, request))

    @idempotent
    @on_node
    async def UpdateCephPool(self, request: pb.UpdateCephPoolRequest, context: Any) -> pb.UpdateCephPoolResponse:
        from agent.ceph import pools

        return pb.UpdateCephPoolResponse(task=await self._start_on_pool("cephsetpool", pools.update, request))

    @idempotent
    @on_node
    async def DeleteCephPool(self, request: pb.DeleteCephPoolRequest, context: Any) -> pb.DeleteCephPoolResponse:
        from agent.ceph import pools

        return pb.DeleteCephPoolResponse(task=await self._start_on_pool("cephdestroypool", pools.delete, request))

    @idempotent
    @on_node
    async def CreateCephFs(self, request: pb.CreateCephFsRequest, context: Any) -> pb.CreateCephFsResponse:
        from agent.ceph import pools

        return pb.CreateCephFsResponse(task=await self._start_on_pool("cephfscreate", pools.create_fs, request))

    @idempotent
    @on_node
    async def DeleteCephFs(self, request: pb.DeleteCephFsRequest, context: Any) -> pb.DeleteCephFsResponse:
        from agent.ceph import pools

        return pb.DeleteCephFsResponse(task=await self._start_on_pool("cephdestroyfs", pools.delete_fs, request))

    @idempotent
    async def UpdateCephFlags(self, request: pb.UpdateCephFlagsRequest, context: Any) -> pb.UpdateCephFlagsResponse:
        commands = [
            ("osd set" if value else "osd unset", {"key": _checked("flag", name, *FLAGS)})
            for name, value in sorted(request.flags.items())
        ]

        async def change(ceph: "Ceph", _handle: TaskHandle | None = None) -> None:
            await ceph.ask_all(*commands)
            self.check.wake.set()

        if request.in_task:
            return pb.UpdateCephFlagsResponse(task=await self._start("cephsetflags", "", change))
        await change(await self._ceph(linearizable=False))
        return pb.UpdateCephFlagsResponse()

    async def MuteCephWarning(self, request: pb.MuteCephWarningRequest, context: Any) -> pb.MuteCephWarningResponse:
        options = {"sticky": request.sticky} | ({"ttl": request.duration} if request.duration else {})
        command, arguments = ("health mute", options) if request.muted else ("health unmute", {})
        code = _checked("code", request.code)
        await (await self._ceph()).ask(command, code=code, **arguments)
        self.check.wake.set()
        return pb.MuteCephWarningResponse()
