"""The public interface of a Raft replica: start, stop, blocking calls with deadlines, and status.

It owns the Raft thread, which runs `consensus`. On a broken invariant or disk failure the replica stops itself and
reports that in its status, since losing a node is safer than running a faulty one. Entries are opaque here.
"""

import contextlib
import fcntl
import logging
import os
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from pysyncobj import FAIL_REASON

from kvorum.errors import (
    AlreadyExists,
    Busy,
    DiskFull,
    InvalidInput,
    NoQuorum,
    NotFound,
    OutcomeUnknown,
    Refused,
    Timeout,
)

from . import membership, segments
from .consensus import Command, Consensus, Poller
from .core import MEMBERSHIP, REGULAR, RaftEnvironment, monotonic, spawn_thread
from .credentials import Credentials
from .files import LocalFiles
from .journal import RESERVE_SEGMENTS, FileLog
from .membership import ConfChange
from .reads import Read
from .snapshot import SnapshotStore
from .transport import TlsTransport
from .types import (
    Address,
    ApplyFailed,
    Links,
    LinkStatus,
    Options,
    Role,
    StateMachine,
    Status,
    StorageDamaged,
    Superseded,
    TlsFiles,
)
from .writer import WriterThread

log = logging.getLogger(__name__)

DEFAULTS = Options()

MAX_OUT_OF_BAND_BYTES = 128 * 2**10

# Maximum sleep of an idle Raft thread, so that it notices quorum changes.
_IDLE_S = 0.25
# Retry interval while no leader is known. An election takes about ten times as long.
_RETRY_S = 0.05
# The first delay before an unanswered entry is sent again, in case a message was lost.
_RESEND_S = 3.0
_CHANGE_RETRY_S = 0.2
# Polling interval of `wait_applied`.
_APPLIED_POLL_S = 0.0001
_HAND_OVER_S = 0.5
# Pause between snapshot chunks to release the GIL.
_SNAPSHOT_YIELD_S = 0.002
# Failures after which the command is certainly not in the log, so resending is safe.
_NOT_DONE = (FAIL_REASON.MISSING_LEADER, FAIL_REASON.NOT_LEADER, FAIL_REASON.DISCARDED, FAIL_REASON.QUEUE_FULL)
_DONE = {"add": "added", "learn": "added", "demote": "demoted", "move": "moved", "remove": "removed"}


class ProposalFuture:
    """A one-shot result that any number of threads can wait for. The first one counts.

    It uses a bare lock, which is cheaper than an Event.
    """

    __slots__ = ("_is_set", "_open", "reason", "value")

    def __init__(self) -> None:
        self._open = threading.Lock()
        self._open.acquire()
        self._is_set = False
        self.value: object = None
        self.reason: int = FAIL_REASON.UNKNOWN_OUTCOME

    def set(self, value: object, reason: int) -> None:
        if not self._is_set:
            self._is_set = True
            self.value = value
            self.reason = reason
            self._open.release()

    def wait(self, timeout_s: float) -> bool:
        if not self._open.acquire(timeout=timeout_s):
            return False
        self._open.release()
        return True


class Replica:
    def __init__(
        self,
        *,
        uid: str,
        members: Mapping[str, Address],
        directory: Path,
        machine: StateMachine,
        tls: TlsFiles,
        bind: Address,
        stamp: Callable[[bytes], bytes],
        may_wait: Callable[[bytes], bool] = lambda _entry: False,
        joining: bool = False,
        epoch: int = 0,
        options: Options = DEFAULTS,
        on_change: Callable[[Status], None] | None = None,
    ) -> None:
        """Configure the replica without starting it.

        - `members`: the initial configuration if the directory is empty and `joining` is false; it must be identical on
          all founding nodes. Otherwise it only helps to find peers.
        - `joining`: start with an empty log and get everything from the leader. Ignored once a log exists.
        - `epoch`: the epoch of the cluster being joined. Peers with a lower one are rejected, even before there is a
          log.
        - `may_wait`: selects the entries that the leader may delay for batching. Called on any thread.
        - `stamp`: called on the leader before it appends an entry. Must not block.
        - `on_change`: called on the Raft thread when the role, leader, members, connections or quorum change. Must not
          block.
        """
        self._uid = uid
        self._members = dict(members)
        self._directory = directory
        self._machine = machine
        self._tls = tls
        self._bind = bind
        self._stamp = stamp
        self._may_wait = may_wait
        self._is_joining = joining
        self._epoch = epoch
        self._superseded_by = 0
        self._options = options
        self._on_change = on_change
        self._consensus: Consensus | None = None
        self._log: FileLog | None = None
        self._writer: WriterThread | None = None
        self._transport: TlsTransport | None = None
        self._lock = -1
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        self._failure: str | None = None
        self._last: Status | None = None
        self._reported: object = None
        self._reported_leadership: object = None
        self._reported_at = float("-inf")
        self._barrier_mutex = threading.Lock()
        self._next_barrier: ProposalFuture | None = None

    # Lifecycle

    def start(self) -> None:
        """Load the on-disk state, listen, start the Raft thread and wait until it has replayed the log.

        Raises StorageDamaged, OSError, or AlreadyExists if another process is using the directory.
        """
        assert self._thread is None, "the replica is already started"
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        try:
            self._take_directory()
            consensus = self._assemble()
        except BaseException:
            self._release()
            raise
        committed = consensus.raftCommitIndex
        self._thread = threading.Thread(target=self._run, name="raft", daemon=True)
        self._thread.start()
        # Until then, readers would get the state of the last snapshot, which can be hours old.
        while consensus.applied_index < committed and self._thread.is_alive():
            self._thread.join(0.01)

    def stop(self) -> None:
        """Transfer leadership if possible, then stop. Idempotent."""
        consensus = self._consensus
        if consensus is not None and self._thread is not None and self._thread.is_alive():
            end = time.monotonic() + _HAND_OVER_S
            while consensus.role() is Role.leader and len(consensus.connected) and time.monotonic() < end:
                consensus.call_soon(consensus.hand_over)
                self._stopping.wait(0.02)
        self._end(is_clean=True)

    def abandon(self) -> None:
        """Stop as if crashed, without notifying peers or writing to disk."""
        self._end(is_clean=False)

    def _end(self, *, is_clean: bool) -> None:
        self._stopping.set()
        self._wake()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join(30.0)
        if self._log is not None:
            if is_clean and self._failure is None:
                with contextlib.suppress(OSError, DiskFull):
                    self._log.close()
            self._log.abandon()
        self._release()

    def _wake(self) -> None:
        if self._transport is not None:
            self._transport.wake()

    def _take_directory(self) -> None:
        self._lock = os.open(self._directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise AlreadyExists(f"another process uses {self._directory}", remedy="stop it first") from None

    def _assemble(self) -> Consensus:
        files = LocalFiles(self._directory)
        snapshots = SnapshotStore(files, rest=lambda: time.sleep(_SNAPSHOT_YIELD_S))
        if snapshots.is_there() and not segments.log_exists(files):
            raise StorageDamaged(
                f"there is a snapshot but no log in {self._directory}",
                remedy="remove this node from the cluster, empty the directory and join again",
            )
        self._writer = WriterThread(self._wake)
        self._log = FileLog(
            files,
            uid=self._uid,
            reserve_segments=RESERVE_SEGMENTS,
            spawn=spawn_thread,
            writer=self._writer.submit,
            clock=monotonic,
        )
        if self._log.last_index == 0 and not self._is_joining:
            self._write_first_configuration(self._log)
        self._transport = TlsTransport(
            uid=self._uid, bind=self._bind, credentials=Credentials(self._tls), options=self._options, clock=monotonic
        )
        around = RaftEnvironment(
            uid=self._uid,
            log=self._log,
            snapshots=snapshots,
            machine=self._machine,
            exchange=self._transport,
            options=self._options,
            stamp=self._stamp,
            clock=monotonic,
            spawn=spawn_thread,
            may_wait=self._may_wait,
            epoch=self._epoch,
        )
        self._consensus = Consensus(around, self._members)
        self._consensus._poller = Poller(self._consensus, self._transport.poll)
        self._transport.start()
        return self._consensus

    def _write_first_configuration(self, fresh: FileLog) -> None:
        """Write the initial members as entries 1 to n, sorted and in term 0 so that all founders' logs are identical."""
        founders = {self._uid: self._bind, **self._members}
        for index, (uid, address) in enumerate(sorted(founders.items()), 1):
            change = ConfChange("add", uid, address.host, address.port)
            fresh.add(MEMBERSHIP + membership.encode(change), index, 0)
        fresh.sync()

    def _release(self) -> None:
        if self._writer is not None:
            self._writer.stop()
        if self._transport is not None:
            self._transport.destroy()
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def _run(self) -> None:
        consensus = self._consensus
        assert consensus is not None
        try:
            while not self._stopping.is_set():
                consensus.doTick(_IDLE_S)
                self._report(consensus)
        except Superseded as error:
            log.critical("%s: stopping the replica: %s; %s", self._uid, error, error.remedy)
            self._failure = f"{error.message}; {error.remedy}"
            self._superseded_by = int(error.details["epoch"])
        except Exception as error:
            log.critical("%s: stopping the replica: %s", self._uid, error, exc_info=True)
            self._failure = f"{type(error).__name__}: {error}"
        finally:
            self._last = self._ended(consensus)
            consensus.fail_all()
            if self._transport is not None and self._failure is not None:
                self._transport.destroy()
            if self._failure is not None:
                self._publish(self._last)

    def _report(self, consensus: Consensus) -> None:
        now = monotonic()
        leadership = (consensus._isLeader(), consensus._getLeader())
        if self._on_change is None or (
            leadership == self._reported_leadership and now - self._reported_at < self._options.tick_s
        ):
            return
        self._reported_at, self._reported_leadership = now, leadership
        status = consensus.status(now)
        seen = (
            status.role,
            status.leader,
            status.is_quorate,
            status.disk_full,
            status.members,
            status.learners,
            status.missing,
            status.addresses,
            status.caught_up,
        )
        if seen != self._reported:
            self._reported = seen
            self._publish(status)

    def _publish(self, status: Status) -> None:
        try:
            if self._on_change is not None:
                self._on_change(status)
        except Exception:
            log.exception("%s: a listener failed", self._uid)

    def _ended(self, consensus: Consensus) -> Status:
        now = consensus.status(monotonic())
        return Status(
            uid=now.uid,
            role=Role.failed if self._failure is not None else Role.stopped,
            leader=None,
            term=now.term,
            commit_index=now.commit_index,
            applied_index=now.applied_index,
            members=dict.fromkeys(now.members, False),
            addresses=now.addresses,
            is_quorate=False,
            missing=tuple(now.members),
            caught_up=False,
            failure=self._failure,
            learners=dict.fromkeys(now.learners, False),
            epoch=now.epoch,
            superseded_by=self._superseded_by,
        )

    # Calls.

    def status(self) -> Status:
        """Return the current status without blocking. The replica must have been started."""
        assert self._consensus is not None, "the replica is not started"
        return self._last or self._consensus.status(monotonic())

    def propose(self, entry: bytes, *, deadline_s: float) -> object:
        """Commit an entry and return the result of the local `apply`.

        Raises NoQuorum or DiskFull immediately if nothing was sent, and OutcomeUnknown if the entry may have been
        committed. Also raises Busy (this node's queue at the leader is full), ApplyFailed, or InvalidInput (entry too
        large). Internal retries can append an entry twice, so it must carry an ID for deduplication.
        """
        self._require_short(entry)
        may_wait = self._may_wait(entry)

        def submit(consensus: Consensus, earlier: ProposalFuture | None) -> ProposalFuture:
            # On slow disks, the earlier copy is the first to be answered.
            outcome = earlier or ProposalFuture()
            consensus.submit(Command(REGULAR + entry, outcome.set, may_wait=may_wait))
            return outcome

        result = self._settle(submit, deadline_s)
        if isinstance(result, ApplyFailed):
            raise result
        return result

    def _require_short(self, entry: bytes) -> None:
        if len(entry) > self._options.max_entry_bytes:
            raise InvalidInput(
                f"entry of {len(entry)} bytes is too large",
                remedy=f"at most {self._options.max_entry_bytes} bytes can be replicated",
            )

    def barrier(self, *, deadline_s: float) -> int:
        """Wait until all previously acknowledged entries are applied locally, and return the applied index.

        Raises the same errors as `propose`.
        """
        index = self._settle(self._share_barrier, deadline_s)
        assert isinstance(index, int)
        return index

    def _share_barrier(self, consensus: Consensus, earlier: ProposalFuture | None) -> ProposalFuture:
        """Join the queued read barrier or create one, so that concurrent callers share a round."""
        if earlier is not None:
            return earlier
        with self._barrier_mutex:
            if (outcome := self._next_barrier) is not None:
                return outcome
            outcome = self._next_barrier = ProposalFuture()
        consensus.submit_read(Read(outcome.set, self._close_barrier))
        return outcome

    def _close_barrier(self) -> None:
        with self._barrier_mutex:
            self._next_barrier = None

    def _settle(
        self, submit: Callable[[Consensus, ProposalFuture | None], ProposalFuture], deadline_s: float
    ) -> object:
        """Submit until there is a result. `submit` gets the future of an earlier attempt that is still unanswered."""
        consensus, end = self._consensus, monotonic() + deadline_s
        assert consensus is not None, "the replica is not started"
        may_be_done = False
        while True:
            self._require_quorum(consensus, may_be_done=may_be_done)
            outcome = submit(consensus, None)
            patience_s = _RESEND_S
            while not outcome.wait(min(patience_s, max(0.0, end - monotonic()))):
                if monotonic() >= end:
                    raise _unknown(f"no answer within {deadline_s:g} s")
                may_be_done = True
                patience_s *= 2
                self._require_quorum(consensus, may_be_done=True)
                submit(consensus, outcome)
            if outcome.reason == FAIL_REASON.SUCCESS:
                return outcome.value
            if outcome.reason == FAIL_REASON.REQUEST_DENIED:
                raise Refused("the leader could not timestamp the entry", remedy="see the leader's log")
            if outcome.reason not in _NOT_DONE:
                may_be_done = True
            if monotonic() + _RETRY_S > end:
                if outcome.reason == FAIL_REASON.QUEUE_FULL and not may_be_done:
                    raise Busy(
                        "too many changes from this node are queued at the leader", remedy="try again in a moment"
                    )
                raise _unknown(f"no leader was found within {deadline_s:g} s")
            self._stopping.wait(_RETRY_S)

    def _require_quorum(self, consensus: Consensus, *, may_be_done: bool = False) -> None:
        ended = self._last
        now = monotonic()
        full = None if consensus.is_quorate(now) else consensus.full
        if ended is None and not self._stopping.is_set() and full is None and not consensus.is_quorum_unreachable(now):
            return
        if may_be_done:
            raise _unknown("quorum was lost during the request" if full is None else full.message)
        if full is not None and ended is None:
            raise DiskFull(full.message, remedy=full.remedy)
        if ended is not None or self._stopping.is_set():
            raise NoQuorum("this replica is stopped", remedy="see its log and restart it")
        missing = consensus.missing(now)
        total = len(consensus.configurations.current)
        raise NoQuorum(
            "no quorum" + (f": missing {', '.join(missing)}" if missing else ""),
            missing=missing,
            remedy=f"start the missing nodes or restore their network; {total // 2 + 1} of {total} are needed",
        )

    def unapplied(self, *, deadline_s: float = 2.0) -> list[bytes]:
        """Return the entries that are not known to be committed, whose outcome stays open without quorum.

        Returns an empty list if the replica has stopped.
        """
        consensus = self._consensus
        assert consensus is not None, "the replica is not started"
        outcome = ProposalFuture()

        def read() -> None:
            after = consensus.log.after(consensus.raftLastApplied)
            found = [command[1:] for command, _, _ in after if command[:1] == REGULAR]
            outcome.set(found, FAIL_REASON.SUCCESS)

        if self._last is None:
            consensus.call_soon(read)
            outcome.wait(deadline_s)
        return outcome.value if isinstance(outcome.value, list) else []

    def is_behind(self) -> bool:
        """Return whether the local log has unapplied entries. Cheap enough for hot paths."""
        consensus = self._consensus
        return consensus is not None and consensus.is_behind()

    def unapplied_with(self, needle: bytes) -> int:
        """Return the index of the newest unapplied entry that contains `needle`, or 0.

        This is only a hint, because it races with appends and truncation.
        """
        consensus = self._consensus
        return consensus.unapplied_with(needle) if consensus is not None else 0

    def wait_applied(self, index: int, timeout_s: float) -> bool:
        """Wait until `index` is applied locally, returning False on timeout.

        It polls so that commits pay nothing for waiters, which suits only waits of milliseconds.
        """
        consensus, end = self._consensus, monotonic() + timeout_s
        assert consensus is not None, "the replica is not started"
        while consensus.applied_index < index:
            if monotonic() > end or self._last is not None:
                return False
            time.sleep(_APPLIED_POLL_S)
        return True

    # Out-of-band messages: a best-effort side channel between replicas

    def listen(self, on_out_of_band: Callable[[str, bytes], None], on_links: Callable[[frozenset[str]], None]) -> None:
        """Register callbacks for out-of-band messages and connection changes.

        Both run on the Raft thread, so they should only queue work.
        """
        consensus = self._consensus
        assert consensus is not None, "the replica is not started"
        consensus.on_out_of_band, consensus.on_links = on_out_of_band, on_links
        consensus.call_soon(lambda: on_links(consensus.connected))

    def send_out_of_band(self, payload: bytes, uid: str | None = None) -> None:
        """Send a best-effort out-of-band message to one peer, or to all connected voters and learners. Never blocks."""
        consensus = self._consensus
        assert consensus is not None, "the replica is not started"
        assert len(payload) <= MAX_OUT_OF_BAND_BYTES, "out-of-band message is too large"
        if self._last is None:
            consensus.call_soon(lambda: consensus.send_out_of_band(payload, uid))

    # Cluster links.

    def set_links(self, links: Links) -> None:
        """Set the addresses on additional cluster links. This does not persist across restarts."""
        assert self._transport is not None, "the replica is not started"
        self._transport.set_links(links)

    def link_status(self) -> Mapping[str, Mapping[int, LinkStatus]]:
        """Return the state of the links to each peer, by link number. Empty once the replica has stopped."""
        return self._transport.link_status() if self._transport is not None and self._last is None else {}

    # Members.

    def allow_peer(self, uid: str, address: Address) -> None:
        """Allow a joining node to connect and follow the log without voting. This does not persist across restarts."""
        consensus = self._consensus
        assert consensus is not None, "the replica is not started"
        consensus.call_soon(lambda: consensus.allow(uid, address))

    def add_member(self, uid: str, address: Address, *, deadline_s: float) -> None:
        """Make a node a voter once it has connected and caught up, or update an existing voter's address.

        Raises NoQuorum, or a Timeout that says what it was waiting for. Retrying is safe.
        """
        self._change(ConfChange("add", uid, address.host, address.port), deadline_s)

    def add_learner(self, uid: str, address: Address, *, deadline_s: float) -> None:
        """Add a node as a learner and wait until it has connected and caught up. An existing voter is unchanged.

        Raises the same errors as `add_member`. After a Timeout the node may already be a member.
        """
        self._change(ConfChange("learn", uid, address.host, address.port), deadline_s)

    def move_member(self, uid: str, address: Address, *, deadline_s: float) -> None:
        """Change the address of a voter or learner. Raises NotFound, or the errors of `add_member`."""
        consensus = self._consensus
        assert consensus is not None, "the replica is not started"
        if uid not in consensus.configurations.whole.everybody:
            raise NotFound(f"no member has the uid {uid}")
        self._change(ConfChange("move", uid, address.host, address.port), deadline_s)

    def suggest(self, change: ConfChange) -> None:
        """Request a membership change without waiting. The leader drops it if it cannot be made within a second."""
        consensus = self._consensus
        assert consensus is not None, "the replica is not started"
        consensus.call_soon(lambda: consensus.want_change(change))

    def hand_over(self) -> None:
        """Transfer leadership to the most up-to-date voter if this node is the leader. Best effort and non-blocking."""
        consensus = self._consensus
        assert consensus is not None, "the replica is not started"
        consensus.call_soon(consensus.hand_over)

    def remove_member(self, uid: str, *, deadline_s: float) -> None:
        """Remove a member, which may be this node.

        A leader transfers leadership before it is removed. Raises Refused for the last voter, or the errors of
        `add_member`.
        """
        consensus = self._consensus
        assert consensus is not None, "the replica is not started"
        if set(consensus.configurations.current) == {uid}:
            raise Refused(
                "the last member of a cluster cannot be removed", remedy="stop the daemons and delete their state"
            )
        self._change(ConfChange("remove", uid), deadline_s)

    def _change(self, change: ConfChange, deadline_s: float) -> None:
        consensus, end = self._consensus, monotonic() + deadline_s
        assert consensus is not None, "the replica is not started"
        consensus.change_progress.pop(change.uid, None)
        while True:
            applied = consensus.applied_configuration()
            is_made = membership.changed(applied, change) == applied and bool(applied.voters)
            is_waited_for = change.op == "learn" and change.uid not in applied.voters
            if is_made and not (is_waited_for and consensus.change_progress.get(change.uid) != ""):
                return
            self._require_quorum(consensus)
            consensus.call_soon(lambda: consensus.want_change(change))
            if monotonic() > end:
                break
            self._stopping.wait(min(_CHANGE_RETRY_S, max(0.0, end - monotonic())))
        consensus.call_soon(lambda: consensus.withdraw_change(change))
        waiting_for = consensus.change_progress.get(change.uid) or "a leader"
        raise Timeout(
            f"member {change.uid} was not {_DONE[change.op]} within {deadline_s:g} s: waited for {waiting_for}",
            remedy="check the member list; retrying is safe",
        )


def _unknown(why: str) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"{why}: the entry may or may not be committed", remedy="check the current state before retrying"
    )
