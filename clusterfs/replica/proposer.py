"""The proposer, which assigns each command an ID, submits it to Raft and retries while the outcome is unknown.

Commands apply exactly once, because the state caches results by (client, seq). Calls never exceed their deadline.
Without quorum they fail immediately and name the missing nodes.
"""

import itertools
import threading
import time
import uuid
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from clusterfs.errors import to_error
from clusterfs.state.commands import Envelope, LeaseRenew, Op, RaiseFormat, SessionRenew, encode, version_of
from clusterfs.state.results import Done, Refusal, Result
from kvorum._internal.timeouts import WRITE_TIMEOUT_S
from kvorum.errors import Busy, DiskFull, KvorumError, NoQuorum, OutcomeUnknown, Unsupported

from .interfaces import Consensus, ReplicaStatus
from .state_machine import StoreMachine

DEADLINE_S = WRITE_TIMEOUT_S


@dataclass(frozen=True, slots=True)
class Author:
    """The user, source and reason recorded with a change."""

    name: str = ""
    source: str = ""
    reason: str = ""
    # If set, the change applies only while this lock is held with `token`.
    lock: str = ""
    token: int = 0


ROOT = Author("root@pam")


class Proposer:
    def __init__(
        self,
        *,
        replica: Consensus,
        machine: StoreMachine,
        node_uid: str,
        names: Mapping[str, str],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create a proposer. `names` maps uids to names for nodes that are not in the state yet."""
        self._replica = replica
        self._machine = machine
        self._node_uid = node_uid
        self._names = dict(names)
        self._clock = clock
        self._client = uuid.uuid4().hex
        self._sequence = itertools.count(1)
        self._mutex = threading.Lock()

    def envelope(self, op: Op, author: Author = ROOT) -> Envelope:
        """Wrap a command with a new sequence number, in the cluster's log format.

        Raises Unsupported if the command needs a newer format.
        """
        with self._mutex:
            seq = next(self._sequence)
        # Renewals are frequent and safe to apply twice, so they are not deduplicated.
        client = "" if isinstance(op, LeaseRenew | SessionRenew) else self._client
        needed, written = version_of(op), self._machine.state.format
        if needed > written and not isinstance(op, RaiseFormat):
            raise Unsupported(
                "not every node of the cluster supports this operation yet",
                remedy="upgrade the other nodes or remove those that are permanently offline, then retry in a moment",
            )
        return Envelope(
            op=op,
            version=max(needed, written),
            client=client,
            seq=seq,
            author=author.name,
            source=author.source,
            reason=author.reason,
            node=self._node_uid,
            lock=author.lock,
            token=author.token,
        )

    def execute(self, op: Op, author: Author = ROOT, *, deadline_s: float = DEADLINE_S) -> Done:
        """Commit a command, raising the matching `KvorumError` if it is refused.

        Raises NoQuorum immediately without quorum, and OutcomeUnknown at the deadline.
        """
        result = self.propose(op, author, deadline_s=deadline_s)
        if isinstance(result, Refusal):
            raise to_error(result)
        return result

    def propose(self, op: Op, author: Author = ROOT, *, deadline_s: float = DEADLINE_S) -> Result:
        """Commit a command like `execute`, but return a refusal instead of raising it."""
        entry, end = encode(self.envelope(op, author)), self._clock() + deadline_s
        # Whether an earlier attempt may already be in the log.
        is_sent = False
        while True:
            left = end - self._clock()
            if left <= 0:
                raise OutcomeUnknown(
                    "timed out: the change may or may not be applied",
                    remedy="check the current state before retrying",
                )
            try:
                answer = self._replica.propose(entry, deadline_s=left)
            except NoQuorum as error:
                if is_sent:
                    raise OutcomeUnknown(
                        "quorum was lost while the change was in progress: it may or may not be applied",
                        remedy="check the current state when the cluster has quorum again",
                    ) from error
                raise self._explained(error) from error
            except OutcomeUnknown:
                is_sent = True
                continue
            except Busy:
                # This attempt was rejected, but an earlier one may have succeeded.
                if is_sent:
                    continue
                raise
            assert isinstance(answer, Done | Refusal), answer
            return answer

    def barrier(self, *, deadline_s: float) -> int:
        """Wait until every previously acknowledged write is applied locally. Raises NoQuorum or OutcomeUnknown."""
        try:
            return self._replica.barrier(deadline_s=deadline_s)
        except NoQuorum as error:
            raise self._explained(error) from error

    def _explained(self, error: KvorumError) -> KvorumError:
        """Add node names to a NoQuorum error, since Raft knows only uids. Other errors, including DiskFull, pass through."""
        return self.no_quorum() if isinstance(error, NoQuorum) and not isinstance(error, DiskFull) else error

    def no_quorum(self) -> NoQuorum:
        """Build a NoQuorum error with the names of the missing nodes and a remedy."""
        status = self._replica.status()
        missing = sorted(self.name_of(uid) for uid in status.missing)
        total = len(status.members)
        who = f": missing {', '.join(missing)}" if missing else ""
        return NoQuorum(
            f"no quorum{who}",
            missing=missing,
            remedy=f"start the missing nodes or restore their network; {total // 2 + 1} of {total} are needed",
        )

    def name_of(self, uid: str) -> str:
        member = self._machine.state.members.get(uid)
        return member.name if member is not None else self._names.get(uid, uid)


class Quorum:
    """Cached quorum status, needed on every stat because file modes depend on it."""

    def __init__(
        self, replica: Consensus, *, max_age_s: float = 0.05, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._replica = replica
        self._max_age_s = max_age_s
        self._clock = clock
        self._seen: tuple[float, ReplicaStatus] | None = None

    def status(self) -> ReplicaStatus:
        """Return the replica status, cached for up to `max_age_s`.

        A lack of quorum is never cached, so writes succeed as soon as quorum returns.
        """
        now = self._clock()
        seen = self._seen
        if seen is None or not seen[1].is_quorate or now - seen[0] > self._max_age_s:
            seen = (now, self._replica.status())
            self._seen = seen
        return seen[1]

    @property
    def is_quorate(self) -> bool:
        return self.status().is_quorate
