"""Executor for LRM actions: starts, stops and migrates guests through the local agent, and kills leftover processes.

Each action runs in its own task, without retries. A start is reported as failed only once the agent has no start task
left for the guest. Otherwise it could complete after the manager has started the guest on another node.
"""

import asyncio
import logging
from contextlib import suppress
from pathlib import Path

import grpc

from ha import lrm
from ha.detached_thread import run_detached
from ha.keeper.processes import GuardedGuest, GuestProcesses, IncompleteScan, scan
from ha.lease_state import ORDER_KEY, WAITING_FOR_HA
from kvorum._internal.ceph import NOT_RESPONDING
from kvorum.config.start_timeout import BASE_S, start_timeout_s
from kvorum.errors import KvorumError, Refused, Timeout
from kvorum.ids import guest_resource, node_resource, parse_sid
from kvorum.node import AGENT_SOCKET
from kvorum.rpc import from_rpc_error
from kvorum.v1 import guest_pb2, task_pb2
from kvorum.v1.guest_pb2_grpc import GuestServiceStub
from kvorum.v1.task_pb2_grpc import TaskServiceStub

log = logging.getLogger(__name__)

# Metadata that identifies HA as the caller on the agent's local socket.
CALLER = (("kvorum-caller", "ha"),)
CALL_S = 10.0
START_S = BASE_S
# Time allowed for a hard stop, in addition to the graceful shutdown timeout.
STOP_S = 60.0
MIGRATE_POLL_S = 600.0
KILL_S = 10.0
SETTLE_POLL_S = 0.5
# Log one error if a start is still pending after this long.
HANG_S = 120.0
# After a power loss, Ceph may need much longer than a start. A node that alone cannot reach it gives up after this.
CEPH_WAIT_S = 1800.0
# Task types that can start a guest on this node, mapped to the resource type.
START_TASKS = {"qmstart": "vm", "vzstart": "ct", "qmreboot": "vm", "vzreboot": "ct"}
# Far above the number of concurrent tasks, because an unlisted task would be treated as finished.
PAGE_SIZE = 1000


class LrmExecutor:
    def __init__(self, node: str, socket: Path = AGENT_SOCKET) -> None:
        self._node = node
        options = [("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 1000)]
        self._channel = grpc.aio.insecure_channel(f"unix:{socket}", options=options)
        self._guests = GuestServiceStub(self._channel)
        self._tasks = TaskServiceStub(self._channel)

    async def close(self) -> None:
        await self._channel.close()

    async def perform(self, action: lrm.Action) -> lrm.ActionResult:
        """Run an action and return its result. Failures are returned, not raised."""
        cause, is_reboot = "", False
        try:
            match action:
                case lrm.Start():
                    is_reboot = await self._start(action.sid, action.incarnation)
                case lrm.Stop():
                    await self._stop(action.sid, action.timeout_s)
                case lrm.Migrate():
                    await self._migrate(action.sid, action.target)
                case lrm.KillLeftover():
                    await _kill(action.sid)
                case lrm.CheckIdle():
                    await self._look(action.sid)
        except KvorumError as error:
            cause = error.message
            log.warning("%s: %s failed: %s", action.sid, type(action).__name__.lower(), cause)
        except grpc.aio.AioRpcError as error:
            cause = from_rpc_error(error).message
            log.warning("%s: %s failed: %s", action.sid, type(action).__name__.lower(), cause)
        return lrm.ActionResult(action.sid, action.uid, isinstance(action, lrm.START_ACTIONS), cause, is_reboot)

    async def starting(self) -> frozenset[str]:
        """Return the resources that the agent is starting for any caller. Retries while the agent is unavailable."""
        request = task_pb2.ListTasksRequest(node=node_resource(self._node), running_only=True, page_size=PAGE_SIZE)
        while True:
            try:
                answer = await self._tasks.ListTasks(request, timeout=CALL_S, metadata=CALLER)
            except grpc.aio.AioRpcError:
                await asyncio.sleep(SETTLE_POLL_S)
                continue
            return frozenset(
                f"{START_TASKS[task.type]}:{task.subject}" for task in _acting(answer) if task.type in START_TASKS
            )

    async def cancel_backups(self) -> None:
        """Cancel this node's backups from now on, until cancelled. Their locks would keep guests from stopping or moving."""
        request = task_pb2.ListTasksRequest(node=node_resource(self._node), running_only=True, page_size=PAGE_SIZE)
        cancelled: set[str] = set()
        while True:
            with suppress(grpc.aio.AioRpcError):
                answer = await self._tasks.ListTasks(request, timeout=CALL_S, metadata=CALLER)
                for upid in {task.upid for task in answer.tasks if task.type == "vzdump"} - cancelled:
                    await self._tasks.CancelTask(task_pb2.CancelTaskRequest(upid=upid), timeout=CALL_S, metadata=CALLER)
                    log.warning("cancelled backup %s, because the host is shutting down", upid)
                    cancelled.add(upid)
            await asyncio.sleep(SETTLE_POLL_S)

    async def settle(self, sid: str) -> None:
        """Wait, without a timeout, until the agent has no start task for `sid`."""
        clock = asyncio.get_running_loop().time
        since, was_logged = clock(), False
        while sid in await self.starting():
            if not was_logged and clock() - since >= HANG_S:
                was_logged = True
                log.error(
                    "%s: start has been pending for %g s and blocks HA for this guest: restore its storage, or "
                    "power off this node so that it starts elsewhere",
                    sid,
                    HANG_S,
                )
            await asyncio.sleep(SETTLE_POLL_S)

    async def _start(self, sid: str, incarnation: int) -> bool:
        """Start a guest and return whether the start completes a requested reboot."""
        request = guest_pb2.StartGuestRequest(name=guest_resource(parse_sid(sid)[1]))
        order = (*CALLER, (ORDER_KEY, str(incarnation)))
        try:
            answer = await self._guests.StartGuest(request, timeout=CALL_S, metadata=order)
            try:
                await self._wait_for_start(answer.task, request.name)
            except grpc.aio.AioRpcError:
                await self._tasks.CancelTask(
                    task_pb2.CancelTaskRequest(upid=answer.task), timeout=CALL_S, metadata=CALLER
                )
                raise
        except (grpc.aio.AioRpcError, KvorumError):
            # Also wait after an interrupted task: the restarted agent cleans up whatever it may still launch.
            await self.settle(sid)
            raise
        return answer.reboots

    async def _wait_for_start(self, upid: str, name: str) -> None:
        """Wait for a start task. The config is read only if the task is slow, so that a large VM gets its extra time."""
        try:
            await self._wait_past_ceph(upid)
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED:
                raise
            answer = await self._guests.GetGuest(guest_pb2.GetGuestRequest(name=name), timeout=CALL_S, metadata=CALLER)
            if (extra_s := start_timeout_s(answer.guest.config) - BASE_S) < 1:
                raise
            await self._wait(upid, extra_s)

    async def _wait_past_ceph(self, upid: str) -> None:
        """Wait for a start task, without counting the time in which it waits for Ceph."""
        was_waiting = False
        for _ in range(int(CEPH_WAIT_S // START_S)):
            try:
                return await self._wait(upid, START_S)
            except grpc.aio.AioRpcError as error:
                if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED:
                    raise
                answer = await self._tasks.GetTask(task_pb2.GetTaskRequest(upid=upid), timeout=CALL_S, metadata=CALLER)
                is_waiting = answer.task.phase.startswith(NOT_RESPONDING)
                if not (is_waiting or was_waiting):
                    raise
                was_waiting = is_waiting
        return await self._wait(upid, START_S)

    async def _look(self, sid: str) -> None:
        """Raise Refused if the guest is running here.

        Pending starts are awaited first so that the scan sees their processes.
        """
        await self.settle(sid)
        try:
            found = await run_detached(scan, [GuardedGuest(sid)])
        except IncompleteScan as error:
            raise Refused(f"guest may be running: {error.strerror}") from error
        if found:
            raise Refused("guest is already running")

    async def _stop(self, sid: str, timeout_s: int) -> None:
        name = guest_resource(parse_sid(sid)[1])
        if not timeout_s:
            stopped = await self._guests.StopGuest(
                guest_pb2.StopGuestRequest(name=name), timeout=CALL_S, metadata=CALLER
            )
            await self._wait(stopped.task, STOP_S)
            return
        request = guest_pb2.ShutdownGuestRequest(name=name, timeout_seconds=timeout_s, force_stop=True)
        answer = await self._guests.ShutdownGuest(request, timeout=CALL_S, metadata=CALLER)
        await self._wait(answer.task, timeout_s + STOP_S)

    async def _migrate(self, sid: str, target: str) -> None:
        """Migrate a guest with its local disks, as Proxmox VE does.

        There is no timeout; the agent aborts stalled migrations.
        """
        vmid = parse_sid(sid)[1]
        # A migration outlives a restart of this daemon. Reporting it as failed would hide the copy on its target.
        upid = await self._migration_of(vmid) or await self._begin_migration(vmid, target)
        while True:
            try:
                await self._wait(upid, MIGRATE_POLL_S)
                return
            except grpc.aio.AioRpcError:
                # The agent is down or the wait timed out. A task that it no longer lists has finished.
                await asyncio.sleep(SETTLE_POLL_S)
                if not await self._is_running(upid, vmid):
                    raise

    async def _begin_migration(self, vmid: int, target: str) -> str:
        request = guest_pb2.MigrateGuestRequest(
            name=guest_resource(vmid), target_node=node_resource(target), with_local_disks=True, restart=True
        )
        try:
            upid: str = (await self._guests.MigrateGuest(request, timeout=CALL_S, metadata=CALLER)).task
        except grpc.aio.AioRpcError as error:
            # The task may exist although its response came too late. A retry would queue a second one.
            if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED or not (upid := await self._migration_of(vmid)):
                raise
        return upid

    async def _migration_of(self, vmid: int) -> str:
        request = task_pb2.ListTasksRequest(node=node_resource(self._node), vmid=vmid, running_only=True)
        answer = await self._tasks.ListTasks(request, timeout=START_S, metadata=CALLER)
        return next((task.upid for task in _acting(answer) if task.type in ("qmigrate", "vzmigrate")), "")

    async def _is_running(self, upid: str, vmid: int) -> bool:
        request = task_pb2.ListTasksRequest(node=node_resource(self._node), vmid=vmid, running_only=True)
        try:
            answer = await self._tasks.ListTasks(request, timeout=CALL_S, metadata=CALLER)
        except grpc.aio.AioRpcError:
            return True  # unknown, so keep polling
        return any(task.upid == upid for task in answer.tasks)

    async def _wait(self, upid: str, timeout_s: float) -> None:
        request = task_pb2.WaitTaskRequest(upid=upid, timeout_seconds=int(timeout_s))
        answer = await self._tasks.WaitTask(request, timeout=timeout_s + CALL_S, metadata=CALLER)
        if answer.task.state != task_pb2.TASK_STATE_OK:
            raise KvorumError(answer.task.error or "the task was interrupted")


def _acting(answer: task_pb2.ListTasksResponse) -> list[task_pb2.Task]:
    return [task for task in answer.tasks if not task.phase.startswith(WAITING_FOR_HA)]


async def _kill(sid: str) -> None:
    """Kill the local processes of a guest that another node owns and wait for them to exit. Raises Timeout."""
    guests = GuestProcesses()
    guests.guard([GuardedGuest(sid)])
    deadline = asyncio.get_running_loop().time() + KILL_S
    # Use a thread: reading /proc for a hung process can block, and the manager shares this event loop.
    while await run_detached(guests.is_any_left):
        if asyncio.get_running_loop().time() > deadline:
            raise Timeout(
                f"{', '.join(await run_detached(guests.left)) or sid} could not be killed within {KILL_S:g} s"
            )
        await run_detached(guests.kill)
        await asyncio.sleep(0.05)
