"""Which silent nodes a fence device may switch off."""

import pytest

from ha.leases import FAST, Lease
from ha.runtime.inputs import fence_candidates
from ha.status import LrmStatus, ManagerStatus, Mode, Result, Service, State
from ha.view import Node, View

STOPPED = {"order": Result(sid="vm:1", state=State.relocate, exit_code=0)}
FAILED = {"order": Result(sid="vm:1", state=State.started, exit_code=1)}
RUNS = {"order": Result(sid="vm:1", state=State.started, exit_code=0)}


@pytest.mark.parametrize(
    ("mode", "state", "results", "is_candidate"),
    [
        (Mode.active, State.started, RUNS, True),
        (Mode.active, State.started, {}, True),
        (Mode.active, State.freeze, RUNS, True),
        (Mode.shutdown, State.relocate, {}, True),
        (Mode.restart, State.freeze, RUNS, False),
        (Mode.shutdown, State.recovery, STOPPED, False),
        (Mode.shutdown, State.error, FAILED, False),
    ],
)
@pytest.mark.parametrize("tracked", [("vm:1",), ()])
def test_only_a_node_that_blocks_a_recovery_is_switched_off(mode, state, results, is_candidate, tracked):
    lease = Lease(1, 1, is_fenced=False, age_s=60.0, terms=FAST.terms)
    view = View(
        is_leader=True,
        is_quorate=True,
        self_node="n1",
        nodes={"n2": Node("n2", "u2", lease, LrmStatus(mode=mode, results=results, tracked=tracked))},
        resources={},
        configs={},
        status=ManagerStatus(service_status={"vm:1": Service(state=state, node="n2", uid="order", incarnation=1)}),
        status_version=1,
    )
    assert ("n2" in fence_candidates(view)) == (is_candidate and bool(tracked))
