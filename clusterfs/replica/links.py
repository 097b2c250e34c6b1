"""Passes the addresses in the store's link file to the replica, and undoes a change that disconnects this node."""

import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from clusterfs.state import tree
from clusterfs.state.commands import Write
from kvorum import cluster_links
from kvorum._internal.address_trial import TRIAL_S
from kvorum.errors import ConfigError

from .interfaces import Replica, ReplicaStatus
from .proposer import Author, Proposer
from .state_machine import StoreMachine

log = logging.getLogger(__name__)

# If the previous addresses reach no majority within this time either, the change was not the cause.
REVERT_S = 10.0


@dataclass(frozen=True, slots=True)
class AppliedLinks:
    """The last valid file's links, and why the current file is invalid, if it is."""

    links: cluster_links.Links = field(default_factory=dict)
    # By member and link number. Empty if the cluster has only link 0.
    addresses: dict[str, dict[int, str]] = field(default_factory=dict)
    error: str = ""
    # Pairs of a member and a link that are a last resort.
    avoided: frozenset[tuple[str, int]] = frozenset()


@dataclass(frozen=True, slots=True)
class _Trial:
    """A recent change of the file, which has `version` now."""

    previous: cluster_links.Links
    version: int
    ends_at: float
    is_reverted: bool = False


def reaches_majority(status: ReplicaStatus) -> bool:
    """Return whether most voters are connected. Unlike quorum, this does not wait for an election or a disk."""
    return 2 * sum(status.members.values()) > len(status.members)


class LinkFollower:
    def __init__(
        self, replica: Replica, machine: StoreMachine, *, uid: str, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._replica = replica
        self._machine = machine
        self._uid = uid
        self._now = clock
        self._mutex = threading.Lock()
        self._seen: object = None
        self._applied = AppliedLinks()
        self._avoided: frozenset[tuple[str, int]] = frozenset()
        self._trial: _Trial | None = None
        self._version = 0
        self._has_caught_up = False

    def avoid(self, links: frozenset[tuple[str, int]]) -> None:
        """Use these links to these members only if no other works."""
        self._avoided = links

    def refresh(self) -> AppliedLinks:
        """Apply any change of the file or the members. This reads only the local state, so it needs no quorum."""
        with self._mutex:
            state = self._machine.state
            file = tree.lookup(state.root, (cluster_links.PATH,))
            content, version = (file.content, file.version) if isinstance(file, tree.File) else (b"", 0)
            before = self._applied
            if version != self._version:
                self._version = version
                # Changes that are replayed at startup are not on trial.
                self._trial = _Trial(before.links, version, self._now() + TRIAL_S) if self._has_caught_up else None
            reverted = self._trial if self._trial is not None and self._trial.is_reverted else None
            seen = (version, state.members_version, self._avoided, reverted)
            if seen == self._seen:
                return before
            self._seen = seen
            try:
                after = AppliedLinks(reverted.previous if reverted else cluster_links.parse(content))
            except ConfigError as error:
                log.warning("keeping the previous cluster links: %s", error)
                after = AppliedLinks(before.links, error=error.message)
            if after.links:
                main = {uid: member.address for uid, member in state.members.items()}
                after = replace(after, addresses=cluster_links.addresses_of(after.links, main), avoided=self._avoided)
            # A removed node keeps its links, since it must still hear that it was removed.
            if (after.links or before.links) and self._uid in state.members:
                self._replica.set_links(self._uid, after.addresses, after.avoided)
            self._applied = after
            return after

    def supervise(self, status: ReplicaStatus, proposer: Proposer) -> None:
        """Return to the previous links if a change has cost this node its majority, and then restore the file.

        Call it after each periodic `refresh`. Raises the errors of a write.
        """
        with self._mutex:
            self._has_caught_up |= status.caught_up
            if (trial := self._trial) is None:
                return
            is_over = self._now() >= trial.ends_at
            if not trial.is_reverted and is_over and not reaches_majority(status):
                log.warning("no majority is reachable after a change of the cluster links: trying the previous ones")
                self._trial = replace(trial, is_reverted=True, ends_at=self._now() + REVERT_S)
            elif is_over and not (trial.is_reverted and reaches_majority(status)):
                self._trial = None
        if trial.is_reverted and status.is_quorate:
            content = cluster_links.render(trial.previous)
            write = Write(cluster_links.PATH, content, trial.version or None, absent=not trial.version)
            author = Author("root@pam", "cluster", "rolled back: a node lost quorum on the new links")
            # Several nodes may try this. The first one succeeds, and the new version ends every trial.
            proposer.propose(write, author, deadline_s=5.0)
