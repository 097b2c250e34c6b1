"""Persistent records of this node's incoming and outgoing migrations, one file each.

A record is written before the first side effect and removed when no recovery is needed. At startup the agent reads them
and gets the recovery steps from `agent.migration.state_machine.settle`.
"""

import logging
from pathlib import Path

import msgspec

from kvorum.ids import Vmid
from kvorum.node import write_atomically

log = logging.getLogger(__name__)

# Stands in `streamed` and `received` for the last changes to a live migration's replicated volumes.
REPLICA = "replica"


class OutgoingMigration(msgspec.Struct, frozen=True, kw_only=True, tag="departure"):
    """The source's record of a migration. `copied` lists local volumes to free once the target is running."""

    migration_id: str
    vmid: int
    kind: str
    target: str
    copied: list[str] = []
    # A task saw the source process exit, apparently due to the migration. If no task saw it, the guest may have
    # resumed after a failure and stopped later.
    has_ended: bool = False
    # The target owns the config; only cleanup remains.
    has_left: bool = False
    # Only volumes move; there is no process to resume.
    is_offline: bool = False
    # The size of libvirt's domain log before the transfer (`agent.migration.domain_log`).
    log_position: int | None = None


class IncomingMigration(msgspec.Struct, frozen=True, kw_only=True, tag="arrival"):
    """The target's record of a migration. `renamed` maps source volumes to the ones allocated here."""

    migration_id: str
    vmid: int
    kind: str
    source: str
    memory_port: int = 0
    disk_port: int = 0
    renamed: dict[str, str] = {}
    started_s: float = 0.0
    # The ownership generation at which this node took over the copy, or 0 before then. A different generation means
    # that the copy is stale.
    generation: int = 0
    # The guest was resumed or restarted here. The record is kept for a while to answer retries from the source.
    is_finished: bool = False
    is_offline: bool = False
    # The source's format for each volume that the agents copy, and those received completely.
    streamed: dict[str, str] = {}
    received: list[str] = []
    # Source volumes that become base volumes once received.
    bases: list[str] = []
    # The address that QEMU or the relays listen on.
    address: str = ""
    # The ownership generation on the source when the migration began.
    source_generation: int = 0
    # The source reported that this migration ended its process, so this node may move the config.
    has_source_ended: bool = False
    # When the guest was resumed here, in Unix seconds.
    resumed_s: float = 0.0
    # The copy exited after this node became the owner. Its volumes are the guest's.
    is_stopped: bool = False


Record = OutgoingMigration | IncomingMigration
# The suffix of an empty file beside a record, which stands for `has_source_ended`.
_ENDED = ".ended"


class MigrationRecords:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._records: dict[str, Record] = {}

    def load(self) -> None:
        """Load all records. A corrupt file is logged and left in place, since guessing a guest's state is unsafe."""
        for path in self._directory.glob("*.json"):
            try:
                record = msgspec.json.decode(path.read_bytes(), type=Record)
            except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
                log.error("migration record %s cannot be read: %s", path, error)
                continue
            if isinstance(record, IncomingMigration) and path.with_suffix(_ENDED).exists():
                record = msgspec.structs.replace(record, has_source_ended=True)
            self._records[self._key(record)] = record

    def note_source_ended(self, arrival: IncomingMigration) -> IncomingMigration:
        """Record that the source process has ended, while the guest is paused."""
        ended = msgspec.structs.replace(arrival, has_source_ended=True)
        if arrival.renamed:
            # After a power cut, this keeps recovery from freeing volumes that the guest may have written.
            self.save(ended)
        else:
            # Only the guest's memory depends on it, which a power cut takes too. That needs no sync.
            (self._directory / f"{self._key(arrival)}{_ENDED}").touch(0o600)
            self._records[self._key(arrival)] = ended
        return ended

    def save(self, record: Record) -> None:
        key = self._key(record)
        write_atomically(self._directory / f"{key}.json", msgspec.json.encode(record), mode=0o600)
        self._records[key] = record

    def remove(self, record: Record) -> None:
        key = self._key(record)
        self._records.pop(key, None)
        for suffix in (".json", _ENDED):
            (self._directory / f"{key}{suffix}").unlink(missing_ok=True)

    def departures(self) -> list[OutgoingMigration]:
        return [record for record in self._records.values() if isinstance(record, OutgoingMigration)]

    def arrivals(self) -> list[IncomingMigration]:
        return [record for record in self._records.values() if isinstance(record, IncomingMigration)]

    def arrival(self, migration_id: str) -> IncomingMigration | None:
        return next((record for record in self.arrivals() if record.migration_id == migration_id), None)

    def is_moving(self, vmid: Vmid) -> bool:
        return any(record.vmid == vmid and not _is_over(record) for record in self._records.values())

    def _key(self, record: Record) -> str:
        return f"{'out' if isinstance(record, OutgoingMigration) else 'in'}-{record.migration_id}"


def _is_over(record: Record) -> bool:
    return record.is_finished if isinstance(record, IncomingMigration) else record.has_left
