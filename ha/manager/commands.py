"""Exactly-once processing of operator commands from the files in `ha/commands`. Pure.

A command is identified by its file's name and version. Its answer is committed in the same status write as its effect,
so a change of manager cannot repeat it. The file is then deleted, and the answer is kept for an hour. The syntax is
that of Proxmox VE's `ha/crm_commands`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

import msgspec

from ha.config.resources import Request, Resource
from ha.leases import is_fresh
from ha.status import Answer, AnswerState, Disarm, DisarmState, Mode, Service, State
from ha.view import Command, View, command_path
from kvorum.ids import NodeName, Sid

from . import arming, moves
from .decision import Action, DeleteCommand, RequestStopped
from .placing import RoundPlacement
from .resource_context import ResourceContext, is_stopping

KEEP_S = 3600
MAX_ANSWERS = 200
MAX_STOP_S = 24 * 3600
_MOVABLE = (State.started, State.stopped)
_STOPPABLE = (State.request_start, State.started, State.request_stop, State.stopped)


class CommandRejected(Exception):
    """A command was rejected. The message gives the reason."""


@dataclass(slots=True)
class CommandProcessor:
    """Processor for one round's commands. They are applied in order, and each sees the effects of earlier ones."""

    view: View
    resources: Mapping[Sid, Resource]
    now: float
    placing: RoundPlacement
    services: dict[str, Service]
    node_request: dict[str, dict[str, int]] = field(init=False)
    disarm: Disarm | None = field(init=False)
    answers: dict[str, Answer] = field(init=False)
    journal: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        status = self.view.status
        self.node_request, self.disarm, self.answers = dict(status.node_request), status.disarm, dict(status.answers)

    def take_all(self) -> None:
        for command in self.view.commands:
            known = self.answers.get(command.id)
            if known is not None and known.version == command.version:
                continue
            answer = self._take(command)
            self.answers[command.id] = answer
            self.journal.append(f"command {command.id}, {answer.command!r}: {answer.state} ({answer.cause})")

    def _take(self, command: Command) -> Answer:
        text = " ".join(command.text.split())[:200]
        answer = Answer(version=command.version, command=text, state=AnswerState.done, at=int(self.now))
        try:
            match text.split(" "):
                case ["migrate" | "relocate" as verb, sid, node]:
                    cause = self._move(verb, sid, node, command.id)
                    return msgspec.structs.replace(answer, state=AnswerState.accepted, cause=cause, sid=sid, node=node)
                case ["stop", sid, *rest]:
                    cause = self._stop(sid, rest, command.id)
                    return msgspec.structs.replace(answer, state=AnswerState.accepted, cause=cause, sid=sid)
                case ["enable-node-maintenance", node]:
                    return msgspec.structs.replace(answer, cause=self._enable_maintenance(node), node=node)
                case ["disable-node-maintenance", node]:
                    return msgspec.structs.replace(answer, cause=self._disable_maintenance(node), node=node)
                case ["disarm-ha", mode, *rest]:
                    return msgspec.structs.replace(answer, cause=self._disarm(mode, rest))
                case ["arm-ha"]:
                    return msgspec.structs.replace(answer, cause=self._arm())
            raise CommandRejected("unknown command")
        except CommandRejected as refusal:
            return msgspec.structs.replace(answer, state=AnswerState.refused, cause=str(refusal))

    # Guests

    def _service(self, sid: str) -> tuple[ResourceContext, Service]:
        resource, service = self.resources.get(Sid(sid)), self.services.get(sid)
        if resource is None or service is None:
            raise CommandRejected(f"{sid} is not managed by HA")
        self._require_armed()
        return ResourceContext(self.view, resource, self.now, self.placing), service

    def _move(self, verb: str, sid: str, target: str, command_id: str) -> str:
        case, service = self._service(sid)
        self._check_target(target)
        if service.state not in _MOVABLE:
            raise CommandRejected(f"{sid} is in state {service.state}, so it cannot move now: {service.cause}")
        if service.node == target:
            raise CommandRejected(f"{sid} is on {target} already")
        together = self._group(sid)
        for one in together:
            if why := moves.rule_conflict(self.view, self.services, one, target, together):
                raise CommandRejected(why)
        moved: list[str] = []
        for one in together:
            case, service = self._service(one)
            if service.node == target or service.state not in _MOVABLE:
                continue
            if is_stopping(service):
                # The move would replace the stop order, and the guest would start on the target.
                raise CommandRejected(f"{one} has a stop command that is not yet recorded in ha/resources.cfg")
            if lock := case.held_by(service):
                raise CommandRejected(f"{one} is locked ({lock})")
            if service.state is State.started and not case.is_ready(service.node):
                raise CommandRejected(f"{service.node}, which owns {one}, is not ready")
            if case.place() != service.node:
                raise CommandRejected(
                    f"the config file of {one} is on {case.place() or 'no node'}, and HA has not processed that "
                    "change yet"
                )
            if not case.is_ready(target):
                raise CommandRejected(f"{target} is not ready: it has no live lease, or does not guard {one} yet")
            is_live = verb == moves.MIGRATE and service.state is State.started
            if why := self.placing.obstacles(case.sid, is_live=is_live).get(NodeName(target), ""):
                raise CommandRejected(f"{one} cannot move: {target} {why}")
            if why := moves.restart_obstacle(case, service, verb):
                raise CommandRejected(f"{one} cannot move: {why}")
            moved.append(one)
        before = dict(self.services)
        others: list[str] = []
        for one in moved:
            case, service = self._service(one)
            if full := self._lacks_capacity(case, service, target):
                if one != sid and service.state is State.stopped:
                    continue  # a stopped group member waits for capacity where it is
                for gone in (sid, *others):
                    self._put(gone, before[gone])
                raise CommandRejected(f"{target} {full}")
            entry = msgspec.structs.replace(service, moves_failed=0, move_after=0, move_error="", maintenance_node="")
            cause = f"move to {target} requested by an operator"
            if one != sid:
                cause = f"following {sid} to {target} because of an affinity rule"
                others.append(one)
            self._put(one, moves.begin(case, entry, verb, target, cause, command=command_id if one == sid else ""))
        return f"moving to {target}" + (f" together with {', '.join(others)}" if others else "")

    def _lacks_capacity(self, case: ResourceContext, service: Service, target: str) -> str:
        """Return why the target lacks memory for the guest, or an empty string. A guest that stays stopped needs none."""
        needs_none = service.state is State.stopped and not case.wants_running(service)
        return "" if needs_none else self.placing.lacks_capacity(case.sid, target)

    def _put(self, sid: str, service: Service) -> None:
        self.services[sid] = service
        self.placing.put(Sid(sid), service)

    def _group(self, sid: str) -> tuple[str, ...]:
        """Return `sid` followed by the resources that must run with it."""
        others = [one for one in self.view.rules.terms(Sid(sid)).group if one != sid and one in self.services]
        return (sid, *others)

    def _check_target(self, target: str) -> None:
        node = self.view.nodes.get(NodeName(target))
        if node is None:
            raise CommandRejected(f"node {target} does not exist")
        if any(one.node == target and one.state is State.fence for one in self.services.values()):
            raise CommandRejected(f"{target} is being fenced")
        if node.lease is None or not is_fresh(node.lease):
            raise CommandRejected(f"{target} is not online: it has no live lease")
        if node.lrm.is_stopped or self.placing.mode(target) in (Mode.restart, Mode.shutdown):
            raise CommandRejected(f"{target} {self.placing.unready(node.name)}")
        if self.placing.mode(target) is not Mode.active:
            raise CommandRejected(f"{target} accepts no guests: it is in {self.placing.mode(target)} mode")
        if node.unregistered_by:
            raise CommandRejected(
                f"{target} accepts no guests: it was fenced from their storage ({node.unregistered_by})"
            )

    def _stop(self, sid: str, rest: list[str], command_id: str) -> str:
        case, service = self._service(sid)
        timeout_s = _number(rest[0], MAX_STOP_S) if rest else 60
        if len(rest) > 1:
            raise CommandRejected("usage: stop SID SECONDS")
        if service.state not in _STOPPABLE:
            raise CommandRejected(f"{sid} is in state {service.state}; set its requested state to stopped instead")
        entry = msgspec.structs.replace(service, cmd=("stop", str(timeout_s)), command=command_id, timeout=timeout_s)
        if service.state is not State.stopped:
            entry = case.order_stop(entry, "stop requested by an operator")
        self.services[sid] = entry
        return "already stopped" if service.state is State.stopped else f"stopping with a timeout of {timeout_s} s"

    # Node and cluster commands

    def _enable_maintenance(self, name: str) -> str:
        node = self.view.nodes.get(NodeName(name))
        if node is None:
            raise CommandRejected(f"node {name} does not exist")
        self._require_armed()
        if node.lease is None and not self.view.resources:
            raise CommandRejected(f"HA manages no guests; use 'kvorum node drain {name}' to move the others")
        if node.lease is None or node.lease.is_fenced:
            raise CommandRejected(f"{name} is not online")
        if not node.lease.is_released and not is_fresh(node.lease):
            raise CommandRejected(f"{name} is not online: it has no live lease")
        if name in self.node_request:
            return f"{name} is in maintenance already"
        self.node_request[name] = {"maintenance": 1}
        return f"maintenance mode enabled on {name}"

    def _disable_maintenance(self, name: str) -> str:
        if self.node_request.pop(name, None) is None:
            raise CommandRejected(f"{name} is not in maintenance")
        return f"maintenance mode disabled on {name}"

    def _disarm(self, mode: str, rest: list[str]) -> str:
        if self.disarm is not None:
            raise CommandRejected(f"HA is {self.disarm.state} already")
        if mode not in arming.MODES or len(rest) > 1:
            raise CommandRejected("usage: disarm-ha freeze|ignore [SECONDS]")
        for_s = _number(rest[0], arming.MAX_S) if rest else arming.DEFAULT_S
        if not for_s:
            raise CommandRejected("the disarm duration must be at least 1 s")
        self.disarm = Disarm(mode=mode, state=DisarmState.disarming, since=int(self.now), for_s=for_s)
        return f"HA will disarm once current operations finish, and rearm automatically after {for_s} s"

    def _arm(self) -> str:
        if self.disarm is None:
            raise CommandRejected("HA is not disarmed")
        self.disarm = None
        return "nodes are acquiring new leases"

    def _require_armed(self) -> None:
        if self.disarm is not None:
            raise CommandRejected(f"HA is {self.disarm.state}")


def _number(text: str, most: int) -> int:
    if not text.isascii() or not text.isdigit() or int(text) > most:
        raise CommandRejected(f"invalid duration {text!r}: use a whole number of seconds up to {most}")
    return int(text)


def settle_answers(
    answers: Mapping[str, Answer], services: Mapping[str, Service], view: View, now: float
) -> dict[str, Answer]:
    """Record the outcome of finished commands, and drop old answers whose files have been deleted."""
    present = {command.id for command in view.commands}
    settled = {id_: _settle_answer(id_, answer, services, view, now) for id_, answer in answers.items()}
    kept = {
        id_: answer
        for id_, answer in settled.items()
        if id_ in present or answer.state is AnswerState.accepted or abs(now - answer.at) < KEEP_S
    }
    final = [id_ for id_ in kept if id_ not in present and kept[id_].state is not AnswerState.accepted]
    for id_ in sorted(final, key=lambda id_: (kept[id_].at, id_))[: max(0, len(final) - MAX_ANSWERS)]:
        del kept[id_]
    return kept


def _settle_answer(id_: str, answer: Answer, services: Mapping[str, Service], view: View, now: float) -> Answer:
    if answer.state is not AnswerState.accepted:
        return answer
    service = services.get(answer.sid)
    if service is not None and service.command == id_ and service.state is not State.stopped:
        return answer
    if answer.node:
        is_releasing = service is not None and service.state is State.migrate and not service.cmd
        is_done = service is not None and service.node == answer.node and not is_releasing
    else:
        is_done = service is None or service.state is State.stopped
    cause = service.cause if service is not None else f"{answer.sid} is no longer an HA resource"
    if not is_done and (why := _why_failed(answer.sid, view)):
        cause = f"{why}; {cause}"
    if not is_done and service is not None and not answer.node and _stays_down(service):
        cause = f"{cause}; the stop request remains in effect"
    state = AnswerState.done if is_done else AnswerState.failed
    return msgspec.structs.replace(answer, state=state, cause=cause, at=int(now))


def _stays_down(service: Service) -> bool:
    return is_stopping(service) or service.request != Request.started


def _why_failed(sid: str, view: View) -> str:
    """Return the LRM's error for the previous order. The entry's own cause already describes the next one."""
    service = view.status.service_status.get(sid)
    node = view.nodes.get(NodeName(service.node)) if service is not None else None
    result = node.lrm.results.get(service.uid) if service is not None and node is not None else None
    return result.cause if result is not None and result.sid == sid and result.exit_code != 0 else ""


def actions(view: View, services: Mapping[str, Service], resources: Mapping[Sid, Resource]) -> tuple[Action, ...]:
    """Return actions that delete answered command files and persist stop commands in resources.cfg."""
    found: list[Action] = []
    for command in view.commands:
        answer = view.status.answers.get(command.id)
        if answer is not None and answer.version == command.version:
            found.append(DeleteCommand(command.id, command_path(command.id), command.version))
    for sid, service in services.items():
        is_committed = is_stopping(service) and view.status.service_status.get(sid) == service
        resource = resources.get(Sid(sid)) if is_committed else None
        if resource is not None and resource.wants_running and view.resources is not None:
            found.append(RequestStopped(Sid(sid)))
    return tuple(found)
