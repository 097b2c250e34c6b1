"""A running replica: its state machine, its mount and its periodic tasks.

The tasks have their own thread, separate from Raft and FUSE. They register the first member, admit new peers, cache the
member list for the next start, restore a removed mount and log quorum changes. `clusterfs.daemon` starts and retires
the replica.
"""

import logging
import threading
from collections.abc import Callable, Mapping
from pathlib import Path

from msgspec import structs

from kvorum.errors import KvorumError
from kvorum.node import Identity, Pki

from .fuse import virtual_formats
from .fuse.backend import MountBackend
from .fuse.filesystem import Mount
from .fuse.mountpoint import ActiveMount, group_id
from .fuse.virtual_files import VirtualFiles, set_debug
from .replica import peer_cache as seeds
from .replica.history_share import HistoryShare
from .replica.inflight import InFlightChanges
from .replica.interfaces import LinkStatus, ReplicaFactory, ReplicaStatus
from .replica.links import AppliedLinks, LinkFollower
from .replica.lock_expiry import expire_locks
from .replica.peer_cache import PeerCache
from .replica.proposer import Author, Proposer, Quorum
from .replica.state_machine import OnChange, StoreMachine
from .replica.voter_reconciler import VoterReconciler
from .state import format_version, usage
from .state.apply import State
from .state.commands import MemberPut, RaiseFormat
from .state.membership import Member
from .state.results import Done
from .status.gossip import Gossip
from .status.timekeeper import Timekeeper

log = logging.getLogger(__name__)

PERIODIC_INTERVAL_S = 0.25
# Check the mount only every Nth round, because the mount table is long on some hosts.
MOUNT_ROUNDS = 8
_SYSLOG_INFO = 6
_SYSLOG_WARNING = 4


class ReplicaRuntime:
    def __init__(
        self,
        *,
        identity: Identity,
        seed: PeerCache,
        directory: Path,
        mountpoint: Path,
        pki: Pki,
        make_replica: ReplicaFactory,
        on_broken: Callable[[AssertionError], None],
        on_identity: Callable[[Identity], None] = lambda _identity: None,
        on_change: OnChange = lambda _paths, _index: None,
        on_status_change: Callable[[], None] = lambda: None,
        time_file: Path | None = None,
    ) -> None:
        """Assemble the replica.

        If the cluster changes this node's name or address, `on_identity` is called repeatedly until the node adopts it.
        """
        self._on_identity = on_identity
        self._on_status_change = on_status_change
        self._noted_status: object = None
        self._note_mutex = threading.Lock()
        self.identity = identity
        self.seed = seed
        self._directory = directory
        self._mountpoint = mountpoint
        is_new = not seed.joining and not any(directory.glob("raft/*"))
        self._timekeeper = Timekeeper(time_file, self._recorded_time, is_new_cluster=is_new)
        self.machine = StoreMachine(on_broken=on_broken, on_change=on_change, stamp_ms=self._timekeeper.stamp_ms)
        self.replica = make_replica(
            identity=identity,
            members={member.uid: seed.moved_peers.get(member.uid, member.address) for member in seed.members},
            directory=directory / "raft",
            machine=self.machine,
            pki=pki,
            joining=seed.joining,
            epoch=seed.epoch,
        )
        self.proposer = Proposer(
            replica=self.replica,
            machine=self.machine,
            node_uid=identity.uid,
            names={member.uid: member.name for member in seed.members},
        )
        self.quorum = Quorum(self.replica)
        self._mounted: ActiveMount | None = None
        self.gossip = Gossip(
            uid=identity.uid, name=identity.name, send=self.replica.send_out_of_band, timekeeper=self._timekeeper
        )
        self._computed = VirtualFiles(node_name=identity.name, machine=self.machine, gossip=self.gossip, cluster=self)
        self._voter_reconciler = VoterReconciler(self.replica, uid=identity.uid)
        self.links = LinkFollower(self.replica, self.machine, uid=identity.uid)
        self._stopping = threading.Event()
        self._periodic_thread = threading.Thread(target=self._work, name="chores", daemon=True)
        self._members_seen = -1
        self._was_quorate = False
        self._is_failure_logged = False
        self._was_full = False
        self._online: dict[str, bool] = {}
        self._addresses: Mapping[str, str] = {}
        self.members_counter = 0
        self._rounds = 0
        self._history_share = HistoryShare()
        self._task_inputs: object = None
        self._reported: frozenset[str] = frozenset()

    def _recorded_time(self) -> tuple[float, bool]:
        state = self.machine.state
        return state.clock_ms / 1000, len(state.members) > 1

    def start(self) -> None:
        self._timekeeper.update(())
        self.replica.start()
        try:
            if not self.identity.witness:
                self._mount()
        except KvorumError:
            self.replica.stop()
            raise
        self.replica.listen(self.gossip.receive, self.gossip.links)
        self.gossip.set(format_version.announcement())
        self.gossip.start()
        self._note(_SYSLOG_INFO, "starting cluster log")
        self._periodic_thread.start()

    def stop(self) -> None:
        """Stop the watches, the mount and finally Raft, so that nothing is left waiting for consensus."""
        self._stopping.set()
        self.machine.close()
        self.gossip.stop()
        if self._periodic_thread.is_alive():
            self._periodic_thread.join(timeout=10.0)
        if self._mounted is not None:
            self._mounted.unmount()
        self.replica.stop()

    @property
    def is_mounted(self) -> bool:
        return self._mounted is not None and self._mounted.is_alive

    @property
    def cluster_name(self) -> str:
        return self.seed.cluster_name

    @property
    def is_quorate(self) -> bool:
        return self.replica.status().is_quorate

    def members(self) -> list[Member]:
        """Return the members by number, falling back to the peer cache while the state has none."""
        known = list(self.machine.state.members.values()) or self.seed.members
        return sorted(known, key=lambda member: member.number)

    def online(self, status: ReplicaStatus | None = None) -> dict[str, bool]:
        status = status or self.replica.status()
        silent = dict.fromkeys(status.missing, False)
        return {**status.learners, **status.members, **silent, self.identity.uid: True}

    def noted_status(self) -> tuple[ReplicaStatus, AppliedLinks, Mapping[str, Mapping[int, LinkStatus]]]:
        """Return the replica's status, its links and their states, and call `on_status_change` if they have changed.

        Responses to clients must come from here, or a client could keep a status that ended between two periodic checks.
        """
        with self._note_mutex:
            status, links, view = self.replica.status(), self.links.refresh(), self.machine.view
            link_states = self.replica.link_status() if links.addresses else {}
            noted = (
                (status.leader, status.term, status.is_quorate, status.caught_up, status.epoch, status.superseded_by),
                (status.members, status.learners, status.missing, status.failure, status.disk_full),
                (view.members_version, view.state.format, links, link_states),
            )
            if noted != self._noted_status:
                self._noted_status = noted
                self._on_status_change()
        return status, links, link_states

    def _mount(self) -> None:
        store = MountBackend(
            state=lambda: self.machine.state,
            propose=lambda op, deadline_s: self.proposer.propose(
                op, Author("root@pam", "mount"), deadline_s=deadline_s
            ),
            is_quorate=lambda: self.quorum.is_quorate,
            is_disk_full=lambda: self.quorum.status().disk_full,
            lock_age_s=self.machine.lock_age_s,
            specials=self._computed.files(),
            links=virtual_formats.links(self.identity.name),
            index=lambda: self.machine.view.index,
            events_after=lambda index, timeout_s: self.machine.events_after(index, timeout_s=timeout_s),
            set_debug=set_debug,
            node_uid=self.identity.uid,
            quorum_poll_s=PERIODIC_INTERVAL_S * MOUNT_ROUNDS,
            under_way=InFlightChanges(
                is_behind=self.replica.is_behind,
                unapplied_with=self.replica.unapplied_with,
                wait_applied=self.replica.wait_applied,
            ),
        )
        mounted = ActiveMount(Mount(store, mountpoint=self._mountpoint, gid=group_id()), self._mountpoint)
        mounted.start()
        self._mounted = mounted

    def _work(self) -> None:
        while not self._stopping.wait(PERIODIC_INTERVAL_S):
            try:
                self._rounds += 1
                status, _, _ = self.noted_status()
                if self._mounted is not None:
                    self._mounted.check_quorum()
                self.links.supervise(status, self.proposer)
                if self._has_tasks(status):
                    self._run_periodic_tasks(status)
            except (KvorumError, OSError) as error:
                log.warning("%s", error)
            except Exception:
                # Keep the thread alive. The next round retries.
                log.exception("a periodic task failed")

    def _has_tasks(self, status: ReplicaStatus) -> bool:
        """Return whether the periodic tasks are due. Only the leader's depend on time, apart from retries."""
        before, self._task_inputs = self._task_inputs, (self._noted_status, self.gossip.version)
        return status.role == "leader" or before != self._task_inputs or self._rounds % MOUNT_ROUNDS == 0

    def _run_periodic_tasks(self, status: ReplicaStatus) -> None:
        if status.failure and not self._is_failure_logged:
            self._is_failure_logged = True
            log.critical("consensus has stopped; this node is now read-only: %s", status.failure)
        if status.disk_full != self._was_full:
            self._was_full = status.disk_full
            self._note(
                _SYSLOG_WARNING, "no space for the log" if status.disk_full else "there is space for the log again"
            )
        online = {**status.members, self.identity.uid: True}
        addresses = self._computed.addresses()
        view = self.machine.view
        if (
            online != self._online
            or addresses != self._addresses
            or status.is_quorate != self._was_quorate
            or view.members_version != self._members_seen
        ):
            self.members_counter += 1
        self._online, self._addresses = online, addresses
        if status.is_quorate != self._was_quorate:
            self._was_quorate = status.is_quorate
            self._note_quorum(status.is_quorate)
        if view.members_version != self._members_seen:
            self._learn_members(view.state)
            self._members_seen = view.members_version
        if not self.seed.joining and status.is_quorate and not view.state.members and len(self.seed.members) == 1:
            self._enter_first_member()
        self._voter_reconciler.round(view.state, status)
        if status.leader == self.identity.uid and status.is_quorate and status.caught_up:
            self._raise_format(view.state, status)
            self._share_history(view.state)
        if status.is_quorate and status.caught_up and self.identity.uid in view.state.members:
            self._follow_identity(view.state.members[self.identity.uid])
        self._report_usage(view.state, is_leader=status.leader == self.identity.uid)
        is_due = self._rounds % MOUNT_ROUNDS == 0 and not self.identity.witness and not self._stopping.is_set()
        if is_due and not self.is_mounted:
            log.warning("%s is not mounted: mounting it again", self._mountpoint)
            self._mount()
        # Run this last, because it may block on a proposal.
        expire_locks(self.machine, self.proposer, status, uid=self.identity.uid)

    def may_write(self, version: int) -> bool:
        """Return whether log format `version` is enabled. If not, request it from the leader."""
        if self.machine.state.format >= version:
            return True
        if self.gossip.get(self.identity.uid, format_version.WANTED_KEY) is None:
            self.gossip.set(format_version.upgrade_request(version))
        return False

    def _raise_format(self, state: State, status: ReplicaStatus) -> None:
        reported = {uid: self.gossip.get(uid, format_version.KEY) for uid in state.members}
        wanted = {uid: self.gossip.get(uid, format_version.WANTED_KEY) for uid in state.members}
        version = format_version.next_version(state.format, reported, self.online(status), wanted)
        if version <= state.format:
            return
        author = Author("root@pam", "cluster", "all members support this log format")
        done = self.proposer.execute(RaiseFormat(version), author, deadline_s=5.0)
        log.info("log format upgraded to version %d", done.number)

    def _share_history(self, state: State) -> None:
        forget = self._history_share.next_step(state.history, state.settings.history_bytes)
        author = Author("root@pam", "cluster", "make room in the history")
        if forget and isinstance(self.proposer.propose(forget, author, deadline_s=5.0), Done):
            self.note_warning(
                f"the history is nearly full: removed the oldest versions of {forget.path}, which uses most"
            )

    def _report_usage(self, state: State, *, is_leader: bool) -> None:
        # Every node tracks the warnings, so that a new leader does not repeat them.
        self._reported, notices = usage.new_warnings(self._reported, state)
        for notice in notices if is_leader else ():
            log.warning("%s", notice)
            self._note(_SYSLOG_WARNING, notice)

    def _learn_members(self, state: State) -> None:
        known = self.replica.status().hosts
        for uid, member in state.members.items():
            if uid != self.identity.uid and uid not in known:
                self.replica.allow_peer(uid, member.address)
        if self.identity.uid in state.members:
            ordered = sorted(state.members.values(), key=lambda member: member.number)
            epoch = max(self.seed.epoch, self.replica.status().epoch)
            pending = self.seed.moved_peers
            pending = {one.uid: pending[one.uid] for one in ordered if pending.get(one.uid, one.address) != one.address}
            seed = structs.replace(self.seed, members=ordered, joining=False, epoch=epoch, moved_peers=pending)
            if seed != self.seed:
                seeds.save(seed, self._directory)
                self.seed = seed

    def _follow_identity(self, member: Member) -> None:
        """Adopt the name and address recorded in the cluster or, if this node was readdressed, publish its new address."""
        if self.seed.moved:
            if member.address != self.identity.address:
                put = MemberPut(member.uid, member.name, self.identity.address, member.number)
                author = Author("root@pam", "cluster", "the node's address has changed")
                self.proposer.execute(put, author, deadline_s=5.0)
            self.seed = structs.replace(self.seed, moved=False)
            seeds.save(self.seed, self._directory)
        elif (member.name, member.address) != (self.identity.name, self.identity.address):
            self._on_identity(structs.replace(self.identity, name=member.name, address=member.address))

    def _enter_first_member(self) -> None:
        (member,) = self.seed.members
        self.proposer.execute(
            MemberPut(member.uid, member.name, member.address, member.number, member.witness),
            Author("root@pam", "cluster", "first member"),
            deadline_s=5.0,
        )
        log.info("%s is the first member of %s", member.name, self.seed.cluster_name)

    def _note_quorum(self, is_quorate: bool) -> None:
        if is_quorate:
            log.info("quorum")
            self._note(_SYSLOG_INFO, "node has quorum")
            return
        error = self.proposer.no_quorum()
        log.warning("%s", error)
        self._note(_SYSLOG_WARNING, error.message)

    def note_warning(self, message: str) -> None:
        self._note(_SYSLOG_WARNING, message)

    def _note(self, priority: int, message: str) -> None:
        self.gossip.log(priority=priority, tag="cluster", user="root", message=message)
