"""Main loop of kvorum-ha. Each round reads the state, calls the pure cores and executes their actions.

The manager runs on the Raft leader and the LRM on every node. Rounds are triggered by store changes, guest process
exits and a timer, because leases expire without a write. Timer rounds that would change nothing are skipped (`idle`).
The store rejects actions that are based on stale state.
"""

import asyncio
import logging
import math
import time
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from ha import lrm, manager
from ha.fencing.fencer import Fencer
from ha.keeper.processes import GuestProcess
from ha.lease_state import boottime
from ha.placement.balance import BalanceHistory
from ha.quorum_grace import QuorumGrace
from ha.slot.monitor import SlotMonitor
from ha.status import MANAGER_STATUS, LrmStatus, ManagerStatus, lrm_status_path, parse_lrm_status, render
from ha.view import parse_config_path
from kvorum.errors import AlreadyExists, ConfigError, KvorumError, Refused, StaleVersion
from kvorum.node import Identity

from .exit_watcher import ExitWatcher
from .idle import IdleCheck, manager_idle_s
from .incident_publisher import IncidentPublisher
from .inputs import (
    KeeperFiles,
    ParseCache,
    RemovedNodes,
    StoreSnapshot,
    fence_candidates,
    leases_of,
    local_view,
    manager_view,
    read_fence_config,
    read_profile,
    read_settings,
    read_store,
    with_storage_fenced,
    written_by_guests,
)
from .load_reports import LoadReports
from .lrm_executor import LrmExecutor
from .manager_executor import ManagerExecutor
from .obstacle_cache import ObstacleCache
from .store_cache import StoreCache

if TYPE_CHECKING:
    from clusterfs.client import StoreClient

log = logging.getLogger(__name__)

ROUND_S = 0.5
# Debounce delay, so that one round handles a burst of changes.
DEBOUNCE_S = 0.02
RETRY_S = 1.0
REPORT_STOP_S = 3.0
# How long a round waits for the LRM step before leaving it to finish in the background.
LOCAL_S = 0.5
# A process scan that takes longer than this is discarded as stale.
STALE_SCAN_S = 5.0
SLOW_SCAN_MESSAGE = (
    "the process scan on this host is too slow; HA actions for local guests are suspended until it recovers"
)


class HaLoop:
    """The HA loop of one node. It is recreated when the node's identity changes."""

    def __init__(
        self,
        store: "StoreClient",
        identity: Identity,
        executor: LrmExecutor,
        files: KeeperFiles,
        status_counter: Callable[[], int] = lambda: 0,
    ) -> None:
        self._store = store
        self._identity = identity
        self._executor = executor
        self._files = files
        self._parsed = ParseCache()
        self._obstacles = ObstacleCache()
        self._absences = RemovedNodes()
        self._memory = lrm.LrmState(session=uuid.uuid4().hex)
        self._wake = asyncio.Event()
        self._mirror = StoreCache(store, self._wake.set, self._is_urgent)
        # The guests that were resources or had an order at the last LRM step.
        self._managed: set[str] = set()
        # The store's recovery epoch and the task that updates the cache. None until known.
        self._epoch: int | None = None
        self._mirroring: asyncio.Task[None] | None = None
        self._acts = ManagerExecutor(store)
        self._endings = ExitWatcher(self._wake.set)
        self._processes: tuple[GuestProcess, ...] = ()
        # The LRM step in progress, the start time of its process scan, and its last error.
        self._keeper_task: asyncio.Task[str] | None = None
        self._scan_started_at: float | None = None
        self._lrm_error = ""
        self._quiet = manager.ChangeDetector()
        self._history = BalanceHistory()
        self._loads = LoadReports(store)
        self._fencer = Fencer(store)
        self._outage = QuorumGrace()
        self._slots = SlotMonitor(store, identity)
        self._is_manager = False
        self._is_settled = False
        self._shutdown: lrm.Shutdown | None = None
        self._at_rest = asyncio.Event()
        self._trouble = ""
        self._idle = IdleCheck(status_counter, lambda: files.lease(identity.uid))
        # For how long after this round the manager and the LRM need no other, unless an input changes.
        self._manager_idle_s = self._lrm_idle_s = 0.0

    async def run(self) -> None:
        """Run rounds and background tasks until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                self._mirroring = group.create_task(self._mirror.run())
                group.create_task(self._settle())
                group.create_task(IncidentPublisher(self._store).run())
                group.create_task(self._slots.run())
                while True:
                    self._idle.begin_round(boottime())
                    self._manager_idle_s = self._lrm_idle_s = 0.0
                    await self._round(group)
                    if not (self._trouble or self._slots.is_used):
                        self._idle.allow(min(self._manager_idle_s, self._lrm_idle_s))
                    await self._wait_for_round()
        finally:
            self._endings.close()

    async def _wait_for_round(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(ROUND_S):
                    await self._wake.wait()
                    await asyncio.sleep(DEBOUNCE_S)
            if self._wake.is_set() or not self._idle.may_skip(boottime()):
                self._wake.clear()
                return

    def _is_urgent(self, path: str) -> bool:
        """Return whether a changed file needs a round now.

        The configs of other guests only count as used capacity, and only the manager reads other nodes' LRM status.
        """
        if path.endswith("/lrm_status"):
            return self._is_manager or path == lrm_status_path(self._identity.name)
        guest = parse_config_path(path)
        return guest is None or guest[0] in self._managed

    async def shut_down(self, *, is_reboot: bool, longest_s: float) -> None:
        """Apply the host shutdown policy and wait up to `longest_s` until no HA guest runs here."""
        self._shutdown = lrm.Shutdown(is_reboot, boottime())
        for sid in sorted(self._memory.starting):
            log.warning("%s: start in progress; delaying shutdown for a limited time", sid)
        self._wake.set()
        cancelling = asyncio.create_task(self._executor.cancel_backups())
        try:
            async with asyncio.timeout(longest_s):
                await self._at_rest.wait()
        except TimeoutError:
            log.error("HA guests are still running on this node after %g s", longest_s)
        finally:
            cancelling.cancel()
        for sid in self._files.left_behind():
            log.error(
                "%s: start is stuck in the hypervisor, shutting down anyway: the watchdog stays armed, and the "
                "guest will start when this host returns, or elsewhere once it is fenced",
                sid,
            )

    async def report_stop(self) -> None:
        """Tell the manager that this node executes no more orders, although its keeper renews the lease. Call after `run`."""
        if self._shutdown is not None or self._identity.witness:
            return
        path = lrm_status_path(self._identity.name)
        try:
            async with asyncio.timeout(REPORT_STOP_S):
                file = await self._store.get(path)
                status = parse_lrm_status(file.content, path)
                if status.tracked:
                    await self._store.write(path, render(status.stopped()), expected_version=file.version, author="ha")
        except (KvorumError, TimeoutError) as error:
            log.warning("cannot report the stop, so HA may still place guests here: %s", str(error) or "timed out")

    async def _settle(self) -> None:
        """Block actions and results for each guest that a previous daemon session is still starting.

        Guests are awaited separately, so a stuck start does not delay the others.
        """
        session = self._memory.session
        starting = await self._executor.starting()
        if session != self._memory.session:
            return  # a cluster recovery began a new session, which repeats this check
        self._memory = lrm.mark_starting(self._memory, starting)
        self._is_settled = True
        self._wake.set()
        async with asyncio.TaskGroup() as group:
            for sid in sorted(starting):
                group.create_task(self._await_start(sid, session))

    async def _await_start(self, sid: str, session: str) -> None:
        log.info("%s: waiting for a start requested by a previous daemon session", sid)
        await self._executor.settle(sid)
        if session == self._memory.session:
            self._memory = lrm.clear_busy(self._memory, sid)
        self._wake.set()

    async def _round(self, group: asyncio.TaskGroup) -> None:
        if self._identity.witness:
            self._at_rest.set()
            return  # a witness has no guests and leads only until another node can
        if not self._mirror.index:
            return
        try:
            reading = await read_store(self._store, self._mirror)
            # A newly started replica serves stale state until it has caught up.
            if not reading.replica.ready or self._reset_on_new_epoch(reading, group):
                return
            settings = read_settings(reading, self._parsed)
            self._slots.want(settings.slot if settings is not None else None, reading.replica, reading.leases)
            leases = leases_of(reading, self._slots.observations, now=boottime()).values()
            self._outage.look(leases, is_quorate=reading.leases.quorate, now=boottime())
            # A manager action that keeps failing must not block the LRM step.
            trouble = await _capture_error(self._manage, reading, group)
            if self._is_lrm_step_running():
                self._log_error_once(trouble or self._lrm_error)
                return
            if self._mirror.revision != reading.revision:
                # The manager step can take seconds. With the old snapshot, the LRM would kill a guest that has
                # migrated here since as a stray.
                reading = await read_store(self._store, self._mirror)
                if not reading.replica.ready or reading.replica.epoch != self._epoch:
                    return
            if self._is_settled:
                await self._start_lrm_step(reading, group)
            self._log_error_once(trouble or self._lrm_error)
        except KvorumError as error:
            self._log_error_once(_format_error(error))

    def _reset_on_new_epoch(self, reading: StoreSnapshot, group: asyncio.TaskGroup) -> bool:
        """Reset all cached state and return True if the cluster's recovery epoch has changed.

        A recovery may roll the store back and restarts log numbering, which invalidates cached files and remembered
        orders.
        """
        before, self._epoch = self._epoch, reading.replica.epoch
        if before is None or before == self._epoch:
            return False
        log.warning("the cluster was recovered: reloading HA state")
        if self._mirroring is not None:
            self._mirroring.cancel()
        self._mirror = StoreCache(self._store, self._wake.set, self._is_urgent)
        self._mirroring = group.create_task(self._mirror.run())
        self._parsed, self._absences, self._outage = ParseCache(), RemovedNodes(), QuorumGrace()
        self._quiet, self._history = manager.ChangeDetector(), BalanceHistory()
        self._obstacles = ObstacleCache()
        self._memory = lrm.LrmState(session=uuid.uuid4().hex)
        self._is_settled = False
        group.create_task(self._settle())
        return True

    def _log_error_once(self, text: str) -> None:
        """Log a round's error unless it repeats the previous one."""
        if text != self._trouble:
            if text:
                log.warning("HA round incomplete: %s", text)
            self._trouble = text

    # Manager

    async def _manage(self, reading: StoreSnapshot, group: asyncio.TaskGroup) -> None:
        if reading.leases.leader != self._is_manager:
            self._is_manager = reading.leases.leader
            log.info("this node is %s", "the manager now" if self._is_manager else "no longer the manager")
            self._fencer.begin()
        if not self._is_manager:
            # Without quorum, `QuorumGrace` must see the leases expire.
            self._manager_idle_s = math.inf if reading.leases.quorate else 0.0
            return
        view = manager_view(
            reading, self._identity, self._parsed, self._absences, now=boottime(), observations=self._slots.observations
        )
        view = self._outage.excuse(view, boottime(), term=reading.leases.term)
        view = with_storage_fenced(view, self._fencer.unregistered)
        fencing = read_fence_config(reading, self._parsed)
        if view.is_quorate:
            self._fencer.look(
                fence_candidates(view, self._slots.living),
                fencing,
                own=self._identity.name,
                # Witnesses count because they contribute to quorum.
                members=len(reading.replica.members),
                written=partial(written_by_guests, view),
                group=group,
            )
        if self._quiet.is_same(view, reading.revision, time.time()):
            # Fence devices have timers of their own.
            if not fencing.methods:
                self._manager_idle_s = min(manager_idle_s(view), self._quiet.valid_s(time.time()))
            return
        # Only a decision needs the load reports, which have a record for every guest of the cluster.
        await self._loads.refresh(boottime())
        view = self._obstacles.added_to(self._loads.added_to(view, self._history), reading, self._loads.requirements)
        decision = manager.decide(view, time.time())
        if decision.status is not None and not await self._write_status(decision.status, view.status_version):
            self._wake.set()
            return
        self._history = decision.history
        for line in decision.journal:
            log.info("%s", line)
        await self._acts.perform_all(decision.actions)
        if decision.status is not None or decision.actions:
            self._wake.set()
        else:
            self._quiet.keep(view, reading.revision, time.time())

    async def _write_status(self, status: ManagerStatus, version: int) -> bool:
        """Write the manager status. Return False if another manager wrote first, which voids the decision."""
        try:
            await self._store.write(
                MANAGER_STATUS,
                render(status),
                expected_version=version or None,
                absent=not version,
                parents=True,
                author="ha",
            )
        except (StaleVersion, AlreadyExists):
            return False
        return True

    # Local resource manager

    def _is_lrm_step_running(self) -> bool:
        """Return whether the previous LRM step is still running, and record its error if any."""
        if self._keeper_task is None:
            return False
        if self._keeper_task.done():
            self._lrm_error = self._keeper_task.result()
            self._keeper_task = None
            return False
        if self._scan_started_at is not None and boottime() - self._scan_started_at > STALE_SCAN_S:
            self._lrm_error = SLOW_SCAN_MESSAGE
        return True

    async def _start_lrm_step(self, reading: StoreSnapshot, group: asyncio.TaskGroup) -> None:
        """Start the LRM step as a task and wait briefly for it.

        Scanning a process that is blocked on storage can hang, which must not stall the manager for the whole cluster.
        """
        self._keeper_task = group.create_task(_capture_error(self._keep_local, reading, group))
        await asyncio.wait({self._keeper_task}, timeout=LOCAL_S)
        self._is_lrm_step_running()

    def _is_old(self, reading: StoreSnapshot, took_s: float) -> bool:
        """Return whether the store changed during a slow process scan. Raises Refused if the scan exceeded `STALE_SCAN_S`."""
        if took_s > STALE_SCAN_S:
            raise Refused(SLOW_SCAN_MESSAGE)
        return took_s > LOCAL_S and self._mirror.revision != reading.revision

    async def _keep_local(self, reading: StoreSnapshot, group: asyncio.TaskGroup) -> None:
        busy, session = self._memory.busy, self._memory.session
        # A step that outlasted its round may have set this.
        self._lrm_idle_s = 0.0
        began = self._scan_started_at = boottime()
        view, self._processes = await local_view(
            reading, self._identity, self._files, self._parsed, self._shutdown, before=self._processes
        )
        self._scan_started_at = None
        self._managed = {*view.resources, *view.status.service_status, *view.registered}
        self._endings.watch(self._processes)
        if session != self._memory.session or self._is_old(reading, boottime() - began):
            return
        if not busy <= self._memory.busy:
            # An action finished during the scan. If it was a start, the scan may have missed the guest, which would be
            # reported as stopped and started elsewhere too. Scan again.
            self._wake.set()
            return
        before = self._memory
        self._memory, steps = lrm.step(before, view, boottime())
        untold = self._update_keeper(reading, view, steps)
        for action in steps.actions:
            log.info("%s: %s", action.sid, type(action).__name__.lower())
            group.create_task(self._perform(action))
        if lrm.must_write(self._memory, steps.status, view.written):
            await self._write_lrm_status(steps.status, reading)
        elif self._memory == before and lrm.is_idle(before, view):
            self._lrm_idle_s = math.inf
        # The keeper must know about stuck starts before shutdown continues, or it would disarm the watchdog.
        if self._shutdown is not None and steps.is_at_rest and not (untold and steps.left_behind):
            self._at_rest.set()
        if untold is not None:
            raise untold

    def _update_keeper(self, reading: StoreSnapshot, view: lrm.LocalView, steps: lrm.StepResult) -> KvorumError | None:
        """Update the keeper's guest list and return the error, if any.

        On failure the keeper keeps its old list. Unlisted guests cannot start, but everything else continues.
        """
        files = self._files
        known = (view.registered, view.is_lease_wanted, files.profile(), files.left_behind(), files.slot())
        profile, slot = read_profile(reading, self._parsed) or files.profile(), self._slots.use(files.slot())
        if (steps.register, steps.is_lease_wanted, profile, steps.left_behind, slot) == known:
            return None
        try:
            files.register(
                steps.register,
                is_lease_wanted=steps.is_lease_wanted,
                profile=profile,
                left_behind=steps.left_behind,
                slot=slot,
            )
        except Refused as error:
            return error
        self._wake.set()
        return None

    async def _perform(self, action: lrm.Action) -> None:
        session = self._memory.session
        done = await self._executor.perform(action)
        # Discard results from the session before a cluster recovery.
        if session == self._memory.session:
            self._memory = lrm.finish(self._memory, done, boottime())
        self._wake.set()

    async def _write_lrm_status(self, status: LrmStatus, reading: StoreSnapshot) -> None:
        path = lrm_status_path(self._identity.name)
        version = reading.version(path)
        stamped = msgspec.structs.replace(status, timestamp=int(time.time()))
        self._memory = lrm.begin_write(self._memory, status)
        try:
            await self._store.write(
                path,
                render(stamped),
                expected_version=version or None,
                absent=not version,
                author="ha",
            )
        except (StaleVersion, AlreadyExists):
            self._wake.set()
        else:
            self._memory = lrm.confirm_write(self._memory)


async def _capture_error(
    part: Callable[[StoreSnapshot, asyncio.TaskGroup], Awaitable[None]],
    reading: StoreSnapshot,
    group: asyncio.TaskGroup,
) -> str:
    """Run one part of a round and return its error message, or an empty string on success."""
    try:
        await part(reading, group)
    except KvorumError as error:
        return _format_error(error)
    return ""


def _format_error(error: KvorumError) -> str:
    return f"{error} ({error.remedy})" if isinstance(error, ConfigError) else str(error)
