"""Full-size probes through the kernel, and what the link monitor makes of their results."""

import asyncio
from types import SimpleNamespace

from agent.health.membership_checks import of_link
from agent.membership import link_monitor
from agent.membership.address_check import dependent_peers
from agent.membership.link_monitor import RETRY_S, LinkMonitor
from agent.membership.probe import Failure, probe
from agent.membership.view import Member, MemberLink, MembershipView
from kvorum.listening import listen_tcp

from support.network_namespaces import inside, isolated, machine, sh


@isolated
async def test_probe_tells_a_wrong_mtu_from_other_failures():
    machine("peer", "port", "10.0.0.2/24", mtu=9000)
    sh("ip address add 10.0.0.1/24 dev port && ip link set port up")
    with inside("peer"):
        listener = listen_tcp("10.0.0.2", 8005)
    with listener:
        assert await probe("10.0.0.1", "10.0.0.2", 8005) is None
        assert await probe("10.0.0.1", "10.0.0.2", 8006) is Failure.refused
        assert await probe("10.0.0.1", "10.0.0.3", 8005, timeout_s=0.2) is Failure.no_answer
        rule = "type filter hook input priority 0; meta length > 8900 drop;"
        sh(f"ip netns exec peer nft 'table ip switch {{ chain in {{ {rule} }}; }}'")
        assert await probe("10.0.0.1", "10.0.0.2", 8005, timeout_s=0.5) is Failure.large_packets
        # The agent exits, and its kernel resets the connection that the packet has not reached.
        asyncio.get_running_loop().call_later(0.2, listener.close)
        assert await probe("10.0.0.1", "10.0.0.2", 8005) is Failure.refused


def view(**peers):
    """The view of n1. Each peer has the numbers of its working links, of which the first is in use."""
    members = [
        Member(
            name,
            name,
            f"10.0.0.{name[1]}",
            bool(up),
            links=tuple(MemberLink(n, f"10.0.{n}.{name[1]}", 0, n in up, up[:1] == [n]) for n in (0, 1)),
        )
        for name, up in {"n1": [], **peers}.items()
    ]
    return MembershipView(self_uid="n1", members=tuple(members))


def test_only_nodes_that_would_lose_a_working_link_must_reach_a_new_address():
    found = view(n2=[0, 1], n3=[1], n4=[])
    assert [[one.name for one in dependent_peers(found, number)] for number in (0, 1, 2)] == [["n2"], ["n2", "n3"], []]


def test_transfers_leave_link_0_only_while_it_is_down():
    found = view(n2=[1, 0], n3=[1], n4=[])
    assert [found.own_address_towards(name) for name in ("n2", "n3", "n4", "n5")] == ["", "10.0.1.1", "", ""]


async def test_failed_link_is_avoided_at_once_and_reported_if_it_fails_again(monkeypatch):
    results, avoided, clock = {"10.0.1.2": Failure.refused}, [], [0.0]

    async def fake_probe(source, address, port):
        return results.get(address)

    async def ask(_method, request):
        avoided[:] = [(one.uid, one.number) for one in request.links]

    monkeypatch.setattr(link_monitor, "probe", fake_probe)
    store = SimpleNamespace(ask=ask, replica=SimpleNamespace(AvoidLinks=None))
    core = SimpleNamespace(membership=SimpleNamespace(view=view(n2=[1, 0])), clusterfs=store, port=8005)
    monitor = LinkMonitor(core, lambda: clock[0])

    async def check():
        await monitor.check()
        clock[0] += RETRY_S
        return avoided, [of_link(core.membership.view, *fault).id for fault in monitor.faults.items()]

    assert await check() == ([], [])
    results["10.0.1.2"] = Failure.large_packets
    assert await check() == ([("n2", 1)], [])
    assert await check() == ([("n2", 1)], ["link-mtu/1"])
    results["10.0.1.2"] = Failure.refused
    assert await check() == ([("n2", 1)], ["link-mtu/1"])
    results.clear()
    assert await check() == ([], [])
