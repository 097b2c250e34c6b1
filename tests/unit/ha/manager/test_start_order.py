"""Start-order rules and `startup` options across manager rounds."""

from collections.abc import Mapping
from dataclasses import replace

import msgspec
import pytest

from ha.config.resources import Request, Resource
from ha.leases import NORMAL, Lease
from ha.manager import decide
from ha.manager.round import placement_order
from ha.manager.start_order import LEAVE_S, STARTUP_S, STOP_S
from ha.placement.scoring import Demand, Usage
from ha.rules import Affinity, ResourceAffinity, StartOrder, compile_rules
from ha.status import Disarm, DisarmState, LrmStatus, ManagerStatus, Mode, Remedy, Result, Service, State
from ha.view import Config, Node, View
from ha.what_if import simulate_rounds
from kvorum.config.startup import Startup
from kvorum.ids import NodeName, NodeUid, Sid

DB, WEB, MAIL = Sid("vm:100"), Sid("vm:101"), Sid("ct:102")
SIDS = (DB, WEB, MAIL)
N1, N2, N3 = NodeName("n1"), NodeName("n2"), NodeName("n3")
NOW = 1000.0


def order(*, then: Sid = WEB, first: Sid = DB, **more: object) -> StartOrder:
    return replace(StartOrder(f"{then}-after-{first}", frozenset({then}), frozenset({first})), **more)  # type: ignore[arg-type]


def node(name: NodeName, *, age_s: float = 0.5, incarnation: int = 1, fenced: bool = False) -> Node:
    lease = Lease(incarnation, 9, fenced, age_s, NORMAL.terms)
    return Node(name, NodeUid(f"u-{name}"), lease, LrmStatus(incarnation=incarnation, tracked=SIDS))


def view(services: Mapping[Sid, Service], *rules: StartOrder, **requests: Request) -> View:
    """Build a view with each config on its order's node. `requests`: vm100=Request.stopped."""
    services = {sid: msgspec.structs.replace(service, uid=f"{service.uid}-{sid}") for sid, service in services.items()}
    asked = {Sid(f"{name[:2]}:{name[2:]}"): request for name, request in requests.items()}
    return View(
        is_leader=True,
        is_quorate=True,
        self_node=N3,
        nodes={name: node(name) for name in (N1, N2, N3)},
        resources={sid: Resource(sid, asked.get(sid, Request.started)) for sid in services},
        configs={sid: Config(NodeName(service.node), 5) for sid, service in services.items()},
        status=ManagerStatus(service_status=dict(services)),
        status_version=17,
        rules=compile_rules(rules, SIDS, (N1, N2, N3)),
    )


def entry(state: State, node: str = "n1", **more: object) -> Service:
    return msgspec.structs.replace(Service(state=state, node=node, uid=f"o-{node}-{state}", incarnation=1), **more)


def runs(node: str = "n1", since: int = 0) -> Service:
    return entry(State.started, node, running=1, running_since=since)


def after(view: View, now: float = NOW) -> View:
    status = decide(view, now).status
    return replace(view, status=status, status_version=view.status_version + 1) if status is not None else view


def next_of(view: View, sid: Sid = WEB, now: float = NOW) -> Service:
    return after(view, now).status.service_status[sid]


def answered(view: View, sid: Sid, exit_code: int = 0) -> View:
    """Add the node's result for the order."""
    service = view.status.service_status[sid]
    held = view.nodes[NodeName(service.node)]
    result = Result(sid=sid, state=service.state, exit_code=exit_code)
    lrm = msgspec.structs.replace(held.lrm, results={**held.lrm.results, service.uid: result})
    return replace(view, nodes={**view.nodes, held.name: replace(held, lrm=lrm)})


@pytest.mark.parametrize(
    ("first", "is_strict", "waits"),
    [
        pytest.param(runs("n2"), False, False, id="it runs"),
        pytest.param(
            entry(State.migrate, "n2", cmd=("migrate", "n3"), target="n3"), True, False, id="carried over live"
        ),
        pytest.param(entry(State.started, "n2"), False, True, id="ordered, not answered"),
        pytest.param(entry(State.request_start, "n2"), False, True, id="about to start"),
        pytest.param(entry(State.recovery, "n2"), False, True, id="being recovered"),
        pytest.param(entry(State.fence, "n2"), False, True, id="its node is being fenced"),
        pytest.param(entry(State.error, "n2", retry_at=2000), False, False, id="soft: not for one in error"),
        pytest.param(entry(State.error, "n2", retry_at=2000), True, True, id="strict: for one in error too"),
    ],
)
def test_a_guest_starts_once_the_other_runs(first: Service, is_strict: bool, waits: bool) -> None:
    found = next_of(view({DB: first, WEB: entry(State.request_start)}, order(is_strict=is_strict)))
    assert found.state is (State.request_start if waits else State.started)
    assert (found.waits_for == (DB,)) is waits
    assert (f"{DB}, which is" in found.cause) is waits
    assert (found.wait_until == (0 if is_strict else NOW + 300)) or not waits


def test_stopped_dependency_blocks_only_strict_rules() -> None:
    held = {DB: entry(State.stopped), WEB: entry(State.request_start)}
    assert next_of(view(held, order(), vm100=Request.stopped)).state is State.started
    found = next_of(view(held, order(is_strict=True), vm100=Request.stopped))
    assert found.state is State.request_start
    assert (found.remedies, found.is_stuck) == ((Remedy.wait,), True)
    assert f"{DB}, which has requested state" in found.cause


def test_unmanaged_dependency_does_not_block() -> None:
    today = view({DB: runs(), WEB: entry(State.request_start)}, order(is_strict=True), vm100=Request.ignored)
    gone = msgspec.structs.replace(today.status, service_status={WEB: today.status.service_status[WEB]})
    assert next_of(replace(today, status=gone)).state is State.started


def test_waiting_order_follows_node_incarnation() -> None:
    today = view({DB: entry(State.recovery, "n2"), WEB: entry(State.request_start)}, order(is_strict=True))
    waiting = after(today)
    back = replace(waiting, nodes={**waiting.nodes, N1: node(N1, incarnation=2)})
    found = next_of(back, now=NOW + 30)
    assert (found.state, found.incarnation, found.waits_for, found.wait_since) == (State.request_start, 2, (DB,), NOW)
    assert found.uid != waiting.status.service_status[WEB].uid


def test_dependency_needs_fresh_lease_of_same_incarnation() -> None:
    today = view({DB: runs("n2"), WEB: entry(State.request_start)}, order())
    assert next_of(today).state is State.started
    for late in (node(N2, age_s=NORMAL.pause_after_s + 0.1), node(N2, incarnation=2)):
        assert next_of(replace(today, nodes={**today.nodes, N2: late})).state is State.request_start


def test_guest_on_unproven_node_does_not_count_as_up() -> None:
    """After a cluster-wide power cut, it is recorded as running but its node may never return."""
    today = view({DB: runs("n2"), WEB: entry(State.request_start)}, order())
    lease = today.nodes[N2].lease
    assert lease is not None
    found = replace(today.nodes[N2], lease=replace(lease, is_unproven=True))
    assert next_of(replace(today, nodes={**today.nodes, N2: found})).state is State.request_start


def test_delay_counts_from_start_time() -> None:
    today = view({DB: runs("n2", since=990), WEB: entry(State.request_start)}, order(delay_s=20))
    found = next_of(today)
    assert (found.state, found.retry_at) == (State.request_start, 1010)
    assert next_of(today, now=1009.9).state is State.request_start
    assert next_of(today, now=1010.0).state is State.started


def test_start_time_is_recorded_and_survives_live_migration() -> None:
    today = answered(view({DB: entry(State.started), WEB: runs()}, order()), DB)
    service = next_of(today, DB, 1000.2)
    assert (service.running, service.running_since) == (1, 1001)
    moving = entry(State.migrate, cmd=("migrate", "n2"), target="n2", running_since=1001)
    arrived = answered(view({DB: moving}), DB)
    arrived = replace(arrived, configs={DB: Config(N2, 6)})
    assert (next_of(arrived, DB).node, next_of(arrived, DB).running_since) == ("n2", 1001)
    # A restart resets it.
    back = replace(view({DB: runs(since=900)}), nodes={N1: node(N1, incarnation=2)})
    assert next_of(back, DB).running_since == 0


def test_only_strict_rule_without_deadline_waits_indefinitely() -> None:
    held = {DB: entry(State.recovery, "n2"), WEB: entry(State.request_start)}
    for rule, until in ((order(deadline_s=50), 1050), (order(), 1300), (order(is_strict=True, deadline_s=50), 1050)):
        waiting = after(view(held, rule))
        assert next_of(waiting, now=until - 0.1).state is State.request_start
        found = next_of(waiting, now=float(until))
        assert (found.state, found.cause) == (State.started, f"starting on n1; timed out waiting for {DB}")
    assert next_of(after(view(held, order(is_strict=True))), now=1e6).state is State.request_start


def test_clock_set_back_restarts_wait() -> None:
    waiting = after(view({DB: entry(State.recovery, "n2"), WEB: entry(State.request_start)}, order()))
    again = after(waiting, 10.0)
    assert again.status.service_status[WEB].wait_since == 10
    assert next_of(again, now=310.0).state is State.started


def test_running_guest_is_not_blocked() -> None:
    """For example, it was live-migrated while its dependency was down, and its node reports it running."""
    waiting = after(view({DB: entry(State.recovery, "n2"), WEB: entry(State.request_start)}, order(is_strict=True)))
    assert next_of(waiting).state is State.request_start
    found = next_of(answered(waiting, WEB))
    assert found.state is State.started
    # Rules never affect a running guest.
    assert next_of(view({DB: entry(State.recovery, "n2"), WEB: runs()}, order(is_strict=True))).state is State.started


def test_only_strict_rules_block_while_disarming() -> None:
    disarm = Disarm(mode="freeze", state=DisarmState.disarming, since=int(NOW), for_s=600)
    for is_strict, state in ((False, State.started), (True, State.request_start)):
        today = view({DB: entry(State.recovery, "n2"), WEB: entry(State.request_start)}, order(is_strict=is_strict))
        status = msgspec.structs.replace(today.status, disarm=disarm)
        assert next_of(replace(today, status=status)).state is state


def test_restarted_node_starts_guests_in_order() -> None:
    today = view({DB: runs(since=900), WEB: runs(since=900)}, order())
    back = replace(today, nodes={**today.nodes, N1: node(N1, incarnation=2)})
    begun = after(back)
    assert begun.status.service_status[DB].state is State.started
    assert begun.status.service_status[WEB].state is State.request_start
    assert next_of(after(answered(begun, DB))).state is State.started


def test_a_chain_starts_one_after_the_other() -> None:
    rules = (order(), order(then=MAIL, first=WEB))
    now = view(dict.fromkeys(SIDS, entry(State.request_start)), *rules)
    now = replace(now, configs=dict.fromkeys(SIDS, Config(N1, 5)))
    begun: list[Sid] = []
    for _ in range(8):
        now = after(now)
        for sid, service in now.status.service_status.items():
            if service.state is State.started and sid not in begun:
                begun.append(Sid(sid))
                now = answered(now, Sid(sid))
    assert begun == [DB, WEB, MAIL]


def test_dependencies_are_placed_before_dependents() -> None:
    orders = compile_rules((order(), order(then=MAIL, first=WEB)), SIDS, (N1,)).orders
    resources = {sid: Resource(sid, priority=9 if sid == MAIL else 0) for sid in (*SIDS, Sid("vm:1"))}
    assert placement_order(resources, {}, orders) == [DB, WEB, MAIL, "vm:1"]


def after_a_power_cut(*rules: StartOrder | ResourceAffinity, size: float = 0.0) -> View:
    """Return the settled view after n2 and n3 return but n1, which ran the dependency, does not."""
    now = view({DB: runs("n1"), WEB: runs("n2"), MAIL: runs("n3")})
    nodes = {N1: node(N1, age_s=60.0), N2: node(N2, incarnation=2), N3: node(N3, incarnation=2)}
    nodes = {name: replace(one, capacity=Usage(8.0, 8.0)) for name, one in nodes.items()}
    configs = {sid: replace(config, demand=Demand(Usage(1.0, size))) for sid, config in now.configs.items()}
    now = replace(now, nodes=nodes, configs=configs, rules=compile_rules(rules, SIDS, (N1, N2, N3)))
    return simulate_rounds(now, NOW).end


@pytest.mark.parametrize("is_strict", [True, False])
@pytest.mark.parametrize(("is_apart", "size"), [(True, 0.0), (False, 6.0)], ids=["kept apart", "no room"])
def test_waiting_guest_yields_node_to_dependency(is_strict: bool, is_apart: bool, size: float) -> None:
    waits = StartOrder("after-db", frozenset({WEB, MAIL}), frozenset({DB}), is_strict=is_strict)
    apart = [ResourceAffinity("apart", frozenset(SIDS), Affinity.negative)] if is_apart else []
    found = after_a_power_cut(waits, *apart, size=size).status.service_status
    assert found[DB].state is State.started
    there = [found[sid] for sid in (WEB, MAIL) if found[sid].node == found[DB].node]
    assert [(one.state, Remedy.make_room in one.remedies) for one in there] == [(State.stopped, True)]
    (other,) = (found[sid] for sid in (WEB, MAIL) if found[sid].node != found[DB].node)
    assert other.state is State.started


def test_first_guest_in_chain_has_priority() -> None:
    rules = (order(is_strict=True), order(then=MAIL, first=WEB, is_strict=True))
    found = after_a_power_cut(*rules, size=6.0).status.service_status
    assert [found[sid].state for sid in SIDS].count(State.started) == 2
    assert found[DB].state is State.started


# Stopping


def test_guest_stops_after_its_dependents() -> None:
    stops = {"vm100": Request.stopped, "vm101": Request.stopped}
    today = view({DB: runs(), WEB: runs("n2")}, order(), **stops)
    now = after(today)
    assert now.status.service_status[WEB].state is State.request_stop
    waiting = now.status.service_status[DB]
    assert (waiting.state, waiting.waits_for) == (State.started, (WEB,))
    assert waiting.cause == f"waiting up to {STOP_S} s before stopping: {WEB} stops first (rule {WEB}-after-{DB})"
    stopped = after(answered(now, WEB))
    assert stopped.status.service_status[WEB].state is State.stopped
    assert next_of(stopped, DB).state is State.request_stop
    assert next_of(now, DB, NOW + STOP_S).state is State.request_stop


def test_stop_ignores_dependents_that_keep_running() -> None:
    assert next_of(view({DB: runs(), WEB: runs()}, order(), vm100=Request.stopped), DB).state is State.request_stop
    both = {"vm100": Request.disabled, "vm101": Request.stopped}
    assert next_of(view({DB: runs(), WEB: runs()}, order(), **both), DB).state is State.request_stop


def test_start_request_cancels_pending_stop() -> None:
    stops = {"vm100": Request.stopped, "vm101": Request.stopped}
    now = after(view({DB: runs(), WEB: runs("n2")}, order(), **stops))
    resources = {sid: Resource(sid) for sid in (DB, WEB)}
    found = next_of(answered(replace(now, resources=resources), DB), DB)
    assert (found.state, found.waits_for, found.retry_at) == (State.started, (), 0)


def test_shutdown_relocates_in_reverse_order() -> None:
    today = view({DB: runs(), WEB: runs()}, order())
    down = replace(today.nodes[N1], lrm=msgspec.structs.replace(today.nodes[N1].lrm, mode=Mode.shutdown))
    today = answered(answered(replace(today, nodes={**today.nodes, N1: down}), DB), WEB)
    now = after(today)
    states = {sid: service.state for sid, service in now.status.service_status.items()}
    assert states == {DB: State.started, WEB: State.relocate}
    assert "stops first" in now.status.service_status[DB].cause
    assert next_of(answered(now, WEB), DB).state is State.relocate


def test_shutdown_wait_is_bounded_and_written_once() -> None:
    today = view({DB: runs(), WEB: runs()}, order())
    down = replace(today.nodes[N1], lrm=msgspec.structs.replace(today.nodes[N1].lrm, mode=Mode.shutdown))
    # The first guest never finishes stopping.
    now = after(answered(answered(replace(today, nodes={**today.nodes, N1: down}), DB), WEB))
    held = now.status.service_status[DB]
    assert (held.waits_for, held.wait_since, held.wait_until) == ((WEB,), NOW, NOW + LEAVE_S)
    for later_s in range(1, LEAVE_S):
        assert decide(now, NOW + later_s).status is None
    assert next_of(now, DB, NOW + LEAVE_S).state is State.relocate


# Startup options


def recovering(*places: Startup) -> View:
    """They lost n1 together and are about to start on n2."""
    services = {sid: entry(State.recovery, "n1", target="n2", batch="n1/1") for sid in SIDS}
    today = view(services)
    configs = {sid: Config(N2, 6, startup=place) for sid, place in zip(SIDS, places, strict=True)}
    fenced = node(N1, age_s=NORMAL.takeover_after_s + 1, fenced=True)
    return replace(today, configs=configs, nodes={**today.nodes, N1: fenced})


def started_of(view: View) -> set[str]:
    return {sid for sid, service in view.status.service_status.items() if service.state is State.started}


def test_recovered_guests_follow_startup_options() -> None:
    now = after(recovering(Startup(2), Startup(1, up_s=10), Startup()))
    assert started_of(now) == {WEB}
    assert "startup order 1" in now.status.service_status[DB].cause
    now = after(answered(now, WEB))
    assert started_of(after(now)) == {WEB}
    now = after(now, NOW + 10)
    assert started_of(now) == {WEB, DB}
    now = after(answered(now, DB), NOW + 10)
    assert started_of(after(now, NOW + 10)) == set(SIDS)


def test_startup_order_holds_if_the_node_restarts_during_the_wait() -> None:
    now = after(recovering(Startup(2), Startup(1), Startup()))
    now = replace(now, nodes={**now.nodes, N2: node(N2, incarnation=2)})
    now = after(after(after(now)))
    assert started_of(now) == {WEB}
    assert started_of(after(after(answered(now, WEB)))) == {WEB, DB}


def test_startup_wait_is_bounded_and_skips_failed_guest() -> None:
    now = after(recovering(Startup(2), Startup(1, up_s=3600), Startup()))
    assert started_of(after(now, NOW + STARTUP_S)) == set(SIDS)
    failed = msgspec.structs.replace(now.status.service_status[WEB], state=State.error, retry_at=5000)
    status = msgspec.structs.replace(now.status, service_status={**now.status.service_status, WEB: failed})
    assert DB in started_of(after(replace(now, status=status)))


def test_without_options_all_start_at_once() -> None:
    assert started_of(after(recovering(Startup(), Startup(), Startup()))) == set(SIDS)


def test_rule_overrides_conflicting_startup_options() -> None:
    today = recovering(Startup(9), Startup(1), Startup(5))
    now = after(replace(today, rules=compile_rules((order(),), SIDS, (N1, N2, N3))))
    # A rule's dependency ignores startup options.
    assert started_of(now) == {DB}
    now = after(answered(now, DB))
    assert started_of(after(now)) == {DB, WEB}


def test_ordinary_start_ignores_options() -> None:
    today = recovering(Startup(2), Startup(1), Startup())
    services = {sid: entry(State.request_start, "n2") for sid in SIDS}
    status = msgspec.structs.replace(today.status, service_status=services)
    assert started_of(after(replace(today, status=status))) == set(SIDS)


def test_reboot_follows_startup_options() -> None:
    today = view({sid: runs(since=900) for sid in SIDS})
    configs = {sid: Config(N1, 5, startup=Startup(order)) for sid, order in zip(SIDS, (3, 2, 1), strict=True)}
    today = replace(today, configs=configs, nodes={**today.nodes, N1: node(N1, incarnation=2)})
    assert started_of(after(today)) == {MAIL}
