"""One node's gossip: local writes, local reads and messages to peers."""

import threading
from collections.abc import Callable

import pytest

from clusterfs.status import clusterlog, table
from clusterfs.status.gossip import DIGEST_FANOUT, DIGEST_INTERVAL_S, MAX_RRD_BYTES, Gossip
from clusterfs.status.table import Delta, Digest, GossipMessage, LogLines
from kvorum.errors import InvalidInput, KvorumError, QuotaExceeded


class Node:
    def __init__(self) -> None:
        self.now = 100.0
        self.said: list[tuple[GossipMessage, str | None]] = []
        self.gossip = Gossip(
            uid="u1",
            name="n1",
            send=lambda payload, uid: self.said.append((table.decode(payload), uid)),
            clock=lambda: self.now,
            wall=lambda: 1_000.0,
        )

    def step(self) -> list[tuple[GossipMessage, str | None]]:
        self.said.clear()
        self.gossip.step()
        return list(self.said)


@pytest.fixture
def node() -> Node:
    node = Node()
    node.gossip.links(frozenset({"u2"}))
    node.step()
    return node


@pytest.mark.parametrize(
    ("key", "value", "error"),
    [
        ("k", b"x" * (32 * 1024 + 1), QuotaExceeded),
        ("", b"x", InvalidInput),
        ("k" * 256, b"x", InvalidInput),
        ("ä" * 128, b"x", InvalidInput),
        ("k\0", b"x", InvalidInput),
        ("rrd/pve-node-9.0/n1", b"1" * (MAX_RRD_BYTES + 1), QuotaExceeded),
        ("rrd/pve-node-9.0/n1", b"1\n2", InvalidInput),
    ],
)
def test_invalid_or_oversized_item_rejects_whole_update(
    node: Node, key: str, value: bytes, error: type[KvorumError]
) -> None:
    with pytest.raises(error):
        node.gossip.set({"good": b"1", key: value})
    assert node.gossip.status_tables["u1"].values == {}


def test_limits_are_inclusive_and_key_count_is_limited(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.gossip.set({"k" * 255: b"x" * 32 * 1024})
    monkeypatch.setattr(table, "MAX_KEYS", 2)
    node.gossip.set({"b": b"1"})
    with pytest.raises(QuotaExceeded):
        node.gossip.set({"c": b"1"})
    node.gossip.set({"b": b""})
    node.gossip.set({"c": b"1"})
    assert set(node.gossip.status_tables["u1"].values) == {"k" * 255, "c"}


def test_empty_value_deletes_and_counters_only_increase(node: Node) -> None:
    gossip = node.gossip
    gossip.set({"a": b"1"})
    first = gossip.versions("u1")["a"]
    gossip.set({"a": b"1"})
    assert gossip.versions("u1")["a"] > first
    gossip.set({"a": b"", "none": b""})
    assert gossip.get("u1", "a") is None
    assert gossip.versions("u1") == {}
    gossip.set({"a": b"1"})
    assert gossip.versions("u1")["a"] > first + 1


def test_updates_are_sent_in_one_delta(node: Node) -> None:
    node.gossip.set({"a": b"1"})
    node.gossip.set({"b": b"2"})
    assert [(type(message), uid) for message, uid in node.step()] == [(Delta, None)]
    assert node.step() == []


def test_digest_is_sent_on_connect_and_periodically(node: Node) -> None:
    node.gossip.links(frozenset({"u2", "u3"}))
    assert [(type(message), uid) for message, uid in node.step()] == [(Digest, "u3")]
    node.now += 5.0
    assert [(type(message), uid) for message, uid in node.step()] == [(Digest, "u2"), (Digest, "u3")]


def test_delta_with_gap_is_dropped_and_triggers_digest(node: Node) -> None:
    node.gossip.receive("u2", table.encode(Delta("u2", 5, 3, 4, [("a", 4, b"x")])))
    assert [(type(message), uid) for message, uid in node.step()] == [(Digest, "u2")]
    assert node.gossip.get("u2", "a") is None


def test_malformed_message_and_unknown_node_are_ignored(node: Node) -> None:
    node.gossip.receive("u2", b"nonsense")
    node.gossip.receive("u2", table.encode(Delta("ghost", 5, 0, 1, [("a", 1, b"x")])))
    node.step()
    assert set(node.gossip.status_tables) == {"u1"}


def test_records_expire_and_newest_wins(node: Node) -> None:
    gossip = node.gossip
    gossip.set({"rrd/pve-vm-9.0/100": b"old", "rrd/pve-node-9.0/n1": b"mine", "other": b"x"})
    node.now += 10
    gossip.receive("u2", table.encode(Delta("u2", 5, 0, 1, [("rrd/pve-vm-9.0/100", 1, b"new")])))
    node.step()
    records = gossip.newest("rrd/", max_age_s=300)
    assert records == [("pve-node-9.0/n1", b"mine"), ("pve-vm-9.0/100", b"new")]
    node.now += 291
    assert gossip.newest("rrd/", max_age_s=300) == [("pve-vm-9.0/100", b"new")]


def test_watcher_wakes_and_detects_missed_changes(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    gossip = node.gossip
    at = gossip.version
    timer = threading.Timer(0.05, gossip.set, [{"a": b"1"}])
    timer.start()
    changes = gossip.changes_after(at, timeout_s=20)
    timer.join()
    assert changes is not None
    assert [(change.uid, change.key) for change in changes] == [("u1", "a")]
    monkeypatch.setattr("clusterfs.status.gossip._RECENT", 2)
    for number in range(3):
        gossip.set({"a": b"%d" % number})
    assert gossip.changes_after(at, timeout_s=0) is None
    recent = gossip.changes_after(gossip.version - 1, timeout_s=0)
    assert recent is not None
    assert len(recent) == 1


def test_line_numbers_continue_after_restart(node: Node) -> None:
    assert node.gossip.log(priority=6, tag="t", user="root", message="one").uid == 1
    earlier = Gossip(uid="u1", name="n1", send=lambda _payload, _uid: None)
    lines = [earlier.log(priority=6, tag="t", user="root", message=f"m{number}") for number in range(5)]
    node.gossip.receive("u2", table.encode(LogLines(lines)))
    node.step()
    assert node.gossip.log(priority=6, tag="t", user="root", message="two").uid == 6


def test_thread_publishes_changes_and_stops(node: Node) -> None:
    reported = threading.Event()
    send: Callable[[bytes, str | None], None] = lambda payload, _uid: (  # noqa: E731
        reported.set() if isinstance(table.decode(payload), Delta) else None
    )
    gossip = Gossip(uid="u1", name="n1", send=send)
    gossip.links(frozenset({"u2"}))
    gossip.start()
    gossip.set({"a": b"1"})
    assert reported.wait(20)
    gossip.stop()
    assert not gossip._thread.is_alive()


@pytest.mark.parametrize(
    "lie",
    [
        Digest(1, {"u1": (2**63, 0)}, {}, []),
        Digest(1, {"u1": (0, 2**64 - 1)}, {}, []),
        Delta("u1", 2**64 - 1, 0, 0, []),
        Digest(1, {}, {}, [f"u{n}" for n in range(2000)]),
    ],
)
def test_out_of_range_counter_does_not_block_publishing(node: Node, lie: GossipMessage) -> None:
    """Adopting such a counter would make all later updates invalid."""
    node.gossip.receive("u2", table.encode(lie))
    node.step()
    node.gossip.set({"a": b"1"})
    assert [type(message) for message, _uid in node.step()] == [Delta]
    assert len(node.gossip._heard) < 10


def test_out_of_range_line_number_does_not_block_logging(node: Node) -> None:
    lie = clusterlog.line(uid=2**63 - 1, time=1, priority=6, tag="t", pid=1, node="n1", user="root", message="m")
    node.gossip.receive("u2", table.encode(LogLines([lie])))
    node.step()
    assert clusterlog.validation_error(node.gossip.log(priority=6, tag="t", user="root", message="still here")) == ""


def test_peer_table_is_bounded_by_key_limit(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "MAX_KEYS", 10)
    monkeypatch.setattr(table, "MAX_DELETED", 0)
    for start in range(1, 40, 5):
        items: list[tuple[str, int, bytes | None]] = [(f"k{n}", n, b"x") for n in range(start, start + 5)]
        node.gossip.receive("u2", table.encode(Delta("u2", 1, start - 1, start + 4, items)))
        node.step()
    assert len(node.gossip.status_tables["u2"].items) <= 11


def test_checksums_of_evicted_rings_are_dropped(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clusterlog, "MAX_RINGS", 3)
    for n in range(20):
        line = clusterlog.line(uid=1, time=n, priority=6, tag="t", pid=1, node=f"x{n}", user="root", message="m")
        node.gossip.receive("u2", table.encode(LogLines([line])))
        node.now += 10
        node.step()
    assert len(node.gossip._checks) <= 4


def test_periodic_digests_go_to_a_few_peers_and_reach_all_in_turn(node: Node) -> None:
    peers = sorted(f"p{number}" for number in range(29))
    node.gossip.links(frozenset(peers))
    assert sorted(uid for _, uid in node.step()) == peers, "each new connection gets one"
    reached = set()
    for _ in range(8):
        node.now += DIGEST_INTERVAL_S
        sent = node.step()
        recipients = {uid for _, uid in sent}
        assert len(sent) == DIGEST_FANOUT
        assert peers[sent[0][0].turn % len(peers)] in recipients, "this peer repairs the cluster log"
        reached |= recipients
    assert reached == set(peers)
