"""Heartbeats, elections and commits on slow, hung and restored disks, in simulated time."""

import copy
from dataclasses import replace

import pytest

from clusterfs.raft.journal import FileLog

from sim.raft.raft_sim import QUICK, Sim
from sim.raft.sim_disk import SimDisk, SimFiles


def settled(monkeypatch, seed=1, size=3, options=QUICK):
    sim = Sim(None, monkeypatch, seed=seed, options=options, keeps_sent=False)
    sim.found(size)
    sim.run_until(lambda: sim.leader() is not None)
    sim.run(1)
    return sim


def write(sim, uid, text, *, limit_s):
    """Write through a node, repeating the write if a change of leader refuses it."""
    end = sim.now + limit_s
    while text not in sim.acknowledged:
        text += "'"
        sim.propose(uid, text)
        sim.run_until(lambda text=text: text not in sim.waiting, limit_s=end - sim.now, what=text)


def slow_down(sim, sync_s):
    for node in sim.nodes.values():
        node.least_write_s = sync_s


@pytest.mark.parametrize("sync_s", [0.8, 2.0, 6.0])
def test_slow_disks_cause_no_election(monkeypatch, sync_s):
    sim = settled(monkeypatch)
    terms = len(sim.checks.leaders)
    slow_down(sim, sync_s)
    for number in range(9):
        write(sim, f"n{number % 3 + 1}", f"e{number}", limit_s=2 * sync_s + 0.5)
    assert len(sim.checks.leaders) == terms


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("seed", range(5))
def test_an_election_takes_as_long_as_the_disks_need(monkeypatch, seed, size):
    sim = settled(monkeypatch, seed, size)
    slow_down(sim, 3.0)
    term = sim.nodes[sim.leader()].consensus.raftCurrentTerm
    sim.crash(sim.leader())
    sim.run_until(lambda: sim.leader() is not None, limit_s=20)
    assert sim.nodes[sim.leader()].consensus.raftCurrentTerm <= term + 2


@pytest.mark.parametrize("is_leader", [False, True])
@pytest.mark.parametrize("is_full", [False, True])
def test_a_node_writes_through_the_others_while_its_disk_is_stalled(monkeypatch, is_leader, is_full):
    sim = settled(monkeypatch, options=replace(QUICK, window_entries=20))
    uid = next(uid for uid in sim.nodes if (uid == sim.leader()) == is_leader)
    sim.nodes[uid].disk.is_full = is_full
    sim.nodes[uid].hangs_until = 0 if is_full else sim.now + 1000
    synced = sim.nodes[uid].durable.last_index
    for number in range(150):
        write(sim, uid, f"{number} {'x' * 100}", limit_s=1)
        sim.run(0.1)
    assert sim.leader() != uid
    assert sim.nodes[uid].durable.last_index < synced + 50, "the disk must have stalled"
    sim.heal()
    sim.run(3)
    assert sim.nodes[uid].durable.last_index == sim.nodes[uid].consensus.log.last_index
    sim.require_nothing_lost()


def test_nothing_is_acknowledged_while_only_a_minority_can_sync(monkeypatch):
    sim = settled(monkeypatch)
    for node in list(sim.nodes.values())[1:]:
        node.hangs_until = sim.now + 1000
    for uid in sim.nodes:
        sim.propose(uid, uid)
    sim.run(20)
    assert not sim.acknowledged


@pytest.mark.parametrize("power", [False, True])
def test_a_restarted_sole_voter_shows_its_last_write_before_it_can_sync(monkeypatch, power):
    sim = settled(monkeypatch, size=1)
    write(sim, "n1", "last", limit_s=1)
    applied = sim.nodes["n1"].consensus.raftLastApplied
    sim.crash("n1", power=power)
    restarted = sim.boot("n1")
    sim.nodes["n1"].hangs_until = sim.now + 1000
    sim.run(1)
    assert restarted.raftLastApplied == applied


def test_a_hung_disk_does_not_use_up_the_memory(monkeypatch):
    sim = settled(monkeypatch, options=replace(QUICK, unsynced_bytes=10_000))
    stalled = next(node for node in sim.nodes.values() if node.uid != sim.leader())
    stalled.hangs_until = sim.now + 1000
    for number in range(100):
        write(sim, sim.leader(), f"{number} {'x' * 500}", limit_s=1)
    assert 10_000 <= stalled.consensus.log.unsynced_bytes < 12_000
    sim.heal()
    sim.require_nothing_lost()


@pytest.mark.parametrize("writes", [5, 200])
def test_a_follower_with_old_data_is_repaired_and_named(monkeypatch, writes):
    sim = settled(monkeypatch)
    leader = sim.leader()
    node = next(node for node in sim.nodes.values() if node.uid != leader)
    old = copy.deepcopy((node.disk, node.durable))
    for number in range(writes):
        write(sim, leader, f"e{number}", limit_s=1)
    sim.run(1)
    sim.crash(node.uid)
    node.disk, node.durable = old
    # The leader's belief about this disk is wrong until the node has answered.
    with monkeypatch.context() as patch:
        patch.setattr(sim, "_check_beliefs", lambda *_: None)
        sim.boot(node.uid)
        sim.run(3)
    assert node.consensus.raftLastApplied == sim.nodes[leader].consensus.raftLastApplied
    assert sim.nodes[leader].consensus.status(sim.now).lost_entries == (node.uid,)
    sim.require_nothing_lost()


def test_the_log_continues_in_its_reserve_on_a_full_disk(monkeypatch):
    sim = Sim(None, monkeypatch, seed=1, options=replace(QUICK, compact_entries=10_000))
    sim.reserve_segments = 4
    sim.found(1)
    sim.run(1)
    node = sim.nodes["n1"]
    node.disk.is_full = True
    for number in range(4 * sim.segment_bytes // 600):
        write(sim, "n1", f"{number} {'x' * 500}", limit_s=1)
    sim.crash("n1", power=True)
    sim.heal()
    sim.require_nothing_lost()
    assert sum(name.startswith("log.reserve") for name in node.disk.names) == 4


def stalled_follower(sim):
    node = next(node for node in sim.nodes.values() if node.uid != sim.leader())
    node.hangs_until = sim.now + 1000
    return node


def test_a_follower_that_loses_its_unsynced_entries_gets_a_whole_snapshot(monkeypatch):
    sim = settled(monkeypatch)
    node = stalled_follower(sim)
    for number in range(260):
        write(sim, sim.leader(), f"e{number}", limit_s=1)
    sim.run(1)
    sim.crash(node.uid, power=True)
    node.hangs_until = 0
    sim.run(0.5)
    sim.boot(node.uid)
    sim.run_until(lambda: node.consensus.raftLastApplied > 260, limit_s=5)


def test_a_follower_without_room_is_only_probed(monkeypatch):
    sim = settled(monkeypatch, options=replace(QUICK, unsynced_bytes=10_000, compact_entries=1000))
    node = stalled_follower(sim)
    for number in range(100):
        write(sim, sim.leader(), f"{number} {'x' * 500}", limit_s=1)
    sim.keeps_sent = True
    sim.run(3)
    sent = [uid for uid, _ in sim.nodes[sim.leader()].exchange.sent if uid == node.uid]
    assert len(sent) <= 3 / QUICK.heartbeat_s + 2


def test_a_leader_whose_writes_cannot_commit_refuses_more(monkeypatch):
    sim = settled(monkeypatch, size=1, options=replace(QUICK, unsynced_bytes=10_000))
    sim.nodes["n1"].hangs_until = sim.now + 1000
    for number in range(100):
        sim.propose("n1", f"{number} {'x' * 500}")
        sim.step()
    assert sim.nodes["n1"].consensus.log.unsynced_bytes < 12_000


def test_a_requested_hand_over_does_not_wait_for_idle_disks(monkeypatch):
    sim = settled(monkeypatch)
    slow_down(sim, 0.8)
    old = sim.leader()
    for number in range(20):
        sim.propose(old, f"e{number}")
        sim.run(0.4)
        if number > 2 and sim.nodes[old].consensus.role() == "leader":
            sim._guarded(sim.nodes[old], sim.nodes[old].consensus.hand_over)
    assert len(set(sim.checks.leaders.values())) > 1


def test_a_late_preallocation_leaves_the_segment_that_is_being_written():
    disk = SimDisk()
    late = []

    def preallocate_late(operation, _name, is_done):
        while operation == "rename" and not is_done and late:
            late.pop()()

    log = FileLog(SimFiles(disk, preallocate_late), uid="n1", segment_bytes=1024, spawn=late.append)
    for index in (1, 2):
        log.add(bytes(600), index, 1)
        log.sync()
    assert FileLog(SimFiles(disk, lambda *_: None), uid="n1").last_index == 2
