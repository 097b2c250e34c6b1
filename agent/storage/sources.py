"""Descriptions of where an activated volume's data can be opened on this node."""

from dataclasses import dataclass
from pathlib import Path

from kvorum.errors import Unsupported


@dataclass(frozen=True, slots=True)
class FileSource:
    path: Path
    # The name of an internal qcow2 snapshot to read instead of the current data.
    snapshot: str = ""
    # The offset and size of the image, if it is only a part of the file.
    extent: tuple[int, int] | None = None
    # False if O_DIRECT writes can leave the file with wrong checksums.
    allows_direct_io: bool = True


@dataclass(frozen=True, slots=True)
class BlockSource:
    path: Path
    # The qcow2 devices that a qcow2 image on this one reads, nearest first.
    backing: tuple[Path, ...] = ()


@dataclass(frozen=True, slots=True)
class DirectorySource:
    path: Path


@dataclass(frozen=True, slots=True)
class NetworkSource:
    """An image that QEMU opens with its own client. `name` is `POOL/IMAGE`."""

    protocol: str
    name: str
    # (host, port); an empty port means the protocol's default.
    hosts: tuple[tuple[str, str], ...] = ()
    snapshot: str = ""
    user: str = ""
    # Client configuration for tools that run as root.
    config_file: Path | None = None
    # A root-only file with the user's base64 key; None without authentication.
    key_file: Path | None = None


Source = FileSource | BlockSource | DirectorySource | NetworkSource


def local_path(source: Source) -> Path:
    """Return the path of a file, device or directory. Raises Unsupported for a network source."""
    if isinstance(source, NetworkSource):
        raise Unsupported(f"{location(source)} has no local path", remedy="use another storage for this volume")
    return source.path


def location(source: Source) -> str:
    """Return a path or address to show to users."""
    return f"{source.protocol}:{source.name}" if isinstance(source, NetworkSource) else str(source.path)


def host_source(path: Path) -> Source:
    """Classify a host path from a guest config by its name, without accessing it."""
    is_device = path.parts[1:2] == ("dev",) and path.parts[2:3] != ("shm",)
    return BlockSource(path) if is_device else FileSource(path)
