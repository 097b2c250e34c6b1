"""Manual fencing: which nodes need it, which lease it revokes, and when it is refused."""

import pytest

from agent.ha import manual_fence
from clusterfs.state import membership
from clusterfs.state.commands import LeaseFence
from clusterfs.state.results import Refusal
from kvorum.errors import InvalidInput, NotFound, Refused, StaleVersion
from kvorum.v1 import replica_pb2 as pb

TERMS = pb.LeaseTerms(pause_after_ms=3500, takeover_after_ms=9509)


def lease(name: str, uid: str, *, age_s: float = 60.0, slot: str = "s", fenced: bool = False) -> pb.Lease:
    return pb.Lease(
        name=name, uid=uid, incarnation=3, renewal=7, age_seconds=age_s, slot=slot, fenced=fenced, terms=TERMS
    )


def test_offline_node_is_found_by_name_or_uuid_even_if_removed() -> None:
    leases = [lease("n1", "u1", age_s=0.5), lease("n2", "u2")]
    for text in ("n2", "nodes/n2", "u2"):
        assert manual_fence.find(leases, text, ()).uid == "u2"
    # A new node reuses a removed node's name.
    assert manual_fence.find([*leases, lease("n2", "u9", age_s=0.5)], "n2", ()).uid == "u2"
    with pytest.raises(InvalidInput, match="more than one node"):
        manual_fence.find([*leases, lease("n2", "u9")], "n2", ())


@pytest.mark.parametrize(
    "held", [lease("n2", "u2", age_s=1.0), lease("n2", "u2", slot=""), lease("n2", "u2", fenced=True)]
)
def test_unnecessary_manual_fence_is_refused(held: pb.Lease) -> None:
    with pytest.raises(Refused, match="does not need manual fencing"):
        manual_fence.find([held], "n2", ())


def test_manual_fence_is_refused_for_live_or_unknown_node() -> None:
    with pytest.raises(Refused, match="n2 is alive"):
        manual_fence.find([lease("n2", "u2")], "n2", ["u2"])
    with pytest.raises(NotFound):
        manual_fence.find([lease("n2", "u2")], "n3", ())


class Store:
    """A store with the real fence rule; u2 holds lease 3, renewed `renewal` times."""

    def __init__(self, renewal: int = 7) -> None:
        self.leases: membership.Leases = {"u2": membership.Lease(3, renewal)}
        self.lines: list[str] = []

    async def fence_lease(self, uid: str, incarnation: int, renewal: int, *, confirmed: str = "") -> None:
        fence = LeaseFence(uid, incarnation, renewal, confirmed)
        member = membership.Member(uid, "n2", "10.0.0.2", 2)
        self.leases, result = membership.lease(self.leases, {uid: member}, fence, 1)
        if isinstance(result, Refusal):
            raise StaleVersion(result.message)

    async def log_message(self, message: str, **_more: object) -> None:
        self.lines.append(message)


async def test_confirmation_is_per_incarnation() -> None:
    store = Store()
    with pytest.raises(Refused, match="acquired a new one"):
        await manual_fence.confirm(store, lease("n2", "u2"), 2)  # type: ignore[arg-type]
    await manual_fence.confirm(store, lease("n2", "u2"), 3)  # type: ignore[arg-type]
    assert store.leases["u2"].fenced
    assert store.lines == ["root confirmed that n2 is off: lease 3 revoked"]


async def test_confirmation_is_refused_after_lease_renewal() -> None:
    """Its running guests would start elsewhere before it learns of the fence."""
    store = Store(renewal=8)
    with pytest.raises(Refused, match="is back"):
        await manual_fence.confirm(store, lease("n2", "u2"), 3)  # type: ignore[arg-type]
    assert not store.leases["u2"].fenced
    assert not store.lines
