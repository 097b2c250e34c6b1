"""Reservation and release of migration ports."""

import socket

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.migration.ports import RESERVATION_S, PortPool, ports_in_use
from kvorum.errors import NotFound, QuotaExceeded


def test_the_lowest_free_ports_are_given() -> None:
    ports, hold = PortPool().hold("a", 2, now=0.0)
    assert hold.ports == (60000, 60001)
    ports, hold = ports.hold("b", 2, now=0.0, taken={60002, 60004})
    assert hold.ports == (60003, 60005)
    ports, hold = ports.release("a").hold("c", 1, now=0.0)
    assert hold.ports == (60000,)
    # A repeated request replaces the earlier reservation.
    assert ports.hold("c", 1, now=0.0)[1].ports == (60000,)


def test_hold_expires_unless_renewed() -> None:
    ports, _ = PortPool().hold("a", 1, now=0.0)
    ports = ports.renew("a", now=RESERVATION_S - 1)
    assert ports.hold("b", 1, now=RESERVATION_S + 1)[1].ports == (60001,)
    assert ports.hold("b", 1, now=2 * RESERVATION_S)[1].ports == (60000,)
    with pytest.raises(NotFound):
        ports.renew("a", now=2 * RESERVATION_S)


def test_exhausted_pool_raises_quota_exceeded() -> None:
    ports, hold = PortPool().hold("a", 51, now=0.0)
    assert (hold.ports[0], hold.ports[-1]) == (60000, 60050)
    with pytest.raises(QuotaExceeded, match="0 of 51") as refused:
        ports.hold("b", 1, now=0.0)
    assert "other migrations" in refused.value.remedy


def test_ports_of_other_programs_are_not_blamed_on_migrations() -> None:
    with pytest.raises(QuotaExceeded) as refused:
        PortPool().hold("a", 2, now=0.0, taken=range(60001, 60051))
    assert "programs that use TCP ports 60000-60050" in refused.value.remedy


@pytest.mark.parametrize(("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_listeners_and_outgoing_connections_take_a_port(family, host) -> None:
    server = socket.create_server((host, 0), family=family)
    with server, socket.create_connection(server.getsockname()[:2]) as client:
        ports = [server.getsockname()[1], client.getsockname()[1]]
        assert ports_in_use(ports) == {*ports}
        # This leaves the server's port in TIME_WAIT.
        server.accept()[0].close()
    assert not ports_in_use(ports[:1])


ACTIONS = st.lists(
    st.tuples(
        st.sampled_from(("hold", "renew", "release")), st.sampled_from("abc"), st.integers(1, 3), st.floats(0.1, 90.0)
    ),
    max_size=30,
)


@given(ACTIONS)
def test_no_port_is_reserved_twice(actions: list[tuple[str, str, int, float]]) -> None:
    ports, now = PortPool(available=range(5)), 0.0
    for action, owner, count, pause_s in actions:
        now += pause_s
        try:
            match action:
                case "hold":
                    ports, _ = ports.hold(owner, count, now=now)
                case "renew":
                    ports = ports.renew(owner, now=now)
                case _:
                    ports = ports.release(owner)
        except (NotFound, QuotaExceeded):
            continue
        held = [port for hold in ports.holds if hold.expires_at > now for port in hold.ports]
        assert len(held) == len(set(held))
        assert set(held) <= set(range(5))
