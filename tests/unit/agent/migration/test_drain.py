"""A drain reports whether a guest that HA has moved runs again."""

import pytest

from agent.migration.drain import start_result
from ha.status import Service, State


def entry(state, node="n2", **fields):
    return Service(state=state, node=node, uid="u", incarnation=1, cause="why", **fields)


STUCK = entry(State.request_start, is_stuck=True)


@pytest.mark.parametrize(
    ("service", "was_running", "result"),
    [
        (entry(State.started, running=1), True, ""),
        (entry(State.started), True, None),
        (entry(State.started, "n1", running=1), True, "HA moved it back to n1"),
        (entry(State.error), True, "it does not run on n2: why"),
        (entry(State.stopped, request="stopped"), True, ""),
        (entry(State.request_start, is_stuck=True, running_since=900), True, ""),
        (entry(State.request_start, is_stuck=True, wait_until=1300), True, None),
        (STUCK, True, "it does not run on n2: why"),
        (STUCK, False, ""),
    ],
)
def test_start_result(service, was_running, result):
    assert start_result(service, "n1", was_running=was_running) == result
