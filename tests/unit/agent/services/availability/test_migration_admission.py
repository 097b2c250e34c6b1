"""A direct migration of an HA guest is refused if HA would undo it or leave the guest off."""

import pytest

from agent.ha.admission import admit_migration
from ha.rules import Affinity, ResourceAffinity
from kvorum.errors import Refused

from unit.ha.test_failover_capacity import N1, N2, N3, A, B, view
from unit.ha.test_safe_moves import with_a_vm_partner

APART = view({A: N1, B: N2}, ResourceAffinity("apart", frozenset({A, B}), Affinity.negative))
TOGETHER = view({A: N1, B: N1}, ResourceAffinity("together", frozenset({A, B}), Affinity.positive))
FULL = view({A: N1, B: N2}, sizes={A: 2, B: 3})


@pytest.mark.parametrize(
    ("today", "is_restart", "cause"),
    [
        (APART, False, "rule apart keeps them apart"),
        (APART, True, "rule apart keeps them apart"),
        (TOGETHER, True, "kvorum ha migrate"),
        (FULL, True, "n2 .*memory"),
        (with_a_vm_partner(N1), False, "ct:110 would wait"),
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
