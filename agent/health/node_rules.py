"""Decides which states of a node, its guests and its storages are problems. Pure."""

import re
from collections.abc import Collection, Iterable, Iterator
from datetime import datetime, timedelta

from agent.doctor.checks import EXPIRY_WARNING, Check
from agent.guests.inventory import GuestFile, GuestKind
from agent.hypervisors.driver import ObservedState, RunState
from agent.membership.view import MembershipView
from agent.replication.state import JobState
from agent.storage.monitor import FULL_FRACTION, Health
from kvorum.config.calendar import parse_schedule
from kvorum.config.replication import Job
from kvorum.node import LOG

from .backup_rules import overdue_at, utc
from .model import CLUSTER, Finding, Notify, Severity, fault_of, guest_label, sentence

CRITICAL_FRACTION = 0.95
# Ends an acknowledgement once more, before writes fail.
EXHAUSTED_FRACTION = 0.99
# Usage must fall this far below a threshold to count as below it again.
HYSTERESIS = 0.02
EXPIRY_ERROR = timedelta(days=3)
_PAUSES = {
    "io-error": ("after a disk error", "Free space on its storage or repair the storage, then resume the guest."),
    "watchdog": ("because its watchdog expired", "Look at its console, then reset or resume it."),
    "guest-panicked": ("because its operating system crashed", "Look at its console, then reset it."),
}
# Host checks that are no fault, or that have a kind of their own.
_OTHER_CHECKS = re.compile(
    r"iommu|virtualization|quorum|versions|firewall rules|link.*|.*-certificate|store-.*|clock-.*"
)


def of_members(view: MembershipView, silent: Collection[str]) -> Iterator[Finding]:
    """Yield the problems of the membership. `silent` names the online nodes whose agent publishes nothing."""
    if not view.is_quorate:
        online = f"{len(view.members) - len(view.missing)} of {len(view.members)} nodes"
        node = view.names.get(view.self_uid, "")
        cause = f"Node {node} has no quorum and reaches {online}, so nothing can be changed or started there."
        remedy = "Start the missing nodes or repair the cluster network."
        yield Finding("no-quorum", "", Severity.error, CLUSTER, cause, remedy, notify=Notify.never)
    for name in view.missing:
        cause, remedy = f"Node {name} is offline.", "Start the node, or check its network connection."
        yield Finding("node-offline", name, Severity.error, f"nodes/{name}", cause, remedy, notify=Notify.never)
    for name in sorted(silent):
        cause = f"Node {name} is online, but its agent has stopped reporting."
        yield Finding("agent-down", name, Severity.error, f"nodes/{name}", cause, "Restart kvorum-agent on that node.")
    for (number, name), is_up in view.link_states().items():
        if not is_up and name not in view.missing:
            cause, remedy = (
                f"Cluster link {number} to {name} is down.",
                "Check that link's cables, switch and addresses.",
            )
            yield Finding(
                "link-down", f"{name}/{number}", Severity.warning, f"nodes/{name}", cause, remedy, notify=Notify.never
            )


def store_down(node: str) -> Finding:
    cause = f"The config store of {node} does not respond, so the other entries may be out of date."
    remedy = "Restart kvorum-clusterfs on that node."
    return Finding("store-down", node, Severity.error, f"nodes/{node}", cause, remedy, notify=Notify.never)


def of_reboot(node: str, reasons: Iterable[str]) -> Finding:
    cause = sentence(f"Node {node} needs a reboot: {'; '.join(reasons)}")
    remedy = "Move its guests to other nodes, then reboot it."
    return Finding("reboot-required", node, Severity.notice, f"nodes/{node}", cause, remedy, node, notify=Notify.never)


def of_guest(file: GuestFile, seen: ObservedState, *, has_crashed: bool, is_busy: bool = True) -> Finding | None:
    """Return the problem of a crashed or paused guest. `is_busy` is false if no task accounts for its lock."""
    label, key = guest_label(file.kind, file.vmid), str(file.vmid)
    if seen.state is RunState.stopped and has_crashed:
        cause = f"{label} stopped because its process crashed or was killed."
        remedy = f"Start it again; its log in /var/log/libvirt/qemu on {file.node} may give the cause."
        if file.kind is GuestKind.container:
            cause = f"{label} stopped because its init process failed or was killed."
            remedy = f"Start it again; {LOG}/lxc/{key}.log or the kernel log on {file.node} may give the cause."
        return Finding("guest-crashed", key, Severity.error, f"guests/{key}", cause, remedy, file.node)
    if seen.state is not RunState.paused:
        return None
    if seen.reason in _PAUSES:
        why, remedy = _PAUSES[seen.reason]
        cause = f"{label} is paused {why}."
        return Finding("guest-paused", key, Severity.error, f"guests/{key}", cause, remedy, file.node)
    # Backups, snapshots and migrations pause a guest while they hold its lock.
    if ("lock" in file.config and is_busy) or seen.reason == "save-vm":
        return None
    cause, remedy = f"{label} is paused.", "Resume or stop it."
    if "lock" in file.config:
        cause = sentence(f"{label} is paused and locked ({file.config.get('lock')}), but no task is working on it")
        remedy = "Read its last task's log, and make sure that it runs on no other node before you unlock it."
    return Finding("guest-paused", key, Severity.warning, f"guests/{key}", cause, remedy, file.node)


def of_storage(
    node: str, storage: str, health: Health, previous: Iterable[Finding], *, is_shared: bool
) -> Iterator[Finding]:
    """Yield a storage's problems. The usage of a shared storage is the same problem on all nodes."""
    subject, own_key = f"storages/{storage}", f"{node}/{storage}"
    if health.error:
        cause = sentence(
            f"storage {storage} is unavailable on {node}: {health.error.removeprefix(f'storage {storage}: ')}"
        )
        remedy = "Repair its server, disk or settings, or disable it on this node."
        yield Finding("storage-unavailable", own_key, Severity.error, subject, cause, remedy, node)
        return
    key, name = (storage, storage) if is_shared else (own_key, f"{storage} on {node}")
    before = next((one.rank for one in previous if one.id == f"storage-full/{key}"), (Severity.notice, 0))
    fraction = health.used_bytes / ((health.used_bytes + health.free_bytes) or 1)
    for severity, level, threshold in (
        (Severity.error, 1, EXHAUSTED_FRACTION),
        (Severity.error, 0, CRITICAL_FRACTION),
        (Severity.warning, 0, FULL_FRACTION),
    ):
        if fraction >= threshold - (HYSTERESIS if before >= (severity, level) else 0):
            cause, remedy = f"Storage {name} is {fraction:.0%} full.", "Delete or move volumes, or enlarge the storage."
            yield Finding("storage-full", key, severity, subject, cause, remedy, node, level=level)
            break
    if warning := re.sub(r"(^|; )\d+% full$", "", health.warning):
        cause = sentence(f"storage {name} reports: {warning}")
        severity = Severity[health.severity]
        remedy = "Check its settings." if severity is Severity.notice else "Check its disks, pool and connections."
        yield Finding("storage-warning", key, severity, subject, cause, remedy, node, fault=fault_of(warning))


def of_replica(node: str, job: Job, state: JobState, now_s: float) -> Finding | None:
    """Return the problem of a replication job that fails, or that has missed a whole run."""
    subject = f"The replica of guest {job.vmid} on {job.target}"
    age = f"{subject} is from {utc(state.last_sync_s)}" if state.last_sync_s else f"{subject} is incomplete"
    is_late = bool(state.last_sync_s) and now_s > overdue_at(parse_schedule(job.schedule), state.last_sync_s)
    if job.is_disabled or job.remove_job or not (state.failures or is_late):
        return None
    return Finding(
        "replica-stale",
        job.id,
        Severity.error if is_late else Severity.warning,
        f"guests/{job.vmid}",
        sentence(f"{age}, and the last run failed: {state.error}" if state.failures else age),
        "Read the job's log, remove the cause and run the job again.",
        node,
        # The scheduler reports failures itself.
        notify=Notify.never if state.failures else Notify.both,
    )


def of_network(node: str, phase: str, messages: Collection[str]) -> Finding | None:
    if phase != "failed":
        return None
    reason = next(iter(messages), "it failed").removeprefix("the network change was rolled back: ")
    cause = sentence(f"a network change on {node} was rolled back: {reason}")
    remedy = "Correct the pending changes and apply them again, or revert them."
    # In the other cases the task failed, which has its own notification.
    notify = Notify.both if "not confirmed" in reason else Notify.never
    return Finding("network-rolled-back", node, Severity.warning, f"nodes/{node}", cause, remedy, node, notify=notify)


def of_certificate(node: str, name: str, period: tuple[datetime, datetime], now: datetime) -> Finding | None:
    """Return the problem of the `CA`, `node` or `HTTPS` certificate. Short-lived ones are always close to expiry."""
    left, lifetime = period[1] - now, period[1] - period[0]
    if left >= min(EXPIRY_WARNING, lifetime / 4):
        return None
    verb = "expires" if left > timedelta() else "expired"
    remedy = {
        "CA": "Check the node's clock, then run 'kvorum certificate renew-ca'.",
        "node": "Check the node's clock and the agent's log, which says why it cannot be renewed.",
        "HTTPS": "Renew or replace the certificate.",
    }[name]
    return Finding(
        "certificate-expiring",
        f"{node}/{name.lower()}",
        Severity.error if left < min(EXPIRY_ERROR, lifetime / 8) else Severity.warning,
        f"nodes/{node}",
        f"The {name} certificate of {node} {verb} on {period[1]:%F}.",
        remedy,
        node,
        # A custom certificate has its own reminders.
        notify=Notify.end if name == "HTTPS" else Notify.both,
    )


def of_host_checks(node: str, checks: Iterable[Check]) -> list[Finding]:
    """Return a problem for each name among the `doctor` checks that did not pass."""
    failed = [one for one in checks if one.status != "ok" and not _OTHER_CHECKS.fullmatch(one.name)]
    return [
        Finding(
            "host-check",
            f"{node}/{one.name}",
            Severity.error if one.status == "failure" else Severity.warning,
            f"nodes/{node}",
            sentence(f"the {one.name} check of {node} found: {one.message}"),
            sentence(one.fix),
            node,
            fault=fault_of(*(other.message for other in failed if other.name == one.name)),
        )
        for one in {one.name: one for one in sorted(failed, key=lambda one: one.status == "failure")}.values()
    ]
