"""What a cluster update observes and does on this node. Guests are handled through the agent's own API, as root."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path

from agent.ceph.lookup import managed as managed_ceph
from agent.context import AgentContext
from agent.doctor.report import diagnose
from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile, GuestKind
from agent.ha import commands
from agent.ha.admission import format_loss
from agent.ha.status import HaSnapshot, HaSnapshotReader, failover_problem
from agent.host.commands import run
from agent.hypervisors.driver import ObservedState
from agent.store import ha_resources
from agent.store.ha_status import manager_status
from agent.system import apt, reboot, systemd
from agent.tasks import TaskState
from ha.failover_capacity import check_capacity
from ha.status import State
from kvorum.client.aio import AioClient, connect_aio
from kvorum.config.startup import STOP_S
from kvorum.errors import KvorumError, Refused, TaskFailed, Timeout
from kvorum.ids import NodeName, Sid, node_resource
from kvorum.upid import Upid
from kvorum.v1.task_pb2 import TASK_STATE_OK, TASK_STATE_RUNNING, TASK_STATE_UNKNOWN

from . import upgrade
from .plan import Options
from .readiness import ClusterFacts, RunningGuest
from .steps import PendingPackages, Placement

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
CALL_TIMEOUT_S = 60.0
# Consoles last indefinitely, and an interrupted replication is repeated.
_INTERRUPTIBLE = frozenset({"vncproxy", "vncshell", "vzconsole", "spiceproxy", "spiceshell", "replicate"})
# Warnings of `kvorum doctor` that mean that guests would not run as before. Each link's check counts too.
_VITAL = ("kvm", "iommu", "bridge", "watchdog", "link")


class LocalNode:
    def __init__(self, context: AgentContext, host: OperationContext) -> None:
        self._context, self._host = context, host
        self._ha = HaSnapshotReader(context.store)
        self.log_path = context.paths.log / "update.log"

    @cached_property
    def client(self) -> AioClient:
        return connect_aio(f"unix:{self._context.paths.socket}", timeout_s=CALL_TIMEOUT_S)

    @property
    def _name(self) -> NodeName:
        return self._context.require_identity().node_name

    # The host

    def log(self, line: str) -> None:
        with suppress(OSError):
            upgrade.append_log(self.log_path, f"{time.strftime('%F %T')} {line}")

    def boot_id(self) -> str:
        return BOOT_ID.read_text().strip()

    async def system_state(self) -> str:
        command = ["systemctl", "is-system-running"]
        return (await run(command, timeout_s=upgrade.SYSTEMCTL_TIMEOUT_S, ok_codes=(0, 1))).text.strip()

    async def refresh(self, update_id: str) -> None:
        """Download the package lists. A new update starts a new log, and keeps the previous one beside it."""
        if not systemd.is_booted():
            raise TaskFailed("the node does not run systemd")
        await asyncio.to_thread(self._begin_log, f"Cluster update {update_id}")
        await apt.refresh(self.log)

    def _begin_log(self, title: str) -> None:
        with suppress(FileNotFoundError), self.log_path.open(errors="replace") as file:
            if file.readline().strip() == title:
                return
            self.log_path.replace(self.log_path.with_suffix(".log.1"))
        upgrade.append_log(self.log_path, title)

    async def pending(self) -> PendingPackages:
        return pending_of(await apt.updates())

    async def upgrade(self, run_id: str, *, allow_removals: bool) -> None:
        await upgrade.upgrade(run_id, self.log_path, allow_removals=allow_removals)

    async def forget_upgrade(self) -> None:
        await upgrade.forget()

    async def reboot_reasons(self) -> list[str]:
        return await asyncio.to_thread(reboot.reasons)

    async def reboot(self) -> None:
        await self.client.nodes.shutdown(self._name, reboot=True)

    async def health(self) -> Mapping[str, str]:
        """Return the problem, or an empty string, of each host check and each storage."""
        found = {
            check.name: check.message
            if check.status == "failure" or (check.status == "warning" and check.name.startswith(_VITAL))
            else ""
            for check in await diagnose(self._context.paths, self._context.accelerator)
        }
        if problems := await self._ceph_obstacles():
            found["Ceph"] = problems[0]
        if self._context.require_identity().witness:
            return found
        here, storages = node_resource(self._name), await self._host.storages()
        reported = {one.storage: one for one in await self.client.storages.status() if one.node == here}
        for name, entry in storages.entries.items():
            if not entry.options.is_disabled and self._name in (entry.options.nodes or [self._name]):
                one = reported.get(name)
                found[f"storage {name}"] = "" if one and one.active else (one and one.error) or "not active"
        return found

    async def _ceph_obstacles(self) -> tuple[str, str] | None:
        if not (ceph := await managed_ceph(self._context)):
            return None
        from agent.ceph import upkeep

        return await upkeep.obstacles(ceph)

    # The cluster

    async def ping(self, name: str) -> None:
        await self.client.nodes.facts(name)

    async def facts(self) -> ClusterFacts:
        snapshot, here = await self._snapshot(), self._name
        view, others = snapshot.view, [one for one in snapshot.reading.replica.members if one.name != here]
        services = view.status.service_status.values()
        ceph_recovery, ceph_refusal = await self._ceph_obstacles() or ("", "")
        return ClusterFacts(
            node=here,
            others=tuple(one.name for one in others),
            offline=tuple(one.name for one in others if not one.connected),
            hosts=tuple(name for name in view.nodes if name != here) if here in view.nodes else (),
            keeps_quorum=snapshot.keeps_quorum_without(frozenset({here})),
            ha_guests=sum(one.state not in (State.stopped, State.error) for one in services),
            is_ha_disarmed=view.status.disarm is not None,
            in_maintenance=view.status.is_drained(here),
            capacity_problem=await asyncio.to_thread(_capacity_problem, snapshot, here),
            ceph_recovery=ceph_recovery,
            ceph_refusal=ceph_refusal,
        )

    async def _snapshot(self) -> HaSnapshot:
        return await self._ha.paint(self._context.require_identity())

    async def set_maintenance(self, *, enabled: bool) -> None:
        """Enter or leave HA maintenance, and wait for the manager."""
        store = self._context.store
        try:
            answer = await commands.submit_command(store, commands.maintenance_text(self._name, is_enabled=enabled))
        except Refused:
            if enabled or (await manager_status(store)).is_drained(self._name):
                raise
            return
        if answer.state == commands.WAITING:
            raise Timeout(answer.cause)

    # Guests

    async def _running(self) -> dict[int, tuple[GuestFile, ObservedState]]:
        if self._context.require_identity().witness:
            return {}
        host, found = self._host, dict[int, tuple[GuestFile, ObservedState]]()
        files = await host.inventory.of_node(self._name)
        for kind in {file.kind for file in files}:
            states = await host.drivers[kind].observe_all()
            found |= {
                file.vmid: (file, states[file.vmid]) for file in files if file.kind is kind and file.vmid in states
            }
        return dict(sorted(found.items()))

    async def running(self) -> list[int]:
        """Return this node's running and paused guests."""
        return list(await self._running())

    async def forecast(self, facts: ClusterFacts, options: Options) -> list[RunningGuest]:
        """Return where a drain would move each running guest."""
        if not (running := await self._running()):
            return []
        steps = await self.client.drain.plan(
            self._name,
            vmids=list(running),
            with_local_disks=options.with_local_disks,
            maintenance=facts.needs_maintenance,
        )
        return [
            RunningGuest(
                vmid=step.vmid,
                is_container=(file := running[step.vmid][0]).kind is GuestKind.container,
                is_ha=await self._host.is_ha_managed(file),
                lock=file.config.get("lock", ""),
                target=step.target_node.removeprefix("nodes/"),
                cause=step.cause,
            )
            for step in sorted(steps, key=lambda step: step.vmid)
        ]

    async def placements(self, vmids: Sequence[int]) -> list[Placement]:
        """Return where the guests are. Deleted ones are omitted."""
        if not vmids:
            return []
        view, found = (await self._snapshot()).view, []
        for sid, config in view.configs.items():
            if (vmid := int(sid.partition(":")[2])) in vmids:
                service, resource = view.status.service_status.get(sid), (view.resources or {}).get(Sid(sid))
                if service is None or resource is None:
                    found.append(Placement(vmid, config.node, config.lock))
                    continue
                returns = resource.failback and resource.wants_running and service.maintenance_node == self._name
                found.append(Placement(vmid, config.node, config.lock, True, returns, service.move_error))
        return sorted(found, key=lambda one: one.vmid)

    async def old_qemu(self) -> list[int]:
        """Return the VMs whose QEMU program has been replaced since they started."""
        running = (await self._running()).values()
        return [file.vmid for file, state in running if file.kind is GuestKind.vm and is_replaced(state.pid)]

    async def migrate(self, source: str, vmids: Sequence[int], options: Options) -> str:
        """Start moving guests off this node, or from another node back to it."""
        target = "" if source == self._name else self._name
        return await self.client.drain.start(
            source, target=target, vmids=vmids, with_local_disks=options.with_local_disks
        )

    async def shut_down(self, vmids: Sequence[int]) -> list[str]:
        """Start shutting guests down, as a shutdown of the host would."""
        managed, others = await self._by_ha(vmids)
        upids = [await self.client.guests.shutdown(file.vmid, timeout_s=STOP_S, force_stop=True) for file in managed]
        return upids + ([await self.client.nodes.stop_all(vmids=others)] if others else [])

    async def start(self, vmids: Sequence[int], *, in_maintenance: bool) -> list[str]:
        """Start those guests that are still on this node. HA starts none during maintenance, so it is only asked to."""
        managed, others = await self._by_ha(vmids)
        for file in managed if in_maintenance else ():
            edit = ha_resources.updated(file.sid, state=ha_resources.STARTED)
            await ha_resources.change(self._context.store, edit, reason=f"cluster update: start {file.sid}")
        upids = [await self.client.guests.start(file.vmid) for file in managed if not in_maintenance]
        return upids + ([await self.client.nodes.start_all(vmids=others, force=True)] if others else [])

    async def _by_ha(self, vmids: Sequence[int]) -> tuple[list[GuestFile], list[int]]:
        host = self._host
        files = [file for file in await host.inventory.of_node(self._name) if file.vmid in vmids]
        managed = [file for file in files if await host.is_ha_managed(file)]
        return managed, [file.vmid for file in files if file not in managed]

    # Tasks

    async def task_error(self, upid: str) -> str | None:
        """Return a task's error, an empty string if it succeeded, or None while it runs."""
        task = await self.client.tasks.get(upid)
        if task.state in (TASK_STATE_RUNNING, TASK_STATE_UNKNOWN):
            return None
        return "" if task.state == TASK_STATE_OK else f"{task.error or 'the task did not finish'} ({upid})"

    async def cancel_migration(self, upid: str) -> None:
        """Cancel a task if it is a drain."""
        if Upid.parse(upid).type == "migrateall":
            with suppress(KvorumError):
                await self.client.tasks.cancel(upid)

    def busy_with(self) -> list[str]:
        """Name the tasks that a restart would interrupt, including a drain that is about to be resumed."""
        return (["a package manager"] if upgrade.is_dpkg_running() else []) + [
            f"{record.id.type} {record.id.subject}".strip()
            for record in self._context.tasks.unsettled()
            if record.id.type == "migrateall"
            or (record.state is TaskState.running and record.id.type not in _INTERRUPTIBLE)
        ]


def pending_of(packages: Sequence[apt.Package]) -> PendingPackages:
    return PendingPackages(
        changed=tuple(one.name for one in packages if one.action != "keep"),
        removed=tuple(one.name for one in packages if one.action == "remove"),
        kept=tuple(one.name for one in packages if one.action == "keep"),
    )


def is_replaced(pid: int | None) -> bool:
    """Return whether a process runs a program whose file was replaced or removed."""
    try:
        return Path(f"/proc/{pid}/exe").readlink().name.endswith(" (deleted)")
    except OSError:
        return False


def _capacity_problem(snapshot: HaSnapshot, node: NodeName) -> str:
    """Return why the node's HA guests would not fit elsewhere, apart from those that can never fail over."""
    view = snapshot.view
    if len(view.nodes) < 2 or not view.status.service_status:
        return ""
    for loss in check_capacity(view, 1, lambda _: True).losses:
        homeless = tuple(one for one in loss.homeless if not failover_problem(view, one.sid))
        if loss.nodes == (node,) and homeless:
            return format_loss(replace(loss, homeless=homeless))
    return ""
