"""A drain reports whether a guest that HA has moved runs again."""

import pytest

from agent.migration.drain import start_result
from ha.status import Service, State


def entry(state, node="n2", **fields):
    return Service(state=state, node=node, uid="u", incarnation=1, cause="why", **fields)


STUCK = entry(State.request_start, is_stuck=True)


@pytest.mark.parametrize(
    ("service", "was_stuck", "result"),
    [
        (entry(State.started, running=1), False, ""),
        (entry(State.started), False, None),
        (entry(State.started, "n1", running=1), False, "HA moved it back to n1"),
        (entry(State.error), False, "it does not run on n2: why"),
        (entry(State.stopped, request="stopped"), False, ""),
        (entry(State.request_start, is_stuck=True, running_since=900), False, ""),
        (entry(State.request_start, is_stuck=True, wait_until=1300), False, None),
        (STUCK, False, "it does not run on n2: why"),
        (STUCK, True, ""),
    ],
)
def test_start_result(service, was_stuck, result):
    assert start_result(service, "n1", was_stuck=was_stuck) == result
