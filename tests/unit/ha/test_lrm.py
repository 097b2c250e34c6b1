"""The local resource manager's actions and results for each order."""

from dataclasses import replace

import msgspec
import pytest

from ha.config.options import Options, ShutdownPolicy
from ha.config.resources import Request, Resource
from ha.lease_state import KILLED, LIVE, NONE, PAUSED, LeaseState
from ha.lrm import (
    DEPENDENTS_STOP_S,
    ActionResult,
    KillLeftover,
    LocalView,
    LrmState,
    Migrate,
    Shutdown,
    Start,
    StepResult,
    Stop,
    begin_write,
    clear_busy,
    confirm_write,
    finish,
    is_idle,
    mark_starting,
    must_write,
    status_changed,
    step,
)
from ha.manager import has_released
from ha.rules import StartOrder, compile_rules
from ha.status import CONFIG_RETURNED, Disarm, DisarmState, LrmStatus, ManagerStatus, Mode, NodeState, Service, State
from ha.view import Node
from kvorum.ids import NodeName, NodeUid, Sid

SID = Sid("vm:100")
HELD = LeaseState(phase=LIVE, incarnation=3, valid_until_boottime=1e6, sids=(SID,))
RAN_OUT = LeaseState(phase=LIVE, incarnation=3, valid_until_boottime=49.9, sids=(SID,))
LATER = LeaseState(phase=LIVE, incarnation=4, valid_until_boottime=1e6, sids=(SID,))


def _view(state: State, *, incarnation: int = 3, here: bool = True, runs: bool = False, **more: object) -> LocalView:
    order = Service(state=state, node="n1", uid="o1", incarnation=incarnation)
    view = LocalView(
        node=NodeName("n1"),
        lease=HELD,
        status=ManagerStatus(service_status={SID: order}),
        resources={SID: Resource(SID)},
        configs=frozenset({SID} if here else ()),
        running=frozenset({SID} if runs else ()),
        written=LrmStatus(incarnation=3, session="s"),
        registered=(SID,),
        is_lease_wanted=True,
    )
    return replace(view, **more)  # type: ignore[arg-type]


def _step(view: LocalView, now: float = 50.0, memory: LrmState | None = None) -> tuple[LrmState, StepResult]:
    return step(memory or LrmState(session="s"), view, now)


def _code(steps: StepResult) -> int | None:
    result = steps.status.results.get("o1")
    return result.exit_code if result is not None else None


def test_start_order_starts_guest() -> None:
    memory, steps = _step(_view(State.started))
    assert steps.actions == (Start(SID, "o1", 3),)
    assert _step(_view(State.started), memory=memory)[1].actions == (), "one action at a time"


@pytest.mark.parametrize(
    "view",
    [
        pytest.param(_view(State.started, incarnation=2), id="the order is of an earlier life"),
        pytest.param(_view(State.started, here=False), id="the file lies elsewhere"),
        pytest.param(_view(State.started, lease=LeaseState(phase=PAUSED, incarnation=3)), id="no live lease"),
        pytest.param(
            _view(State.started, lease=LeaseState(phase=LIVE, incarnation=3, valid_until_boottime=1e6)),
            id="the keeper does not guard it",
        ),
        pytest.param(_view(State.started, written=LrmStatus(session="before")), id="an earlier daemon may still act"),
        pytest.param(_view(State.request_start), id="the order is not given yet"),
        pytest.param(_view(State.fence), id="its node is being fenced"),
        pytest.param(_view(State.recovery), id="it is on its way elsewhere"),
        pytest.param(_view(State.error), id="it failed"),
        pytest.param(_view(State.migrate), id="the file is back"),
    ],
)
def test_no_action_or_result(view: LocalView) -> None:
    _, steps = _step(view)
    assert steps.actions == ()
    assert _code(steps) is None


def test_waiting_guest_already_running_is_reported_but_not_released() -> None:
    waits = Service(state=State.request_start, node="n1", uid="o1", incarnation=3, waits_for=("vm:9",))
    view = _view(State.request_start, status=ManagerStatus(service_status={SID: waits}))
    assert _code(_step(view)[1]) is None
    _, steps = _step(replace(view, running=frozenset({SID})))
    assert (_code(steps), steps.actions) == (0, ())
    node = Node(NodeName("n1"), NodeUid("u1"), None, steps.status)
    assert has_released(node, SID, waits) == ""
    for wrong in ({"configs": frozenset()}, {"lease": LATER}):
        assert _code(_step(replace(view, running=frozenset({SID}), **wrong))[1]) is None  # type: ignore[arg-type]


@pytest.mark.parametrize("state", [State.started, State.request_stop, State.stopped, State.relocate, State.migrate])
def test_no_result_while_start_from_earlier_daemon_is_pending(state: State) -> None:
    """Reporting it stopped would let it start elsewhere while it also starts here."""
    view = _view(state, here=state is not State.migrate)
    memory, steps = _step(view, memory=mark_starting(LrmState(session="s"), frozenset({SID})))
    assert (steps.actions, _code(steps), steps.is_at_rest) == ((), None, False)
    memory, steps = _step(view, memory=clear_busy(memory, SID))
    assert steps.actions or _code(steps) is not None


def test_freeze_shutdown_stops_guests_in_reverse_start_order() -> None:
    web = Sid("vm:101")
    orders = compile_rules([StartOrder("web", frozenset({web}), frozenset({SID}))], (SID, web), ()).orders
    services = {sid: Service(state=State.freeze, node="n1", uid=f"o-{sid}", incarnation=3) for sid in (SID, web)}
    both = frozenset({SID, web})
    view = _view(
        State.freeze,
        status=ManagerStatus(service_status=services),
        configs=both,
        running=both,
        registered=(SID, web),
        options=Options(ShutdownPolicy.freeze),
        shutdown=Shutdown(is_reboot=True, since=50.0),
        orders=orders,
    )
    assert _step(view, 51.0)[1].actions == (Stop(web, f"o-{web}"),)
    assert _step(replace(view, running=frozenset({SID})), 52.0)[1].actions == (Stop(SID, f"o-{SID}"),)
    assert len(_step(view, 50.0 + DEPENDENTS_STOP_S)[1].actions) == 2


def test_running_guest_reports_success() -> None:
    assert _code(_step(_view(State.started, runs=True))[1]) == 0


def test_failed_start_is_retried_then_fails_permanently() -> None:
    memory, now = LrmState(session="s"), 50.0
    for _ in range(2):
        memory, steps = _step(_view(State.started), now, memory)
        assert len(steps.actions) == 1
        memory = finish(memory, ActionResult(SID, "o1", is_start=True, cause="no space"), now)
        now += 10.0
    memory, steps = _step(_view(State.started), now, memory)
    assert steps.actions == ()
    assert _code(steps) == 1
    assert steps.status.results["o1"].cause == "no space"
    later = _view(State.started, written=steps.status)
    assert _step(later, now + 999)[1].actions == (), "nor after a restart of the daemon"


def test_exited_guest_restarts_immediately() -> None:
    memory, _ = _step(_view(State.started, runs=True), 50.0)
    memory, steps = _step(_view(State.started), 60.0, memory)
    assert steps.actions == (Start(SID, "o1", 3),)


def test_repeated_reboots_cause_no_failure_or_backoff() -> None:
    memory, now = _step(_view(State.started, runs=True))[0], 50.0
    for _ in range(5):
        now += 1.0
        memory, steps = _step(_view(State.started), now, memory)
        assert steps.actions == (Start(SID, "o1", 3),)
        memory = finish(memory, ActionResult(SID, "o1", True, is_reboot=True), now)
        memory, steps = _step(_view(State.started, runs=True), now, memory)
        assert (_code(steps), memory.attempts["o1"].failures) == (0, 0)


def test_stop_order_stops_guest_then_reports() -> None:
    assert _step(_view(State.request_stop, runs=True))[1].actions == (Stop(SID, "o1"),)
    assert _code(_step(_view(State.request_stop))[1]) == 0


def test_leftover_of_guest_owned_elsewhere_is_killed() -> None:
    assert _step(_view(State.request_stop, runs=True, here=False))[1].actions == (KillLeftover(SID, "o1"),)


def _stray(*, strays: tuple[Sid, ...] = (SID,), disarm: Disarm | None = None, **more: str) -> LocalView:
    order = Service(**{"state": State.started, "node": "n2", "uid": "o2", "incarnation": 1, **more})  # type: ignore[arg-type]
    status = ManagerStatus(service_status={SID: order}, disarm=disarm)
    return _view(State.started, status=status, here=False, runs=True, strays=frozenset(strays))


def test_late_start_of_reassigned_guest_is_killed_immediately() -> None:
    memory, steps = _step(_stray())
    assert (steps.actions, steps.is_at_rest) == ((KillLeftover(SID, "o2"),), False)
    assert _step(_stray(), memory=memory)[1].actions == (), "one action at a time"
    memory = finish(memory, ActionResult(SID, "o2", is_start=False, cause="it hangs"), 60.0)
    assert _step(_stray(), 60.0, memory)[1].actions == (KillLeftover(SID, "o2"),), "retried until it is gone"


DISARMED = Disarm(mode="freeze", state=DisarmState.disarmed, since=0, for_s=60)


@pytest.mark.parametrize(
    "view",
    [
        pytest.param(_stray(strays=()), id="its file is here, on its way, or held by a migration"),
        pytest.param(_stray(target="n1"), id="it is coming"),
        pytest.param(_stray(carried_to="n1"), id="its copy came with an earlier order, and may be the guest"),
        pytest.param(_stray(node="n1"), id="the order is ours"),
        pytest.param(replace(_stray(), status=ManagerStatus()), id="it is not HA's"),
        pytest.param(_stray(disarm=DISARMED), id="disarmed"),
    ],
)
def test_non_stray_guest_is_not_killed(view: LocalView) -> None:
    assert _step(view)[1].actions == ()


def test_migrated_guest_gets_grace_period_to_exit() -> None:
    view = _view(State.migrate, runs=True, here=False)
    memory, steps = _step(view, 50.0)
    assert steps.actions == ()
    assert _step(view, 60.0, memory)[1].actions == (KillLeftover(SID, "o1"),)
    assert _code(_step(_view(State.migrate, here=False))[1]) == 0


def test_unregistered_guest_is_not_reported_stopped() -> None:
    for state in (State.request_stop, State.migrate):
        assert _code(_step(_view(state, here=False, registered=()))[1]) is None


def test_unregistered_guest_is_not_reported_failed() -> None:
    """The list can be briefly unreadable, e.g. without free descriptors. A failure would start it elsewhere."""
    view = _view(State.started, runs=True, resources={SID: Resource(SID, max_restart=0)})
    memory = finish(_step(replace(view, running=frozenset()))[0], ActionResult(SID, "o1", is_start=True), 50.0)
    memory, steps = _step(replace(view, running=frozenset(), registered=()), memory=memory)
    assert (_code(steps), steps.actions) == (None, ())
    assert _code(_step(view, memory=memory)[1]) == 0


def test_only_guarded_guests_are_acknowledged() -> None:
    assert _step(_view(State.started))[1].status.tracked == (SID,)
    unguarded = LeaseState(phase=LIVE, incarnation=3, valid_until_boottime=1e6)
    steps = _step(_view(State.started, lease=unguarded))[1]
    assert steps.status.tracked == ()
    assert steps.register == (SID,), "but requested"


@pytest.mark.parametrize("phase", [PAUSED, KILLED, NONE])
def test_nothing_is_acknowledged_under_expired_lease(phase: str) -> None:
    """It was registered too late and still runs. If acknowledged, fencing that lease would start a second copy."""
    over = LeaseState(phase=phase, incarnation=3, sids=(SID,))
    view = _view(State.fence, lease=over, runs=True)
    assert _step(view)[1].status.tracked == ()
    before = LrmStatus(incarnation=3, session="s", tracked=(SID,))
    assert _step(replace(view, written=before))[1].status.tracked == (SID,)


def test_acknowledged_guest_stays_registered_until_store_is_updated() -> None:
    view = _view(State.started, status=ManagerStatus(), resources={}, written=LrmStatus(tracked=(SID,), session="s"))
    steps = _step(view)[1]
    assert (steps.status.tracked, steps.register) == ((), (SID,))


def test_guest_is_registered_only_once_lease_is_held() -> None:
    idle = _view(State.request_start, lease=LeaseState(), registered=(), written=LrmStatus(session="s"))
    steps = _step(idle)[1]
    assert (steps.register, steps.is_lease_wanted) == ((), True), "the keeper would kill it without a lease"
    steps = _step(replace(idle, lease=HELD))[1]
    assert steps.register == (SID,)
    guarded = _step(_view(State.started, lease=LeaseState()))[1]
    assert guarded.register == (SID,), "stays registered after lease loss"


def test_old_order_results_are_dropped() -> None:
    _, steps = _step(_view(State.started, runs=True))
    view = _view(State.started, status=ManagerStatus(), written=steps.status)
    assert _step(view)[1].status.results == {}


def test_timestamp_is_ignored() -> None:
    assert not status_changed(LrmStatus(timestamp=1), LrmStatus(timestamp=2))
    assert status_changed(LrmStatus(session="a"), LrmStatus())


# Migration


def _leaving(**more: object) -> LocalView:
    view = _view(State.migrate, runs=True)
    order = Service(state=State.migrate, node="n1", uid="o1", incarnation=3, target="n2", cmd=("migrate", "n2"))
    return replace(view, **{"status": ManagerStatus(service_status={SID: order}), **more})  # type: ignore[arg-type]


def test_migration_is_tried_once_and_failure_is_reported() -> None:
    memory, steps = _step(_leaving())
    assert steps.actions == (Migrate(SID, "o1", "n2"),)
    memory = finish(memory, ActionResult(SID, "o1", is_start=True, cause="no bandwidth"), 51.0)
    memory, steps = _step(_leaving(), 52.0, memory)
    assert (steps.actions, _code(steps)) == ((), 1)
    assert steps.status.results["o1"].cause == "no bandwidth"
    assert _step(_leaving(written=steps.status), 999.0)[1].actions == (), "nor after a restart of the daemon"


@pytest.mark.parametrize(
    ("target", "now", "more", "code"),
    [
        pytest.param(NodeState.online, 60.0, {}, None, id="recovery may finish it"),
        pytest.param(NodeState.online, 60.0, {"running": {SID}}, None, id="the source may still exit"),
        pytest.param(NodeState.online, 60.0, {"configs": set(), "in_transfer": set()}, 0, id="finished"),
        pytest.param(NodeState.online, 60.0, {"running": {SID}, "in_transfer": set()}, 1, id="rolled back"),
        pytest.param(NodeState.online, 90.0, {}, CONFIG_RETURNED, id="timed out"),
        pytest.param(NodeState.online, 90.0, {"running": {SID}}, 1, id="stale mark"),
        pytest.param(NodeState.unknown, 60.0, {}, CONFIG_RETURNED, id="the target is down"),
    ],
)
def test_interrupted_migration_waits_for_recovery(target, now, more, code) -> None:
    memory, _ = _step(_leaving())
    memory = finish(memory, ActionResult(SID, "o1", is_start=True, cause="the agent restarted"), 51.0)
    status = ManagerStatus(service_status=_leaving().status.service_status, node_status={"n2": target})
    _, steps = _step(_leaving(**{"status": status, "running": set(), "in_transfer": {SID}, **more}), now, memory)
    assert (steps.actions, _code(steps)) == ((), code)


def test_migration_success_is_reported_after_config_moves() -> None:
    memory, _ = _step(_leaving())
    memory = finish(memory, ActionResult(SID, "o1", is_start=True), 51.0)
    memory, steps = _step(_leaving(running=frozenset()), 52.0, memory)
    assert (steps.actions, _code(steps)) == ((), None), "config move is pending"
    memory, steps = _step(_leaving(running=frozenset(), configs=frozenset()), 53.0, memory)
    assert (steps.actions, _code(steps)) == ((), 0)


def test_config_still_here_after_migration_reports_config_returned() -> None:
    memory, _ = _step(_leaving())
    memory = finish(memory, ActionResult(SID, "o1", is_start=True), 51.0)
    assert _code(_step(_leaving(), 62.0, memory)[1]) == CONFIG_RETURNED, "a copy may run on the target"


@pytest.mark.parametrize(
    "more",
    [
        pytest.param({"lease": LeaseState(phase=PAUSED, incarnation=3)}, id="no live lease"),
        pytest.param({"lease": LATER}, id="the order is of an earlier life"),
        pytest.param({"lease": RAN_OUT}, id="it ran out, and a dead keeper does not say so"),
    ],
)
def test_no_migration_begins_without_the_orders_lease(more: dict[str, object]) -> None:
    assert _step(_leaving(**more))[1].actions == ()


def test_no_migration_begins_to_a_node_that_is_being_fenced() -> None:
    view = _leaving()
    fenced = ManagerStatus(service_status=view.status.service_status, node_status={"n2": NodeState.fence})
    _, steps = _step(replace(view, status=fenced))
    assert (steps.actions, _code(steps)) == ((), 1)


def test_relocation_stops_guest_and_reports() -> None:
    assert _step(_view(State.relocate, runs=True))[1].actions == (Stop(SID, "o1"),)
    assert _code(_step(_view(State.relocate))[1]) == 0


def test_stop_order_passes_on_timeout() -> None:
    view = _view(State.request_stop, runs=True)
    order = Service(state=State.request_stop, node="n1", uid="o1", incarnation=3, timeout=0)
    _, steps = _step(replace(view, status=ManagerStatus(service_status={SID: order})))
    assert steps.actions == (Stop(SID, "o1", 0),)


# Shutdown

REBOOT = Shutdown(is_reboot=True, since=50.0)


@pytest.mark.parametrize(
    ("policy", "is_reboot", "after_s", "mode"),
    [
        ("conditional", True, 0, Mode.restart),
        ("conditional", False, 0, Mode.shutdown),
        ("freeze", False, 0, Mode.restart),
        ("failover", True, 0, Mode.shutdown),
        ("migrate", True, 0, Mode.maintenance),
        ("migrate", True, 29, Mode.maintenance),
        ("migrate", True, 30, Mode.shutdown),
    ],
)
def test_shutdown_policy_and_deadline_select_mode(policy: str, is_reboot: bool, after_s: float, mode: Mode) -> None:
    options = Options(shutdown_policy=ShutdownPolicy(policy), shutdown_deadline_s=30)
    view = _view(State.started, runs=True, options=options, shutdown=Shutdown(is_reboot, 50.0))
    assert _step(view, 50.0 + after_s)[1].status.mode is mode


def test_maintenance_overrides_policy() -> None:
    view = _view(State.started, runs=True, shutdown=REBOOT)
    drained = ManagerStatus(service_status=view.status.service_status, node_request={"n1": {"maintenance": 1}})
    assert _step(replace(view, status=drained))[1].status.mode is Mode.maintenance
    assert _step(replace(view, status=drained, shutdown=None))[1].status.mode is Mode.maintenance


@pytest.mark.parametrize(("lease", "mode"), [(LeaseState(), Mode.restart), (LATER, Mode.active)])
def test_a_reboot_ends_only_with_a_new_lease(lease, mode):
    written = LrmStatus(incarnation=3, session="before the reboot", mode=Mode.restart, tracked=(SID,))
    assert _step(_view(State.freeze, lease=lease, written=written, registered=()))[1].status.mode is mode


@pytest.mark.parametrize(("before", "mode"), [(Mode.restart, Mode.restart), (Mode.active, Mode.disarm)])
def test_a_reboot_does_not_end_while_ha_is_disarmed(before, mode):
    view = _view(State.freeze, lease=LeaseState(), written=LrmStatus(session="earlier", mode=before), registered=())
    view = replace(view, status=msgspec.structs.replace(view.status, disarm=DISARMED))
    assert _step(view)[1].status.mode is mode


def test_frozen_guest_is_stopped_for_reboot_without_result() -> None:
    view = _view(State.freeze, runs=True, shutdown=REBOOT)
    _, steps = _step(view)
    assert (steps.actions, _code(steps), steps.is_at_rest) == ((Stop(SID, "o1"),), None, False)
    _, steps = _step(_view(State.freeze, shutdown=REBOOT))
    assert (steps.actions, _code(steps), steps.is_at_rest) == ((), None, True)
    assert _step(_view(State.freeze, runs=True))[1].actions == (), "keeps running without a shutdown"


@pytest.mark.parametrize(("policy", "until"), [("freeze", 90.0), ("failover", 140.0), ("migrate", 170.0)])
def test_hung_start_delays_shutdown_then_is_abandoned_without_result(policy: str, until: float) -> None:
    options = Options(shutdown_policy=ShutdownPolicy(policy), shutdown_deadline_s=30)
    begun, _ = _step(_view(State.started))
    held = mark_starting(LrmState(session="s"), frozenset({SID}))
    for memory in (begun, held):
        view = _view(State.started, options=options, shutdown=REBOOT)
        _, steps = _step(view, until - 0.1, memory=memory)
        assert (steps.actions, steps.is_at_rest, steps.left_behind) == ((), False, ())
        _, steps = _step(view, until, memory=memory)
        assert (steps.actions, steps.is_at_rest, steps.left_behind, _code(steps)) == ((), True, (SID,), None)
        up = _view(State.started, runs=True, options=options, shutdown=REBOOT)
        _, steps = _step(up, until, memory=memory)
        assert (steps.is_at_rest, steps.left_behind) == (False, ()), "it has since started"
    over = finish(begun, ActionResult(SID, "o1", True, "no"), 60.0)
    assert _step(_view(State.freeze, shutdown=REBOOT), until, memory=over)[1].left_behind == ()
    stopping, _ = _step(_view(State.request_stop, runs=True))
    _, steps = _step(_view(State.request_stop, options=options, shutdown=REBOOT), until, memory=stopping)
    assert (steps.is_at_rest, steps.left_behind) == (False, ()), "only starts are left behind"


def test_guest_is_not_restarted_during_shutdown() -> None:
    assert _step(_view(State.started, shutdown=REBOOT))[1].actions == ()


@pytest.mark.parametrize(("policy", "max_wait_s"), [("freeze", 10.0), ("failover", 60.0), ("migrate", 90.0)])
def test_shutdown_wait_for_manager_is_bounded(policy: str, max_wait_s: float) -> None:
    options = Options(shutdown_policy=ShutdownPolicy(policy), shutdown_deadline_s=30)
    view = _view(State.started, runs=True, options=options, shutdown=REBOOT)
    assert _step(view, 50.0 + max_wait_s - 0.1)[1].actions == ()
    assert _step(view, 50.0 + max_wait_s)[1].actions == (Stop(SID, "o1"),)


# Disarmed


def test_disarm_clears_acknowledgements_before_releasing_lease() -> None:
    view = _view(State.started)
    disarmed = ManagerStatus(
        service_status=view.status.service_status,
        disarm=Disarm(mode="freeze", state=DisarmState.disarmed, since=0, for_s=60),
    )
    view = replace(view, status=disarmed, written=LrmStatus(incarnation=3, session="s", tracked=(SID,)))
    _, steps = _step(view)
    assert (steps.actions, steps.status.tracked, steps.is_lease_wanted) == ((), (), False)
    assert steps.register == (SID,), "guarded while the store lists it"
    assert _step(replace(view, written=steps.status))[1].register == ()


def test_ignored_resource_needs_no_guard_or_lease() -> None:
    ignored = {SID: Resource(SID, Request.ignored)}
    view = _view(State.started, status=ManagerStatus(), resources=ignored, registered=())
    _, steps = _step(view)
    assert (steps.register, steps.is_lease_wanted) == ((), False)


def test_guest_stays_registered_while_lease_is_paused_or_killed() -> None:
    view = _view(State.started, status=ManagerStatus(), resources={}, written=LrmStatus(session="s"))
    for phase in (PAUSED, KILLED):
        assert _step(replace(view, lease=LeaseState(phase=phase, incarnation=3)))[1].register == (SID,)
    assert _step(replace(view, lease=LeaseState()))[1].register == ()


def test_order_for_replaced_node_of_same_name_is_ignored() -> None:
    """Even with equal lease incarnations: both start at 1."""
    order = Service(state=State.started, node="n1", node_uid="u-before", uid="o1", incarnation=3)
    status = ManagerStatus(service_status={SID: order})
    _, steps = _step(_view(State.started, status=status, uid="u-now"))
    assert steps.actions == () and _code(steps) is None
    assert steps.status.uid == "u-now"
    assert _step(_view(State.started, status=status, uid="u-before"))[1].actions == (Start(SID, "o1", 3),)


def test_guest_stays_registered_until_unconfirmed_write_is_superseded() -> None:
    """If the removed resource were unregistered immediately, a late write would acknowledge an unguarded guest."""
    memory, steps = _step(_view(State.started, runs=True))
    assert steps.status.tracked == (SID,)
    memory = begin_write(memory, steps.status)
    removed = _view(State.started, resources={}, status=ManagerStatus())
    memory, steps = _step(removed, memory=memory)
    assert steps.register == (SID,) and steps.status.tracked == ()
    assert must_write(memory, steps.status, steps.status), "must supersede the earlier write"
    memory = confirm_write(begin_write(memory, steps.status))
    memory, steps = _step(removed, memory=memory)
    assert steps.register == () and not must_write(memory, steps.status, steps.status)


def test_restarted_daemon_unregisters_nothing_before_first_write() -> None:
    removed = _view(State.started, resources={}, status=ManagerStatus(), written=LrmStatus(session="before"))
    assert _step(removed)[1].register == (SID,)
    assert _step(replace(removed, written=LrmStatus(session="s")))[1].register == ()


@pytest.mark.parametrize("state", State)
@pytest.mark.parametrize("runs", [False, True])
@pytest.mark.parametrize("cause", [None, "", "failed"])
def test_an_idle_lrm_does_nothing_however_much_time_passes(state: State, runs: bool, cause: str | None) -> None:
    view, memory = _view(state, runs=runs), LrmState(session="s")
    if cause is not None:
        memory = finish(memory, ActionResult(SID, "o1", is_start=True, cause=cause), 50.0)
    memory, steps = _step(view, memory=memory)
    is_done = (state, runs) in {(State.stopped, False), (State.error, False)} or (
        (state, runs) == (State.started, True) and not cause
    )
    assert is_idle(memory, view) == is_done
    if is_done:
        assert _step(view, 5000.0, memory) == _step(replace(view, lease=RAN_OUT), 51.0, memory) == (memory, steps)
        assert not is_idle(memory, replace(view, shutdown=Shutdown(is_reboot=True, since=50.0)))
