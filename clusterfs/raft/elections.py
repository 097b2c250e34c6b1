"""Leader election: pysyncobj's algorithm, with protection against disruptive nodes.

Pre-vote (Ongaro's thesis, 9.6) keeps a reconnecting node from deposing a healthy leader with an inflated term. A node
with a live leader refuses votes (4.2.3), except during a leadership transfer. Votes are counted as a set of voters and
persisted before they are sent. Rejections include the term.

No timer runs while a vote is being written, and a node that is writing one refuses pre-votes. An election therefore
takes as long as the disks need, however slow they are.

A silent leader gets the full election timeout, since it may only be slow. If it closes its connection, its process has
probably exited, and followers campaign early, staggered by uid. If the leader is in fact alive, its majority rejects
the pre-vote.
"""

import logging

import msgspec
from pysyncobj.node import Node

from .core import CANDIDATE, LEADER, Core, RaftEnvironment
from .membership import Members
from .messages import PreVote, PreVoteReply, RequestVote, TimeoutNow, VoteReply

log = logging.getLogger(__name__)

# After the leader closes its connection: the delay before the first pre-vote, and the stagger between nodes.
EARLY_ELECTION_S = 0.04
ELECTION_STAGGER_S = 0.15
# How long to defer to a candidate that was granted a pre-vote or has priority.
YIELD_S = 0.3


class Elections(Core):
    def __init__(self, around: RaftEnvironment, hints: Members) -> None:
        self._round = 0
        # The term of the current pre-vote round, and the nodes that granted it.
        self._asked_term = 0
        self._pre_votes: set[str] = set()
        self._votes: set[str] = set()
        # Whether and when the pre-vote succeeded, and whether pysyncobj may start an election in this tick.
        self._may_campaign = False
        self._pre_vote_won_at = float("-inf")
        self._is_campaigning = False
        # The term of an election started by a leadership transfer.
        self._transfer_term: int | None = None
        # The leader that closed its connection and has sent nothing since.
        self._disconnected_leader: Node | None = None
        self._asked_at = float("-inf")
        # The vote request or granted vote for each peer, which leaves when the log has synced `_held_until` records.
        self._held: dict[Node, RequestVote | VoteReply] = {}
        self._held_until = 0
        super().__init__(around, hints)
        self.exchange.on_request_vote = self._request_vote
        self.exchange.on_closed = self._link_closed

    def _prepare_election(self, now: float) -> None:
        """Postpone the election until a pre-vote succeeds.

        This runs before each pysyncobj tick, which would otherwise campaign as soon as the deadline passes.
        """
        self._is_campaigning = False
        if self._isLeader():
            return
        if self._SyncObj__raftElectionDeadline >= now:
            return
        if self.is_learner:
            self._introduce_to_all()
            self._SyncObj__raftElectionDeadline = now + self.options.election_timeout_max_s
            return
        # Repeat the pre-vote if this process has stalled since then, as there may be a leader now.
        has_won = self._may_campaign and now - self._pre_vote_won_at < YIELD_S
        self._may_campaign = False
        if self.full is not None or not (has_won or self.log.is_synced):
            # A candidate needs a working disk.
            self._SyncObj__raftElectionDeadline = now + ELECTION_STAGGER_S * self._random_fraction()
            return
        if has_won or not self._SyncObj__otherNodes:
            self._is_campaigning = True
            return
        self._round += 1
        self._pre_votes = set()
        question = PreVote(self.raftCurrentTerm + 1, self._round, self.log.last_index, self.log[-1][2])
        for node in self._SyncObj__otherNodes:
            self.exchange.send(node, question)
        self._asked_term, self._asked_at = question.term, now
        self._restart_election_timer()
        if self._is_leader_disconnected:
            # Retry soon, because the other nodes may not have noticed the disconnect yet.
            self._SyncObj__raftElectionDeadline = now + ELECTION_STAGGER_S * (1.0 + self._random_fraction())

    def _SyncObj__connectedToAnyone(self) -> bool:  # noqa: N802
        """Allow pysyncobj to campaign only if `_prepare_election` approved it.

        pysyncobj reads the clock again later. A process that stalled in between would otherwise skip the pre-vote and
        depose a healthy leader.
        """
        return self._is_campaigning and (bool(self._SyncObj__connectedNodes) or not self._SyncObj__otherNodes)

    def _link_closed(self, node: Node) -> None:
        if node != self._getLeader() or self.is_learner:
            return
        self._disconnected_leader = node
        heirs = sorted(set(self.configurations.current) - {node.id})
        wait = EARLY_ELECTION_S * (1.0 + self._random_fraction()) + ELECTION_STAGGER_S * heirs.index(self.uid)
        self._SyncObj__raftElectionDeadline = min(self._SyncObj__raftElectionDeadline, self._now() + wait)
        log.info("%s: leader %s closed its connection", self.uid, node.id)

    @property
    def _is_leader_disconnected(self) -> bool:
        return self._disconnected_leader is not None and self._disconnected_leader == self._getLeader()

    def _random_fraction(self) -> float:
        """Return a random number between 0 and 1 from pysyncobj's generator."""
        shortest, longest = self.options.election_timeout_min_s, self.options.election_timeout_max_s
        return float((self._SyncObj__generateRaftTimeout() - shortest) / (longest - shortest))

    def _is_majority(self, voters: set[str]) -> bool:
        """Return whether `voters` and this node form a majority."""
        others = {node.id for node in self._SyncObj__otherNodes}
        return (len(voters & others) + 1) * 2 > len(others) + 1

    def _has_live_leader(self) -> bool:
        now = self._now()
        if self._isLeader():
            return now - self._proof_at() < self.options.election_timeout_min_s
        if self._is_leader_disconnected:
            return False
        return self._getLeader() is not None and now - self._beat_at < self.options.election_timeout_min_s

    def _is_up_to_date(self, last_index: int, last_term: int) -> bool:
        return (last_term, last_index) >= (self.log[-1][2], self.log.last_index)

    def _on_pre_vote(self, node: Node, message: PreVote) -> None:
        is_willing = (
            message.term > self.raftCurrentTerm
            and not self._lacks_recovery_entry
            and not self._held
            and self.full is None
            and not self._has_live_leader()
            and self._is_up_to_date(message.last_log_index, message.last_log_term)
            and not self._wins_tie_break(node, message)
        )
        if is_willing and not self._may_campaign:
            deadline = self._SyncObj__raftElectionDeadline
            self._SyncObj__raftElectionDeadline = max(deadline, self._now() + YIELD_S)
        self.exchange.send(node, PreVoteReply(self.raftCurrentTerm, message.round, is_willing))
        if message.last_log_index < self.configurations.changed_at:
            # The candidate may have missed the configuration that added the current leader.
            self._introduce(node)

    def _wins_tie_break(self, node: Node, message: PreVote) -> bool:
        """Return whether this node wins the tie-break between simultaneous pre-votes, which prevents split votes."""
        if self._now() - self._asked_at > YIELD_S or message.term != self.raftCurrentTerm + 1:
            return False
        mine, others = (self.log[-1][2], self.log.last_index), (message.last_log_term, message.last_log_index)
        return mine == others and self.uid < node.id

    def _on_pre_vote_reply(self, node: Node, message: PreVoteReply) -> None:
        if self._observe(message.term) or self._isLeader():
            return
        # A stalled peer may reply to a round from an earlier term.
        is_of_this_round = message.round == self._round and self._asked_term == self.raftCurrentTerm + 1
        if message.granted and is_of_this_round and not self._has_live_leader():
            self._pre_votes.add(node.id)
            if self._is_majority(self._pre_votes):
                # Close the round, so that neither late nor already counted replies count again.
                self._round += 1
                self._pre_votes = set()
                self._stand()

    def _stand(self) -> None:
        self._may_campaign = True
        self._pre_vote_won_at = self._now()
        self._SyncObj__raftElectionDeadline = 0.0

    def _on_request_vote(self, node: Node, message: RequestVote) -> None:
        is_granted = False
        is_fit = self._is_up_to_date(message.last_log_index, message.last_log_term) and not self._lacks_recovery_entry
        if message.term > self.raftCurrentTerm:
            if message.transfer or not self._has_live_leader():
                is_granted = is_fit
                self._step_down()
                self._SyncObj__setCurrentTerm(message.term, node.id if is_granted else None)
        elif message.term == self.raftCurrentTerm and self._SyncObj__raftState != LEADER and is_fit:
            is_granted = self._SyncObj__votedForNodeId in (None, node.id)
            if is_granted:
                self._SyncObj__setCurrentTerm(message.term, node.id)
        if is_granted:
            self._restart_election_timer()
            self._hold(node, VoteReply(self.raftCurrentTerm, True))
        else:
            self.exchange.send(node, VoteReply(self.raftCurrentTerm, False))

    def _on_vote_reply(self, node: Node, message: VoteReply) -> None:
        if self._observe(message.term):
            return
        if self._SyncObj__raftState != CANDIDATE or message.term != self.raftCurrentTerm or not message.granted:
            return
        self._votes.add(node.id)
        if self._is_majority(self._votes):
            # Discard any successful pre-vote for the next term.
            self._may_campaign = False
            self._SyncObj__onBecomeLeader()

    def _on_timeout_now(self, node: Node, message: TimeoutNow) -> None:
        """Start an election immediately, because the leader is transferring leadership to this node."""
        if message.term == self.raftCurrentTerm and node == self._getLeader() and not self.is_learner:
            log.info("%s: %s is transferring leadership to this node", self.uid, node.id)
            self._transfer_term = message.term + 1
            self._stand()

    def _request_vote(self, node: Node, message: dict[str, object]) -> None:
        """Take over pysyncobj's request, which lacks the transfer flag and would leave before the vote is durable."""
        self._votes = set()
        self._hold(node, msgspec.convert({**message, "transfer": message["term"] == self._transfer_term}, RequestVote))

    def _hold(self, node: Node, message: RequestVote | VoteReply) -> None:
        self._held[node] = message
        self._held_until = self.log.recorded

    def _send_votes(self) -> None:
        """Send the held messages if the vote, and the entries that a request advertises, are durable."""
        if not self._held or self.log.synced < self._held_until:
            return
        for node, message in self._held.items():
            if message.term == self.raftCurrentTerm:
                self.exchange.send(node, message)
        self._held = {}
        self._restart_election_timer()
