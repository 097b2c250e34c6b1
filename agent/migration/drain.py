"""Planning and running the migration of many guests off this node."""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

import msgspec

from agent.guests.ha_wait import WAIT_S
from agent.guests.inventory import GuestFile
from agent.ha import commands
from agent.ha.status import HaSnapshot
from agent.store.ha_status import manager_status
from agent.tasks import TaskHandle, TaskRunner, TaskState
from agent.tasks.record import UndoStep
from ha import what_if
from ha.config.resources import Request
from ha.manager.placing import RoundPlacement
from ha.placement import Scheduler
from ha.status import Service, State
from ha.view import View
from kvorum.errors import KvorumError, Refused, TaskFailed, Timeout
from kvorum.ids import NodeName, Sid
from kvorum.upid import worker_type

from .libvirt_job import LIMIT_S
from .preflight import MigrationMode, MigrationSpec
from .source import SourceContext
from .task import check_migration, load_settings, migrate_guest

RESUME_DRAIN = "resume-drain"
POLL_S = 0.5
BY_HA = "ha"
_LEFT_HA = "it was removed from HA during the drain, and may be stopped"
_IDLE = (State.stopped, State.error)


class DrainSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A drain request. It is stored with the task, so that a restarted agent can continue it."""

    user: str
    target: str = ""
    vmids: tuple[int, ...] = ()
    with_local_disks: bool = False
    max_workers: int = 0


@dataclass(frozen=True, slots=True)
class DrainStep:
    file: GuestFile
    target: str = ""
    mode: str = ""
    cause: str = ""
    # A start order kept the HA guest off before the drain.
    was_stuck: bool = False


def unavailable_nodes(snapshot: HaSnapshot) -> dict[NodeName, str]:
    """Return, for every other node, why it accepts no guests, or an empty string."""
    view, online = snapshot.view, {one.name for one in snapshot.reading.replica.members if one.connected}
    found = {
        name: "" if name in online else f"{name} is offline" for name in sorted(view.nodes) if name != view.self_node
    }
    return found | {name: f"{name} is in maintenance" for name in found if view.status.is_drained(name)}


@dataclass(frozen=True, slots=True)
class Drain:
    source: SourceContext
    tasks: TaskRunner
    snapshot: Callable[[], Awaitable[HaSnapshot]]
    spec: DrainSpec

    async def plan(self, *, now: float, maintenance: bool = False) -> list[DrainStep]:
        """Give each guest the node with the most free memory that passes its checks."""
        snapshot, here = await self.snapshot(), self.source.host.node()
        view, predicted = snapshot.view, {}
        nodes = {name: why for name, why in unavailable_nodes(snapshot).items() if self.spec.target in ("", name)}
        scheduler = Scheduler(RoundPlacement(view).situation)
        free = {name: scheduler.free_bytes(name) for name in nodes}
        counts = {name: scheduler.guests_on(name) for name in nodes}
        if maintenance or view.status.is_drained(here):
            outcome = await asyncio.to_thread(what_if.if_drained, view, here, now)
            predicted = {} if isinstance(outcome, what_if.DrainRejection) else {one.sid: one for one in outcome}
        files = [
            file
            for file in await self.source.host.inventory.of_node(here)
            if file.vmid in (self.spec.vmids or [file.vmid])
        ]
        steps = []
        for file in sorted(files, key=lambda file: (not _is_active_in_ha(view, file), file.vmid)):
            config = view.configs.get(Sid(file.sid))
            memory = config.demand.most.memory_bytes if config else 0.0
            if _is_active_in_ha(view, file) and (one := predicted.get(Sid(file.sid))):
                step = DrainStep(file, one.target, BY_HA, "" if one.target else one.cause)
            else:
                ranked = {name: nodes[name] for name in sorted(nodes, key=lambda name: (-free[name], counts[name]))}
                step = await self._choose(view, file, ranked, {name for name in nodes if free[name] < memory})
            if (target := NodeName(step.target)) in nodes:
                free[target] -= 0 if step.mode == MigrationMode.offline else memory
                counts[target] += 1
            service = view.status.service_status.get(file.sid)
            steps.append(replace(step, was_stuck=service is not None and service.is_stuck))
        return steps

    async def _choose(self, view: View, file: GuestFile, nodes: dict[NodeName, str], full: set[NodeName]) -> DrainStep:
        reasons, allowed = [], view.rules.terms(Sid(file.sid)).allowed
        for name, why in nodes.items():
            if why or (allowed is not None and name not in allowed):
                reasons.append(why or f"HA rules do not allow {name}")
                continue
            try:
                mode = (await check_migration(self.source, file, self._migration(file, name))).mode
            except KvorumError as error:
                reasons.append(error.message)
                continue
            if name not in full or mode is MigrationMode.offline:
                return DrainStep(file, name, BY_HA if _is_active_in_ha(view, file) else mode)
            reasons.append(f"{name} has insufficient memory")
        return DrainStep(file, cause="; ".join(dict.fromkeys(reasons)) or "there is no other node")

    def _migration(self, file: GuestFile, target: str) -> MigrationSpec:
        return MigrationSpec(file.vmid, NodeName(target), self.spec.with_local_disks, restart=True)

    async def run(self, handle: TaskHandle, *, now: float) -> None:
        """Move the guests. Raises TaskFailed, after trying all of them, if any stay or do not start."""
        handle.leave(UndoStep(kind=RESUME_DRAIN, arguments={"spec": msgspec.json.encode(self.spec).decode()}))
        steps = await self.plan(now=now)
        workers = asyncio.Semaphore(self.spec.max_workers or (await load_settings(self.source.host)).max_workers)
        results: dict[int, str] = {}

        async def move(step: DrainStep) -> None:
            vmid = step.file.vmid
            try:
                async with workers:
                    results[vmid] = await (self._move_by_ha if step.mode == BY_HA else self._move)(handle, step)
            except KvorumError as error:
                results[vmid] = error.message
            result = f"failed: {results[vmid]}" if results[vmid] else "moved"
            handle.progress(len(results) / len(steps), f"[{len(results)}/{len(steps)}] guest {vmid} {result}")

        async with asyncio.TaskGroup() as group:
            for step in steps:
                group.create_task(move(step))
        if left := [f"guest {vmid}: {cause}" for vmid, cause in sorted(results.items()) if cause]:
            raise TaskFailed(
                f"{len(left)} of {len(steps)} guests failed to move: {'; '.join(left[:5])}", remedy="see the task log"
            )

    async def _move(self, handle: TaskHandle, step: DrainStep) -> str:
        """Migrate a guest in its own task. Return why it stays, or an empty string."""
        if not step.target:
            return step.cause
        spec, kind = self._migration(step.file, step.target), worker_type(step.file.kind.task_prefix, "migrate")
        upid = self.tasks.start(kind, str(spec.vmid), self.spec.user, lambda own: migrate_guest(self.source, own, spec))
        handle.log(f"guest {spec.vmid}: {step.mode} migration to {step.target} ({upid})")
        try:
            record = await self.tasks.wait(upid, timeout_s=LIMIT_S)
        except (asyncio.CancelledError, Timeout):
            with contextlib.suppress(Refused):
                self.tasks.cancel(upid)
            raise
        return "" if record.state is TaskState.ok else record.error or str(record.state)

    async def _move_by_ha(self, handle: TaskHandle, step: DrainStep) -> str:
        """Wait for HA to move a guest, asking it to unless maintenance or an affinity rule already does."""
        store, sid, here = self.source.host.store, step.file.sid, step.file.node
        handle.log(f"guest {step.file.vmid}: waiting for HA")
        command = ""
        while True:
            status = await manager_status(store)
            service, answer = status.service_status.get(sid), status.answers.get(command)
            if service is None:
                return _LEFT_HA
            if service.node != here:
                return await self._wait_for_start(sid, here, was_stuck=step.was_stuck)
            if answer is not None and answer.state in ("failed", "refused"):
                return answer.cause
            if service.state in (*_IDLE, State.freeze) or (status.is_drained(here) and service.is_move_blocked):
                return service.cause
            if not (command or service.target or status.is_drained(here)):
                if not step.target:
                    return step.cause
                command = (await commands.submit_command(store, commands.move_text("migrate", sid, step.target))).id
            await asyncio.sleep(POLL_S)

    async def _wait_for_start(self, sid: str, source: NodeName, *, was_stuck: bool) -> str:
        """Wait for HA to run a guest that has left `source`. Return why it does not, or an empty string."""
        deadline = time.monotonic() + WAIT_S
        while service := (await manager_status(self.source.host.store)).service_status.get(sid):
            if (result := start_result(service, source, was_stuck=was_stuck)) is not None:
                return result
            if time.monotonic() > deadline:
                return _not_running(service)
            await asyncio.sleep(POLL_S)
        return _LEFT_HA


def start_result(service: Service, source: str, *, was_stuck: bool) -> str | None:
    """Return why a guest that has left `source` does not run elsewhere, an empty string on success, or None to wait."""
    has_arrived_live = service.state is State.request_start and service.running_since
    if service.running or has_arrived_live or service.request != Request.started:
        return f"HA moved it back to {source}" if service.node == source else ""
    if service.is_stuck and not service.wait_until:
        return "" if was_stuck else _not_running(service)
    return _not_running(service) if service.state in (State.error, State.freeze) else None


def _not_running(service: Service) -> str:
    return f"it does not run on {service.node}: {service.cause}"


def _is_active_in_ha(view: View, file: GuestFile) -> bool:
    service = view.status.service_status.get(file.sid)
    return service is not None and service.state not in _IDLE
