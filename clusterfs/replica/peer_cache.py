"""A local, unreplicated cache of the member list, with which a restarted daemon finds its cluster."""

from pathlib import Path

import msgspec

from clusterfs.state.membership import Member
from kvorum.errors import ConfigError
from kvorum.node import write_atomically

FILE = "seed.json"


class PeerCache(msgspec.Struct, frozen=True, kw_only=True):
    """The last known cluster members. `joining` is true until this node sees itself in the replicated member list."""

    cluster_name: str
    members: list[Member]
    joining: bool
    # The last known epoch. A replica that starts without a log rejects peers with a lower one.
    epoch: int = 0
    # This node has a new address that it must still publish to the cluster.
    moved: bool = False
    # New addresses of other members that they have not published yet, by UUID.
    moved_peers: dict[str, str] = {}


def load(directory: Path) -> PeerCache | None:
    """Load the peer cache, or return None if no replica has been activated. Raises ConfigError."""
    path = directory / FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=PeerCache)
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ConfigError(
            f"the list of members does not parse: {error}",
            path=str(path),
            remedy="restore it from a backup, or remove this node from the cluster and join it again",
        ) from error


def save(seed: PeerCache, directory: Path) -> None:
    write_atomically(directory / FILE, msgspec.json.format(msgspec.json.encode(seed)) + b"\n", mode=0o600)
