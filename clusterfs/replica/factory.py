"""Factory and adapter that connect the store to the Raft replica, converting hosts to Raft addresses."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Literal

from clusterfs.raft import Address, Links, LinkStatus, Replica, StorageDamaged, TlsFiles, segments
from clusterfs.raft.files import LocalFiles
from clusterfs.raft.membership import ConfChange
from clusterfs.raft.recovery import recover
from clusterfs.state.commands import is_renewal
from kvorum.node import RAFT_PORT, Identity, Pki

from .interfaces import ReplicaStatus
from .state_machine import StoreMachine


class RaftReplica:
    """An adapter for `clusterfs.raft.Replica` that uses the standard Raft port for every node."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        # Bound directly, because it is called on every open.
        self.is_behind = replica.is_behind

    def start(self) -> None:
        self._replica.start()

    def stop(self) -> None:
        self._replica.stop()

    def propose(self, entry: bytes, *, deadline_s: float) -> object:
        return self._replica.propose(entry, deadline_s=deadline_s)

    def barrier(self, *, deadline_s: float) -> int:
        return self._replica.barrier(deadline_s=deadline_s)

    def add_member(self, uid: str, host: str, *, deadline_s: float) -> None:
        self._replica.add_member(uid, Address(host, RAFT_PORT), deadline_s=deadline_s)

    def add_learner(self, uid: str, host: str, *, deadline_s: float) -> None:
        self._replica.add_learner(uid, Address(host, RAFT_PORT), deadline_s=deadline_s)

    def move_member(self, uid: str, host: str, *, deadline_s: float) -> None:
        self._replica.move_member(uid, Address(host, RAFT_PORT), deadline_s=deadline_s)

    def suggest(self, op: Literal["add", "learn", "demote", "move", "remove"], uid: str, host: str) -> None:
        self._replica.suggest(ConfChange(op, uid, host, RAFT_PORT if host else 0))

    def hand_over(self) -> None:
        self._replica.hand_over()

    def remove_member(self, uid: str, *, deadline_s: float) -> None:
        self._replica.remove_member(uid, deadline_s=deadline_s)

    def allow_peer(self, uid: str, host: str) -> None:
        self._replica.allow_peer(uid, Address(host, RAFT_PORT))

    def set_links(self, uid: str, hosts: Mapping[str, Mapping[int, str]], avoided: frozenset[tuple[str, int]]) -> None:
        extra = {
            node: {number: Address(host, RAFT_PORT) for number, host in links.items() if number}
            for node, links in hosts.items()
        }
        self._replica.set_links(Links(extra.pop(uid, {}), extra, tuple(hosts.get(uid, (0,))), avoided))

    def link_status(self) -> Mapping[str, Mapping[int, LinkStatus]]:
        return self._replica.link_status()

    def listen(self, on_out_of_band: Callable[[str, bytes], None], on_links: Callable[[frozenset[str]], None]) -> None:
        self._replica.listen(on_out_of_band, on_links)

    def send_out_of_band(self, payload: bytes, uid: str | None = None) -> None:
        self._replica.send_out_of_band(payload, uid)

    def unapplied(self) -> list[bytes]:
        return self._replica.unapplied()

    def unapplied_with(self, needle: bytes) -> int:
        return self._replica.unapplied_with(needle)

    def wait_applied(self, index: int, timeout_s: float) -> bool:
        return self._replica.wait_applied(index, timeout_s)

    def status(self) -> ReplicaStatus:
        return self._replica.status()


def make_replica(
    *,
    identity: Identity,
    members: Mapping[str, str],
    directory: Path,
    machine: StoreMachine,
    pki: Pki,
    joining: bool,
    epoch: int,
) -> RaftReplica:
    """Create this node's replica (a `clusterfs.replica.interfaces.ReplicaFactory`).

    Raises StorageDamaged if an existing member's log is missing. Clusters start with one node, so a node that knows
    peers once had a log. Voting with an empty one could contradict its earlier votes and acknowledgements.
    """
    if not joining and (len(members) > 1 or epoch) and not _has_log(directory):
        raise StorageDamaged(
            f"this node is a member of a cluster, but its log in {directory} is missing",
            remedy="restore the directory, or remove this node from the cluster on another node, delete "
            f"{directory.parent} and join again",
            details={"path": str(directory)},
        )
    return RaftReplica(
        Replica(
            uid=identity.uid,
            members={uid: Address(host, RAFT_PORT) for uid, host in members.items()},
            directory=directory,
            machine=machine,
            tls=TlsFiles(ca=pki.ca, certificate=pki.certificate, key=pki.key),
            bind=Address(identity.address, RAFT_PORT),
            stamp=machine.stamp,
            may_wait=is_renewal,
            joining=joining,
            epoch=epoch,
        )
    )


def _has_log(directory: Path) -> bool:
    return directory.is_dir() and segments.log_exists(LocalFiles(directory))


def recover_files(directory: Path, identity: Identity, *, mark: int, above: int) -> tuple[int, int]:
    """Make the stopped replica in `directory` the only voter, in an epoch higher than its own and than `above`.

    Returns the new epoch and the last index before recovery. Raises StorageDamaged, or AlreadyExists if it is running.
    """
    address = Address(identity.address, RAFT_PORT)
    found = recover(directory, uid=identity.uid, address=address, mark=mark, above=above)
    return found.configuration.epoch, found.last_index - 1
