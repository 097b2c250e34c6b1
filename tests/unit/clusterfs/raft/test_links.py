"""Real replicas on two links, with packets dropped by the kernel. Node N has the address 127.0.LINK.N."""

import tempfile
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from clusterfs.raft import Address, Links, Options
from clusterfs.raft.routes import FAILBACK_S, choose
from ha.leases import FAST

from support.network_namespaces import isolated, sh
from support.raft_cluster import Authority, Cluster, until

UIDS = ("a", "b", "c")


def address(uid, link):
    return Address(f"127.0.{link}.{UIDS.index(uid) + 1}", 5405)


def start(directory, linked=UIDS):
    cluster = Cluster(directory, Authority(directory / "pki"), options=Options())
    cluster.addresses = {uid: address(uid, 0) for uid in UIDS}
    cluster.founders = dict(cluster.addresses)
    for uid in UIDS:
        cluster.start(uid)
    for uid in linked:
        peers = {other: {1: address(other, 1)} for other in linked}
        cluster.replicas[uid].set_links(Links(peers.pop(uid), peers, (0, 1)))
    cluster.leader()
    until(lambda: len(links(cluster, "is_up")) == 6 + len(linked) * (len(linked) - 1), what="all connections")
    return cluster


def links(cluster, condition):
    return {
        (uid, peer, number)
        for uid, replica in cluster.replicas.items()
        for peer, states in replica.link_status().items()
        for number, state in states.items()
        if getattr(state, condition)
    }


def drop(match):
    sh(f"nft 'flush ruleset; table ip cut {{ chain in {{ type filter hook input priority 0; {match} drop; }}; }}'")


def keep_committing(cluster, span_s):
    """Commit through every node in turn, as lease renewals do. Each commit must fit the stall that HA tolerates."""
    end = time.monotonic() + span_s
    while time.monotonic() < end:
        for replica in cluster.replicas.values():
            replica.propose(b"x", deadline_s=FAST.tolerates_s)
        time.sleep(0.1)


def in_use(cluster):
    return {number for _, _, number in links(cluster, "is_active")}


@isolated
async def test_commits_continue_when_a_link_drops_packets_in_one_direction():
    with tempfile.TemporaryDirectory() as directory:
        cluster = start(Path(directory))
        # Whichever link came up first is in use.
        leader = cluster.leader()
        number = min(one for uid, _, one in links(cluster, "is_active") if uid == leader)
        drop(f"ip saddr {address(leader, number).host}")
        keep_committing(cluster, 1.0)
        lost = {(one, other, number) for one in UIDS for other in UIDS if leader in (one, other)}
        until(lambda: not lost & (links(cluster, "is_up") | links(cluster, "is_active")), what="the link's loss")
        # Link 1 can be removed while it is in use.
        sh("nft flush ruleset")
        for replica in cluster.replicas.values():
            replica.set_links(Links())
        until(lambda: len(links(cluster, "is_up")) == 6 and in_use(cluster) == {0}, what="link 0 alone")
        keep_committing(cluster, 0.1)
        assert not any(replica.status().failure for replica in cluster.replicas.values())
        cluster.stop_all()


@pytest.mark.soak
@isolated
async def test_every_kind_of_cut_is_survived_and_traffic_returns():
    with tempfile.TemporaryDirectory() as directory:
        cluster = start(Path(directory))
        for role in (cluster.leader, cluster.follower, None):
            for side in ("saddr", "daddr") if role else ("saddr",):
                until(lambda: len(links(cluster, "is_up")) == 12 and in_use(cluster) == {0}, what="link 0 in use")
                drop(f"ip {side} {address(role(), 0).host if role else '127.0.0.0/24'}")
                keep_committing(cluster, 2.0)
                assert 1 in in_use(cluster)
                sh("nft flush ruleset")
        cluster.stop_all()


@pytest.mark.soak
@isolated
async def test_avoided_link_is_a_last_resort_even_if_the_peer_prefers_it():
    with tempfile.TemporaryDirectory() as directory:
        cluster = start(Path(directory))
        peers = {other: {1: address(other, 1)} for other in "bc"}
        cluster.replicas["a"].set_links(Links({1: address("a", 1)}, peers, (0, 1), frozenset({("b", 0)})))
        until(lambda: ("a", "b", 1) in links(cluster, "is_active"), what="the other link")
        for _ in range(int(8 * FAILBACK_S)):
            keep_committing(cluster, 0.3)
            assert ("a", "b", 1) in links(cluster, "is_active")
        drop("ip saddr 127.0.1.0/24")
        until(lambda: ("a", "b", 0) in links(cluster, "is_active"), what="the avoided link")
        cluster.stop_all()


@pytest.mark.soak
@isolated
async def test_node_without_the_second_link_keeps_working():
    with tempfile.TemporaryDirectory() as directory:
        cluster = start(Path(directory), linked=("a", "b"))
        drop("ip saddr 127.0.1.0/24")
        keep_committing(cluster, 1.5)
        assert in_use(cluster) == {0}
        cluster.stop_all()


def test_traffic_leaves_a_stalled_link_and_returns_only_to_a_stable_one():
    first, second = (SimpleNamespace(number=number, is_stalled=False, working_since=0.0) for number in (0, 1))
    both = [first, second]
    assert choose([], None, 0.0) is None
    assert choose(both, None, 0.0) is first
    assert choose(both, second, FAILBACK_S - 0.1) is second
    assert choose(both, second, FAILBACK_S) is first
    first.is_stalled = True
    assert choose(both, first, 0.0) is second
    second.is_stalled = True
    assert choose(both, second, 99.0) is second
