"""Runs the jobs of this node's guests, records their results and reports failures."""

import asyncio
import logging
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

from agent.guests.inventory import GuestFile
from agent.guests.migration_lock import LOCK
from agent.guests.quiesce import release_guest
from agent.guests.vm_start import SUSPENDED
from agent.notifications.matching import Notification
from agent.tasks import TaskHandle
from kvorum.config.problems import Problem
from kvorum.config.replication import JOB_ID, Job, following, guest_of, load_jobs, valid_jobs
from kvorum.config.sections import SectionConfig
from kvorum.errors import KvorumError, Locked, Refused
from kvorum.ids import Vmid

from .context import ReplicationContext
from .plan import next_run, time_of
from .receiver import roll_back_incomplete
from .removal import is_responsible, remove_step
from .selection import change_config, job_to, load_config, load_replica, withdraw_replica
from .sender import Interrupted, Run
from .state import JobHandle, JobState

log = logging.getLogger(__name__)

POLL_S = 10.0
# Scheduled runs at a time. A second one keeps a long initial transfer from delaying all other jobs.
PARALLEL_RUNS = 2
# A job that keeps failing is reported this often.
REMIND_S = 86_400
# A job whose guest is locked or busy counts as failed after this long.
POSTPONE_MAX_S = 3600
REMOVAL_RETRY_S = 60.0


class Scheduler:
    def __init__(self, context: ReplicationContext, members: Callable[[], Awaitable[set[str]]]) -> None:
        self.context = context
        self._members = members
        # At most one run or removal step for each guest, with its job.
        self._active: dict[Vmid, tuple[str, asyncio.Task[None]]] = {}
        self._excluded: set[Vmid] = set()
        self._postponed: dict[str, float] = {}
        self._removal_tried: dict[Job, float] = {}
        self.running: set[str] = set()
        # Set when a job may have become due.
        self.wake = asyncio.Event()

    async def run(self) -> None:
        try:
            await self._recover()
            while True:
                self.wake.clear()
                try:
                    await self.tick(time.time())
                except (KvorumError, OSError) as error:
                    log.debug("cannot check the replication jobs: %s", error)
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S - time.time() % POLL_S):
                        await self.wake.wait()
        finally:
            tasks = [task for _, task in self._active.values()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _recover(self) -> None:
        """Undo what a crash of the agent interrupted."""
        context = self.context

        async def roll_back(vmid: Vmid) -> None:
            # The slot is held between attempts, so that the guest does not start first.
            async with context.host.queue.queue_slot(vmid, "replica rollback"):
                await _retry(partial(roll_back_incomplete, context, vmid))

        work = [roll_back(Vmid(int(vmid))) for vmid, state in context.replicas.states.items() if state.receiving]
        for state in context.jobs.states.values():
            work += [_retry(partial(release_guest, context.host, step.arguments)) for step in state.undo]
            state.undo = []
        await asyncio.gather(*work, return_exceptions=True)

    async def tick(self, now_s: float) -> None:
        context = self.context
        host = self.context.host
        config = await load_config(host)
        if not len(config) and not context.jobs.states and not context.replicas.states:
            return
        files = {file.vmid: file for file in await host.inventory.all()}
        own = {vmid: file for vmid, file in files.items() if file.node == host.node()}
        for vmid in {job.vmid for job in valid_jobs(config) if job.source != host.node()} & own.keys():
            if following(config, vmid, host.node()) != config:
                await host.own(vmid)
                await change_config(host, partial(following, vmid=vmid, owner=host.node()), f"guest {vmid} has moved")
                config = await load_config(host)
        await self._forget(config, own)
        await self._report_invalid(config, own, now_s)
        due = []
        for job in valid_jobs(config):
            if job.remove_job:
                await self._remove(job, files.get(job.vmid), now_s)
            elif job.vmid in own and (when := self.next_run(job, own[job.vmid])) is not None and when <= now_s:
                due.append((when, job.id, job))
        for _, _, job in sorted(due):
            if len(self._active) < PARALLEL_RUNS:
                self._start(job, partial(self._run_scheduled, job, own[job.vmid]))

    def state_of(self, job: Job, file: GuestFile) -> JobState:
        state = self.context.jobs.states.get(job.id)
        if state is None or (state.target, state.generation) != (job.target, file.generation):
            return JobState(target=job.target, generation=file.generation)
        return state

    def next_run(self, job: Job, file: GuestFile) -> float | None:
        if job.is_disabled or job.remove_job:
            return None
        state = self.state_of(job, file)
        # After the clock was set back, the last run would postpone the next one.
        return next_run(job.schedule, state.last_try_s if state.last_try_s < time.time() + 60 else 0, state.failures)

    def _start(self, job: Job, work: Callable[[], Awaitable[None]]) -> None:
        async def guarded() -> None:
            try:
                await work()
                self.wake.set()
            except (KvorumError, OSError) as error:
                log.log(logging.DEBUG if isinstance(error, Locked) else logging.WARNING, "job %s: %s", job.id, error)
            except Exception:
                log.exception("job %s: unexpected error", job.id)

        if job.vmid not in self._active and job.vmid not in self._excluded:
            self._active[job.vmid] = job.id, (task := asyncio.create_task(guarded()))
            task.add_done_callback(lambda _: self._active.pop(job.vmid))

    async def _remove(self, job: Job, file: GuestFile | None, now_s: float) -> None:
        job_id, task = self._active.get(job.vmid, ("", None))
        if task is not None and job_id == job.id and job.id in self.running:
            task.cancel()
        self._removal_tried = {one: at for one, at in self._removal_tried.items() if now_s - at < REMOVAL_RETRY_S}
        if task is not None or job in self._removal_tried:
            return
        if is_responsible(job, self.context.host.node(), file.node if file else None, await self._members()):
            self._removal_tried[job] = now_s
            self._start(job, partial(remove_step, self.context, job))

    async def _forget(self, config: SectionConfig, own: Mapping[Vmid, GuestFile]) -> None:
        """Drop the state of jobs that run elsewhere, and of replicas that have become the guest or lost their job."""
        context = self.context
        node = self.context.host.node()
        jobs = load_jobs(config)
        for job_id in [one for one in context.jobs.states if one not in self.running]:
            if job_id not in jobs or guest_of(job_id) not in own:
                context.jobs.remove(job_id)
        involved = {job.vmid for job in valid_jobs(config) if node in (job.target, job.source)}
        # A typing error in a job must not disable failover.
        involved |= {guest_of(one) for one in jobs if isinstance(jobs[one], Problem) and re.fullmatch(JOB_ID, one)}
        for key, state in list(context.replicas.states.items()):
            vmid = Vmid(int(key))
            if (vmid in own or vmid not in involved) and context.host.queue.holder(vmid) is None:
                record = await load_replica(context.host, node, vmid)
                await withdraw_replica(context.host, node, vmid)
                context.replicas.remove(key)
                if vmid in own and record is not None and state.time_s and not state.is_final:
                    await context.notify(_recovered(node, vmid, state.time_s))

    async def _report_invalid(self, config: SectionConfig, own: Mapping[Vmid, GuestFile], now_s: float) -> None:
        for job_id, job in load_jobs(config).items():
            if isinstance(job, Problem) and re.fullmatch(JOB_ID, job_id) and guest_of(job_id) in own:
                state = self.context.jobs.states.get(job_id, JobState())
                if state.error != str(job) or now_s - state.notified_s >= REMIND_S:
                    await self._record_failure(job_id, state, str(job))
                    await self.context.jobs.save(job_id, state)

    @asynccontextmanager
    async def exclusive(self, vmid: Vmid, *, preempt: bool) -> AsyncIterator[None]:
        """Keep scheduled runs away from a guest. A run in progress is cancelled with `preempt`, and awaited otherwise."""
        if vmid in self._excluded:
            raise Locked(f"guest {vmid} is being replicated by another task", remedy="wait for it, or cancel it")
        self._excluded.add(vmid)
        try:
            if vmid in self._active:
                task = self._active[vmid][1]
                if preempt:
                    task.cancel()
                await asyncio.wait([task])
            yield
        finally:
            self._excluded.discard(vmid)
            self.wake.set()

    async def _run_scheduled(self, job: Job, file: GuestFile) -> None:
        # A migration lock is stale unless a task holds the guest's queue slot or recovery is pending.
        is_locked = file.config.get("lock") not in (None, SUSPENDED, LOCK) or self.context.host.is_migrating(job.vmid)
        is_busy = is_locked or self.context.host.queue.holder(job.vmid) is not None
        if is_busy and time.monotonic() - self._postponed.setdefault(job.id, time.monotonic()) < POSTPONE_MAX_S:
            raise Locked(f"guest {job.vmid} is busy")
        self._postponed.pop(job.id, None)
        await self.replicate(job, file)

    async def run_now(self, job: Job, handle: TaskHandle) -> None:
        async with self.exclusive(job.vmid, preempt=False):
            file = await self.context.host.own(job.vmid)
            if (current := await job_to(self.context.host, file, job.target)) is None:
                raise Refused(f"replication job {job.id} was deleted or reversed", remedy="try again")
            await self.replicate(current, file, handle)

    async def replicate(
        self, job: Job, file: GuestFile, task: TaskHandle | None = None, migration: Mapping[str, object] | None = None
    ) -> None:
        """Run a job once and record the result.

        A migration, which holds the guest's queue slot, passes its arguments for `Run`.
        """
        host = self.context.host
        state = self.state_of(job, file)
        began = time.monotonic()
        handle = JobHandle(self.context.jobs, job.id, state, task)
        arguments: dict[str, Any] = {"bytes_per_s": int(job.rate * 1e6), **(migration or {})}
        run = Run(context=self.context, handle=handle, job=job, **arguments)
        state.log = []
        self.context.jobs.states[job.id] = state
        self.running.add(job.id)
        try:
            if migration is None:
                async with host.queue.queue_slot(job.vmid, "replication snapshot"):
                    file = await host.own_unlocked(job.vmid, allow=SUSPENDED)
                    await run.take_snapshot(file)
            else:
                await run.take_snapshot(file)
            await run.send()
            state.last_sync_s = time_of(run.snapshot)
            state.sent_bytes = run.sent_bytes
            state.last_try_s = state.last_sync_s
            state.duration_s = time.monotonic() - began
            handle.log(f"replica on {job.target} is complete: sent {run.sent_bytes} bytes in {state.duration_s:.1f} s")
            await self._record_success(job, state)
            if not run.migration_id:
                await _prune(run)
        except asyncio.CancelledError:
            handle.log("cancelled")
            raise
        except Interrupted as error:
            handle.log(error.message)
            raise
        except (KvorumError, OSError) as error:
            state.last_try_s = time.time()
            state.log = [*state.log, f"{time.strftime('%F %T')} failed: {error}"]
            await self._record_failure(job.id, state, str(error), is_reported=task is not None)
            raise
        finally:
            self.running.discard(job.id)
            state.undo = []
            with suppress(OSError):
                await asyncio.shield(self.context.jobs.save(job.id, state))

    async def _record_success(self, job: Job, state: JobState) -> None:
        if state.notified_s:
            text = f"Guest {job.vmid} was replicated to {job.target} after {state.failures} failed attempt(s)."
            await self._notify("notice", job.id, f"Replication job {job.id} works again", text)
        state.failures = 0
        state.error = ""
        state.notified_s = 0.0

    async def _record_failure(self, job_id: str, state: JobState, error: str, *, is_reported: bool = False) -> None:
        """Count a failure and notify about the first one. A failed task `is_reported` by its own notification."""
        state.failures = state.failures + 1
        state.error = error
        if not is_reported and not 0 <= time.time() - state.notified_s < REMIND_S:
            state.notified_s = time.time()
            last = f"The last successful run was at {_local(state.last_sync_s)}.\n" if state.last_sync_s else ""
            text = f"{error}\n\n{last}kvorum replication log {job_id}"
            await self._notify("error", job_id, f"Replication job {job_id} failed", text)

    async def _notify(self, severity: str, job_id: str, title: str, text: str) -> None:
        node = self.context.host.node()
        fields = {"type": "replication", "hostname": node, "job-id": job_id, "guest": str(guest_of(job_id))}
        await self.context.notify(
            Notification(severity=severity, title=title, message=f"{text}\n", time_s=time.time(), fields=fields)
        )


async def _prune(run: Run) -> None:
    try:
        await run.prune()
    except KvorumError as error:
        run.handle.warn(f"cannot remove old snapshots: {error.message}")


async def _retry(work: Callable[[], Awaitable[None]]) -> None:
    """Try for a minute, since the store or a pool may be unavailable when the agent starts."""
    for retries_left in reversed(range(30)):
        try:
            return await work()
        except (KvorumError, OSError) as error:
            if not retries_left or isinstance(error, Refused):
                log.warning("cannot clean up after an interrupted replication run: %s", error)
                break
        await asyncio.sleep(2)
    return None


def _local(time_s: float) -> str:
    return time.strftime("%F %T %Z", time.localtime(time_s))


def _recovered(node: str, vmid: Vmid, time_s: int) -> Notification:
    return Notification(
        severity="warning",
        title=f"Guest {vmid} continues from its replica on {node}",
        message=(
            f"The replica is from {_local(time_s)}, {max(0, round((time.time() - time_s) / 60))} min ago. Later changes "
            "are missing. They remain on the previous node, and are kept when it returns.\n"
        ),
        time_s=time.time(),
        fields={"type": "replication", "hostname": node, "guest": str(vmid)},
    )
