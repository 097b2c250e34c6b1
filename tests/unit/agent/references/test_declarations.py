"""Every option that seems to name a cluster object says so, or is listed here as something else."""

import importlib
import pkgutil
import re
from collections.abc import Mapping

import kvorum.config
from agent.backup import verifications
from agent.notifications import config as notifications
from agent.references import renaming
from agent.references.model import Kind
from agent.references.sources import SECTIONS
from ha.config import resources
from ha.rules import groups, parser
from kvorum.config import replication, sdn
from kvorum.config.options import APPLIED, Option

SUSPECT = re.compile(
    r"(^|[-_])(nodes?|storages?|volume|volid|file|vmids?|guests?|pools?|users?|groups?|realm|bridge|vnet|mapping|target"
    r"|source|plugin|resources|after)$|storage$"
)
DESCRIBED = re.compile(r"(A |The )?(Storages?|Nodes?|Guests?|Pools?|Bridge|Volume|Snippets?)\b")
# By name and the start of the description.
SOMETHING_ELSE = {
    ("import-from", "Volume to copy"): "only in requests",
    ("pool", "Parent of the volumes"): "ZFS",
    ("pool", "Pool of the images"): "Ceph",
    ("data-pool", "Separate pool"): "Ceph",
    ("target", "Target name"): "iSCSI",
}


def options_in(value, seen):
    if id(value) in seen:
        return
    seen[id(value)] = value
    if isinstance(value, Option):
        yield value
        yield from options_in(value.properties, seen)
    elif isinstance(value, Mapping | tuple | list):
        for one in value.values() if isinstance(value, Mapping) else value:
            yield from options_in(one, seen)
    elif type(value).__module__.startswith("kvorum.config"):
        yield from options_in(getattr(value, "options", ()), seen)


def all_options():
    modules = pkgutil.walk_packages(kvorum.config.__path__, "kvorum.config.")
    return list(options_in([list(vars(importlib.import_module(one.name)).values()) for one in modules], {}))


def is_undeclared(option):
    return (
        option.type == "string"
        and option.support == APPLIED
        and not (option.choices or option.refers_to)
        and bool(SUSPECT.search(option.name) or DESCRIBED.match(option.description))
        and not any(option.name == name and option.description.startswith(text) for name, text in SOMETHING_ELSE)
    )


def test_options_that_name_an_object_declare_its_kind():
    options = all_options()
    assert len(options) > 400
    assert [(one.name, one.description) for one in options if is_undeclared(one)] == []
    assert {one.refers_to for one in options} - {None} <= set(Kind)
    assert is_undeclared(Option("fallback-node", "string", "Where to go."))
    assert is_undeclared(Option("spool", "string", "Storage for temporary data."))


def test_keys_of_files_without_option_tables_are_declared():
    keys = {
        (replication.REPLICATION_CFG, ""): replication.KEYS,
        (resources.RESOURCES_CFG, ""): resources.KEYS,
        (groups.GROUPS_CFG, ""): groups._KEYS,
        (parser.RULES_CFG, ""): parser.KEYS,
        (sdn.FILES["zone"], ""): [key for name in sdn.ZONE_TYPES for key in sdn.KEYS[name]],
        (sdn.FILES["vnet"], ""): sdn.KEYS["vnet"],
        (sdn.FILES["subnet"], ""): sdn.KEYS["subnet"],
        **{(notifications.PATH, name): keys for name, keys in notifications.KEYS.items()},
    }
    for (path, type_), names in keys.items():
        declared = SECTIONS[path][type_].keys if type_ in SECTIONS.get(path, ()) else {}
        assert set(filter(SUSPECT.search, names)) == set(declared), (path, type_)


def test_the_rename_knows_where_verifications_are():
    assert renaming.VERIFICATIONS == verifications.VERIFIED
