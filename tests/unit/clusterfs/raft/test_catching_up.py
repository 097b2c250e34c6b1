"""A lagging follower catches up despite continuous writes and log compaction."""

from dataclasses import replace
from pathlib import Path

import pytest

from clusterfs.raft.consensus import MAX_RETAINED_INTERVALS

from sim.raft.raft_sim import QUICK, STEP_S, Sim

# A snapshot transfer takes about ten steps, long enough for the next one to become due.
NARROW = replace(QUICK, compact_entries=10, keep_entries=0, snapshot_chunk_bytes=200, snapshot_window_bytes=400)


def left_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> tuple[Sim, str, str]:
    """Return the cluster, its leader, and a partitioned follower that needs a snapshot."""
    sim = Sim(tmp_path, monkeypatch, seed=seed, options=NARROW)
    sim.found(3)
    sim.run_until(lambda: sim.leader() is not None)
    sim.run(1.0)
    leader = sim.leader() or ""
    away = next(node.uid for node in sim.alive() if node.uid != leader)
    sim.cuts |= {frozenset((away, node.uid)) for node in sim.alive() if node.uid != away}
    for number in range(200):
        sim.propose(leader, f"early {number}")
        sim.step()
    return sim, leader, away


@pytest.mark.parametrize("seed", range(5))
def test_lagging_follower_catches_up_under_load(seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sim, leader, away = left_behind(tmp_path, monkeypatch, seed)
    sim.cuts.clear()
    lags = []
    for number in range(1000):
        sim.propose(leader, f"late {number}")
        sim.step()
        behind, ahead = sim.nodes[away].consensus, sim.nodes[leader].consensus
        assert behind is not None and ahead is not None
        lags.append(ahead.raftCommitIndex - behind.raftLastApplied)
        if lags[-1] < NARROW.compact_entries:
            break
    assert lags[-1] < NARROW.compact_entries, f"still lags by {min(lags[-100:])} to {max(lags[-100:])} entries"
    sim.require_nothing_lost()


def test_log_retention_for_stalled_follower_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sim, leader, _away = left_behind(tmp_path, monkeypatch, 0)
    # Only the follower's replies are lost.
    away = next(node.uid for node in sim.alive() if frozenset((leader, node.uid)) in sim.cuts)
    sim.cuts.clear()
    sim.deaf = {(away, node.uid): sim.now for node in sim.alive() if node.uid != away}
    consensus = sim.nodes[leader].consensus
    assert consensus is not None
    for number in range(300):
        sim.propose(leader, f"late {number}")
        sim.step()
        kept = consensus.log.last_index - consensus.log.base_index
        # The log also grows while the last snapshot was, and the next one is, being written: up to 0.5 s each.
        assert kept <= MAX_RETAINED_INTERVALS * NARROW.compact_entries + 2 * (0.5 / STEP_S + 2)
