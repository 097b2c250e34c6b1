"""Decides which states of HA and of the config files are problems. Pure."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace

from agent.guests.inventory import parse_guest_path
from agent.ha.admission import format_loss
from ha.config.resources import Request
from ha.failover_capacity import CapacityReport
from ha.placement.choice import summary
from ha.status import MANAGER_STATUS, ManagerStatus, State
from ha.view import View
from kvorum.config.problems import Problem
from kvorum.errors import ConfigError
from kvorum.firewall.scope import Scope
from kvorum.ids import Sid

from .model import CLUSTER, Finding, Notify, Severity, fault_of, guest_label, sentence

# Health is visible with Sys.Audit, which does not allow reading these files.
RESTRICTED = ("priv/", "user.cfg", "domains.cfg", "notifications.cfg")


def protected(view: View) -> list[Sid]:
    """Return the guests that HA is to move when their node fails."""
    wanted = (Request.started, Request.stopped)
    return [sid for sid, one in (view.resources or {}).items() if one.request in wanted and sid in view.configs]


def failover_obstacle(view: View, sid: Sid) -> Finding | None:
    """Return the problem of a guest that no other node could recover."""
    obstacles = view.obstacles.get(sid)
    if obstacles is None or len(obstacles.to_recover) < len(view.nodes) - 1:
        return None
    kind, _, vmid = sid.partition(":")
    reasons = {
        re.sub(rf" on {node}(?=;|$)", " on any other node", why.removeprefix("cannot run it (").removesuffix(")"))
        for node, why in obstacles.to_recover.items()
    }
    fault = fault_of(*reasons)
    why = reasons.pop() if len(reasons) == 1 else summary(obstacles.to_recover)
    if ":iso/" in why:
        remedy = "Eject the ISO image, or use one on shared storage."
    elif "on local storage" in why:
        remedy = "Move the volume to shared storage, or replicate it."
    else:
        remedy = "Provide this on another node, or remove it from the guest."
    cause = sentence(f"{guest_label(kind, vmid)} cannot fail over: {why}")
    return Finding("cannot-fail-over", vmid, Severity.warning, f"guests/{vmid}", cause, remedy, fault=fault)


def of_reserve(report: CapacityReport, blocked: Iterable[str]) -> Finding | None:
    """Return the problem of a node failure that HA could not absorb, apart from the guests in `blocked`."""
    known = set(blocked)
    losses = [
        replace(loss, homeless=homeless)
        for loss in report.losses
        if (homeless := tuple(one for one in loss.homeless if one.sid not in known)) or not loss.keeps_quorum
    ]
    if not losses:
        return None
    remedy = (
        "Add memory or a node, or relax an HA rule."
        if losses[0].keeps_quorum
        else "Add or restore a node or a witness."
    )
    return Finding("no-failover-reserve", "", Severity.warning, CLUSTER, sentence(format_loss(losses[0])), remedy)


def of_manager(status: ManagerStatus) -> Iterator[Finding]:
    for node in filter(status.is_drained, status.node_request):
        cause, remedy = f"Node {node} is in maintenance mode.", "End maintenance when the work is done."
        yield Finding("node-maintenance", node, Severity.notice, f"nodes/{node}", cause, remedy)
    if status.disarm is not None:
        cause, remedy = (
            "HA is disarmed, so no guest is recovered after a node failure.",
            "Arm HA when the work is done.",
        )
        yield Finding("ha-disarmed", "", Severity.warning, CLUSTER, cause, remedy, since_s=status.disarm.since)
    for sid, service in status.service_status.items():
        kind, _, vmid = sid.partition(":")
        label, why = guest_label(kind, vmid), f": {service.cause}" if service.cause else ""
        # Both states have fencing notifications.
        if service.state is State.error:
            cause = sentence(f"{label} is in the HA error state{why}")
            remedy = "Remove the cause, then set its HA state to disabled and back to started."
            yield Finding("ha-error", vmid, Severity.error, f"guests/{vmid}", cause, remedy, notify=Notify.end)
        elif service.state in (State.fence, State.recovery):
            cause = sentence(f"{label} has lost its node {service.node}{why}")
            remedy = "HA starts it elsewhere; if this lasts, see its HA explanation."
            yield Finding("ha-recovering", vmid, Severity.error, f"guests/{vmid}", cause, remedy, notify=Notify.never)


def of_unreadable_status(error: ConfigError) -> Finding:
    cause = sentence(f"HA cannot act: {error.message}")
    return Finding("config-error", MANAGER_STATUS, Severity.error, CLUSTER, cause, sentence(error.remedy))


def of_config_file(path: str, problems: Iterable[Problem]) -> Finding | None:
    """Return one problem for all errors of a file. Warnings are left to `kvorum config check`."""
    if not (errors := sorted(one for one in set(problems) if not one.is_warning)):
        return None
    place = f"line {errors[0].line} of {path}" if errors[0].line else f"file {path}"
    more = f" (one of {len(errors)} errors)" if len(errors) > 1 else ""
    is_restricted = path.startswith(RESTRICTED)
    cause = sentence(f"{place} is invalid{more}" + ("" if is_restricted else f": {errors[0].cause}"))
    level, fault = len(errors), 0 if is_restricted else fault_of(*(one.cause for one in errors))
    if scope := Scope.of_path(path):
        remedy = "Correct the line, which can block more traffic than intended."
        subject = _object_of(scope)
        return Finding("firewall-error", path, Severity.error, subject, cause, remedy, level=level, fault=fault)
    subject = f"guests/{guest[2]}" if (guest := parse_guest_path(path)) else CLUSTER
    # A guest keeps its problem when its file moves to another node.
    key = str(guest[2]) if guest else path
    remedy = "Correct the file, or restore an earlier version from the config history."
    return Finding("config-error", key, Severity.error, subject, cause, remedy, level=level, fault=fault)


def of_firewall_rollback(scope: Scope, time_s: float) -> Finding:
    owner = f"{scope.level} {scope.id}" if scope.id else "the datacenter"
    cause = f"A change to the firewall of {owner} was rolled back because it was not confirmed."
    remedy = "Make the change again and confirm it in time, or acknowledge this."
    subject, level = _object_of(scope), int(time_s)
    return Finding(
        "firewall-rolled-back", scope.name, Severity.warning, subject, cause, remedy, level=level, since_s=time_s
    )


def of_firewall_without_guest(scope: Scope) -> Finding:
    cause = f"There is no guest {scope.id}, but {scope.path} has settings. The next guest with this ID gets them."
    remedy = f"Create the guest, or remove the settings: see 'kvorum firewall show {scope.id}'."
    return Finding("firewall-without-guest", scope.name, Severity.warning, _object_of(scope), cause, remedy)


def _object_of(scope: Scope) -> str:
    return CLUSTER if scope.level == "vnet" else scope.name
