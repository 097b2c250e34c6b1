"""The messages of one replication run, and the process that carries its streams."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from agent.host.pipeline import Stage
from agent.relay.command import relay_command
from kvorum.ids import Volid
from kvorum.node import Pki

from .plan import Snapshot


@dataclass(frozen=True, slots=True)
class OfferedVolume:
    volid: Volid
    # Oldest first. Empty if the target must leave the volume as it is.
    snapshots: tuple[Snapshot, ...]
    quota_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Offer:
    job_id: str
    generation: int
    snapshot: str
    volumes: tuple[OfferedVolume, ...]
    # The guest has stopped on the source for a migration.
    is_final: bool = False
    # The live migration whose paused VM has the volumes open on the target.
    migration_id: str = ""


@dataclass(frozen=True, slots=True)
class Bases:
    """The target's first response: the snapshot that each volume continues from."""

    by_volume: dict[str, str]


@dataclass(frozen=True, slots=True)
class StreamRequest:
    """The target is listening for the snapshots after `start`, up to `end`."""

    volid: str
    start: str
    end: str
    address: str
    port: int


@dataclass(frozen=True, slots=True)
class SetAside:
    """The target had data that the source lacks, and keeps it as the volume `kept`."""

    volid: str
    kept: str


Response = Bases | StreamRequest | SetAside


def tls_stage(
    mode: str,
    pki: Pki,
    peer_uid: str,
    address: str,
    *,
    ports: Iterable[int],
    on_report: Callable[[int], None],
    bytes_per_s: int = 0,
) -> Stage:
    """Return the stage that sends or receives a stream. `on_report` gets the bytes sent, or the listening port."""

    def on_line(line: str) -> bool:
        if line.startswith("@"):
            on_report(int(line.split()[1]))
        return line.startswith("@")

    options = [f"--address={address}", *(f"--port={port}" for port in ports), f"--bytes-per-s={bytes_per_s}"]
    return Stage([*relay_command(mode, pki, peer_uid), *options], on_line=on_line)
