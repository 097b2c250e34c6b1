"""Lifecycle of this node's replica (inactive, running, retired), as used by the gRPC services.

A node outside any cluster still serves its socket and reports that state. `activate` saves the startup data before it
starts anything, so the daemon recovers from a crash at any point. `retire` archives the data and never deletes it.
"""

import errno
import fcntl
import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO

from msgspec import structs

from clusterfs import cluster_time
from clusterfs.change_counter import STATUS_NAME, ChangeCounter, TreeCounter
from clusterfs.fuse.abort_helper import AbortHelper
from clusterfs.replica import peer_cache as seeds
from clusterfs.replica.interfaces import ReplicaFactory
from clusterfs.replica.links import reaches_majority
from clusterfs.replica.peer_cache import PeerCache
from clusterfs.replica.proposer import Author
from clusterfs.replica.recovery import (
    RecoveryPlan,
    back_up_data,
    free_name,
    names_of,
    plan_of,
    recover_data,
    require_confirmed,
    store_record,
    write_local_record,
)
from clusterfs.replica.voter_plan import Promote, next_step
from clusterfs.runtime import ReplicaRuntime
from clusterfs.state.commands import MemberPut, MemberRemove, MemberRename, Write
from clusterfs.state.membership import Member
from kvorum import epochs
from kvorum._internal.address_trial import TRIAL_S
from kvorum.errors import (
    AlreadyExists,
    InvalidInput,
    KvorumError,
    NoQuorum,
    NotFound,
    OutcomeUnknown,
    Refused,
    Unreachable,
)
from kvorum.node import MOUNT, STATE, Identity, Pki, load_identity, save_identity

log = logging.getLogger(__name__)

# Timeout for the first member to elect itself and be recorded in the state.
FIRST_MEMBER_S = 15.0
# Part of a join's deadline reserved for checking the outcome and rolling back.
UNDO_S = 8.0
POLL_S = 0.05
# How long a join waits for promotion to voter. Promotion may depend on another node, so a timeout is not an error.
VOTE_S = 5.0
IDENTITY_RETRY_S = 5.0
# A killed daemon's lock is released only after its FUSE connection is aborted.
LOCK_TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class DaemonPaths:
    """The daemon's state and mount paths. Only tests and labs override the defaults."""

    state: Path = STATE
    mount: Path = MOUNT
    # The change counter file for other processes (`clusterfs.change_counter`), or None to disable it.
    mark: Path | None = None

    @property
    def clusterfs(self) -> Path:
        return self.state / "clusterfs"

    @property
    def rejoining(self) -> Path:
        return self.state / "clusterfs-rejoining"

    @property
    def identity(self) -> Path:
        return self.state / "node.json"

    @property
    def pki(self) -> Pki:
        return Pki(self.state / "pki")


class Daemon:
    def __init__(
        self,
        places: DaemonPaths,
        *,
        make_replica: ReplicaFactory,
        on_broken: Callable[[AssertionError], None] = lambda _error: None,
    ) -> None:
        self._places = places
        self._make_replica = make_replica
        self._on_broken = on_broken
        self._running: ReplicaRuntime | None = None
        # Why the last attempt to resume failed, and the remedy.
        self._failure = ("", "")
        # Held while the replica starts or stops.
        self._mutex = threading.Lock()
        self._following: threading.Thread | None = None
        self._lock_file: IO[bytes] | None = None
        self._cutoff: AbortHelper | None = None
        self._mark: TreeCounter | None = None
        self._status_mark: ChangeCounter | None = None

    def lock(self) -> None:
        """Lock the state directory. Raises Refused if another daemon is using it."""
        self._places.state.mkdir(parents=True, exist_ok=True)
        self._lock_file = (self._places.state / "clusterfs.lock").open("wb")
        end = time.monotonic() + LOCK_TIMEOUT_S
        while not _try_lock(self._lock_file):
            if time.monotonic() > end:
                raise Refused(
                    f"another kvorum-clusterfs is using {self._places.state}", remedy="stop it before starting this one"
                )
            time.sleep(0.01)
        self._cutoff = AbortHelper(self._places.mount, lock=self._lock_file.fileno())
        if self._places.mark is not None:
            self._mark = TreeCounter(self._places.mark)
            self._status_mark = ChangeCounter(self._places.mark.with_name(STATUS_NAME))

    def resume(self) -> None:
        """Start the previously active replica, if there is one."""
        with self._mutex:
            self._finish_rejoin()
            has_data = (self._places.clusterfs / seeds.FILE).exists()
            if has_data and self._running is None and not self._places.identity.exists():
                log.warning("this node has left its cluster: archived the replica's data in %s", self._archive())
            seed = seeds.load(self._places.clusterfs)
            if seed is not None and self._running is None:
                identity = load_identity(self._places.identity)
                try:
                    self._start(identity, seed)
                except OSError as error:
                    self._failure = _explain(error, identity.address)
                    raise

    def end_watches(self) -> None:
        """Close all watches so that open streams do not delay server shutdown."""
        running = self._running
        if running is not None:
            running.machine.close()
            running.gossip.stop()

    def stop(self) -> None:
        with self._mutex:
            if self._running is not None:
                self._end(self._running)
            for mark in (self._mark, self._status_mark):
                if mark is not None:
                    mark.close()
            if self._cutoff is not None:
                self._cutoff.stop()

    @property
    def active(self) -> ReplicaRuntime | None:
        return self._running

    @property
    def failure(self) -> str:
        """Why the replica of a cluster member cannot start, or an empty string."""
        return self._failure[0]

    @property
    def running(self) -> ReplicaRuntime:
        """Return the running replica. Raises Refused outside a cluster, or Unreachable until the replica has started."""
        if (running := self._running) is not None:
            return running
        if seeds.load(self._places.clusterfs) is None:
            raise Refused(
                "this node is not in a cluster",
                remedy="run 'kvorum cluster init' or 'kvorum cluster join ADDRESS TOKEN'",
            )
        message, remedy = self._failure
        raise Unreachable(message or "the config store of this node is starting", remedy=remedy or "try again shortly")

    def activate(self, members: Sequence[Member], cluster_name: str, *, epoch: int = 0) -> None:
        """Start and mount the replica. On the first member, also wait until the store is writable."""
        with self._mutex:
            identity = load_identity(self._places.identity)
            if self._running is not None or seeds.load(self._places.clusterfs) is not None:
                raise Refused("this node's replica is already active", remedy="run 'kvorum cluster leave' first")
            if not members:
                raise InvalidInput("at least one member is required", field="members")
            is_first = len(members) == 1
            if is_first and members[0].uid != identity.uid:
                raise InvalidInput("the first member of a new cluster must be this node", field="members")
            seed = PeerCache(cluster_name=cluster_name, members=list(members), joining=not is_first, epoch=epoch)
            seeds.save(seed, self._places.clusterfs)
            try:
                running = self._start(identity, seed)
            except (KvorumError, OSError):
                # Rolling back is safe, because nothing has been acknowledged yet.
                self._archive()
                raise
        if is_first:
            _wait_for_first_member(running)

    def retire(self) -> Path:
        """Stop the replica, archive its data and return the archive path."""
        with self._mutex:
            if self._running is None and seeds.load(self._places.clusterfs) is None:
                raise Refused("this node is not in a cluster")
            if self._running is not None:
                self._end(self._running)
            archive = self._archive()
        log.info("archived the replica's data in %s", archive)
        return archive

    def add_member(self, member: Member, author: Author, *, deadline_s: float) -> Member:
        """Add a node as a learner and wait for it to catch up and, if eligible, become a voter.

        Rolls back on failure. If the caller dies midway, the leader finishes the job (`voter_reconciler`).
        """
        running = self.running
        reserve_s = min(UNDO_S, deadline_s / 2)
        end = time.monotonic() + deadline_s - reserve_s
        was_there = member.uid in running.machine.state.members
        done = running.proposer.execute(
            MemberPut(member.uid, member.name, member.address, member.number, member.witness),
            author,
            deadline_s=deadline_s,
        )
        try:
            running.replica.allow_peer(member.uid, member.address)
            if member.uid not in running.replica.status().members:
                left = max(1.0, end - time.monotonic())
                running.replica.add_learner(member.uid, member.address, deadline_s=left)
            _wait_for_promotion(running, member.uid, end=end)
        except NoQuorum as error:
            self._undo_member(running, member, was_there=was_there)
            raise running.proposer.no_quorum() from error
        except KvorumError:
            if not self._has_joined(running, member.uid):
                self._undo_member(running, member, was_there=was_there)
                raise
        added = running.machine.state.members.get(member.uid)
        return added or Member(member.uid, member.name, member.address, done.number)

    def remove_member(self, uid: str, author: Author, *, deadline_s: float) -> None:
        """Remove a node from the Raft group and the member list. Calling it again completes a partial removal."""
        running = self.running
        is_member = uid in running.machine.state.members
        status = running.replica.status()
        is_known = uid in status.hosts
        if not is_member and not is_known:
            raise NotFound(f"no member has the uid {uid}")
        if uid in status.members and len(status.members) == 1:
            raise Refused("the last node cannot be removed", remedy="run 'kvorum cluster leave' on it")

        def forget() -> None:
            if is_member:
                running.proposer.execute(MemberRemove(uid), author, deadline_s=deadline_s)

        def outvote() -> None:
            if is_known:
                try:
                    running.replica.remove_member(uid, deadline_s=deadline_s)
                except NoQuorum as error:
                    raise running.proposer.no_quorum() from error

        # A node that removes itself must write first, because it cannot once it has left the Raft group.
        for step in (forget, outvote) if uid == running.identity.uid else (outvote, forget):
            step()

    def plan_recovery(self) -> RecoveryPlan:
        running = self.running
        # In this order, an entry applied between the two reads appears in both instead of in neither.
        unapplied = running.replica.unapplied()
        state = running.machine.state
        names = names_of(running.seed.members, state, unapplied)
        return plan_of(running.identity, running.replica.status(), state, names)

    def recover(self, confirmation: str, author: Author, *, force: bool) -> tuple[RecoveryPlan, Path]:
        """Recover the cluster from this node's data alone. Returns the executed plan and the path of the backup.

        Raises InvalidInput if unconfirmed, or Refused if other nodes are alive. After a failure midway the data is
        either unchanged or fully recovered, and the node starts from it.
        """
        with self._mutex:
            running = self.running
            plan = self.plan_recovery()
            require_confirmed(plan, confirmation, force=force)
            log.warning(
                "recovering cluster %s from this node as epoch %s, requested by %s",
                plan.cluster_name,
                epochs.text(plan.epoch),
                author.name,
            )
            superseded_by = running.replica.status().superseded_by
            self._end(running)
            identity, seed = running.identity, running.seed
            try:
                copy = back_up_data(self._places.clusterfs, self._places.state)
                epoch, last_index = recover_data(self._places.clusterfs, identity, above=max(superseded_by, seed.epoch))
                plan = replace(plan, epoch=epoch, last_index=last_index)
                write_local_record(self._places.state, plan, author=author.name, copy=copy)
                seed = structs.replace(seed, epoch=epoch, joining=False)
                seeds.save(seed, self._places.clusterfs)
            finally:
                running = self._start(identity, seed)
        _wait_for_quorum(running)
        path, content = store_record(plan, identity, running.machine.state.members)
        reason = f"recovered from {identity.name} alone as epoch {epochs.text(epoch)}: the majority was lost"
        running.proposer.execute(Write(path, content, parents=True), replace(author, reason=reason))
        running.note_warning(f"{reason}; nodes that must rejoin: {', '.join(plan.lost) or 'none'}")
        return plan, copy

    def rejoin(self) -> Path:
        """Rejoin a cluster that was recovered without this node, and return the path of the archived old data."""
        with self._mutex:
            running = self.running
            epoch = running.replica.status().superseded_by
            if not epoch:
                raise Refused(
                    "this node has not detected a recovery of its cluster",
                    remedy="it must reach the recovered node first; see 'kvorum cluster status'",
                )
            self._end(running)
            seed = structs.replace(running.seed, joining=True, epoch=epoch)
            # Save the new peer list before archiving, so that a crash in between cannot leave the node without a
            # cluster.
            seeds.save(seed, self._places.rejoining)
            archive = self._archive()
            self._finish_rejoin()
            self._start(running.identity, seed)
        log.warning("rejoining in epoch %s; this node's previous data is in %s", epochs.text(epoch), archive)
        return archive

    def _finish_rejoin(self) -> None:
        """Move the new data directory into place if `rejoin` has archived the old one, including after a crash."""
        if not self._places.clusterfs.exists() and self._places.rejoining.exists():
            self._places.rejoining.rename(self._places.clusterfs)

    def _start(self, identity: Identity, seed: PeerCache) -> ReplicaRuntime:
        running = ReplicaRuntime(
            identity=identity,
            seed=seed,
            directory=self._places.clusterfs,
            mountpoint=self._places.mount,
            pki=self._places.pki,
            make_replica=self._make_replica,
            on_broken=self._on_broken,
            on_identity=self._schedule_identity_change,
            on_change=self._note_change,
            on_status_change=self._note_status_change,
            time_file=self._places.mark and self._places.mark.with_name(cluster_time.NAME),
        )
        self._note_change()
        running.start()
        self._running, self._failure = running, ("", "")
        self._note_status_change()
        return running

    def _end(self, running: ReplicaRuntime) -> None:
        running.stop()
        self._running = None
        # Do this last, because the replica can serve reads until this point.
        self._note_change()
        self._note_status_change()

    def _note_change(self, paths: Iterable[str] = ("",), index: int = 0) -> None:
        if self._mark is not None:
            self._mark.change(paths, index)

    def _note_status_change(self) -> None:
        if self._status_mark is not None:
            self._status_mark.change()

    def rename_member(self, uid: str, name: str, author: Author, *, deadline_s: float) -> None:
        """Rename a member, which adopts the name once it applies the change. Raises NotFound, AlreadyExists or NoQuorum."""
        self.running.proposer.execute(MemberRename(uid, name), author, deadline_s=deadline_s)

    def move_member(self, uid: str, address: str, author: Author, *, deadline_s: float) -> None:
        """Record a new address for a member, which switches to it once it applies the change."""
        running = self.running
        member = running.machine.state.members.get(uid)
        if member is None:
            raise NotFound(f"no member has the uid {uid}")
        same = next((other.name for other in running.machine.state.members.values() if other.address == address), "")
        if same not in ("", member.name):
            raise AlreadyExists(f"address {address} is already used by {same}")
        running.proposer.execute(MemberPut(uid, member.name, address, member.number), author, deadline_s=deadline_s)

    def readdress(self, address: str, peers: Mapping[str, str]) -> None:
        """Restart the replica on this node's new address, and announce it after reconnecting to the cluster.

        `peers` has the new addresses of other members by name. This also works if the replica cannot start because its
        old address is gone. Raises NotFound, Refused or OSError.
        """
        with self._mutex:
            identity = load_identity(self._places.identity)
            seed = seeds.load(self._places.clusterfs)
            if seed is None:
                raise Refused("this node is not in a cluster")
            uids = {member.name.lower(): member.uid for member in seed.members}
            if unknown := sorted(name for name in peers if name.lower() not in uids):
                known = ", ".join(member.name for member in seed.members)
                raise NotFound(f"{', '.join(unknown)} is not a node of this cluster", remedy=f"use one of {known}")
            moved = seed.moved_peers | {uids[name.lower()]: one for name, one in peers.items()}
            if moved.pop(identity.uid, address) != address:
                raise InvalidInput(f"two different addresses are given for {identity.name}", field="peers")
            seed = structs.replace(seed, moved=True, moved_peers=moved)
            if not self._switch(structs.replace(identity, address=address), seed):
                raise Refused(
                    f"this node reached no majority from {address}, and has returned to {identity.address}",
                    remedy="check that address's cabling, routes and firewall",
                )

    def _schedule_identity_change(self, identity: Identity) -> None:
        """Restart with a new identity on a separate thread, since the restart stops the calling maintenance thread."""
        if self._following is None or not self._following.is_alive():
            self._following = threading.Thread(target=self._follow, args=(identity,), name="follow", daemon=True)
            self._following.start()

    def _follow(self, identity: Identity) -> None:
        with self._mutex:
            running = self._running
            if running is None or running.identity == identity:
                return
            before = running.identity
            log.info(
                "this node is now %s at %s (was %s at %s)", identity.name, identity.address, before.name, before.address
            )
            try:
                self._switch(identity, running.seed)
                return
            except (KvorumError, OSError) as error:
                log.error("cannot restart as %s at %s yet: %s", identity.name, identity.address, error)
                self._restart(before, running.seed)
        # Delay the retry, because an operator must first configure the address on this host.
        time.sleep(IDENTITY_RETRY_S)

    def _switch(self, identity: Identity, seed: PeerCache) -> bool:
        """Restart with a new identity. Return False after going back, because its address reached no majority."""
        before = self._running
        had_majority = before is not None and reaches_majority(before.replica.status())
        self._restart(identity, seed)
        if before is None or not had_majority or before.identity.address == identity.address:
            return True
        previous = before.identity.address
        if _reconnects(self.running):
            return True
        try:
            # The cluster may have recorded the new address, so the old one must be published again.
            self._restart(structs.replace(identity, address=previous), structs.replace(seed, moved=True))
        except OSError as error:
            log.warning("cannot return to %s: %s", previous, error)
            self._restart(identity, seed)
            return True
        message = f"no majority was reachable from {identity.address}: returned to {previous}"
        log.warning("%s", message)
        self.running.note_warning(message)
        return False

    def _restart(self, identity: Identity, seed: PeerCache) -> None:
        if self._running is not None:
            self._end(self._running)
        save_identity(identity, self._places.identity)
        seeds.save(seed, self._places.clusterfs)
        self._start(identity, seed)

    def _archive(self) -> Path:
        stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        target = free_name(self._places.state, f"clusterfs-retired-{stamp}")
        self._places.clusterfs.rename(target)
        self._failure = ("", "")
        return target

    @staticmethod
    def _has_joined(running: ReplicaRuntime, uid: str) -> bool:
        """Return whether the node is a voter, using a read barrier to resolve an unknown outcome."""
        try:
            running.replica.barrier(deadline_s=UNDO_S / 2)
        except KvorumError:
            # Still unknown. Keeping the member record is harmless, but removing a voter's record is not.
            return uid in running.replica.status().members
        return uid in running.replica.status().members

    @staticmethod
    def _undo_member(running: ReplicaRuntime, member: Member, *, was_there: bool) -> None:
        if was_there:
            return
        try:
            running.replica.remove_member(member.uid, deadline_s=UNDO_S / 2)
        except KvorumError as error:
            log.warning("cannot remove learner %s yet: %s", member.name, error)
        try:
            running.proposer.execute(
                MemberRemove(member.uid),
                Author("root@pam", "cluster", "the node could not join"),
                deadline_s=UNDO_S / 2,
            )
        except KvorumError as error:
            log.error("cannot remove %s from the member list: %s", member.name, error)


def _explain(error: OSError, address: str) -> tuple[str, str]:
    """Return the message and remedy for a replica that cannot start."""
    if error.errno == errno.EADDRNOTAVAIL:
        return (
            f"this node's cluster address {address} is not configured on any interface",
            "check the network and the DHCP server; if the address has changed, run 'kvorum cluster readdress --local IP'",
        )
    return f"the config store of this node cannot start: {error}", "see 'journalctl -u kvorum-clusterfs'"


def _try_lock(lock: IO[bytes]) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    return True


def _wait_for_promotion(running: ReplicaRuntime, uid: str, *, end: float) -> None:
    """Wait briefly for a pending promotion to voter.

    Callers rely on a node once it has joined, but two voters and a learner tolerate no failure.
    """
    end = min(end, time.monotonic() + VOTE_S)
    while time.monotonic() < end:
        status = running.replica.status()
        able = [known for known, is_up in status.learners.items() if is_up]
        step = next_step(running.machine.state.members, status.hosts, status.members, able)
        if uid in status.members or not isinstance(step, Promote):
            return
        time.sleep(POLL_S)


def _reconnects(running: ReplicaRuntime) -> bool:
    """Return whether a replica that has just started reaches a majority in time."""
    end = time.monotonic() + TRIAL_S
    while not reaches_majority(running.replica.status()):
        if time.monotonic() > end:
            return False
        time.sleep(POLL_S)
    return True


def _wait_for_quorum(running: ReplicaRuntime) -> None:
    end = time.monotonic() + FIRST_MEMBER_S
    while not (running.replica.status().is_quorate and running.replica.status().caught_up):
        if time.monotonic() > end:
            raise OutcomeUnknown(
                "timed out waiting for the recovered node to become leader",
                remedy="check its log and 'kvorum cluster status'",
            )
        time.sleep(POLL_S)


def _wait_for_first_member(running: ReplicaRuntime) -> None:
    end = time.monotonic() + FIRST_MEMBER_S
    while running.identity.uid not in running.machine.state.members:
        index = running.machine.view.index
        left = end - time.monotonic()
        if left <= 0:
            raise OutcomeUnknown(
                "timed out waiting for the first member to start", remedy="see the log of kvorum-clusterfs"
            )
        running.machine.events_after(index, timeout_s=min(left, 1.0))
