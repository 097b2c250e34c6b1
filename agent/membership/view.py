"""Read-only view of the cluster membership, polled from the local replica.

Views are immutable, so a decision based on one view sees consistent data.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace

from agent.store.connection import LocalClusterfs
from clusterfs.change_counter import NO_COUNTER
from kvorum.errors import KvorumError, NoQuorum, NotFound
from kvorum.v1 import replica_pb2

log = logging.getLogger(__name__)

REFRESH_S = 1.0
# Refresh this often while the replica's status counter shows no change.
UNCHANGED_REFRESH_S = 10.0
# Maximum age of the view used for authentication. It bounds how long a removed node's certificate is accepted.
MAX_AGE_S = 1.5
STATUS_TIMEOUT_S = 2.0
# Must match clusterfs.replica.voter_plan, which keeps an odd number of voters within this range.
MIN_VOTERS, MAX_VOTERS = 3, 7


@dataclass(frozen=True, slots=True)
class MemberLink:
    """A member's address on a cluster link, and the state of this node's connection to it."""

    number: int
    address: str
    priority: int = 0
    is_up: bool = False
    is_active: bool = False
    # Connected, but a last resort, because it has failed this node's probe.
    is_avoided: bool = False
    # False if this node has no connection to expect on the link. Set by `MembershipView.links_of`.
    is_shared: bool = True


@dataclass(frozen=True, slots=True)
class Member:
    uid: str
    name: str
    address: str
    is_connected: bool
    number: int = 0
    is_voter: bool = True
    is_witness: bool = False
    # Empty if the cluster has only link 0.
    links: tuple[MemberLink, ...] = ()

    @property
    def active_address(self) -> str:
        """The address on the link that currently carries the store's traffic to this member."""
        return next((link.address for link in self.links if link.is_active), self.address)

    @property
    def extra_addresses(self) -> tuple[str, ...]:
        return tuple(link.address for link in self.links if link.number)

    def link(self, number: int) -> MemberLink | None:
        return next((link for link in self.links if link.number == number), None)


@dataclass(frozen=True, slots=True)
class MembershipView:
    """A snapshot of the cluster membership. It is empty if the local replica is not running."""

    self_uid: str = ""
    cluster_name: str = ""
    is_active: bool = False
    is_quorate: bool = False
    # True once the replica has caught up with the leader after starting.
    is_ready: bool = False
    leader_uid: str = ""
    term: int = 0
    applied_index: int = 0
    members: tuple[Member, ...] = ()
    epoch: int = 0
    # The newer epoch if the cluster was recovered without this replica, and the error that stopped the replica, if
    # any.
    superseded_by: int = 0
    failure: str = ""
    log_format: int = 0
    supported_log_format: int = 0
    links_error: str = ""

    @property
    def own_extra_addresses(self) -> tuple[str, ...]:
        """This node's addresses on the links after link 0."""
        own = self.by_uid(self.self_uid)
        return own.extra_addresses if own is not None else ()

    def links_of(self, member: Member) -> list[MemberLink]:
        """Return a member's links, including link 0. This node's own are up if they reach any other node."""
        own = self.by_uid(self.self_uid)
        if member is not own:
            if not member.links:
                return [MemberLink(0, member.address, is_up=member.is_connected, is_active=member.is_connected)]
            return [replace(link, is_shared=bool(own and own.link(link.number))) for link in member.links]
        others = [link for other in self.members if other is not own for link in self.links_of(other)]
        used, working = {link.number for link in others}, {link.number for link in others if link.is_up}
        return [
            replace(link, is_up=link.number in working, is_shared=link.number in used)
            for link in member.links or [MemberLink(0, member.address)]
        ]

    def own_address_towards(self, name: str) -> str:
        """Return this node's address on the link in use with a member if link 0 to it is down, and otherwise ""."""
        own = self.by_uid(self.self_uid)
        member = self.by_name(name)
        if own is None or member is None or any(link.is_up and link.number == 0 for link in member.links):
            return ""
        in_use = {link.number for link in member.links if link.is_active}
        return next((link.address for link in own.links if link.number in in_use), "")

    def link_states(self) -> dict[tuple[int, str], bool]:
        """Return whether each link to each other node works, by link number and node name. Empty with one link."""
        return {
            (link.number, member.name): link.is_up
            for member in self.members
            if member.links and member.uid != self.self_uid
            for link in self.links_of(member)
            if link.is_shared
        }

    def is_settled(self, uid: str) -> bool:
        """Return whether the member is a voter or no promotion is expected.

        None is expected if the voter count is at its maximum, or is odd with fewer than two online non-voters to add.
        """
        member = self.by_uid(uid)
        voters = sum(other.is_voter for other in self.members)
        able = sum(self.is_online(other) and not other.is_voter for other in self.members)
        is_enough = voters >= MAX_VOTERS or (voters >= MIN_VOTERS and voters % 2 == 1 and able < 2)
        return member is not None and (member.is_voter or is_enough)

    @property
    def names(self) -> dict[str, str]:
        """Member names by UID."""
        return {member.uid: member.name for member in self.members}

    @property
    def leader(self) -> str:
        """The leader's name, or "" if unknown."""
        return self.names.get(self.leader_uid, "")

    @property
    def missing(self) -> list[str]:
        """Names of the members that this node is not connected to."""
        return [member.name for member in self.members if not self.is_online(member)]

    def is_online(self, member: Member) -> bool:
        return member.is_connected or member.uid == self.self_uid

    def by_name(self, name: str) -> Member | None:
        """Find a member by name, ignoring case."""
        return next((member for member in self.members if member.name.lower() == name.lower()), None)

    def by_uid(self, uid: str) -> Member | None:
        return next((member for member in self.members if member.uid == uid), None)


class Membership:
    def __init__(self, clusterfs: LocalClusterfs, status_counter: Callable[[], int] = lambda: NO_COUNTER) -> None:
        self._clusterfs = clusterfs
        self._status_counter = status_counter
        # The counter's value before the view was requested.
        self._counted = NO_COUNTER
        self._asking = asyncio.Lock()
        self._taken_at = float("-inf")
        self._is_failing = False
        self.view = MembershipView()
        # How often each member has come online, by UID.
        self.reconnects: Counter[str] = Counter()
        # How often the members or the quorum have changed. Comparing two views misses a change that was reversed.
        self.changes = 0

    async def refresh(self) -> MembershipView:
        """Fetch a new view from the replica. Raises Unreachable."""
        asked_at = time.monotonic()
        async with self._asking:
            if self._taken_at < asked_at:  # no other refresh started while this call waited
                started_at, counted = time.monotonic(), self._status_counter()
                response: replica_pb2.GetReplicaStatusResponse = await self._clusterfs.ask(
                    self._clusterfs.replica.GetReplicaStatus,
                    replica_pb2.GetReplicaStatusRequest(),
                    timeout_s=STATUS_TIMEOUT_S,
                    max_wait_s=0.5,
                )
                before = self.view
                self.view = view_of(response)
                self._taken_at = started_at
                self._counted = counted
                self.changes += (before.members, before.is_quorate) != (self.view.members, self.view.is_quorate)
                was_offline = {member.uid for member in before.members if not member.is_connected}
                self.reconnects.update(was_offline & {one.uid for one in self.view.members if one.is_connected})
            return self.view

    async def fresh(self, max_age_s: float = MAX_AGE_S) -> MembershipView:
        """Return a view that is at most `max_age_s` old. Raises Unreachable."""
        if time.monotonic() - self._taken_at <= max_age_s:
            return self.view
        return await self.refresh()

    async def run(self) -> None:
        """Refresh the view until cancelled, logging once when clusterfs goes down and once when it is back."""
        while True:
            try:
                is_unchanged = NO_COUNTER != self._counted == self._status_counter() and self._clusterfs.is_connected
                await self.fresh(UNCHANGED_REFRESH_S if is_unchanged else 0.0)
                if self._is_failing:
                    log.info("the config store of this node is available")
                self._is_failing = False
            except KvorumError as error:
                if not self._is_failing:
                    log.warning("waiting for the config store of this node: %s", error)
                self._is_failing = True
            await asyncio.sleep(REFRESH_S)


def view_of(status: replica_pb2.GetReplicaStatusResponse) -> MembershipView:
    members = [
        Member(
            uid=member.uid,
            name=member.name,
            address=member.address,
            is_connected=member.connected,
            number=member.number,
            is_voter=member.voter,
            is_witness=member.witness,
            links=tuple(
                MemberLink(one.number, one.address, one.priority, one.up, one.active, one.avoided)
                for one in member.links
            ),
        )
        for member in status.members
    ]
    return MembershipView(
        self_uid=status.self_uid,
        cluster_name=status.cluster_name,
        is_active=status.active,
        is_quorate=status.quorate,
        is_ready=status.ready,
        leader_uid=status.leader_uid,
        term=status.term,
        applied_index=status.applied_index,
        epoch=status.epoch,
        superseded_by=status.superseded_by,
        failure=status.failure,
        log_format=status.log_format,
        supported_log_format=status.supported_log_format,
        links_error=status.links_error,
        members=tuple(sorted(members, key=lambda member: member.name)),
    )


def require_member(view: MembershipView, name: str) -> Member:
    member = view.by_name(name)
    if member is None:
        raise NotFound(f"{name} is not a node of this cluster", remedy="see 'kvorum node list'")
    return member


def require_quorum(view: MembershipView) -> None:
    """Raise NoQuorum, naming the missing nodes, unless the view is quorate."""
    if not view.is_quorate:
        raise no_quorum(view)


def no_quorum(view: MembershipView) -> NoQuorum:
    missing = view.missing
    who = f": {', '.join(missing)} missing" if missing else ""
    return NoQuorum(
        f"no quorum{who}", missing=missing, remedy="bring back enough nodes for a majority; reads still work"
    )


def with_node_names(error: KvorumError, view: MembershipView) -> KvorumError:
    """Replace the node UUIDs in a NoQuorum error with names. Other errors are returned unchanged."""
    if not isinstance(error, NoQuorum) or not view.members:
        return error
    names = view.names
    missing = [names.get(known, known) for known in error.missing] or view.missing
    who = f": {', '.join(missing)} missing" if missing else ""
    return NoQuorum(
        f"no quorum{who}",
        missing=missing,
        remedy=error.remedy or "bring back enough nodes for a majority; reads still work",
        details={key: value for key, value in error.details.items() if key != "missing"},
    )
