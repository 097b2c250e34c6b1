"""The store record which says that a node holds a complete replica of a guest's volumes. Pure.

It changes only with the set of volumes or the guest's owner, so replication runs do not fill the store's history.
"""

import re
from collections.abc import Collection

import msgspec

REPLICA_PATH = re.compile(r"nodes/(?P<node>[^/]+)/replicas/(?P<vmid>[0-9]+)\.json")


class Replica(msgspec.Struct, frozen=True, kw_only=True):
    version: int = 1
    volumes: tuple[str, ...]
    # The guest's ownership generation that the data comes from.
    generation: int
    # Copies of volumes that the owner has freed since. A new volume may have taken the name, so they are not usable.
    freed: tuple[str, ...] = ()

    def without(self, gone: Collection[str]) -> "Replica":
        volumes = tuple(one for one in self.volumes if one not in gone)
        return msgspec.structs.replace(self, volumes=volumes, freed=(*self.freed, *gone))


def replica_path(node: str, vmid: int | str) -> str:
    return f"nodes/{node}/replicas/{vmid}.json"


def parse_replica(content: bytes) -> Replica | None:
    """Parse a record. A missing or unreadable one means that there is no usable replica."""
    try:
        replica = msgspec.json.decode(content, type=Replica)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None
    return replica if replica.version == 1 else None
