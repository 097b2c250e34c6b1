"""Parses guest configs, storage.cfg and published metrics for the cluster resource overview.

Pure. `agent.services.monitoring.overview` fetches the data, and the access policy filters the result.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from agent.guests.inventory import GuestFile, GuestKind, per_version
from agent.storage import Storages
from kvorum.config import GuestConfig, parse_properties
from kvorum.config.guest import CONTAINER_VOLUME_KEY, VM_DISK_KEY
from kvorum.config.problems import Problem
from kvorum.config.sizes import MIB, parse_size
from kvorum.errors import ConfigError
from kvorum.ids import NodeName, Vmid

NODE_PREFIX = "rrd/pve-node-9.0/"
GUEST_PREFIX = "rrd/pve-vm-9.0/"
STORAGE_PREFIX = "rrd/pve-storage-9.0/"

# In MiB, for guests with no `memory` setting.
DEFAULT_MEMORY = "512"
# Clamp values to fit the protobuf fields, so that one bad config cannot break the whole list.
_VALUE_MAX = 1 << 60
_DIGITS_MAX = 18


@dataclass(frozen=True, slots=True)
class GuestConfigSummary:
    """The guest config fields that are shown in lists."""

    name: str = ""
    is_template: bool = False
    lock: str = ""
    tags: str = ""
    cpus: float = 1.0
    memory_bytes: int = 0
    disk_bytes: int = 0


@dataclass(frozen=True, slots=True)
class ListedGuest:
    vmid: Vmid
    kind: GuestKind
    node: NodeName
    facts: GuestConfigSummary

    @property
    def sid(self) -> str:
        return f"{self.kind}:{self.vmid}"


@dataclass(frozen=True, slots=True)
class ListedStorage:
    id: str
    type: str
    content: tuple[str, ...]
    is_shared: bool
    is_enabled: bool
    # Empty means all nodes.
    nodes: frozenset[str]
    problems: tuple[Problem, ...] = ()


@per_version
def listed_guest(file: GuestFile) -> ListedGuest:
    return ListedGuest(file.vmid, file.kind, file.node, summarize_config(file.text.encode(), file.kind))


def summarize_config(content: bytes, kind: GuestKind) -> GuestConfigSummary:
    """Summarize a guest config. An unparsable config is reported with the lock `broken`."""
    try:
        config = GuestConfig.parse(content)
    except ConfigError:
        return GuestConfigSummary(lock="broken")
    return GuestConfigSummary(
        name=config.get("name") or config.get("hostname") or "",
        is_template=config.get("template") == "1",
        lock=config.get("lock", ""),
        tags=config.get("tags", ""),
        cpus=_cpus(config, kind),
        memory_bytes=memory_bytes(config.get("memory", DEFAULT_MEMORY)),
        disk_bytes=_first_disk(config, kind),
    )


def read_storages(content: bytes) -> list[ListedStorage]:
    """Return the storages sorted by name, including invalid ones."""
    found = []
    for entry in Storages.parse(content).entries.values():
        options = entry.options
        content_words = tuple(sorted(str(word) for word in options.content))
        found.append(
            ListedStorage(
                options.id,
                options.type,
                content_words,
                options.is_shared,
                not options.is_disabled,
                options.nodes,
                entry.problems,
            )
        )
    return sorted(found, key=lambda storage: storage.id)


def split_record(record: bytes) -> list[str]:
    """Split a published metrics record into the columns defined in `agent.metrics.rrd_records`."""
    return record.decode("utf-8", errors="replace").split(":")


def int_column(columns: Sequence[str], index: int) -> int:
    """Return a column as a non-negative integer, or 0 if it was not measured."""
    try:
        return max(0, int(float(columns[index])))
    except (IndexError, ValueError, OverflowError):
        return 0


def float_column(columns: Sequence[str], index: int) -> float | None:
    try:
        value = float(columns[index])
    except (IndexError, ValueError):
        return None
    return value if 0 <= value < 1e9 else None


def memory_bytes(text: str) -> int:
    """Convert a `memory` setting in MiB (`512` or `current=512`) to bytes. Return 0 if it is invalid."""
    try:
        current = parse_properties(text, default_key="current").get("current", "")
    except ConfigError:
        return 0
    return min(_number(current), _VALUE_MAX // MIB) * MIB


def _cpus(config: Mapping[str, str], kind: GuestKind) -> float:
    cores = _number(config.get("cores", ""))
    if kind is GuestKind.container:
        return float_column([config.get("cpulimit", "")], 0) or cores or 1
    return float(max(1, cores) * max(1, _number(config.get("sockets", ""))))


def _first_disk(config: Mapping[str, str], kind: GuestKind) -> int:
    """Return the size in bytes of `rootfs` or the first non-CD disk with a size, or 0 if there is none."""
    pattern = VM_DISK_KEY if kind is GuestKind.vm else CONTAINER_VOLUME_KEY
    keys = [key for key in config if pattern.fullmatch(key) and not key.startswith(("efidisk", "tpmstate"))]
    for key in sorted(keys, key=lambda key: (key != "rootfs", key)):
        try:
            properties = parse_properties(config[key], default_key="volume")
            if properties.get("media") != "cdrom" and "size" in properties:
                return min(parse_size(properties["size"]), _VALUE_MAX)
        except (ConfigError, ValueError):  # int() rejects numbers with thousands of digits
            continue
    return 0


def _number(text: str) -> int:
    """Parse a non-negative integer, or return 0 if it is invalid."""
    return int(text) if text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX else 0
