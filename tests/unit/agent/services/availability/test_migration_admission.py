"""A direct migration of an HA guest is refused if HA would undo it or leave the guest off."""

from dataclasses import replace

import pytest

from agent.ha.admission import admit_migration
from ha.rules import Affinity, ResourceAffinity
from ha.status import LrmStatus, Mode
from kvorum.errors import Refused

from unit.ha.test_failover_capacity import N1, N2, N3, A, B, view
from unit.ha.test_safe_moves import with_a_vm_partner

APART = view({A: N1, B: N2}, ResourceAffinity("apart", frozenset({A, B}), Affinity.negative))
TOGETHER = view({A: N1, B: N1}, ResourceAffinity("together", frozenset({A, B}), Affinity.positive))
FULL = view({A: N1, B: N2}, sizes={A: 2, B: 3})


def with_target(**fields):
    today = view({A: N1})
    return replace(today, nodes={**today.nodes, N2: replace(today.nodes[N2], **fields)})


@pytest.mark.parametrize(
    ("today", "is_restart", "cause"),
    [
        (APART, False, "rule apart keeps them apart"),
        (APART, True, "rule apart keeps them apart"),
        (TOGETHER, True, "kvorum ha migrate"),
        (FULL, True, "n2 .*memory"),
        (with_a_vm_partner(N1), False, "ct:110 would wait"),
        (with_target(lease=None), False, "n2 has no live lease"),
        (with_target(lease=replace(FULL.nodes[N2].lease, age_s=60)), True, "n2 has no live lease"),
        (with_target(lrm=LrmStatus(incarnation=1, tracked=(A,), mode=Mode.restart)), False, "n2 is shutting down"),
        (with_target(lrm=LrmStatus(incarnation=1, tracked=(A,), mode=Mode.shutdown)), True, "n2 is shutting down"),
        (with_target(lrm=LrmStatus(incarnation=1, tracked=(A,)).stopped()), True, "kvorum-ha is stopped"),
        (with_target(lrm=LrmStatus(incarnation=1)), True, "n2 does not guard it yet"),
    ],
)
def test_refused(today, is_restart, cause):
    with pytest.raises(Refused, match=cause):
        admit_migration(today, A, N2, is_restart=is_restart, now=1000)


@pytest.mark.parametrize(
    ("today", "target", "is_restart"), [(APART, N3, True), (FULL, N3, True), (FULL, N2, False), (TOGETHER, N2, False)]
)
def test_admitted(today, target, is_restart):
    assert admit_migration(today, A, target, is_restart=is_restart, now=1000) is None
