"""The steps that a node performs on itself.

A step is polled until it returns the next one. It decides from the plan and from what it observes, and records a change
before making it, so the agent may restart at any point.
"""

import math
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from kvorum.errors import KvorumError, Refused, TaskFailed

from . import readiness
from .plan import NodeRecord, Options, Plan, Reboot, State, Step, guest_list, package_list
from .readiness import Action, ClusterFacts, RunningGuest

UPGRADE_LIMIT_S = 7200
# A guest is shut down only if it has had no target for this long, since a target may be briefly unreachable.
UNMOVABLE_S = 30.0
# How long HA gets to begin moving a guest back.
FAILBACK_S = 120.0
_HELD_BACK = "held back: "
_REBOOTING = "rebooting"
# Tasks that move, start or stop guests, such as those that a step began before the agent restarted.
_GUEST_TASK = re.compile(r"\w*(migrat|start|stop|shutdown)")


class Waiting(Exception):
    """The step is not finished. It fails after `limit_s`, by default the update's timeout."""

    def __init__(self, detail: str, *, limit_s: float = 0.0) -> None:
        super().__init__(detail)
        self.detail, self.limit_s = detail, limit_s


@dataclass(frozen=True, slots=True)
class Placement:
    vmid: int
    node: str
    lock: str = ""
    is_ha: bool = False
    # HA intends to move it back to this node, and why its last move failed.
    fails_back: bool = False
    move_error: str = ""


@dataclass(frozen=True, slots=True)
class PendingPackages:
    changed: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    # A newer version exists, but apt holds it back.
    kept: tuple[str, ...] = ()


class Node(Protocol):
    """The local node. `agent.update.local_node` implements and describes the methods."""

    def log(self, line: str) -> None: ...
    def boot_id(self) -> str: ...
    async def system_state(self) -> str: ...
    async def refresh(self, update_id: str) -> None: ...
    async def pending(self) -> PendingPackages: ...
    async def upgrade(self, run_id: str, *, allow_removals: bool) -> None: ...
    async def forget_upgrade(self) -> None: ...
    async def reboot_reasons(self) -> list[str]: ...
    async def reboot(self) -> None: ...
    async def health(self) -> Mapping[str, str]: ...
    async def facts(self) -> ClusterFacts: ...
    async def running(self) -> list[int]: ...
    async def forecast(self, facts: ClusterFacts, options: Options) -> list[RunningGuest]: ...
    async def placements(self, vmids: Sequence[int]) -> list[Placement]: ...
    async def old_qemu(self) -> list[int]: ...
    async def set_maintenance(self, *, enabled: bool) -> None: ...
    async def migrate(self, source: str, vmids: Sequence[int], options: Options) -> str: ...
    async def shut_down(self, vmids: Sequence[int]) -> list[str]: ...
    async def start(self, vmids: Sequence[int], *, in_maintenance: bool) -> list[str]: ...
    async def task_error(self, upid: str) -> str | None: ...
    async def cancel_migration(self, upid: str) -> None: ...
    def busy_with(self) -> list[str]: ...


@dataclass
class StepRun:
    """One step at one position of the plan. Its own fields only save work, and are lost when the agent restarts."""

    node: Node
    plan: Plan
    # Stores fields of the current node. Raises StaleVersion if the plan is at another position by now.
    store: Callable[[Plan, Mapping[str, Any]], Awaitable[Plan]]
    clock: Callable[[], float]
    _tasks: list[str] = field(default_factory=list)
    _since: dict[str, float] = field(default_factory=dict)
    _started: set[int] = field(default_factory=set)

    async def poll(self) -> Step:
        """Return the next step. Raises Waiting, TaskFailed for a final failure, or another error that may pass."""
        step: Callable[[], Awaitable[Step]] = getattr(self, f"_{self._own.step}")
        return await step()

    async def close(self) -> None:
        """Clean up once the plan has left this position."""
        if self._own.step is Step.upgrade:
            await self.node.forget_upgrade()
        for upid in self._tasks if self._own.step is Step.drain else ():
            await self.node.cancel_migration(upid)

    @property
    def _own(self) -> NodeRecord:
        return self.plan.current

    @property
    def _has_rebooted(self) -> bool:
        return self.node.boot_id() != self._own.boot_id

    async def _record(self, **fields: Any) -> None:
        self.plan = await self.store(self.plan, fields)

    async def _facts(self) -> ClusterFacts:
        """Return the cluster's facts once Ceph has recovered."""
        facts = await self.node.facts()
        if facts.ceph_recovery and not self.plan.options.allow_degraded:
            raise Waiting(f"Ceph is recovering: {facts.ceph_recovery}")
        return facts

    async def _refresh(self) -> Step:
        await self.node.refresh(self.plan.id)
        return Step.check

    async def _check(self) -> Step:
        options, pending, facts = self.plan.options, await self.node.pending(), await self._facts()
        blockers = readiness.package_blockers(pending.removed, options)
        blockers += readiness.network_blockers(pending.changed, facts, has_guests=bool(await self.node.running()))
        if blockers:
            raise TaskFailed("; ".join(blockers))
        _refuse(readiness.cluster_blockers(facts, options))
        if (working := self._own.working) is None:
            working = tuple(name for name, problem in (await self.node.health()).items() if not problem)
        # Upgrading kvorum restarts the agent, which would interrupt its tasks.
        self._require_idle()
        packages = max(self._own.packages, len(pending.changed))
        await self._record(boot_id=self.node.boot_id(), working=working, packages=packages)
        return Step.upgrade

    async def _upgrade(self) -> Step:
        if self._has_rebooted:
            raise TaskFailed("the node restarted during the upgrade")
        options = self.plan.options
        await self.node.upgrade(f"{self.plan.id}/{self.plan.attempt}", allow_removals=options.allow_removals)
        if (pending := await self.node.pending()).changed:
            raise TaskFailed(f"apt-get succeeded, but these are still pending: {package_list(pending.changed)}")
        notes = (_HELD_BACK + package_list(pending.kept),) if pending.kept else ()
        reasons = await self.node.reboot_reasons() or (["requested"] if options.reboot is Reboot.always else [])
        await self._record(reboot_reasons=tuple(reasons), notes=notes)
        return Step.drain if reasons and options.reboot is not Reboot.never else Step.verify

    async def _drain(self) -> Step:
        if self._has_rebooted:
            return Step.reboot
        await self._await_tasks(self._own.moved)
        options, facts = self.plan.options, await self._facts()
        guests = await self.node.forecast(facts, options)
        _refuse(readiness.cluster_blockers(facts, options) + readiness.reboot_blockers(facts, guests, options))
        if locked := [guest for guest in guests if guest.lock]:
            raise Waiting(f"guest {locked[0].vmid} is locked ({locked[0].lock})")
        moving = [guest.vmid for guest in guests if readiness.action_for(guest, options) is not Action.stop]
        enters_maintenance = facts.needs_maintenance and not facts.in_maintenance
        await self._record(
            moved=_union(self._own.moved, moving), maintenance=self._own.maintenance or enters_maintenance
        )
        if enters_maintenance:
            await self.node.set_maintenance(enabled=True)
            raise Waiting("entering HA maintenance")
        if moving:
            self._tasks.append(await self.node.migrate(self._own.name, moving, options))
            raise Waiting(f"migrating {guest_list(moving)}")
        if not guests:
            return Step.reboot
        staying = [guest.vmid for guest in guests]
        if facts.hosts and self._elapsed_s(f"unmovable {staying}") < UNMOVABLE_S:
            raise Waiting(f"{guest_list(staying)} cannot move")
        await self._record(stopped=_union(self._own.stopped, staying))
        self._tasks += await self.node.shut_down(staying)
        raise Waiting(f"shutting down {guest_list(staying)}")

    async def _reboot(self) -> Step:
        if self._has_rebooted:
            await self._record(rebooted=True)
            return Step.verify
        if await self.node.system_state() != "stopping":
            if self.plan.state is State.cancelling and self._own.detail != _REBOOTING:
                return Step.verify
            options, facts = self.plan.options, await self._facts()
            _refuse(readiness.cluster_blockers(facts, options) + readiness.reboot_blockers(facts, (), options))
            self._require_idle()
            if await self.node.running():
                return Step.drain
            await self._record(detail=_REBOOTING)
            await self.node.reboot()
        raise Waiting(_REBOOTING)

    async def _verify(self) -> Step:
        try:
            if (state := await self.node.system_state()) in ("initializing", "starting", "stopping"):
                raise Waiting(f"the system is {state}")
            health = await self.node.health()
        except KvorumError as error:
            raise Waiting(error.message) from error
        if problems := readiness.regressions(self._own.working or (), health):
            raise Waiting(f"the node is not healthy: {'; '.join(problems)}")
        return Step.restore

    async def _restore(self) -> Step:
        # This comes first, because HA keeps starting migrations until maintenance ends.
        if self._own.maintenance:
            await self.node.set_maintenance(enabled=False)
            await self._record(maintenance=False)
        # Other tasks, such as a backup of many hours, must not keep guests stopped.
        await self._await_tasks(self._own.moved, only=_GUEST_TASK)
        in_maintenance = bool(self._own.stopped or self._own.moved) and (await self.node.facts()).in_maintenance
        if self._own.stopped:
            await self._start_stopped(in_maintenance=in_maintenance)
        stayed = await self._move_back(in_maintenance=in_maintenance)
        notes = [note for note in self._own.notes if note.startswith(_HELD_BACK)]
        notes += [f"{guest_list(stayed)} stayed on other nodes"] if stayed else []
        notes += ["the node was already in HA maintenance, and stays in it"] if in_maintenance else []
        await self._record(moved=(), notes=tuple(notes), old_qemu=tuple(await self.node.old_qemu()))
        return Step.done

    async def _start_stopped(self, *, in_maintenance: bool) -> None:
        """Start each guest that was shut down as soon as it is not locked."""
        left = [guest for guest in await self.node.placements(self._own.stopped) if guest.vmid not in self._started]
        if ready := [guest.vmid for guest in left if not guest.lock]:
            self._tasks += await self.node.start(ready, in_maintenance=in_maintenance)
            self._started.update(ready)
            raise Waiting(f"starting {guest_list(ready)}")
        if left:
            raise Waiting(f"guest {left[0].vmid} is locked ({left[0].lock})")
        await self._record(stopped=())

    async def _move_back(self, *, in_maintenance: bool) -> list[int]:
        """Return the guests that stay on other nodes, once the rest are back."""
        away = [guest for guest in await self.node.placements(self._own.moved) if guest.node != self._own.name]
        if in_maintenance:
            return [guest.vmid for guest in away]
        if any(guest.lock == "migrate" for guest in away):
            self._since.pop("failback", None)
            raise Waiting("moving guests back", limit_s=math.inf)
        if ready := [guest for guest in away if not guest.is_ha and not guest.lock]:
            vmids = [guest.vmid for guest in ready if guest.node == ready[0].node]
            self._tasks.append(await self.node.migrate(ready[0].node, vmids, self.plan.options))
            raise Waiting("moving guests back")
        if locked := [guest for guest in away if guest.lock and (guest.fails_back or not guest.is_ha)]:
            raise Waiting(f"guest {locked[0].vmid} is locked ({locked[0].lock})")
        if failed := [guest for guest in away if guest.fails_back and guest.move_error]:
            raise TaskFailed(f"HA could not move guest {failed[0].vmid} back, and keeps trying: {failed[0].move_error}")
        if any(guest.fails_back for guest in away) and self._elapsed_s("failback") < FAILBACK_S:
            raise Waiting("moving guests back", limit_s=math.inf)
        return [guest.vmid for guest in away]

    async def _await_tasks(self, moving: Sequence[int], only: re.Pattern[str] | None = None) -> None:
        """Wait for this step's tasks and then for the node's others. A migration in progress has no time limit."""
        try:
            while self._tasks:
                if (error := await self.node.task_error(self._tasks[0])) is None:
                    raise Waiting(self._own.detail)
                del self._tasks[0]
                if error:
                    raise TaskFailed(error)
            self._require_idle(only)
        except Waiting as waiting:
            if any(guest.lock == "migrate" for guest in await self.node.placements(moving)):
                waiting.limit_s = math.inf
            raise

    def _require_idle(self, only: re.Pattern[str] | None = None) -> None:
        if tasks := [one for one in self.node.busy_with() if only is None or only.match(one)]:
            raise Waiting(f"waiting for tasks: {', '.join(tasks[:5])}")

    def _elapsed_s(self, name: str) -> float:
        return self.clock() - self._since.setdefault(name, self.clock())


def _refuse(blockers: Sequence[str]) -> None:
    if blockers:
        raise Refused("; ".join(blockers))


def _union(known: Sequence[int], more: Sequence[int]) -> tuple[int, ...]:
    return tuple(sorted({*known, *more}))
