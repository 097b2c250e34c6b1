"""Moving a guest on purpose: for an operator, for maintenance, for a rule, back home, for balance. Pure.

`migrate` orders the node that has the guest to carry it to another one, live; the agents move the config file at the
switch-over, and the order ends when that node has let go. `relocate` orders it to stop the guest; then the file is
moved for it, then it starts. Either way the next order goes to another node only when this one has released the guest,
so a fence of source or target at any moment leaves one owner: where the file is.
"""

import msgspec

from ha.placement import Choice, Preference
from ha.status import CAME_BACK, IF_IDLE, Mode, Remedy, Service, State

from . import ordering
from .case import Case, backoff_s, in_batch

MOVE_RETRY_FIRST_S = 30
MOVE_RETRY_MAX_S = 600

# So long the place of a new resource waits for nodes that are ready to say that they guard it.
FIRST_PLACE_S = 5

MIGRATE, RELOCATE = "migrate", "relocate"


def begin(case: Case, service: Service, verb: str, target: str, cause: str, *, command: str = "") -> Service:
    """For a guest on a node that is ready, or one that is stopped. A container stops for it."""
    live = verb == MIGRATE and case.can_migrate and service.state is State.started
    if service.state is State.stopped:
        entry = case.turn(service, State.relocate, cause, target=target)
        return msgspec.structs.replace(entry, cmd=(RELOCATE, target), command=command)
    entry = case.order(
        service,
        State.migrate if live else State.relocate,
        cause,
        target=target,
        cmd=(MIGRATE if live else RELOCATE, target),
        command=command,
    )
    if not live:
        return entry
    member = case.node(target)
    return msgspec.structs.replace(entry, carried_to=target, carried_uid=member.uid if member is not None else "")


def runs_it(node: str) -> str:
    return f"{node} runs it"


def held(lock: str) -> str:
    return (
        f"a task holds it (lock {lock}); it goes on when that has ended, or when a lock that nobody holds is taken off"
    )


def give_up(case: Case, service: Service, lock: str) -> Service:
    """It runs nowhere and shall not run: nobody has to wait for its file to move."""
    return case.turn(
        service, State.stopped, f"disabled; it stays on {service.node}, where a task holds it (lock {lock})"
    )


def while_running(case: Case, service: Service) -> Service:
    """Whether a guest that runs well had better be elsewhere."""
    here = service.node
    if not case.is_ready(here):
        # Its renewal is late. Nobody knows how the guest is, so nothing is better; it may be a matter of a second.
        return service
    if case.mode(here) is not Mode.active:
        return drain(case, service)
    if service.maintenance_node and (service.maintenance_node == here or case.node(service.maintenance_node) is None):
        # Back, or never to go back: who joins under a removed node's name is another machine.
        service = msgspec.structs.replace(service, maintenance_node="")
    if case.view.status.disarm is not None:
        return case.explain(service, f"{here} runs it; nothing moves while HA is being disarmed", Remedy.wait)
    if case.placing.is_free(case.sid) and not service.maintenance_node:
        return case.explain(service, runs_it(here))
    choice = case.choose(Preference.none, current=here, maintenance_node=_way_back(case, service))
    if not choice.node:
        return case.explain(service, f"{here} runs it, against the rules: {choice.why}", Remedy.make_room, Remedy.wait)
    if choice.node == here:
        return case.explain(service, runs_it(here))
    if waits := _waits(case, service, f"{choice.node} would be better"):
        return waits
    return begin(case, service, MIGRATE, choice.node, f"{choice.node} is better: {choice.why}")


def _way_back(case: Case, service: Service) -> str:
    """Where it was before maintenance. Those that must run together go back if all do; else one would be fetched again."""
    former, resources = service.maintenance_node, case.view.resources or {}
    for sid in case.placing.group(case.sid) if former else ():
        one, resource = case.view.status.service_status.get(sid), resources.get(sid)
        if one is None or resource is None or one.state in (State.stopped, State.error):
            continue
        is_held = sid != case.sid and bool(case.view.configs[sid].lock if sid in case.view.configs else "")
        if is_held or not resource.failback or former not in (one.maintenance_node, one.node, one.target):
            return ""
    return former


def drain(case: Case, service: Service) -> Service:
    """Its node shall keep no guests. What cannot go says why, and stays until it can or the node goes down."""
    here = service.node
    is_going_down = case.mode(here) is Mode.shutdown
    choice = case.choose(current=here, avoid=(here,))
    if is_going_down:
        if stays := ordering.held_leave(case, service):
            return stays
        return in_batch(service, begin(case, service, RELOCATE, choice.node, f"{here} goes down; {choice.why}"))
    if not choice.node:
        return case.explain(
            service,
            f"{_doing(service)}, but {here} shall not keep it; it cannot move: {choice.why}",
            Remedy.make_room,
            Remedy.wait,
        )
    is_maintenance = case.mode(here) is not Mode.active
    why = f"it leaves {here}{' for maintenance' if is_maintenance else ', which was cut off from its disks'}"
    if waits := _waits(case, service, why):
        return waits
    # Nobody tells when disks are back for good, so there is no way back from that.
    former = service.maintenance_node or (here if is_maintenance else "")
    entry = msgspec.structs.replace(service, maintenance_node=former)
    return begin(case, entry, MIGRATE, choice.node, f"{why}; {choice.why}")


def start_place(case: Case, service: Service, place: str) -> Choice:
    """Where a guest that runs nowhere shall start: here unless rules or the policy for starts say otherwise."""
    if case.placing.rebalances_on_start:
        choice = case.choose(is_new=True)
    else:
        choice = case.choose(Preference.none, current=place, is_new=True, is_idle=True)
    if choice.node:
        return choice
    # Nobody is ready to take it: it waits for the node where it lies, if it may run there and there is room.
    is_full = bool(case.placing.lacks_room(case.sid, place, is_new=True))
    return Choice(place, choice.why) if case.placing.is_allowed(case.sid, place) and not is_full else choice


def first_place(case: Case, service: Service) -> Service:
    """Of a guest that has just come under HA, with `ha-rebalance-on-start`: the entry as it starts here, is relocated, or waits
    to know who may have it.

    It may run already, or be about to: that its own node alone knows, and only when it says that it does not, the file
    moves. Nothing is stopped for it; a guest that runs is a matter of balancing.
    """
    # Before its entry is committed it counts as any guest of its node that HA does not look after.
    is_unknown = case.sid not in case.view.status.service_status
    if is_unknown or (case.placing.barred(case.sid) and case.is_waiting(service.retry_at, FIRST_PLACE_S)):
        return case.explain(service, "its place is chosen once all nodes guard it", Remedy.wait)
    stays = msgspec.structs.replace(service, is_new=False, retry_at=0)
    if case.held_by(service):
        return stays
    choice = case.choose(current=service.node, is_new=True, is_idle=True)
    if choice.node in ("", service.node):
        return stays
    cause = f"it starts on {choice.node} unless it runs on {service.node} already; {choice.why}"
    return case.order(service, State.relocate, cause, target=choice.node, cmd=(RELOCATE, choice.node, IF_IDLE))


def migrate(case: Case, service: Service) -> Service:
    place = case.place()
    if not place:
        return case.explain(service, "its config file is gone", Remedy.disable)
    if how := case.released(service):
        # Not when it was only to let go of a copy: that came of a move that failed, perhaps.
        entry = msgspec.structs.replace(service, moves_failed=0, move_after=0) if service.cmd else service
        return case.order_as_requested(entry, f"it has moved to {place}, and {how}", node=place)
    if place == service.node:
        if service.cmd:
            return _under_way(case, service)
        return case.order_as_requested(service, f"its config file is back on {place}")
    if service.cmd and place == service.target:
        service = case.explain(service, f"it has moved to {place}; {service.node} lets go of it", Remedy.wait)
    elif place != service.target:
        return case.order_release(service, place)
    if case.is_lost(service):
        return case.turn(service, State.fence, case.silence(service), remedies=(Remedy.wait,))
    return case.explain_rest(service) if case.is_resting(service.node) else service


def _under_way(case: Case, service: Service) -> Service:
    """The file is here still: it has not gone yet, or it did not work."""
    if gone := case.elsewhere_or_lost(service):
        return gone
    if not case.is_of_this_life(service):
        return case.order_as_requested(
            service, f"{service.node} is back in a new life; the migration ended with the old"
        )
    result = case.result(service)
    if result is not None and result.exit_code == CAME_BACK:
        return case.order_release_there(_carried(service), service.node)
    if result is not None and result.exit_code != 0:
        entry = failed(case, service)
        if _is_of_old_version(case, service):
            # There "failed" may mean that the guest has left, and only its file is here again.
            return case.order_release_there(_carried(entry), service.node)
        # Of a migration that failed nothing is left.
        entry = msgspec.structs.replace(entry, carried_to="", carried_uid="")
        return case.order_as_requested(entry, f"it stays on {service.node}: {result.cause or 'the migration failed'}")
    return case.explain_rest(service) if case.is_resting(service.node) else service


def _carried(service: Service) -> Service:
    """An order from before that was written down went nowhere but to its target."""
    return msgspec.structs.replace(service, carried_to=service.carried_to or service.target)


def _is_of_old_version(case: Case, service: Service) -> bool:
    """Its node's local resource manager has not named the member that it writes for, as later ones do."""
    node = case.node(service.node)
    return node is None or not node.lrm.uid


def failed(case: Case, service: Service) -> Service:
    """Not tried again by itself for a while."""
    delay_s = backoff_s(service.moves_failed, first_s=MOVE_RETRY_FIRST_S, longest_s=MOVE_RETRY_MAX_S)
    return msgspec.structs.replace(service, moves_failed=service.moves_failed + 1, move_after=int(case.now) + delay_s)


def relocate(case: Case, service: Service) -> Service:
    place = case.place()
    if not place:
        return case.explain(service, "its config file is gone", Remedy.disable)
    if how := case.released(service):
        if place != service.node:
            entry = msgspec.structs.replace(service, moves_failed=0, move_after=0)
            return order_where_it_lies(case, entry, place, how)
        if lock := case.held_by(service):
            if case.is_given_up:
                return give_up(case, service, lock)
            return case.explain(service, held(lock), Remedy.wait, Remedy.mend)
        if case.is_open(service.target):
            return case.explain(service, f"it stopped on {service.node} and moves to {service.target}", Remedy.wait)
        where = f"; {service.target} cannot take it any more" if service.target else ""
        return case.turn(service, State.recovery, f"it stopped on {service.node}{where}")
    if gone := case.elsewhere_or_lost(service):
        return gone
    if (result := case.result(service)) is not None and result.state == State.relocate and result.exit_code != 0:
        # It was not to stop for this.
        return case.order_as_requested(service, f"it stays on {service.node}: {result.cause}")
    if case.is_ready(service.node) and not case.is_of_this_life(service):
        return case.order_as_requested(
            service, f"{service.node} is back in a new life; the relocation ended with the old"
        )
    return case.explain_rest(service) if case.is_resting(service.node) else service


def order_where_it_lies(case: Case, service: Service, place: str, how: str = "") -> Service:
    """Of a guest that runs nowhere, and whose file has moved, perhaps by a person, who has asked neither the rules nor for
    room. Where it may not run it is stopped: from there it goes on to where it may be."""
    if case.wants_running(service) and (why := case.unfit(place)):
        return case.order_stop(service, f"its config file lies on {place}, which {why}", node=place)
    told = f"its config file lies on {place}" + (f", and {how}" if how else "")
    return case.order_as_requested(service, told, node=place)


def _doing(service: Service) -> str:
    return runs_it(service.node) if service.state is State.started else "it waits to be started"


def _waits(case: Case, service: Service, what: str) -> Service | None:
    if lock := case.held_by(service):
        return case.explain(service, f"{_doing(service)}; {what}, but {held(lock)}", Remedy.wait, Remedy.mend)
    if not case.is_waiting(service.move_after, MOVE_RETRY_MAX_S):
        return None
    return case.explain(
        service,
        f"{_doing(service)}; {what}, but the last try failed ({service.moves_failed} so far)",
        Remedy.wait,
        Remedy.mend,
    )
