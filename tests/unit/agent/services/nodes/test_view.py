"""The agent's membership view: when voting status is final, and reaching a new member."""

from collections import Counter
from typing import Any, ClassVar

import pytest

from agent.background import Background
from agent.membership.peers import Peers
from agent.membership.view import Member, MembershipView
from kvorum.errors import NotFound


@pytest.mark.parametrize(
    ("voters", "online_learners", "offline_learners", "expected"),
    [
        (1, 1, 0, False),
        (2, 1, 0, False),
        (3, 1, 0, True),
        (3, 2, 0, False),
        (3, 1, 4, True),
        (4, 1, 0, False),
        (5, 1, 1, True),
        (7, 3, 0, True),
    ],
)
def test_new_member_waits_for_promotion_only_if_one_is_due(
    voters: int, online_learners: int, offline_learners: int, expected: bool
) -> None:
    kinds = [(True, True)] * voters + [(False, True)] * online_learners + [(False, False)] * offline_learners
    members = tuple(
        Member(f"u{n}", f"n{n}", f"10.0.0.{n}", is_up, n, is_voter) for n, (is_voter, is_up) in enumerate(kinds, 1)
    )
    view = MembershipView(self_uid="u1", members=members)
    assert view.is_settled(f"u{voters + 1}") is expected
    assert view.is_settled("u1")
    assert not view.is_settled("nobody")


async def test_reach_refreshes_view_to_find_new_member(monkeypatch: pytest.MonkeyPatch) -> None:
    class Late:
        view = MembershipView()
        reconnects: ClassVar = Counter()

        async def refresh(self) -> MembershipView:
            self.view = MembershipView(members=(Member("u2", "n2", "10.0.0.2", is_connected=True),))
            return self.view

    opened: list[str] = []

    def open_channel(target: str, *, name: str, **_keys: bytes) -> Any:
        opened.append(f"{name} at {target}")

    monkeypatch.setattr("agent.membership.peers.secure_channel", open_channel)
    monkeypatch.setattr("agent.membership.peers.key_files.read", lambda _pki: (b"", b"", b""))
    peers = Peers(Late(), Background())  # type: ignore[arg-type]
    with pytest.raises(NotFound):
        peers.agent("n2")
    await peers.reach("n2")
    assert opened == ["u2 at 10.0.0.2:8005"]
    with pytest.raises(NotFound, match="n3 is not a node of this cluster"):
        await peers.reach("n3")
