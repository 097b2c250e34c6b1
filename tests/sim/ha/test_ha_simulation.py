"""Seeded simulations with partitions, crashes, freezes and late replies. See `test_ha_mutants` for mutation tests.
A failure prints its seed; `python -m ha.sim --seed N` prints its trace. `KVORUM_HA_SEEDS=2000` runs more seeds.
"""

import os
from random import Random

import pytest

from ha.sim.plan import plan
from ha.sim.world import Mutation, simulate

SEEDS = int(os.environ.get("KVORUM_HA_SEEDS", "300"))
GROUP = 25
AGENTS = ("agent", "agent", "cut", "power", "freeze", "restart-daemon")
CUTS = ("cut-off", "cut-off", "cut", "kill-keeper", "freeze", "command")


@pytest.mark.parametrize(
    "first", [0, *(pytest.param(first, marks=pytest.mark.soak) for first in range(GROUP, SEEDS, GROUP))]
)
def test_no_guest_runs_twice_and_cluster_settles(first: int) -> None:
    outcomes = [simulate(seed) for seed in range(first, min(first + GROUP, SEEDS))]
    assert [f"seed {outcome.seed}: {outcome.violation}" for outcome in outcomes if outcome.violation] == []
    # Guard against a vacuous simulation.
    assert sum(outcome.starts for outcome in outcomes) > 10
    assert sum(outcome.fences for outcome in outcomes) > 0


@pytest.mark.parametrize("seed", [497, 757, 1025, 1508, 2646, 2743, 3726, 5360, 5408, 5809, 6037, 6220, 7312])
def test_regression_seeds_pass(seed: int) -> None:
    assert simulate(seed).violation == ""


@pytest.mark.parametrize(
    "seed", [pytest.param(103, id="daemon restarts during a migration"), pytest.param(237, id="config is moved twice")]
)
def test_manual_moves_with_daemon_restarts(seed: int) -> None:
    events = plan(Random(f"plan {seed}"), ("move-by-hand", "snatch", "command", "restart-daemon"))
    assert simulate(seed, events=events).violation == ""


def test_seed_is_deterministic() -> None:
    assert simulate(3) == simulate(3)


@pytest.mark.parametrize(
    ("kinds", "fences"),
    [
        pytest.param(AGENTS, 40, id="fence agents that confirm late"),
        pytest.param(CUTS, 40, id="fence agents that cut nodes off from their disks"),
        pytest.param(("snatch", "snatch", "add", "power"), 0, id="files that are moved as a migration ends"),
        pytest.param(("back-up", "command", "power", "spoil"), 0, id="tasks that hold guests"),
    ],
)
@pytest.mark.soak
def test_focused_event_mixes_cause_no_double_run(kinds: tuple[str, ...], fences: int) -> None:
    outcomes = [simulate(seed, Mutation(), plan(Random(f"agents {seed}"), kinds)) for seed in range(40)]
    assert [f"seed {outcome.seed}: {outcome.violation}" for outcome in outcomes if outcome.violation] == []
    assert sum(outcome.fences for outcome in outcomes) >= fences
