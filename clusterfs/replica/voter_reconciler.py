"""The leader's periodic task that reconciles the Raft configuration with the member list.

It runs the idempotent steps from `voter_plan` one at a time. A join or removal makes its own changes, so brief
differences are left alone. A lasting difference means that its caller died midway, and is resolved here.
"""

import functools
import logging
import time
from collections.abc import Callable

from clusterfs.state import tree
from clusterfs.state.apply import State
from clusterfs.state.membership import Member

from . import voter_plan
from .interfaces import Replica, ReplicaStatus
from .voter_plan import AddLearner, Conditions, Demote, Promote, PromoteSuccessor, UpdateAddress

log = logging.getLogger(__name__)

# Grace period for a join or removal to finish on its own.
GRACE_PERIOD_S = 10.0
# A voter that is offline for this long loses its vote to a learner.
DEAD_AFTER_S = 60.0


class VoterReconciler:
    def __init__(self, replica: Replica, *, uid: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._replica = replica
        self._uid = uid
        self._now = clock
        self._since: dict[voter_plan.Step, float] = {}
        self._is_handing_over = False
        self._offline_since: dict[str, float] = {}
        # The inputs of the last plan, and its step.
        self._planned: tuple[object, voter_plan.Step | None] = (None, None)

    def round(self, state: State, status: ReplicaStatus) -> None:
        """Run one reconciliation step if this node is a quorate leader."""
        if status.role != "leader" or not status.is_quorate or not status.caught_up:
            self._since.clear()
            self._offline_since.clear()
            self._is_handing_over = False
            return
        self._hand_over(state, status)
        inputs = (state.members, status.hosts, status.members, status.ready_learners, self._conditions(state, status))
        if inputs != self._planned[0]:
            self._planned = (inputs, voter_plan.next_step(*inputs))
        step = self._planned[1]
        if step is None:
            self._since.clear()
            return
        began = self._since.setdefault(step, self._now())
        self._since = {step: began}
        if isinstance(step, Promote | UpdateAddress) or self._now() - began > GRACE_PERIOD_S:
            self._take(step, state)

    def _conditions(self, state: State, status: ReplicaStatus) -> Conditions:
        now = self._now()
        offline = frozenset(uid for uid, is_up in status.members.items() if not is_up or uid in status.missing)
        self._offline_since = {uid: self._offline_since.get(uid, now) for uid in offline}
        dead = frozenset(uid for uid, since in self._offline_since.items() if now - since >= DEAD_AFTER_S)
        domains = {
            uid: _failure_domain(file.content)
            for uid, member in state.members.items()
            if isinstance(file := tree.lookup(state.root, ("nodes", member.name, "config")), tree.File)
        }
        return Conditions(self._uid, offline, dead, domains)

    def _hand_over(self, state: State, status: ReplicaStatus) -> None:
        """Transfer leadership away if this node is a witness, because the HA manager runs on the leader and a witness
        has none.

        This retries every round, since the target may be unable to lead, for example with a full disk. Until then the
        witness runs the leader's periodic tasks.
        """
        me = state.members.get(self._uid)
        others = [
            uid
            for uid, is_up in status.members.items()
            if is_up and uid != self._uid and uid in state.members and not state.members[uid].witness
        ]
        if me is None or not me.witness or not others:
            return
        if not self._is_handing_over:
            log.info("this node is a witness: transferring leadership")
        self._is_handing_over = True
        self._replica.hand_over()

    def _take(self, step: voter_plan.Step, state: State) -> None:
        """Request a step without waiting; the next round checks the result.

        A blocking request could keep repeating a change that was already made and then reverted.
        """
        member: Member | None = state.members.get(step.uid)
        match step:
            case Promote() | PromoteSuccessor() if member is not None:
                log.info("promoting %s to voter", member.name)
                self._replica.suggest("add", member.uid, member.address)
            case Demote() if member is not None:
                log.info("demoting %s to learner", member.name)
                self._replica.suggest("demote", member.uid, "")
            case AddLearner() if member is not None:
                self._replica.suggest("learn", member.uid, member.address)
            case UpdateAddress() if member is not None:
                self._replica.suggest("move", member.uid, member.address)
            case _:
                self._replica.suggest("remove", step.uid, "")


@functools.lru_cache(256)
def _failure_domain(config: bytes) -> str:
    if b"failure-domain" not in config:
        return ""
    # Imported on demand, because the option tables would add to the memory of every store.
    from kvorum.config.options.node import NODE

    return NODE.parse(config).text("failure-domain")
