"""The checks that each node runs on its own guests, storages and host. `node_rules` decides."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime

import msgspec

from agent.context import AgentContext
from agent.doctor import checks as doctor
from agent.doctor.facts import certificate_periods
from agent.doctor.report import diagnose
from agent.events.detector import ClusterEvent, Kind
from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile
from agent.hypervisors.driver import STOPPED, ObservedState, RunState
from agent.hypervisors.kvm.driver import GuestEvent, LifecycleChange
from agent.hypervisors.lxc.exits import Change
from agent.network.host_files import HostFiles
from agent.replication.scheduler import Scheduler
from agent.replication.selection import load_config
from agent.storage.monitor import HEALTH_PREFIX, Health
from agent.system import reboot, systemd
from kvorum.config.replication import valid_jobs
from kvorum.errors import KvorumError, NotFound
from kvorum.ids import Vmid

from . import node_rules
from .check import Check, Result
from .model import Finding, Severity
from .monitor import HealthMonitor

# For values that change without an event.
SAMPLE_S = 15.0
# A stop that a task requested within this time is not a crash, even if the process had to be killed.
STOP_WINDOW_S = 180.0
# A locked guest may be paused for this long between the steps of a task.
LOCKED_PAUSE_S = 50.0


class GuestCheck(Check):
    """Finds paused and crashed guests. It looks only at those that an event names."""

    name = "guests"

    def __init__(self, host: OperationContext) -> None:
        super().__init__()
        self._host = host
        # None stands for all guests.
        self._changed: set[Vmid] | None = None
        # When each guest was last seen to start, in monotonic time.
        self._started_s: dict[Vmid, float] = {}
        # The guests that were seen running here. libvirt also reports a failed start as a crash.
        self._ran: set[Vmid] = set()
        # The guests that were started or deleted since the last run, so that their findings no longer apply.
        self._outdated: set[Vmid] = set()
        # When each paused guest was first seen so, in monotonic time.
        self._listed: dict[Vmid, float] = {}

    def on_event(self, event: ClusterEvent) -> None:
        if event.kind is Kind.guest and (event.action != "changed" or Vmid(int(event.subject)) in self._listed):
            vmid = Vmid(int(event.subject))
            if event.details.get("before") == "stopped":
                self._started_s[vmid] = time.monotonic()
                self._ran.add(vmid)
            elif "before" in event.details:
                self._ran.add(vmid)
            elif event.action in ("moved", "deleted", "created"):
                self._started_s.pop(vmid, None)
                self._ran.discard(vmid)
            if event.action == "deleted":
                self._outdated.add(vmid)
            self._recheck(vmid)

    async def follow(self, events: AsyncIterator[GuestEvent]) -> None:
        """Check each VM for which libvirt reports a change.

        Cluster events compare samples, so they miss a VM that returns to its sampled state. A starting VM is paused,
        for example, and can run and be paused again before the next sample.
        """
        async for vmid, change in events:
            if change is LifecycleChange.started:
                self._started_s[vmid] = time.monotonic()
                self._outdated.add(vmid)
                self._ran.add(vmid)
            self._recheck(vmid)

    def on_container(self, vmid: Vmid, change: Change) -> None:
        """Check a container that has started or ended. A failed start is not reported."""
        if change is Change.started:
            self._started_s[vmid] = time.monotonic()
            self._outdated.add(vmid)
        self._ran.add(vmid)
        self._recheck(vmid)

    def _recheck(self, vmid: Vmid) -> None:
        if self._changed is not None:
            self._changed.add(vmid)
        self.wake.set()

    def reset(self) -> None:
        self._changed = None
        super().reset()

    async def run(self, previous: Sequence[Finding]) -> Result:
        changed, self._changed = self._changed, set()
        try:
            observed = await (self._observe_all() if changed is None else self._observe(changed))
        except BaseException:
            self._changed = None
            raise
        previous = [one for one in previous if int(one.key) not in self._outdated]
        self._outdated.clear()
        found = [] if changed is None else [one for one in previous if int(one.key) not in changed]
        before, at_s = self._listed, time.monotonic()
        self._listed = {} if changed is None else {vmid: before[vmid] for vmid in before.keys() - changed}
        crashed = {int(one.key) for one in previous if one.kind == "guest-crashed"}
        for file, seen in observed:
            if seen.state is RunState.paused:
                # Its lock decides whether that is a problem.
                self._listed[file.vmid] = before.get(file.vmid, at_s)
            if seen.reason == "prelaunch" and self._host.queue.holder(file.vmid) is not None:
                continue  # it is still starting
            has_crashed = self._has_crashed(file.vmid, was_listed=file.vmid in crashed)
            if seen.state is RunState.stopped:
                self._ran.discard(file.vmid)
            is_busy = at_s - self._listed.get(file.vmid, at_s) < LOCKED_PAUSE_S or self._has_task(file.vmid)
            found += filter(None, [node_rules.of_guest(file, seen, has_crashed=has_crashed, is_busy=is_busy)])
        # The reason of a pause can change without a change of state.
        self._changed = None if self._changed is None else self._changed | self._listed.keys()
        return Result(found, 4 * SAMPLE_S if self._listed else math.inf)

    def _has_task(self, vmid: Vmid) -> bool:
        # A backup leaves the queue while it copies.
        return self._host.queue.holder(vmid) is not None or vmid in self._host.backing_up

    def _has_crashed(self, vmid: Vmid, *, was_listed: bool) -> bool:
        if vmid not in self._ran or vmid not in self._host.exits:
            return was_listed
        exit_s, is_crash = self._host.exits[vmid]
        earliest_s = max(exit_s - STOP_WINDOW_S, self._started_s.get(vmid, -math.inf))
        return is_crash and not earliest_s < self._host.stop_requests.get(vmid, -math.inf) <= exit_s

    async def _observe_all(self) -> list[tuple[GuestFile, ObservedState]]:
        files = await self._host.inventory.of_node(self._host.node())
        states = {kind: await self._host.drivers[kind].observe_all() for kind in {file.kind for file in files}}
        return [(file, states[file.kind].get(file.vmid, STOPPED)) for file in files]

    async def _observe(self, vmids: set[Vmid]) -> list[tuple[GuestFile, ObservedState]]:
        found = []
        for vmid in sorted(vmids):
            with suppress(NotFound):
                if (file := await self._host.inventory.find(vmid)).node == self._host.node():
                    found.append((file, await self._host.observe(file)))
        return found


class StorageCheck(Check):
    """Judges the storage status that this node publishes, so it never waits for a storage itself."""

    name = "storages"

    def __init__(self, context: AgentContext, host: OperationContext) -> None:
        super().__init__()
        self._context, self._host = context, host

    def on_event(self, event: ClusterEvent) -> None:
        if event.kind is Kind.storage:
            self.wake.set()

    async def run(self, previous: Sequence[Finding]) -> Result:
        if (identity := self._context.require_identity()).witness:
            return Result([])
        prefix = f"{HEALTH_PREFIX}{identity.name}/"
        answer = await self._context.store.list_status(node=identity.name, prefix=prefix, with_values=True)
        values = {value.key.removeprefix(prefix): value.value for node in answer.nodes for value in node.values}
        storages = await self._host.storages()
        found: list[Finding] = []
        for name in storages.ids():
            if name not in values:
                # The store loses its status when it restarts.
                found += [one for one in previous if one.object == f"storages/{name}"]
                continue
            with suppress(KvorumError, msgspec.DecodeError):
                health, is_shared = msgspec.json.decode(values[name], type=Health), storages.options(name).is_shared
                found += node_rules.of_storage(identity.name, name, health, previous, is_shared=is_shared)
        return Result(found, 2 * SAMPLE_S)


class ReplicaCheck(Check):
    name = "replicas"

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__()
        self._scheduler = scheduler

    async def run(self, previous: Sequence[Finding]) -> Result:
        host, states, found = self._scheduler.context.host, self._scheduler.context.jobs.states, []
        for job in valid_jobs(await load_config(host)) if states else ():
            with suppress(NotFound):
                if job.id in states and (file := await host.inventory.find(job.vmid)).node == host.node():
                    state = self._scheduler.state_of(job, file)
                    found.append(node_rules.of_replica(file.node, job, state, time.time()))
        return Result([one for one in found if one], 4 * SAMPLE_S)

    def on_event(self, event: ClusterEvent) -> None:
        if event.subject == "replication.cfg" or (event.action, event.details.get("type")) == ("ended", "replicate"):
            self.wake.set()


class NetworkCheck(Check):
    name = "network"

    def __init__(self, context: AgentContext) -> None:
        super().__init__()
        self._context, self._files = context, HostFiles.of(context.paths)

    def on_event(self, event: ClusterEvent) -> None:
        if event.details.get("type") == "srvreload":
            self.wake.set()

    async def run(self, previous: Sequence[Finding]) -> Result:
        status = await asyncio.to_thread(self._files.status)
        found = node_rules.of_network(self._context.require_identity().name, status.phase, status.messages)
        # Another process performs the change, and reverting one is no task.
        again_s = {"applying": 2.0, "unconfirmed": 2.0, "failed": 5.0}.get(status.phase, 4 * SAMPLE_S)
        return Result([found] if found else [], again_s)


class CertificateCheck(Check):
    name = "certificates"

    def __init__(self, context: AgentContext) -> None:
        super().__init__()
        self._context = context

    async def run(self, previous: Sequence[Finding]) -> Result:
        node, now = self._context.require_identity().name, datetime.now(UTC)
        periods = await asyncio.to_thread(certificate_periods, self._context.paths)
        judged = (node_rules.of_certificate(node, name, period, now) for name, period in periods.items() if period)
        found = [one for one in judged if one]
        return Result(found, SAMPLE_S if found else 600.0)


class RebootCheck(Check):
    name = "reboot"

    def __init__(self, context: AgentContext) -> None:
        super().__init__()
        self._context = context

    async def run(self, previous: Sequence[Finding]) -> Result:
        # Without systemd the node is a container, whose host boots the kernel.
        if not systemd.is_booted():
            return Result([])
        reasons = await asyncio.to_thread(reboot.reasons)
        return Result(
            [node_rules.of_reboot(self._context.require_identity().name, reasons)] if reasons else [], 4 * SAMPLE_S
        )


class HostCheck(Check):
    """Runs the `doctor` checks, without those that start a VM or contact other nodes."""

    name = "host"
    # The other daemons and the clock need time after a boot.
    first_delay_s = 120.0
    INTERVAL_S = 900.0
    # A new problem is checked again before it is notified, in case it was a daemon that restarted.
    CONFIRM_S = 30.0

    def __init__(self, context: AgentContext) -> None:
        super().__init__()
        self._context = context

    async def run(self, previous: Sequence[Finding]) -> Result:
        node = self._context.require_identity().name
        checks = await diagnose(self._context.paths, self._context.accelerator, is_periodic=True)
        found = node_rules.of_host_checks(node, checks)
        if {one.id for one in found} - {one.id for one in previous}:
            return Result(found, self.CONFIRM_S)
        has_failure = any(one.severity is Severity.error for one in found)
        return Result(found, self.INTERVAL_S / (5 if has_failure else 1))


def deliver_host_checks(monitor: HealthMonitor, node: str, checks: list[doctor.Check]) -> None:
    """Take the result of a `doctor` run that a user asked for, so that a repair shows immediately."""
    monitor.deliver(HostCheck.name, Result(node_rules.of_host_checks(node, checks)))
