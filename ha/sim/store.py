"""Model of the replicated store: a totally ordered log, a leader, and replicas that apply entries independently.

Votes, terms and disks are covered by the Raft simulator. This model has only what clients can observe: nothing commits
without a majority, a call that timed out may or may not take effect later, replicas may lag, and a deposed leader
notices late. `State.apply` mirrors the real store's rules for files and leases.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from msgspec import Struct
from msgspec.structs import replace

from ha.leases import LeaseTimeouts
from ha.status import MANAGER_STATUS

from .timeline import Timeline

# Without a leader, a proposal is retried for this long, even after its caller has timed out.
PROPOSAL_RETRY_S = 6.0
POLL_S = 0.2
ELECTION_S = (0.8, 2.5)
QUORATE_S = 1.0


@dataclass(frozen=True, slots=True)
class Write:
    """A conditional write. `version` 0 means that the file must not exist. `by` names a manager that removes a lock."""

    path: str
    content: object
    version: int
    by: str = ""


@dataclass(frozen=True, slots=True)
class Remove:
    path: str
    version: int


@dataclass(frozen=True, slots=True)
class Move:
    """A conditional rename. `by` names the requesting manager, if any, for the invariant checks."""

    path: str
    new_path: str
    version: int
    by: str = ""


@dataclass(frozen=True, slots=True)
class Acquire:
    node: str
    terms: LeaseTimeouts


class Renew(Struct, frozen=True):
    node: str
    incarnation: int
    sent_at: float
    terms: LeaseTimeouts
    # The slot file through which the holder also renews its lease.
    slot: str = ""


@dataclass(frozen=True, slots=True)
class RemoveNode:
    """Removal of a node from the cluster."""

    node: str


@dataclass(frozen=True, slots=True)
class ReleaseLease:
    node: str
    incarnation: int


@dataclass(frozen=True, slots=True)
class Fence:
    """A lease fence. With `is_confirmed`, a fence agent has fenced this incarnation, so renewals are ignored."""

    node: str
    incarnation: int
    renewal: int
    is_confirmed: bool = False
    by: str = ""


Command = Write | Remove | Move | Acquire | Renew | ReleaseLease | Fence | RemoveNode


class Done(Struct, frozen=True):
    number: int


@dataclass(frozen=True, slots=True)
class Refused:
    reason: str


@dataclass(frozen=True, slots=True)
class Unknown:
    """The result of a timeout: the command may still take effect."""

    # For a renewal: when the newest applied one was sent, or 0.
    earlier_sent_at: float = 0.0


Answer = Done | Refused | Unknown
Reply = Callable[[Answer], None]


class File(Struct, frozen=True):
    content: object
    version: int


class Lease(Struct, frozen=True):
    incarnation: int
    terms: LeaseTimeouts
    sent_at: float = 0.0
    renewal: int = 0
    is_fenced: bool = False
    is_released: bool = False
    slot: str = ""


@dataclass(frozen=True, slots=True)
class Guards:
    """The log's safety checks. Disabling one is a mutation that the simulation must detect."""

    # Reject a fence of a lease that was renewed since, and a confirmation for an earlier incarnation.
    of_fences: bool = True
    of_confirmations: bool = True
    # Reject renewals of a fenced lease.
    of_renewals: bool = True
    # Reject a manager status that is based on a stale one.
    of_status: bool = True
    # Keep the slot declaration across a late renewal, an acquisition and a node removal.
    of_slots_late: bool = True
    of_slots_acquired: bool = True
    of_slots_dismissed: bool = True


@dataclass(slots=True)
class State:
    """The applied state of one replica."""

    guards: Guards = Guards()
    index: int = 0
    # Index of the last file change. Replicas with the same revision have identical files.
    revision: int = 0
    files: dict[str, File] = field(default_factory=dict)
    leases: dict[str, Lease] = field(default_factory=dict)
    # Removed nodes. Their leases are kept only if they use a slot, until they are fenced.
    dismissed: set[str] = field(default_factory=set)

    def apply(self, command: Command) -> Done | Refused:
        self.index += 1
        match command:
            case Write():
                held = self.files.get(command.path)
                is_stale = (held.version if held else 0) != command.version
                if is_stale and (self.guards.of_status or command.path != MANAGER_STATUS):
                    return Refused("stale")
                self.files[command.path] = File(command.content, self.index)
                self.revision = self.index
                return Done(self.index)
            case Remove():
                held = self.files.get(command.path)
                if held is None or held.version != command.version:
                    return Refused("stale")
                del self.files[command.path]
                self.revision = self.index
                return Done(self.index)
            case Move():
                held = self.files.get(command.path)
                if held is None or held.version != command.version or command.new_path in self.files:
                    return Refused("stale")
                del self.files[command.path]
                self.files[command.new_path] = File(held.content, self.index)
                self.revision = self.index
                return Done(self.index)
            case RemoveNode():
                self.dismissed.add(command.node)
                lease = self.leases.get(command.node)
                if lease is not None and not (lease.slot and self.guards.of_slots_dismissed):
                    del self.leases[command.node]
                return Done(self.index)
            case _:
                return self._apply_lease(command)

    def _apply_lease(self, command: Acquire | Renew | ReleaseLease | Fence) -> Done | Refused:
        held = self.leases.get(command.node)
        if isinstance(command, Acquire):
            if command.node in self.dismissed:
                return Refused("not a member")
            terms = command.terms
            if held is not None and held.terms.takeover_after_s > terms.takeover_after_s:
                terms = held.terms
            slot = held.slot if held is not None and self.guards.of_slots_acquired else ""
            lease = Lease((held.incarnation if held else 0) + 1, terms, slot=slot)
            self.leases[command.node] = lease
            return Done(lease.incarnation)
        if isinstance(command, Renew | ReleaseLease):
            is_over = held is not None and held.is_fenced and self.guards.of_renewals
            is_over = is_over or command.node in self.dismissed
            if held is None or is_over or held.incarnation != command.incarnation:
                return Refused("fenced")
            if isinstance(command, ReleaseLease):
                self.leases[command.node] = replace(held, is_released=True, slot="")
                return Done(held.renewal)
            if held.is_released:
                return Refused("fenced")
            is_newer = command.sent_at >= held.sent_at
            self.leases[command.node] = Lease(
                held.incarnation,
                command.terms if is_newer else held.terms,
                command.sent_at if is_newer else held.sent_at,
                held.renewal + 1,
                held.is_fenced,
                slot=command.slot if is_newer or not self.guards.of_slots_late else held.slot,
            )
            return Done(held.renewal + 1)
        if held is None:
            return Refused("not found")
        if command.is_confirmed:
            if self.guards.of_confirmations and held.incarnation != command.incarnation:
                return Refused("the incarnation is outdated")
        elif self.guards.of_fences and (held.incarnation, held.renewal) != (command.incarnation, command.renewal):
            return Refused("the lease was renewed")
        self.leases[command.node] = replace(held, is_fenced=True, slot="")
        return Done(held.renewal)


@dataclass(slots=True)
class Entry:
    command: Command
    origin: str
    call: int


@dataclass(slots=True)
class Replica:
    name: str
    state: State
    # Reply callbacks of local callers, by call ID.
    waiting: dict[int, Reply] = field(default_factory=dict)
    believes_to_lead: bool = False
    # As of the last poll, so it is briefly stale on a deposed leader.
    is_quorate: bool = False
    last_majority: float = 0.0
    # Index that a new leader must apply before deciding, so that it sees all earlier commits.
    leads_from: int = 0
    # The term in which this replica last became leader.
    term: int = 0
    # When this replica applied each node's last renewal, on its host's boot-time clock.
    renewed_at: dict[str, float] = field(default_factory=dict)


class Store:
    """The simulated store.

    `can_talk(a, b)` is true if both nodes are up and connected; `clock(name)` reads a host's boot-time clock.
    """

    def __init__(
        self,
        timeline: Timeline,
        random: Random,
        names: tuple[str, ...],
        *,
        can_talk: Callable[[str, str], bool],
        clock: Callable[[str], float],
        guards: Guards = Guards(),
    ) -> None:
        self._timeline = timeline
        self._random = random
        self._names = names
        self._can_talk = can_talk
        self._clock = clock
        self._calls = 0
        self._term = 0
        self._leaderless_since: float | None = 0.0
        self._election_s = 0.3
        self.loss = 0.0
        self.slowness = 0.0
        # How long a sync takes on the disks of a majority. An entry waits for the one in progress, and for its own.
        self.sync_s = 0.0
        # If set, the next leader always retries uncommitted entries.
        self.forgets_nothing = False
        self.log: list[Entry] = []
        self.leader: str | None = None
        # Ground truth for the checks: the state with every committed entry applied immediately.
        self.truth = State(guards)
        self.renewed_truly_at: dict[str, float] = {}
        self.replicas = {name: Replica(name, State(guards)) for name in names}
        self.on_commit: Callable[[Command, Answer], None] = lambda _command, _answer: None
        self._poll()

    def propose(self, origin: str, command: Command, reply: Reply, *, deadline_s: float) -> None:
        """Propose a command. `reply` is called once: when `origin` has applied it, or with `Unknown` at the deadline."""
        self._calls += 1
        call = self._calls
        waiting = self.replicas[origin].waiting
        waiting[call] = reply

        def give_up() -> None:
            if (waiter := self.replicas[origin].waiting.pop(call, None)) is not None:
                waiter(Unknown())

        self._timeline.after(deadline_s, give_up)
        if self._random.random() >= self.loss:
            entry = Entry(command, origin, call)
            self._timeline.after(self._delay(), lambda: self._arrive(entry, self._timeline.now + PROPOSAL_RETRY_S))

    def earlier_renewal(self, name: str, incarnation: int) -> Unknown:
        """Return the answer to a renewal that has timed out."""
        replica = self.replicas[name]
        held = replica.state.leases.get(name)
        if held is None or held.incarnation != incarnation or held.is_fenced or held.is_released:
            return Unknown()
        return Unknown(held.sent_at if replica.is_quorate else 0.0)

    def hand_over(self, name: str) -> None:
        """Pass on the leadership of a node whose disk is hung or full. It follows the new leader in memory."""
        if self.leader == name:
            self.replicas[name].believes_to_lead = False
            self.leader = None
            self._leaderless_since = self._timeline.now
            self._election_s = 0.0

    def has_majority(self, name: str) -> bool:
        can_talk = self._can_talk
        if not can_talk(name, name):
            return False
        missing = len(self._names) // 2
        for other in self._names:
            if other != name and can_talk(name, other):
                missing -= 1
                if not missing:
                    return True
        return not missing

    def is_leader(self, name: str) -> bool:
        """Return whether the node considers itself the leader, which may be stale."""
        replica = self.replicas[name]
        return replica.believes_to_lead and replica.state.index >= replica.leads_from

    def restart(self, name: str) -> None:
        """Restart a replica: keep its log, reset lease ages and drop waiting callers."""
        replica = self.replicas[name]
        replica.waiting.clear()
        replica.believes_to_lead = replica.is_quorate = False
        now = self._clock(name)
        replica.renewed_at = dict.fromkeys(replica.state.leases, now)
        if self.leader == name:
            self.leader, self._leaderless_since = None, self._timeline.now
            self._election_s = self._random.uniform(*ELECTION_S)

    def _delay(self) -> float:
        if self.slowness and self._random.random() < self.slowness:
            return self._random.uniform(0.2, 3.0)
        return self._random.uniform(0.002, 0.03)

    def _arrive(self, entry: Entry, until: float) -> None:
        if self._timeline.now > until:
            return
        leader = self.leader
        if leader is None or not self._can_talk(entry.origin, leader):
            self._timeline.after(self._random.uniform(0.1, 0.3), lambda: self._arrive(entry, until))
            return
        syncs_s = self.sync_s and self.sync_s * self._random.uniform(1, 2)
        self._timeline.after(self._delay() + syncs_s, lambda: self._commit(entry, leader, until))

    def _commit(self, entry: Entry, leader: str, until: float) -> None:
        if self.leader != leader or not self.has_majority(leader):
            # The entry either survives the leader change or is lost.
            if self.forgets_nothing or self._random.random() < 0.5:
                self._timeline.after(self._delay(), lambda: self._arrive(entry, until))
            return
        self.log.append(entry)
        answer = self.truth.apply(entry.command)
        if isinstance(entry.command, Acquire | Renew) and isinstance(answer, Done):
            self.renewed_truly_at[entry.command.node] = self._timeline.now
        self.on_commit(entry.command, answer)
        for name in self._names:
            self._timeline.after(self._delay(), lambda name=name: self._catch_up(name))  # type: ignore[misc]

    def _catch_up(self, name: str) -> None:
        if self.leader is None or not self._can_talk(name, self.leader):
            return
        replica = self.replicas[name]
        while replica.state.index < len(self.log):
            entry = self.log[replica.state.index]
            answer = replica.state.apply(entry.command)
            if isinstance(entry.command, Acquire | Renew) and isinstance(answer, Done):
                replica.renewed_at[entry.command.node] = self._clock(name)
            if entry.origin == name and (reply := replica.waiting.pop(entry.call, None)) is not None:
                reply(answer)

    def _poll(self) -> None:
        now = self._timeline.now
        if self.leader is not None and self.has_majority(self.leader):
            self._leaderless_since = None
        elif self._leaderless_since is None:
            self._leaderless_since, self._election_s = now, self._random.uniform(*ELECTION_S)
        elif now - self._leaderless_since >= self._election_s + 2 * self.sync_s:
            self._elect()
        for name in self._names:
            self._look_around(name)
            self._catch_up(name)
        self._timeline.after(POLL_S, self._poll)

    def _elect(self) -> None:
        able = [name for name in self._names if self.has_majority(name)]
        if not able:
            return
        self.leader = self._random.choice(able)
        self._leaderless_since = None
        replica = self.replicas[self.leader]
        replica.believes_to_lead, replica.leads_from = True, len(self.log)
        self._term += 1
        replica.term = self._term

    def _look_around(self, name: str) -> None:
        replica = self.replicas[name]
        if self.has_majority(name):
            replica.last_majority = self._timeline.now
        elif not self._can_talk(name, name):
            return
        replica.is_quorate = self._timeline.now - replica.last_majority < QUORATE_S
        if self.leader not in (None, name) and self._can_talk(name, str(self.leader)) and self._random.random() < 0.5:
            replica.believes_to_lead = False
