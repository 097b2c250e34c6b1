"""The per-agent runtime that the guest services share: drivers, inventory, queue and migration state.

It also runs background work, such as rollback after an agent crash and recovery of orphaned migrations. It serves no
requests.
"""

import asyncio
import contextlib
import dataclasses
import logging
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from functools import partial
from typing import Any

from agent.context import AgentContext
from agent.guests.context import OperationContext, resolve
from agent.guests.delete import DeletionHook
from agent.guests.inventory import GuestFile, GuestKind, Inventory, parse_guest_path
from agent.guests.liveness import watched
from agent.guests.power import END_LATE_START, FINISH_REBOOT, finish_reboot, resume_ha_containers
from agent.guests.reservation import REMOVE_CONFIG, remove_reserved
from agent.guests.volume_access import free_abandoned
from agent.guests.volume_allocation import FREE_VOLUME
from agent.guests.volume_users import ClusterGuests
from agent.ha.status import HaSnapshot, HaSnapshotReader
from agent.hypervisors.capabilities import NicHook
from agent.hypervisors.driver import Guest
from agent.hypervisors.kvm.accel import FALLBACK_WARNING, TASK_WAIT_S, Accel
from agent.hypervisors.kvm.domain_xml import KvmHost as DomainHost
from agent.hypervisors.kvm.driver import KvmDriver, LifecycleChange
from agent.hypervisors.lxc.driver import LxcDriver
from agent.hypervisors.lxc.exits import Change
from agent.hypervisors.nic_hooks import NicHooks
from agent.metrics.publisher import INTERVAL_S, Meter, Publisher
from agent.metrics.recorder import Recorder
from agent.migration import relays
from agent.migration.client import LibvirtMover, RemoteTarget
from agent.migration.records import IncomingMigration, MigrationRecords
from agent.migration.source import SourceContext
from agent.migration.source_recovery import recover_outgoing
from agent.migration.target import TargetContext
from agent.migration.target_recovery import recover_incoming, recover_orphans
from agent.storage.loader import StorageLoader
from agent.storage.manager import PATH as STORAGE_CFG
from agent.store.cache import CachedStore
from agent.tasks import TaskHandle, undoing, warn
from agent.tasks.runner import UndoHandler
from clusterfs.change_counter import ChangeCounterReader
from ha import lease_state
from kvorum.config.properties import parse_bool
from kvorum.errors import InvalidInput, KvorumError, NotFound, Refused, Unreachable
from kvorum.ids import NodeName, NodeUid, Vmid
from kvorum.upid import worker_type
from kvorum.v1 import replica_pb2

from .authored_store import AuthoredStore
from .remote_guests import remote_activity, remote_size

log = logging.getLogger(__name__)

RECOVERY_INTERVAL_S = 2.0
_RETRY_DELAY_S = 1.0
_BATCH_DELAY_S = 0.5


class VmDriver(KvmDriver):
    """A KVM driver that is configured lazily, because the accelerator and cluster name are unknown at startup."""

    def __init__(self, context: AgentContext) -> None:
        self._context = context
        super().__init__(DomainHost(accel="tcg"))

    @property
    def host(self) -> DomainHost:
        """Return the node's settings with the latest probe result. Call `accelerator` before a decision depends on it."""
        return dataclasses.replace(self._host, accel="kvm" if self._context.accelerator.current == "kvm" else "tcg")

    @host.setter
    def host(self, host: DomainHost) -> None:
        self._host = host

    @property
    def lacks_kvm(self) -> bool:
        return self._context.accelerator.current == "tcg"

    async def accelerator(self, wait_s: float) -> Accel:
        return await self._context.accelerator.detect(wait_s)

    async def _prepare_start(self, guest: Guest) -> str:
        wants_kvm = parse_bool(guest.config.get("kvm", "1"), field="kvm")
        is_fallback = wants_kvm and await self.accelerator(TASK_WAIT_S) == "tcg"
        self.host = dataclasses.replace(self.host, cluster=self._context.require_identity().cluster_name)
        xml = await super()._prepare_start(guest)
        if is_fallback and self._context.accelerator.is_automatic:
            warn(FALLBACK_WARNING)
        return xml


class GuestRuntime:
    def __init__(self, context: AgentContext) -> None:
        self._context = context
        self._records = MigrationRecords(context.paths.tasks.parent / "migrations")
        self._records.load()
        self._ha = HaSnapshotReader(context.store)
        self.recorder = Recorder(context.paths.graphs)
        self.vms = VmDriver(context)
        self.containers = LxcDriver(log_directory=context.paths.log)
        self._nic_hooks = self.containers.nic_hook = NicHooks()
        cached = CachedStore(context.store, ChangeCounterReader(context.paths.clusterfs_mark))
        store, inventory = AuthoredStore(context.store, cached), Inventory(cached)
        guests = ClusterGuests(store, lambda: context.require_identity().node_name, inventory)
        self.storages = StorageLoader(context.store, context.paths.clusterfs_socket, guests.node, guests, cached).load
        self.host = OperationContext(
            node=guests.node,
            node_uid=lambda: context.require_identity().uid,
            store=store,
            inventory=inventory,
            drivers={GuestKind.vm: self.vms, GuestKind.container: self.containers},
            storages=self.storages,
            lease=lambda: lease_state.read(context.paths.keeper / lease_state.STATE_FILE.name),
            is_migrating=self._records.is_moving,
            remote_activity=partial(remote_activity, context),
            remote_size=partial(remote_size, context),
        )
        self.host.queue.watch = partial(watched, self.host)
        self.containers.exits.listeners.append(self._record_exit)
        mover = LibvirtMover(
            self.vms.link, context.peers.agent, self._uid_of, context.paths.pki, self.vms.events, bitmaps=self.vms
        )
        self.source_context = SourceContext(
            host=self.host,
            records=self._records,
            mover=mover,
            target=lambda node: RemoteTarget(node, context.peers.agent),
            resume=self.vms.resume,
        )
        self.arrivals = TargetContext(
            host=self.host,
            records=self._records,
            address=context.transfer_address,
            serve_relays=self._serve_relays,
            prepare_driver=self.vms.prepare_incoming,
            connect_nics=self._connect_nics,
            resume=mover.resume,
            is_whole=mover.is_whole,
            wait_for_process=mover.wait_for_process,
        )
        self.deletion_hooks: list[DeletionHook] = []
        self._undo_handlers: dict[str, UndoHandler] = {}
        self._undo_needs_quorum: set[str] = set()
        self.add_undo(FREE_VOLUME, partial(free_abandoned, self.host), needs_quorum=True)
        self.add_undo(REMOVE_CONFIG, self._remove_config, needs_quorum=False)

    def add_nic_hook(self, hook: NicHook) -> None:
        """Have both guest drivers call `hook` for every NIC, after the hooks added earlier."""
        self._nic_hooks.add(hook)
        self.vms.set_nic_hook(self._nic_hooks)

    def add_undo(self, kind: str, handler: UndoHandler, *, needs_quorum: bool) -> None:
        assert kind not in self._undo_handlers, f"undo step {kind} is registered twice"
        self._undo_handlers[kind] = handler
        if needs_quorum:
            self._undo_needs_quorum.add(kind)

    def loops(self) -> dict[str, Callable[[], Coroutine[Any, Any, None]]]:
        """Return the background loops by name."""
        return {
            "libvirt": self.vms.run,
            "container exits": self.containers.run,
            "guests": self._rounds,
            "late starts": partial(self._context.tasks.outlast, END_LATE_START, self._end_late_start),
            "reboots": partial(self._context.tasks.outlast, FINISH_REBOOT, self._finish_reboot),
            "frozen containers": self._wake,
            "load": self._publish,
        }

    async def _connect_nics(self, file: GuestFile) -> None:
        await self.vms.plug_nics(resolve(file, await self.storages()))

    async def ha_snapshot(self) -> HaSnapshot:
        return await self._ha.paint(self._context.require_identity())

    async def require_target(self, target: NodeName) -> None:
        """Raise unless the node is an online member that can run guests."""
        member = await self._member(target)
        if member.witness:
            raise Refused(f"node {target} is a witness and cannot run guests", remedy="choose another node")
        if not member.connected:
            raise Unreachable(f"node {target} is offline", remedy="see 'kvorum node list'")

    async def _uid_of(self, node: NodeName) -> NodeUid:
        return NodeUid((await self._member(node)).uid)

    async def _member(self, node: NodeName) -> replica_pb2.Member:
        status = await self._context.store.status()
        for member in status.members:
            if member.name == node:
                return member
        raise InvalidInput(
            f"node {node} is not a member of this cluster", field="target_node", remedy="see 'kvorum node list'"
        )

    @contextlib.asynccontextmanager
    async def _serve_relays(self, arrival: IncomingMigration) -> AsyncIterator[None]:
        source = await self._uid_of(NodeName(arrival.source))
        ports = {relays.RelayKind.memory: arrival.memory_port, relays.RelayKind.disks: arrival.disk_port}
        async with contextlib.AsyncExitStack() as stack:
            for kind, port in ports.items():
                serving = relays.serve(
                    relays.socket_path(arrival.migration_id, kind),
                    address=arrival.address,
                    port=port,
                    source=source,
                    pki=self._context.paths.pki,
                )
                await stack.enter_async_context(serving)
            yield

    async def _rounds(self) -> None:
        await self._until_done("recovery of interrupted tasks", self._recover)
        # Separate loops, so that an unreachable target does not delay recovering incoming migrations and freeing their
        # ports.
        async with asyncio.TaskGroup() as group:
            group.create_task(_repeat(lambda: recover_outgoing(self.source_context)))
            group.create_task(_repeat(lambda: recover_incoming(self.arrivals)))
            group.create_task(self._finish_rollbacks())

    async def _wake(self) -> None:
        while True:
            await asyncio.sleep(INTERVAL_S)
            with contextlib.suppress(KvorumError, OSError):
                async with undoing() as handle:
                    await resume_ha_containers(self.host, handle)

    async def _publish(self) -> None:
        store = self._context.store
        publisher = Publisher(
            inventory=self.host.inventory,
            drivers=self.host.drivers,
            cluster=store,
            storages=self.storages,
            meter=Meter(apart_s=INTERVAL_S / 2),
        )
        # Publish early so that a node reports load soon after startup. Rates need a second sample.
        pause_s, sample_at = _RETRY_DELAY_S, -math.inf
        stirred, storages_changed = asyncio.Event(), asyncio.Event()
        self._context.background.start("VM lifecycle events", self._notice(stirred))
        self.containers.exits.listeners.append(lambda vmid, change: stirred.set())
        self._context.background.start("task events", self._watch_tasks(stirred))
        self._context.background.start("storage changes", self._watch_storages(storages_changed, stirred))
        try:
            while True:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(pause_s):
                        await stirred.wait()
                        # Batch the updates of guests that start together.
                        await asyncio.sleep(_BATCH_DELAY_S)
                stirred.clear()
                now_s = int(time.time())
                try:
                    node, left_s = self._context.require_identity().node_name, sample_at - time.monotonic()
                    if left_s > _BATCH_DELAY_S:
                        # Sampling every guest after each step would slow down a drain or a bulk start.
                        await publisher.publish_changes(node, now_s=now_s)
                        if storages_changed.is_set():
                            storages_changed.clear()
                            await publisher.publish_storages(node, now_s=now_s)
                        pause_s = max(0.0, sample_at - time.monotonic())
                    else:
                        storages_changed.clear()
                        await self.recorder.take(await publisher.publish(node, now_s=now_s), now_s=now_s)
                        # All nodes publish at the same time, so that each wakes once for the others' records.
                        pause_s = INTERVAL_S * 1.5 - (time.time() + INTERVAL_S / 2) % INTERVAL_S
                        sample_at = time.monotonic() + pause_s
                except (KvorumError, OSError, ValueError) as error:
                    log.debug("cannot publish load metrics: %s", error)
        finally:
            # Write in a thread so that a slow disk does not block the rest of the shutdown.
            await asyncio.to_thread(self.recorder.write, now_s=int(time.time()), is_last=True)

    async def _notice(self, stirred: asyncio.Event) -> None:
        """Trigger a status update whenever a VM starts or stops, and record how it exited."""
        async for vmid, change in self.vms.events():
            if change in (LifecycleChange.stopped, LifecycleChange.crashed):
                self.host.exits[vmid] = time.monotonic(), change is LifecycleChange.crashed
            stirred.set()

    def _record_exit(self, vmid: Vmid, change: Change) -> None:
        if change is Change.started:
            self.host.exits.pop(vmid, None)
        else:
            self.host.exits[vmid] = time.monotonic(), change is Change.crashed

    async def _watch_tasks(self, stirred: asyncio.Event) -> None:
        """Trigger a status update on task events, the only notification that a container was paused or resumed."""
        while True:
            await self._context.tasks.wait_for_change()
            stirred.set()

    async def _watch_storages(self, *events: asyncio.Event) -> None:
        """Set the events when storage.cfg changes, so that a new storage does not wait for the next sample."""
        while True:
            if self._context.identity() is not None:
                with contextlib.suppress(KvorumError, OSError):
                    async for _ in self._context.store.watch(STORAGE_CFG):
                        for event in events:
                            event.set()
            await asyncio.sleep(RECOVERY_INTERVAL_S)

    async def _recover(self) -> None:
        self._context.require_identity()
        await recover_orphans(self.arrivals)
        await self._undo_pending(needs_quorum=bool(self._context.tasks.pending_kinds() & self._undo_needs_quorum))

    async def _undo_pending(self, *, needs_quorum: bool = True) -> None:
        if needs_quorum:
            # A step that cannot reach the store would not be retried.
            await self.host.inventory.catch_up()
        await self._context.tasks.recover(self._undo_handlers, apart={END_LATE_START, FINISH_REBOOT})

    async def _finish_rollbacks(self) -> None:
        """Run the undo steps that an outage has deferred, once the store is back."""
        tasks = self._context.tasks
        while not tasks.is_closing:
            if tasks.pending_kinds() & self._undo_handlers.keys():
                with contextlib.suppress(KvorumError):
                    await self._undo_pending()
                await asyncio.sleep(_RETRY_DELAY_S)
            else:
                await tasks.wait_for_change()

    async def _until_done(self, what: str, work: Any) -> None:
        """Retry `work` until it succeeds. The store, libvirt or quorum may be unavailable when the agent starts."""
        detail = ""
        while True:
            try:
                await work()
                return
            except (KvorumError, OSError) as error:
                if str(error) != detail:
                    log.info("%s failed, will retry: %s", what, error)
                    detail = str(error)
            await asyncio.sleep(_RETRY_DELAY_S)

    async def _end_late_start(self, arguments: Mapping[str, str]) -> None:
        """Clean up an interrupted guest start that the hypervisor may still complete.

        HA waits for this before it reports the start as failed. Holding the guest's queue slot prevents mistaking a new
        start for the old one.
        """
        vmid = Vmid(int(arguments["vmid"]))
        # Older agents recorded this step only for VMs and without a kind.
        driver = self.containers if arguments.get("kind") == GuestKind.container else self.vms

        async def in_queue_slot() -> None:
            async with self.host.queue.queue_slot(vmid, "clean up an interrupted start"):
                await driver.end_late_start(vmid)

        await self._until_done(f"cleaning up the interrupted start of guest {vmid}", in_queue_slot)

    async def _finish_reboot(self, arguments: Mapping[str, str]) -> None:
        """Resume an interrupted reboot as a task, so that users see the result. Any pending start is resolved first."""
        await self._end_late_start(arguments)

        async def work(handle: TaskHandle) -> None:
            await finish_reboot(self.host, handle, arguments)

        async def begin() -> None:
            prefix = GuestKind(arguments["kind"]).task_prefix
            self._context.tasks.start(worker_type(prefix, "reboot"), arguments["vmid"], "root@pam", work)

        await self._until_done(f"resuming the reboot of guest {arguments['vmid']}", begin)
        # Yield so that the new task records its own undo step before the old one is removed.
        await asyncio.sleep(0)

    async def _remove_config(self, arguments: Mapping[str, str]) -> None:
        if place := parse_guest_path(arguments["path"]):
            # Another task may be about to create a guest with the same ID.
            async with self.host.queue.queue_slot(place[2], "undo create"):
                await remove_reserved(self.host, arguments["path"])


async def _repeat(work: Callable[[], Awaitable[None]]) -> None:
    """Run `work` periodically, ignoring NotFound while the node is not in a cluster."""
    while True:
        with contextlib.suppress(NotFound):
            await work()
        await asyncio.sleep(RECOVERY_INTERVAL_S)
