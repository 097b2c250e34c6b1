"""The store files that refer to objects, and the files that define those. Pure.

A file with an option table declares its references there. The others declare them here.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial

from agent.storage import config as storage
from agent.storage import trash_records
from ha.config.resources import RESOURCES_CFG
from ha.config.settings import SETTINGS_CFG
from ha.fencing.config import FENCE_CFG
from ha.rules.groups import GROUPS_CFG
from ha.rules.parser import RULES_CFG
from kvorum._internal import fabrics
from kvorum.acme import STANDALONE
from kvorum.config import acme_plugins, backup, mappings, sdn
from kvorum.config.options.node import NODE
from kvorum.config.options.storage import STORAGE_SCHEMAS
from kvorum.config.quotas import QUOTAS_CFG
from kvorum.config.replication import REPLICATION_CFG
from kvorum.config.sections import SectionConfig
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.config.vzdump_conf import VZDUMP_CONF
from kvorum.privileges import ROOT_USER

from . import formats
from .formats import Pattern, Scanner, SectionType, kinds_of, patterns, sections
from .model import Kind

NOTIFICATIONS_CFG = "notifications.cfg"
DOMAINS_CFG = "domains.cfg"
GUEST_FILE = re.compile(r"nodes/[^/]+/(?:qemu-server|lxc)/([1-9][0-9]{2,8})\.conf")
# What a guest's config can refer to. A search for any other kind does not read the guests.
GUEST_KINDS = frozenset({Kind.volume, Kind.storage, Kind.bridge, Kind.pci_mapping, Kind.usb_mapping, Kind.dir_mapping})

_JOB_NOUNS = {backup.JOB_TYPE: "backup job", backup.REALM_SYNC_JOB: "realm sync job"}
_MAIL = SectionType("notification target", {"mailto-user": Kind.user})
_MAPPING = patterns(
    "mapping", Pattern(Kind.node, r'^\s*map\s(?:.*?,)??\s*node\s*=\s*"?([^\s,"]+)'), header=r"^(\w\S*)\s*$"
)
_FABRIC_NODE = r"^\W*\w+_node:\s*[^\s_]+_(\S+)"
_CONNECT = r"""^\W*connect\s+\S+\s+["']?node=["']?([^\s"']+)"""

# The section configs, by path and section type.
SECTIONS: Mapping[str, Mapping[str, SectionType]] = {
    storage.PATH: {
        "": SectionType("storage", {"nodes": Kind.node}),
        **{name: SectionType("storage", kinds_of(one.options.values())) for name, one in STORAGE_SCHEMAS.items()},
    },
    backup.JOBS_CFG: {
        name: SectionType(_JOB_NOUNS.get(name, f"{name} job"), kinds_of(table.values()))
        for name, table in backup.SECTION_TYPES.items()
    },
    acme_plugins.PATH: {"": SectionType("ACME plugin", kinds_of(acme_plugins.OPTIONS.values()))},
    REPLICATION_CFG: {
        "": SectionType("replication job", {"target": Kind.node, "source": Kind.node}, Kind.guest, ("source",))
    },
    RESOURCES_CFG: {"": SectionType("HA resource", {"group": Kind.ha_group}, Kind.guest)},
    RULES_CFG: {"": SectionType("HA rule", {"nodes": Kind.node, "resources": Kind.guest, "after": Kind.guest})},
    GROUPS_CFG: {"": SectionType("HA group", {"nodes": Kind.node})},
    sdn.FILES["zone"]: {"": SectionType("SDN zone", {"nodes": Kind.node, "bridge": Kind.bridge})},
    sdn.FILES["subnet"]: {"": SectionType("subnet", {"vnet": Kind.bridge})},
    NOTIFICATIONS_CFG: {
        "sendmail": _MAIL,
        "smtp": _MAIL,
        "matcher": SectionType("notification matcher", {"target": Kind.notification_target}),
    },
}
_OTHER_FILES: list[tuple[str, Scanner]] = [
    (USER_CFG, formats.user_config),
    (VZDUMP_CONF, formats.settings("the backup defaults", backup.BACKUP_OPTIONS)),
    (QUOTAS_CFG, patterns("a quota", Pattern(Kind.pool, r"^\W*([^\s:=]+)\s*:"))),
    (SETTINGS_CFG, patterns("the HA settings", Pattern(Kind.storage, r"^\s*slot\s*:(.*)", "slot"))),
    (
        FENCE_CFG,
        patterns(
            "fence device",
            Pattern(Kind.node, _CONNECT),
            Pattern(Kind.storage, r"""^[^#]*\sstorages=([^\s"']+)""", "storages"),
            Pattern(Kind.storage, r"""^[^#]*\sstorages=["']([^"']+)""", "storages"),
            header=r"^\s*(?:connect|device)\s+(\S+)",
        ),
    ),
    ("mapping/pci.cfg", _MAPPING),
    ("mapping/usb.cfg", _MAPPING),
    ("mapping/dir.cfg", _MAPPING),
    (fabrics.PATH, patterns("fabric", Pattern(Kind.node, _FABRIC_NODE), header=r"_node:\s*([^\s_]+)")),
    (fabrics.RUNNING, patterns("the applied fabrics", Pattern(Kind.node, _FABRIC_NODE, is_required=False))),
    # The zones' file has the same names, and is the one to correct.
    (sdn.RUNNING, patterns("the applied SDN zones", Pattern(Kind.node, r'"nodes": ?"([^"]*)"', is_required=False))),
    (
        NOTIFICATIONS_CFG,
        patterns(
            "notification matcher",
            Pattern(Kind.node, r"^\s+match-field\s+exact:hostname=(.*)", "match-field"),
            header=r"^matcher:\s*(\S+)",
        ),
    ),
]


@dataclass(frozen=True, slots=True)
class Source:
    """One file, or with a `*` in its path one for each entry of a directory. `kinds` limits when that is listed."""

    path: str
    scan: Scanner
    kinds: frozenset[Kind] = frozenset(Kind)

    def matches(self, path: str) -> bool:
        head, star, tail = self.path.partition("*")
        if not star:
            return path == head
        return path.startswith(head) and path.endswith(tail) and path.count("/") == self.path.count("/")


SOURCES = (
    *(Source(path, sections(types)) for path, types in SECTIONS.items()),
    *(Source(path, scan) for path, scan in _OTHER_FILES),
    Source(f"nodes/*/{NODE.path}", formats.settings("a node's settings", NODE.options), frozenset({Kind.acme_plugin})),
    Source(f"{trash_records.DIRECTORY}/*", formats.trash_entry, frozenset({Kind.node, Kind.storage})),
)


def _ids(content: bytes, *built_in: str) -> list[str]:
    return [*built_in, *(section.id for section in SectionConfig.load(content))]


# For each kind that a file defines: the file, and a function that returns the names in it.
DEFINITIONS: Mapping[Kind, tuple[str, Callable[[bytes], Iterable[str]]]] = {
    Kind.storage: (storage.PATH, lambda content: _ids(content, storage.LOCAL.id)),
    Kind.pool: (USER_CFG, lambda content: UserConfig.parse(content).pools),
    Kind.user: (USER_CFG, lambda content: [ROOT_USER, *UserConfig.parse(content).users]),
    Kind.group: (USER_CFG, lambda content: UserConfig.parse(content).groups),
    Kind.realm: (DOMAINS_CFG, lambda content: _ids(content, "pam", "pve")),
    Kind.pci_mapping: ("mapping/pci.cfg", partial(mappings.load, "pci")),
    Kind.usb_mapping: ("mapping/usb.cfg", partial(mappings.load, "usb")),
    Kind.dir_mapping: ("mapping/dir.cfg", partial(mappings.load, "dir")),
    Kind.notification_target: (NOTIFICATIONS_CFG, _ids),
    Kind.ha_group: (GROUPS_CFG, _ids),
    Kind.acme_plugin: (acme_plugins.PATH, lambda content: _ids(content, STANDALONE)),
}
