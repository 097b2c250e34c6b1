"""A quorum without reserve, and guests that run without their config."""

from types import SimpleNamespace

import pytest

from agent.guests.power import start_guest
from agent.health import membership_checks
from agent.health.membership_checks import StrayCheck, of_quorum, stray_node
from agent.membership.view import Member, MembershipView
from kvorum.errors import Refused

from support.guest_fakes import FakeDriver, FakeHandle, FakeStore, fake_host


def view(count, offline=0):
    members = tuple(Member(f"u{n}", f"n{n}", "", n <= count - offline) for n in range(1, count + 1))
    return MembershipView(self_uid="u1", is_quorate=2 * offline < count, members=members)


@pytest.mark.parametrize(
    ("count", "offline", "expected"),
    [(1, 0, []), (2, 0, ["notice"]), (3, 0, []), (3, 1, ["warning"]), (3, 2, []), (5, 1, []), (5, 2, ["warning"])],
)
def test_quorum_without_reserve_is_reported(count, offline, expected):
    assert [one.severity.name for one in of_quorum(view(count, offline), {})] == expected


@pytest.mark.parametrize(("rooms", "expected"), [("aab", ["quorum-at-risk/a"]), ("abc", []), ("aaa", [])])
def test_failure_domain_with_a_majority_is_reported(rooms, expected):
    assert [one.id for one in of_quorum(view(3), {f"n{n}": room for n, room in enumerate(rooms, 1)})] == expected


async def test_guest_that_runs_without_its_config_is_reported_and_not_started_again(monkeypatch):
    async def running():
        return ["vm:100", "vm:101", "vm:102", "ct:103"]

    async def refresh():
        return view(3)

    monkeypatch.setattr(membership_checks, "running_guests", running)
    paths = ("nodes/n1/qemu-server/100.conf", "nodes/n2/qemu-server/101.conf", "nodes/n2/qemu-server/102.conf")
    host = fake_host(FakeStore(dict.fromkeys(paths, "memory: 64\n")))
    host.is_migrating = lambda vmid: vmid == 102
    problems = {one.id: one for one in (await StrayCheck(SimpleNamespace(refresh=refresh), host).run([])).findings}
    assert {*problems} == {"guest-without-config/101", "guest-without-config/103"}

    driver = FakeDriver()
    other = fake_host(FakeStore({paths[1]: "memory: 64\n"}), driver=driver)
    other.node = lambda: "n2"
    other.stray_node = lambda vmid: stray_node(problems, vmid)
    with pytest.raises(Refused, match="still running on n1"):
        await start_guest(other, FakeHandle(), 101)
    assert not driver.started
