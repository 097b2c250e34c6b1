"""UpdateService: plans and controls cluster updates, and runs this node's part of them."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import logging
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from agent.health.update_check import UpdateCheck
from agent.notifications.dispatcher import Dispatcher
from agent.notifications.watching import NotificationWatcher
from agent.services.authored_store import AuthoredStore, author
from agent.services.node_rpc import NodeRpcService, on_node
from agent.services.registry import Registry
from agent.store.edit import load
from agent.system import apt, reboot, systemd
from agent.update import readiness, report, transitions
from agent.update.local_node import LocalNode, pending_of
from agent.update.plan import PATH, TIMEOUT_S, NewerFormatError, NodeRecord, Options, Plan, Reboot, parse
from agent.update.runner import POLL_S, Runner, edit_plan, existing
from agent.update.upgrade import read_log
from kvorum.errors import ConfigError, InvalidInput, KvorumError, NotFound, Refused, Unsupported
from kvorum.ids import node_resource
from kvorum.v1 import update_pb2 as pb
from kvorum.v1 import update_pb2_grpc as rpc

log = logging.getLogger(__name__)

# Shorter than the web UI's timeout.
PLAN_TIMEOUT_S = 50.0
RETRY_S = 5.0
TIMEOUT_RANGE_S = range(60, 86_401)


def register(registry: Registry) -> None:
    service = UpdateService(registry)
    rpc.add_UpdateServiceServicer_to_server(service, registry.server)
    registry.health.cluster_checks.append(UpdateCheck(registry.context.store))
    registry.add_loop("cluster update", service.run)


class UpdateService(NodeRpcService, rpc.UpdateServiceServicer):
    def __init__(self, registry: Registry) -> None:
        super().__init__(registry)
        self._membership = registry.core.membership
        self._store = AuthoredStore(self._context.store)
        self._node = LocalNode(self._context, self._host)
        self._packages = apt.PackageCache()
        self._dispatcher = Dispatcher(NotificationWatcher(registry.core, registry.events).load)

    async def PlanClusterUpdate(self, request: pb.PlanClusterUpdateRequest, context: Any) -> Any:
        return pb.PlanClusterUpdateResponse(nodes=await self._plan(request.nodes, request.options))

    async def PlanNodeUpdate(self, request: pb.PlanNodeUpdateRequest, context: Any) -> pb.PlanNodeUpdateResponse:
        if node := self.forwarding.elsewhere(request.node):
            return pb.PlanNodeUpdateResponse(plan=await self._plan_of(node, request.options))
        return pb.PlanNodeUpdateResponse(plan=await self._own_plan(_options(request.options)))

    async def StartClusterUpdate(self, request: pb.StartClusterUpdateRequest, context: Any) -> Any:
        plan = Plan(
            id=secrets.token_hex(6),
            user=author(),
            options=_options(request.options),
            nodes=tuple(NodeRecord(name=name) for name in await self._names(request.nodes)),
            start_time=int(time.time()),
        )
        transitions.start(parse((await load(self._store, PATH, linearizable=True))[0]), plan)
        nodes = await self._plan([node.name for node in plan.nodes], request.options)
        if blockers := [f"{node.name}: {one}" for node in nodes for one in node.blockers]:
            more = f" ({len(blockers) - 1} more)" if len(blockers) > 1 else ""
            raise Refused(f"cannot update {blockers[0]}{more}", remedy="see 'kvorum cluster update --dry-run'")
        started = await self._edit(lambda previous: transitions.start(previous, plan), "start")
        return pb.StartClusterUpdateResponse(update=started)

    async def GetClusterUpdate(self, request: pb.GetClusterUpdateRequest, context: Any) -> Any:
        self._context.require_identity()
        plan = parse((await load(self._store, PATH))[0])
        return pb.GetClusterUpdateResponse(update=_message(plan) if plan else None)

    async def PauseClusterUpdate(self, request: pb.PauseClusterUpdateRequest, context: Any) -> Any:
        paused = await self._edit(lambda plan: transitions.pause(existing(plan)), "pause")
        return pb.PauseClusterUpdateResponse(update=paused)

    async def ResumeClusterUpdate(self, request: pb.ResumeClusterUpdateRequest, context: Any) -> Any:
        permissions = [name for name in transitions.PERMISSIONS if getattr(request, name)]
        resumed = await self._edit(lambda plan: transitions.resume(existing(plan), permissions), "resume")
        return pb.ResumeClusterUpdateResponse(update=resumed)

    async def CancelClusterUpdate(self, request: pb.CancelClusterUpdateRequest, context: Any) -> Any:
        try:
            update = await self._edit(lambda plan: transitions.cancel(existing(plan), force=request.force), "cancel")
        except ConfigError as error:
            if not request.force or isinstance(error, NewerFormatError):
                raise
            await self._store.delete(PATH, reason="cluster update: discard an invalid file")
            return pb.CancelClusterUpdateResponse()
        return pb.CancelClusterUpdateResponse(update=update)

    @on_node
    async def GetNodeUpdateLog(self, request: pb.GetNodeUpdateLogRequest, context: Any) -> Any:
        return pb.GetNodeUpdateLogResponse(text=await asyncio.to_thread(read_log, self._node.log_path))

    async def _edit(self, edit: Callable[[Plan | None], Plan], reason: str) -> pb.ClusterUpdate:
        self._context.require_identity()
        return _message(await edit_plan(self._store, edit, reason=reason, now_s=time.time()))

    # Predictions

    async def _names(self, wanted: Sequence[str]) -> list[str]:
        self._context.require_identity()
        view, names = await self._membership.fresh(), []
        for name in wanted:
            if (member := view.by_name(name.removeprefix("nodes/"))) is None:
                raise NotFound(f"node {name[:64]!r} does not exist", remedy="see 'kvorum node list'")
            names.append(member.name)
        return list(dict.fromkeys(names)) or sorted(view.names.values())

    async def _plan(self, wanted: Sequence[str], options: pb.ClusterUpdateOptions) -> list[pb.NodeUpdatePlan]:
        _options(options)
        return await asyncio.gather(*(self._plan_of(name, options) for name in await self._names(wanted)))

    async def _plan_of(self, name: str, options: pb.ClusterUpdateOptions) -> pb.NodeUpdatePlan:
        """Return a node's plan. If the node cannot give one, the reason is its blocker."""
        request = pb.PlanNodeUpdateRequest(node=node_resource(name), options=options)
        try:
            if self.forwarding.is_here(name):
                return await self._own_plan(_options(options))
            answer = await self.forwarding.call(name, request, timeout_s=PLAN_TIMEOUT_S)
        except Unsupported:
            cause = "its release of Kvorum has no cluster updates; upgrade it by hand first"
        except KvorumError as error:
            cause = error.message
        else:
            plan: pb.NodeUpdatePlan = answer.plan
            return plan
        return pb.NodeUpdatePlan(name=name, blockers=[f"{cause}; to update without it, select only the other nodes"])

    async def _own_plan(self, options: Options) -> pb.NodeUpdatePlan:
        packages, facts = await self._packages.updates(), await self._node.facts()
        guests = await self._node.forecast(facts, options)
        reasons = await self._node.reboot_reasons()
        reasons += [f"new {', '.join(names)}"] if (names := reboot.needed_after(packages)) else []
        reboots = options.reboot is Reboot.always or (options.reboot is Reboot.auto and bool(reasons))
        plan = pb.NodeUpdatePlan(
            name=facts.node, reboot=reboots, reboot_reasons=reasons, old_qemu_vmids=await self._node.old_qemu()
        )
        for one in packages:
            plan.packages.add(name=one.name, action=one.action, old_version=one.old_version, version=one.version)
        for guest in guests:
            action = readiness.action_for(guest, options)
            plan.guests.add(vmid=guest.vmid, action=action, target=guest.target, cause=guest.cause)
        if not systemd.is_booted():
            plan.blockers.append("it does not run systemd")
        pending = pending_of(packages)
        plan.blockers.extend(readiness.package_blockers(pending.removed, options))
        plan.blockers.extend(readiness.network_blockers(pending.changed, facts, has_guests=bool(guests)))
        plan.blockers.extend(readiness.cluster_blockers(facts, options))
        against_reboot = readiness.reboot_blockers(facts, guests, options)
        if reboots:
            plan.blockers.extend(against_reboot)
        elif options.reboot is Reboot.auto and pending.changed:
            plan.warnings.extend(f"if a package requests a reboot: {one}" for one in against_reboot)
        if facts.in_maintenance:
            plan.warnings.append("it is in HA maintenance, and stays in it")
        return plan

    # This node's part

    async def run(self) -> None:
        """Follow the stored plan until cancelled."""
        runner = Runner(
            store=self._store,
            node=self._node,
            name=lambda: self.forwarding.node,
            ping=self._node.ping,
            on_end=self._notify,
            clock=time.monotonic,
            unix_time=time.time,
        )
        changed = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch(changed))
            await changed.wait()
            while True:
                changed.clear()
                try:
                    delay_s = await runner.tick()
                except (ConfigError, NotFound):
                    delay_s = None
                except KvorumError as error:
                    log.debug("cluster update: %s", error)
                    delay_s = RETRY_S
                except Exception:
                    # The other nodes would wait for this one until its agent restarts.
                    log.exception("cluster update: unexpected error")
                    delay_s = RETRY_S
                if delay_s == POLL_S:
                    # A step's own writes must not shorten its pause.
                    await asyncio.sleep(delay_s)
                    continue
                with suppress(TimeoutError):
                    await asyncio.wait_for(changed.wait(), delay_s)

    async def _watch(self, changed: asyncio.Event) -> None:
        while True:
            if self._context.identity() is not None:
                with suppress(KvorumError):
                    async for _ in self._context.store.watch(PATH):
                        # Without a plan, as on most clusters, nothing needs a quorum.
                        if (await load(self._store, PATH))[1]:
                            changed.set()
            await asyncio.sleep(RETRY_S)

    async def _notify(self, plan: Plan) -> None:
        if notification := report.notification_for(plan, self.forwarding.node):
            await self._dispatcher.notify(notification)


def _options(message: pb.ClusterUpdateOptions) -> Options:
    if message.reboot not in ("", *Reboot):
        raise InvalidInput(f"invalid value {message.reboot[:20]!r}", field="reboot", remedy="use auto, always or never")
    if (timeout_s := message.timeout_seconds or TIMEOUT_S) not in TIMEOUT_RANGE_S:
        raise InvalidInput(f"invalid timeout: {timeout_s} s", field="timeout_seconds", remedy="use 60 to 86400 seconds")
    return Options(
        reboot=Reboot(message.reboot or Reboot.auto),
        with_local_disks=message.with_local_disks or not message.HasField("with_local_disks"),
        timeout_s=timeout_s,
        **{name: getattr(message, name) for name in transitions.PERMISSIONS},
    )


def _message(plan: Plan) -> pb.ClusterUpdate:
    options = pb.ClusterUpdateOptions(
        reboot=plan.options.reboot,
        with_local_disks=plan.options.with_local_disks,
        timeout_seconds=plan.options.timeout_s,
        **{name: getattr(plan.options, name) for name in transitions.PERMISSIONS},
    )
    update = pb.ClusterUpdate(
        id=plan.id,
        state=plan.state,
        error=plan.error,
        user=plan.user,
        start_time=plan.start_time,
        change_time=plan.change_time,
        options=options,
    )
    for node in plan.nodes:
        has_begun = node is plan.current and (plan.is_active or bool(plan.error))
        update.nodes.add(
            name=node.name,
            step=node.step if has_begun or node.step != "refresh" else "pending",
            detail=node.detail,
            package_count=node.packages,
            rebooted=node.rebooted,
            old_qemu_vmids=node.old_qemu,
            remarks=report.remarks(node) + ([] if plan.is_active else node.leftovers),
        )
    return update
