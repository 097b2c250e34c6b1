"""No single clock moves the cluster's time."""

from types import SimpleNamespace

import pytest

from clusterfs import cluster_time
from clusterfs.replica.state_machine import StoreMachine
from clusterfs.state.commands import Envelope, Write, encode
from clusterfs.status import table, timekeeper
from clusterfs.status.gossip import Gossip
from clusterfs.status.timekeeper import IMPLAUSIBLE_WAIT_S, JUMP_WAIT_S, PEERS_WAIT_S, SYNCHRONIZED_JUMP_WAIT_S

EPOCH_S = 1_800_000_000
YEAR_S = 366 * 86_400
either_way = pytest.mark.parametrize("jump_s", [YEAR_S, -YEAR_S])


class Node:
    def __init__(self, path):
        self.path = path
        self.up_s = self.wrong_s = 0
        self.is_synchronized = self.has_peers = False
        self.recorded_s = EPOCH_S - 60

    @property
    def right_s(self):
        return EPOCH_S + self.up_s

    def start(self):
        self.keeper = timekeeper.Timekeeper(self.path, lambda: (self.recorded_s, self.has_peers), is_new_cluster=False)
        self.wait(0)

    def wait(self, seconds, **peers):
        self.up_s += seconds
        for uid, wrong_s in peers.items():
            self.keeper.hear(uid, self.right_s + wrong_s)
        self.keeper.update(peers)

    def view(self):
        """Return the errors of the cluster's time and of a stamp, and whether the clock is trusted."""
        stamp_ms = self.keeper.stamp_ms()
        stamp_s = stamp_ms / 1000 - self.right_s if stamp_ms else None
        return cluster_time.now() - self.right_s, stamp_s, cluster_time.is_clock_trusted()


@pytest.fixture
def node(tmp_path, monkeypatch):
    node = Node(tmp_path / cluster_time.NAME)
    clock = SimpleNamespace(
        time=lambda: node.right_s + node.wrong_s, clock_gettime=lambda _: node.up_s, CLOCK_BOOTTIME=0
    )
    monkeypatch.setattr(cluster_time, "time", clock)
    monkeypatch.setattr(cluster_time, "PATH", node.path)
    monkeypatch.setattr(timekeeper, "time", clock)
    monkeypatch.setattr(timekeeper, "is_synchronized", lambda: node.is_synchronized)
    return node


@either_way
@pytest.mark.parametrize("peers", [{}, {"b": 0}, {"b": 0, "c": 0}])
def test_a_jump_is_ignored_at_once_and_until_it_is_corrected(node, jump_s, peers):
    node.start()
    node.wait(5, **peers)
    node.wrong_s = jump_s
    assert node.view() == (0, 0, False)
    node.wait(3600, **peers)
    assert node.view() == (0, 0, False)
    node.wrong_s = 0
    node.wait(5, **peers)
    assert node.view() == (0, 0, True)


@pytest.mark.parametrize(("is_synchronized", "wait_s"), [(False, JUMP_WAIT_S), (True, SYNCHRONIZED_JUMP_WAIT_S)])
def test_a_single_node_accepts_a_lasting_jump(node, is_synchronized, wait_s):
    node.start()
    node.wrong_s = 7200
    node.is_synchronized = is_synchronized
    node.wait(5)
    node.wait(wait_s - 1)
    assert node.view() == (0, 0, False)
    node.wait(1)
    assert node.view() == (7200, 7200, True)


def test_only_a_majority_of_clocks_moves_the_time(node):
    node.start()
    node.wait(5, b=YEAR_S, c=0)
    assert node.view() == (0, 0, True)
    node.wait(2 * JUMP_WAIT_S, b=YEAR_S)
    assert node.view() == (0, 0, False)
    node.wait(5, b=YEAR_S, c=YEAR_S)
    assert node.view() == (YEAR_S, YEAR_S, False)


@either_way
def test_a_node_that_starts_with_an_implausible_clock_dates_nothing_for_a_while(node, jump_s):
    node.wrong_s = jump_s
    node.start()
    assert node.view() == (jump_s, None, False)
    assert cluster_time.not_in_the_past(cluster_time.now()) >= node.recorded_s
    node.wait(IMPLAUSIBLE_WAIT_S)
    assert node.view() == (jump_s, jump_s, True)


def test_a_starting_member_waits_for_the_others_clocks_but_not_for_older_releases(node):
    node.has_peers = True
    node.start()
    assert node.view() == (0, None, False)
    node.wait(PEERS_WAIT_S)
    assert node.view() == (0, 0, True)


def test_the_history_survives_a_leader_whose_clock_jumps(node):
    node.start()
    machine = StoreMachine(stamp_ms=node.keeper.stamp_ms)
    for index, node.wrong_s in enumerate((0, 0, YEAR_S, 0), start=1):
        machine.apply(index, machine.stamp(encode(Envelope(Write("a", b"%d" % index)))))
    assert [record.time_ms for record in machine.state.history] == [EPOCH_S * 1000] * 4


def test_digests_carry_the_clocks(node):
    node.start()
    gossip = Gossip(uid="a", name="a", send=lambda *_: None, timekeeper=node.keeper)
    gossip.links(frozenset("bcd"))
    gossip.receive("d", table.encode(table.Digest(1, {}, {}, [])))
    for uid in "bc":
        peer = Gossip(uid=uid, name=uid, send=lambda data, _, u=uid: gossip.receive(u, data), wall=lambda: EPOCH_S - 99)
        peer.links(frozenset("a"))
        peer.step()
    gossip.step()
    assert cluster_time.read().offset_s() == 99
