"""Editing of the HA groups in `ha/groups.cfg`. An edit is rejected if it makes a group conflict with a rule."""

import re
from collections.abc import Callable, Collection, Mapping

from agent.store import edit as store_edit
from agent.store.edit import FileStore
from ha.config.resources import RESOURCES_CFG, sid_of
from ha.configuration import FILES, load_configuration
from ha.rules import GROUPS_CFG
from ha.rules.groups import load_groups
from ha.rules.parser import parse_nodes
from kvorum.config import Section, SectionConfig
from kvorum.config.limits import check_comment
from kvorum.config.properties import parse_bool
from kvorum.errors import AlreadyExists, InvalidInput, NotFound, Refused
from kvorum.ids import NodeName

from .rules import conflict_error, new_conflicts

_ID = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{1,127}")
_FLAGS = ("restricted", "nofailback")

Edit = Callable[[SectionConfig], SectionConfig]


def added(id_: str, options: Mapping[str, str], nodes: Collection[NodeName]) -> Edit:
    if not _ID.fullmatch(id_):
        raise InvalidInput(f"invalid group name {id_[:40]!r}", field="group", remedy="use a name such as rack1")
    section = _changed(Section.of("group", id_, {}), options, nodes)

    def edit(config: SectionConfig) -> SectionConfig:
        if config.find(id_) is not None:
            raise AlreadyExists(f"HA group '{id_}' already exists", remedy="use another name")
        return config.with_section(section)

    return edit


def updated(id_: str, options: Mapping[str, str], nodes: Collection[NodeName]) -> Edit:
    return lambda config: config.with_section(_changed(_find(config, id_), options, nodes))


async def remove(store: FileStore, id_: str) -> None:
    """Raises Refused while a resource names the group."""
    resources = SectionConfig.load((await store_edit.load(store, RESOURCES_CFG, linearizable=True))[0])
    if members := [sid_of(section) for section in resources if section.get("group") == id_]:
        raise Refused(f"HA group '{id_}' is used by {', '.join(members[:5])}", remedy="remove them from it first")
    await change(store, lambda config: config.without(_find(config, id_).id), (), reason=f"HA: remove group {id_}")


async def change(
    store: FileStore, edit: Edit, nodes: Collection[NodeName], *, reason: str, expected_version: int = 0
) -> None:
    files = await _read(store)

    def apply(content: bytes) -> tuple[None, bytes]:
        after = edit(SectionConfig.load(content, GROUPS_CFG)).to_bytes()
        _require_no_conflict({**files, GROUPS_CFG: content}, GROUPS_CFG, after, nodes)
        return None, after

    await store_edit.change(store, GROUPS_CFG, apply, reason=reason, expected_version=expected_version)


async def checking_member(store: FileStore, edit: Edit, group: str, nodes: Collection[NodeName]) -> Edit:
    """Return an edit of resources.cfg that also refuses a conflict of `group`. Raises NotFound if that is unknown."""
    files = await _read(store)
    if group not in load_groups(files[GROUPS_CFG])[0]:
        raise NotFound(f"HA group '{group[:128]}' does not exist", remedy="create it, or use a node-affinity rule")

    def checked(config: SectionConfig) -> SectionConfig:
        after = edit(config)
        _require_no_conflict({**files, RESOURCES_CFG: config.to_bytes()}, RESOURCES_CFG, after.to_bytes(), nodes)
        return after

    return checked


async def _read(store: FileStore) -> dict[str, bytes]:
    return {path: (await store_edit.load(store, path, linearizable=True))[0] for path in FILES}


def _require_no_conflict(files: Mapping[str, bytes], path: str, content: bytes, nodes: Collection[NodeName]) -> None:
    before, after = load_configuration(files).rules, load_configuration({**files, path: content}).rules
    if nodes and (conflicts := new_conflicts(before, after, nodes)):
        raise conflict_error(after, conflicts[0])


def _find(config: SectionConfig, id_: str) -> Section:
    if (section := config.find(id_, "group")) is None:
        raise NotFound(f"no such ha group '{id_[:128]}': it does not exist")
    return section


def _changed(section: Section, options: Mapping[str, str], nodes: Collection[NodeName]) -> Section:
    for key, value in sorted(options.items()):
        if key not in ("nodes", "comment", *_FLAGS):
            raise InvalidInput(f"a group has no option {key[:40]!r}", field=key)
        if key == "comment":
            check_comment(value, section.get(key, ""))
        stored = str(int(parse_bool(value, field=key))) if value and key in _FLAGS else value
        section = section.set(key, stored) if stored else section.without(key)
    if (unknown := parse_nodes(section).keys() - set(nodes)) and "nodes" in options:
        raise InvalidInput(f"there is no node {min(unknown)}", field="nodes", remedy=f"use {', '.join(sorted(nodes))}")
    return section
