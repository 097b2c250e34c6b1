"""Raft membership changes: one at a time, one log entry each, and only if quorum is preserved.

The requester repeats its request until the change is applied, and the leader remembers requests only briefly, so no
state has to survive a leader change. A new member starts as a learner and is promoted by a second change once it has
caught up. The caller decides which learners to promote.
"""

import logging
from dataclasses import dataclass

from pysyncobj.node import Node

from . import membership
from .core import MEMBERSHIP, RaftEnvironment
from .membership import OPERATIONS, ConfChange, Configuration, Members, changed
from .messages import ChangeMember, ChangeProgress
from .replication import Replication
from .transport_interface import node_named
from .types import Address

log = logging.getLogger(__name__)

# A request expires if it is not repeated within this time.
REQUEST_TTL_S = 1.0
WITHDRAW = "withdraw"


@dataclass(slots=True)
class RequestedChange:
    change: ConfChange
    asked_at: float


class MembershipChanges(Replication):
    def __init__(self, around: RaftEnvironment, hints: Members) -> None:
        self._wanted: dict[str, RequestedChange] = {}
        # uid -> what its change is waiting for, as reported by the leader; "" when done.
        self.change_progress: dict[str, str] = {}
        self._handed_over_at = float("-inf")
        super().__init__(around, hints)

    def want_change(self, change: ConfChange) -> None:
        """Request a membership change, forwarding it to the leader if necessary."""
        leader = self._getLeader()
        if self._isLeader():
            self._remember(change)
            self.change_progress[change.uid] = self._obstacle(change)
        elif leader is not None:
            self.exchange.send(leader, ChangeMember(change.op, change.uid, change.host, change.port))

    def withdraw_change(self, change: ConfChange) -> None:
        """Cancel an abandoned request so that it does not take effect unexpectedly later. Best effort."""
        self._wanted.pop(change.uid, None)
        leader = self._getLeader()
        if leader is not None and not self._isLeader():
            self.exchange.send(leader, ChangeMember(WITHDRAW, change.uid))

    def _on_change_member(self, node: Node, message: ChangeMember) -> None:
        if not self._isLeader():
            return
        if not self._is_member(node):
            # Removed and joining nodes may be connected, but must not change the membership.
            log.info("%s: ignoring request from non-member %s to %s %s", self.uid, node.id, message.op, message.uid)
            return
        if message.op == WITHDRAW:
            self._wanted.pop(message.uid, None)
            return
        op = next((known for known in OPERATIONS if known == message.op), None)
        if op is None:
            log.warning("%s: %s requested unknown membership change %r", self.uid, node.id, message.op)
            return
        change = ConfChange(op, message.uid, message.host, message.port)
        self._remember(change)
        obstacle = self._obstacle(change)
        self.exchange.send(node, ChangeProgress(change.uid, obstacle, done=not obstacle))

    def _on_change_progress(self, message: ChangeProgress) -> None:
        self.change_progress[message.uid] = message.waiting_for

    def _remember(self, change: ConfChange) -> None:
        self._wanted[change.uid] = RequestedChange(change, self._now())
        if change.op in ("add", "learn"):
            self.allow(change.uid, Address(change.host, change.port))

    def _advance_changes(self, now: float) -> None:
        for uid, wanted in list(self._wanted.items()):
            if now - wanted.asked_at > REQUEST_TTL_S:
                del self._wanted[uid]
                continue
            obstacle = self._obstacle(wanted.change)
            if obstacle == READY:
                log.info("%s: %s member %s", self.uid, wanted.change.op, uid)
                self._append(MEMBERSHIP + membership.encode(wanted.change), self.raftCurrentTerm)
            elif obstacle == HAND_OVER:
                self._hand_over(now)
            elif not obstacle:
                del self._wanted[uid]

    def hand_over(self) -> None:
        """Transfer leadership to the most up-to-date follower. Best effort."""
        self._hand_over(self._now())

    def _hand_over(self, now: float) -> None:
        if now - self._handed_over_at > self.options.heartbeat_s:
            self._handed_over_at = now
            heirs = [node for node in self._heirs() if self._received.get(node) == self.log.last_index]
            if heirs and self._isLeader():
                self._abdicate(heirs)

    def _obstacle(self, change: ConfChange) -> str:
        """Describe what a change is waiting for, or return "" once it is applied.

        The text is for display, except for `READY` and `HAND_OVER`.
        """
        now = self.configurations.whole
        after = changed(now, change)
        is_made = after == now
        noop = self._SyncObj__noopIDx
        if noop is None or self.raftLastApplied < noop:
            return "the new leader's first entry"
        if self.configurations.changed_at > self.raftLastApplied:
            return "this change to be committed" if is_made else "another change to be committed"
        if is_made:
            # Adding a learner completes only when it has connected and caught up.
            return self._lag(change.uid) if change.op == "learn" and change.uid in now.learners else ""
        if self.uid not in after.voters:
            return HAND_OVER if len(now.voters) > 1 else "another voter: the last one stays"
        if change.uid in after.voters and change.uid not in now.voters and (lag := self._lag(change.uid)):
            return lag
        return READY if self._keeps_quorum(now, after) else "more members to be up"

    def ready_learners(self) -> tuple[str, ...]:
        """Return the learners that have caught up enough to be promoted (empty on followers). Thread-safe."""
        learners = self.configurations.whole.learners if self._isLeader() else {}
        return tuple(sorted(uid for uid in learners if not self._lag(uid)))

    def _lag(self, uid: str) -> str:
        node = node_named(uid)
        if node not in self._SyncObj__connectedNodes:
            return f"{uid} to connect"
        match = self._SyncObj__raftMatchIndex.get(node, 0)
        if match < self.configurations.recovered_at:
            return f"{uid} to receive the cluster's recovery"
        missing = self.log.last_index - match
        return f"{uid} to receive {missing} entries" if missing > self.options.promote_lag_entries else ""

    def _keeps_quorum(self, before: Configuration, after: Configuration) -> bool:
        """Return whether a majority of the new voter set is responding. Always true if the voters do not change."""
        members = after.voters
        if members.keys() == before.voters.keys():
            return True
        now, answers, limit = self._now(), self._SyncObj__lastResponseTime, self.options.leader_quorum_s
        answering = {uid for uid in self.connected if now - answers.get(node_named(uid), float("-inf")) < limit}
        alive = len((answering | {self.uid}) & set(members))
        return alive * 2 > len(members)


READY = "its turn"
HAND_OVER = "another leader"
