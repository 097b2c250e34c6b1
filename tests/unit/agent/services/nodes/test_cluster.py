"""Bootstrap, join, leave and remove, between real agents over TLS."""

import asyncio
import datetime
import json
import time
from collections.abc import Callable
from typing import Any

import pytest

from agent.health.model import Finding, Severity
from agent.membership import join as membership_join
from agent.membership import qemu_certificate
from agent.pki import join_token, trust_store
from kvorum import errors
from kvorum.cli.nodes.cluster import node_row
from kvorum.v1 import cluster_pb2 as pb
from kvorum.v1 import store_pb2


async def found(world: Any) -> Any:
    node = await world.node()
    await node.cluster.BootstrapCluster(pb.BootstrapClusterRequest(cluster_name="test", address=node.address))
    return node


async def token_of(node: Any, ttl_s: int = 0) -> str:
    return (await node.cluster.CreateJoinToken(pb.CreateJoinTokenRequest(ttl_seconds=ttl_s))).token


async def join(world: Any, first: Any, node: Any, token: str, **fields: str) -> pb.Node:
    request = pb.JoinClusterRequest(
        **{"address": first.target, "token": token, "local_address": node.address, **fields}
    )
    return (await node.cluster.JoinCluster(request)).node


async def eventually(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(10):
        while not condition():
            await asyncio.sleep(0.05)


async def test_bootstrap_writes_initial_files(world: Any) -> None:
    node = await found(world)
    entries = node.store.entries
    assert sorted(entries) == ["datacenter.cfg", "kvorum-root-ca.pem", "priv/kvorum-root-ca.key", "storage.cfg"]
    assert entries["kvorum-root-ca.pem"].content == node.paths.pki.ca.read_bytes()
    assert node.paths.pki.key.stat().st_mode & 0o777 == 0o600
    assert (node.paths.pki.directory / "qemu" / "ca-cert.pem").read_bytes() == node.paths.pki.ca.read_bytes()
    assert node.paths.identity.stat().st_mode & 0o777 == 0o600
    assert node.is_listening()
    status = await node.cluster.GetClusterStatus(pb.GetClusterStatusRequest())
    assert (status.cluster_name, status.quorate, status.leader) == ("test", True, "nodes/n1")
    assert status.nodes[0].local


async def test_the_status_shows_a_lagging_replica(world: Any, monkeypatch: Any) -> None:
    node = await found(world)
    problem = Finding("store-lagging", "n1", Severity.error, "nodes/n1", "", "")
    monkeypatch.setattr(node.agent.registry.health, "_evaluate", lambda: None)
    node.agent.registry.health.problems = {problem.id: problem}
    status = await node.cluster.GetClusterStatus(pb.GetClusterStatusRequest())
    assert node_row(status.nodes[0])["state"] == "online, lagging"


async def test_a_second_node_joins_by_a_token(world: Any) -> None:
    first = await found(world)
    second = await world.node()
    node = await join(world, first, second, await token_of(first))
    assert node.name == "nodes/n2"
    assert [member.name for member in first.store.members.values()] == ["n1", "n2"]
    assert not [path for path in first.store.entries if path.startswith("priv/join-tokens")]
    for each in (first, second):
        status = await each.cluster.GetClusterStatus(pb.GetClusterStatusRequest())
        assert [node.name for node in status.nodes] == ["nodes/n1", "nodes/n2"]
        assert status.cluster_name == "test"


async def test_a_node_that_would_ignore_quotas_cannot_join(world: Any, raises: Any, monkeypatch: Any) -> None:
    first, second = await found(world), await world.node()
    await first.files.WriteEntry(store_pb2.WriteEntryRequest(path="quotas.cfg", content=b"web: guests=1\n"))
    token, admitted = await token_of(first), membership_join._admitted

    async def as_older_release(endpoint: Any, token: Any, ca: Any, request: Any) -> Any:
        older = pb.AdmitNodeRequest(**{field.name: value for field, value in request.ListFields() if field.number <= 6})
        return await admitted(endpoint, token, ca, older)

    with monkeypatch.context() as patched, raises(errors.Refused, "does not enforce"):
        patched.setattr(membership_join, "_admitted", as_older_release)
        await join(world, first, second, token)
    assert (await join(world, first, second, token)).name == "nodes/n2"


async def test_a_used_token_is_refused(world: Any, raises: Any) -> None:
    first = await found(world)
    token = await token_of(first)
    await join(world, first, await world.node(), token)
    third = await world.node()
    with raises(errors.PermissionDenied, "used already"):
        await join(world, first, third, token)
    assert third.is_untouched()


async def test_a_damaged_token_leaves_the_others_usable(world, caplog):
    first = await found(world)
    damaged, good = sorted([await token_of(first), await token_of(first)])
    path = join_token.entry_path(join_token.parse_token(damaged).id)
    record = json.loads(first.store.entries[path].content)
    lines = record["certificate"].splitlines(keepends=True)
    record["certificate"] = "".join(lines[:2] + lines[3:])
    await first.files.WriteEntry(store_pb2.WriteEntryRequest(path=path, content=json.dumps(record).encode()))
    assert (await join(world, first, await world.node(), good)).name == "nodes/n2"
    await eventually(lambda: f"{path}: the join token's entry is damaged" in caplog.text)


async def test_no_more_tokens_are_issued_than_are_trusted(world, raises, monkeypatch):
    monkeypatch.setattr(trust_store, "MAX_TOKENS", 2)
    first = await found(world)
    await token_of(first, 60)
    await token_of(first)
    with raises(errors.Refused, "2 unused join tokens"):
        await token_of(first)
    first.agent.core.now = lambda: datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=61)
    assert await token_of(first)


async def test_invalid_tokens_change_nothing(world: Any, raises: Any) -> None:
    first = await found(world)
    other = await world.node()
    good = await token_of(first)
    version, name, secret, expires, ca = good.split(".")
    swapped = secret[::-1] if secret[::-1] != secret else "a" * 32
    cases: list[tuple[str, type[errors.KvorumError], str]] = [
        ("kv1.nonsense", errors.InvalidInput, "malformed join token"),
        (good[:-1], errors.InvalidInput, "malformed join token"),
        (f"{version}.{name}.{swapped}.{expires}.{ca}", errors.PermissionDenied, "unknown join token"),
        (f"{version}.aaaaaaaa.{secret}.{expires}.{ca}", errors.PermissionDenied, "unknown join token"),
        (f"{version}.{name}.{secret}.{'0' * 8}.{ca}", errors.Refused, "has expired"),
        (f"{version}.{name}.{secret}.{expires}.{'0' * 64}", errors.Refused, "CA mismatch"),
    ]
    for token, kind, words in cases:
        with raises(kind, words):
            await join(world, first, other, token)
        assert other.is_untouched(), token
    assert [member.name for member in first.store.members.values()] == ["n1"]
    assert (await join(world, first, other, good)).name == "nodes/n2"  # the valid token still works


async def test_token_expiry_ignores_joiners_clock(world: Any, raises: Any) -> None:
    first = await found(world)
    other = await world.node()
    past = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=2)
    first.agent.core.now = other.agent.core.now = lambda: past
    token = await token_of(first)
    with raises(errors.PermissionDenied, "unknown join token"):
        await join(world, first, other, token)
    assert other.is_untouched()


async def test_token_is_not_sent_to_wrong_cluster(world: Any, raises: Any) -> None:
    first, stranger = await found(world), await found(world)
    other = await world.node()
    token = await token_of(first)
    with raises(errors.Refused, "CA mismatch"):
        await join(world, stranger, other, token)
    assert other.is_untouched()


async def test_member_cannot_bootstrap_or_join_again(world: Any, raises: Any) -> None:
    first, second = await found(world), await found(world)
    token = await token_of(first)
    with raises(errors.Refused, "already in cluster test"):
        await join(world, first, second, token)
    with raises(errors.Refused, "already in cluster test"):
        await second.cluster.BootstrapCluster(pb.BootstrapClusterRequest(cluster_name="more", address=second.address))
    assert second.is_listening()
    assert len(second.store.members) == 1


async def test_duplicate_name_or_address_fails_without_using_token(world: Any, raises: Any) -> None:
    first = await found(world)
    other = await world.node()
    token = await token_of(first)
    with raises(errors.AlreadyExists, "named N1 is in the cluster"):
        await join(world, first, other, token, node_name="N1")
    with raises(errors.AlreadyExists, "already used by node n1"):
        await join(world, first, other, token, local_address=first.address)
    with raises(errors.InvalidInput, "invalid node name"):
        await join(world, first, other, token, node_name="a_b")
    with raises(errors.InvalidInput, "not an address of this node"):
        await join(world, first, other, token, local_address="192.0.2.1")
    assert other.is_untouched()
    await join(world, first, other, token)


async def test_unreachable_or_non_kvorum_address_is_reported(world: Any, raises: Any) -> None:
    first = await found(world)
    other = await world.node()
    token = await token_of(first)
    with raises(errors.Unreachable, "cannot reach 127.0.0.99"):
        await join(world, first, other, token, address=f"127.0.0.99:{world.port}")
    with raises(errors.InvalidInput, "invalid address"):
        await join(world, first, other, token, address="127.0.0.1:http")
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.98", 0)
    async with server:
        port = server.sockets[0].getsockname()[1]
        with raises(errors.Unreachable, "127.0.0.98"):
            await join(world, first, other, token, address=f"127.0.0.98:{port}")
    assert other.is_untouched()
    await join(world, first, other, token)


async def test_no_quorum_refuses_tokens_and_joins_and_names_the_missing(world: Any, raises: Any) -> None:
    first = await found(world)
    second, third = await world.node(), await world.node()
    await join(world, first, second, await token_of(first))
    token = await token_of(first)
    first.store.quorate = False
    first.store.running.discard(second.clusterfs.uid)
    await first.agent.core.membership.refresh()
    with raises(errors.NoQuorum, "n2 missing"):
        await token_of(first)
    with raises(errors.NoQuorum, "n2 missing"):
        await join(world, first, third, token)
    assert third.is_untouched()
    status = await first.cluster.GetClusterStatus(pb.GetClusterStatusRequest())
    assert (status.quorate, list(status.missing_nodes)) == (False, ["nodes/n2"])


async def test_a_join_that_fails_late_is_undone_on_both_sides(world: Any, raises: Any) -> None:
    first = await found(world)
    other = await world.node()
    other.clusterfs.fail["ActivateReplica"] = errors.CommandFailed("cannot mount")
    with raises(errors.CommandFailed, "cannot mount"):
        await join(world, first, other, await token_of(first))
    assert other.is_untouched()
    assert [member.name for member in first.store.members.values()] == ["n1"]
    node = await join(world, first, other, await token_of(first), node_name="again")
    assert node.name == "nodes/again"


async def test_failed_bootstrap_is_rolled_back(world: Any, raises: Any) -> None:
    node = await world.node()
    for method in ("ActivateReplica", "WriteEntry"):
        node.clusterfs.fail[method] = errors.QuotaExceeded("disk full")
        with raises(errors.QuotaExceeded, "disk full"):
            await node.cluster.BootstrapCluster(pb.BootstrapClusterRequest(cluster_name="x", address=node.address))
        assert node.is_untouched(), method
    for bad in ("", "-a", "with space", "x" * 16):
        with raises(errors.InvalidInput, "invalid cluster name"):
            await node.cluster.BootstrapCluster(pb.BootstrapClusterRequest(cluster_name=bad, address=node.address))
    await node.cluster.BootstrapCluster(pb.BootstrapClusterRequest(cluster_name="x", address=node.address))


async def test_join_timeout_adds_no_member_and_frees_name(
    world: Any, raises: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(membership_join, "READY_TIMEOUT_S", 0.5)
    first = await found(world)
    other = await world.node()
    other.clusterfs.comes_up = False
    with raises(errors.Timeout, "did not join and catch up"):
        await join(world, first, other, await token_of(first))
    assert other.is_untouched()
    assert [path for path in first.store.entries if path.startswith("priv/admissions")] == ["priv/admissions/n2.json"]
    with raises(errors.Locked, "currently joining as n2"):
        await join(world, first, other, await token_of(first))
    world.waits_for_members = False
    await eventually(lambda: not any(path.startswith("priv/admissions") for path in first.store.entries))
    assert [member.name for member in first.store.members.values()] == ["n1"]
    other.clusterfs.comes_up = world.waits_for_members = True
    await join(world, first, other, await token_of(first))


async def test_join_fails_if_the_member_cannot_reach_the_new_agent(world: Any, raises: Any, monkeypatch: Any) -> None:
    first, other = await found(world), await world.node()
    with monkeypatch.context() as patched, raises(errors.Unreachable, f"this node at {other.target}"):
        patched.setattr(membership_join, "CONFIRM_TIMEOUT_S", 0.5)
        patched.setattr(first.agent.core.peers, "_port", world.http_port)
        await join(world, first, other, await token_of(first))
    assert other.is_untouched()
    assert [member.name for member in first.store.members.values()] == ["n1"]
    await eventually(lambda: not any(path.startswith("priv/admissions") for path in first.store.entries))


async def test_running_guests_need_force_to_join_or_leave(world: Any, raises: Any, monkeypatch: Any) -> None:
    first, other = await found(world), await world.node()
    token = await token_of(first)
    monkeypatch.setattr("ha.keeper.processes.running_guests", lambda: ["ct:100"])
    with raises(errors.Refused, "ct:100"):
        await join(world, first, other, token)
    await join(world, first, other, token, force=True)
    with raises(errors.Refused, "ct:100"):
        await other.cluster.LeaveCluster(pb.LeaveClusterRequest())
    left = await other.cluster.LeaveCluster(pb.LeaveClusterRequest(force=True))
    assert (left.archive_path, left.running_guests) == ("/archive", ["ct:100"])


async def test_forced_leave_says_if_the_others_still_count_the_node(world: Any) -> None:
    first, second, third = await found(world), await world.node(), await world.node()
    for node in (second, third):
        await join(world, first, node, await token_of(first))
    assert not (await third.cluster.LeaveCluster(pb.LeaveClusterRequest(force=True))).removal_unconfirmed
    await first.agent.core.presence.close()
    assert (await second.cluster.LeaveCluster(pb.LeaveClusterRequest(force=True))).removal_unconfirmed
    assert [member.name for member in first.store.members.values()] == ["n1", "n2"]


async def test_shared_token_admits_only_one_node(world: Any) -> None:
    first = await found(world)
    others = [await world.node(), await world.node()]
    token = await token_of(first)
    results = await asyncio.gather(*(join(world, first, node, token) for node in others), return_exceptions=True)
    joined = [result for result in results if isinstance(result, pb.Node)]
    assert len(joined) == 1, results
    assert len(first.store.members) == 2
    assert [node.is_untouched() for node in others].count(True) == 1


async def test_a_node_leaves_and_can_come_back(world: Any, raises: Any) -> None:
    first = await found(world)
    second = await world.node()
    await join(world, first, second, await token_of(first))
    await first.files.WriteEntry(
        store_pb2.WriteEntryRequest(path="nodes/n2/qemu-server/100.conf", content=b"memory: 64")
    )
    with raises(errors.Refused, "owns 1 guest(s): vm:100"):
        await second.cluster.LeaveCluster(pb.LeaveClusterRequest())
    assert second.is_listening()
    await first.files.DeleteEntry(store_pb2.DeleteEntryRequest(path="nodes/n2/qemu-server/100.conf"))
    await second.cluster.LeaveCluster(pb.LeaveClusterRequest())
    assert second.is_untouched()
    assert [member.name for member in first.store.members.values()] == ["n1"]
    with raises(errors.NotFound, "not in a cluster"):
        await second.cluster.LeaveCluster(pb.LeaveClusterRequest())
    await join(world, first, second, await token_of(first))
    await first.cluster.LeaveCluster(pb.LeaveClusterRequest())  # the leader can leave too
    assert first.is_untouched()
    await second.cluster.LeaveCluster(pb.LeaveClusterRequest())  # so can the last node
    assert second.is_untouched()


async def test_a_node_is_removed_only_when_it_is_off_and_owns_nothing(world: Any, raises: Any) -> None:
    first = await found(world)
    second = await world.node()
    await join(world, first, second, await token_of(first))
    uid, store = second.clusterfs.uid, first.store
    with raises(errors.NotFound, "not a node of this cluster"):
        await first.cluster.RemoveNode(pb.RemoveNodeRequest(name="nodes/n9"))
    with raises(errors.Refused, "n1 is this node"):
        await first.cluster.RemoveNode(pb.RemoveNodeRequest(name="nodes/n1", force=True))
    with raises(errors.Refused, "n2 is online"):
        await first.cluster.RemoveNode(pb.RemoveNodeRequest(name="nodes/n2"))
    store.running.discard(uid)
    await first.files.WriteEntry(store_pb2.WriteEntryRequest(path="nodes/n2/lxc/101.conf", content=b"x"))
    with raises(errors.Refused, "ct:101"):
        await first.cluster.RemoveNode(pb.RemoveNodeRequest(name="nodes/n2"))
    assert uid in store.members
    await first.cluster.RemoveNode(pb.RemoveNodeRequest(name="nodes/n2", force=True))
    assert uid not in store.members
    assert "nodes/n2/lxc/101.conf" in store.entries  # the guest config is kept


async def test_agent_listens_after_restart(world: Any) -> None:
    first = await found(world)
    await first.restart_agent()
    await eventually(first.is_listening)
    second = await world.node()
    await join(world, first, second, await token_of(first))
    assert len(first.store.members) == 2


async def test_an_agent_serves_before_its_config_store_does(world: Any, raises: Any) -> None:
    node = await found(world)
    await node.clusterfs.stop()
    await node.restart_agent()
    with raises(errors.Unreachable, "config store of this node does not answer"):
        await node.cluster.GetClusterStatus(pb.GetClusterStatusRequest())
    await node.clusterfs.start()
    await eventually(lambda: node.is_listening() and node.agent.core.membership.view.is_active)
    status = await node.cluster.GetClusterStatus(pb.GetClusterStatusRequest())
    assert status.quorate


async def test_bootstrap_works_with_leftover_replica_data(world: Any) -> None:
    node = await found(world)
    await node.clusterfs.stop()  # the replica's data stays where it is
    await node.cluster.LeaveCluster(pb.LeaveClusterRequest(force=True), timeout=20)
    assert node.agent.identity is None
    assert not node.paths.pki.key.exists()
    await node.clusterfs.start()
    assert node.clusterfs.store is not None
    await eventually(lambda: node.agent.core.membership.view.is_active)
    await node.cluster.BootstrapCluster(pb.BootstrapClusterRequest(cluster_name="anew", address=node.address))
    assert node.agent.identity.cluster_name == "anew"


async def test_a_node_that_retires_while_qemus_keys_are_written_keeps_none(world: Any, monkeypatch: Any) -> None:
    loop = asyncio.get_running_loop()
    began = asyncio.Event()
    ended = asyncio.Event()
    issue = qemu_certificate.issue

    def slow_issue(*arguments: Any, **options: Any) -> None:
        loop.call_soon_threadsafe(began.set)
        time.sleep(0.5)
        issue(*arguments, **options)
        loop.call_soon_threadsafe(ended.set)

    monkeypatch.setattr(qemu_certificate, "issue", slow_issue)
    node = await found(world)
    await began.wait()
    await node.agent.core.retire()
    await ended.wait()
    assert not list(node.paths.pki.directory.rglob("*.pem"))
