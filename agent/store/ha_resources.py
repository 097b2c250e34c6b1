"""Reading and editing of `ha/resources.cfg`, the list of HA-managed guests.

Each edit is pure, changes one resource and preserves the rest of the file. The `ha` package acts on the list.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from agent.store.reader import GuestStore
from ha.config.resources import RESOURCES_CFG as RESOURCES
from ha.config.resources import (
    TYPES,
    Request,
    find_section,
    load_resources,
    parse_request,
    sid_of,
    with_added,
    with_changed,
    without_resource,
)
from ha.status import MANAGER_STATUS, parse_manager_status
from kvorum.config import Section, SectionConfig
from kvorum.config.limits import check_comment
from kvorum.errors import InvalidInput

from . import edit as store_edit
from .edit import FileStore

STARTED = Request.started
STOPPED = Request.stopped
IGNORED = Request.ignored


@dataclass(frozen=True, slots=True)
class HaResources:
    """The parsed HA resource file. `version` is 0 if the file does not exist."""

    config: SectionConfig
    version: int
    # The requested states that the manager uses, if the file has errors.
    effective: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    async def load(cls, store: GuestStore, *, linearizable: bool = False) -> "HaResources":
        """Read the HA resource file. A managed guest is never reported as unmanaged because of an invalid line."""
        content, version = await store_edit.load(store, RESOURCES, linearizable=linearizable)
        config = SectionConfig.load(content, RESOURCES)
        loaded = load_resources(config)
        if not loaded.is_incomplete and not loaded.invalid:
            return cls(config, version)
        status, _ = await store_edit.load(store, MANAGER_STATUS, linearizable=linearizable)
        last = {sid: service.request for sid, service in parse_manager_status(status).service_status.items()}
        return cls(config, version, {sid: one.request for sid, one in loaded.effective(last).items()})

    @property
    def states(self) -> Mapping[str, str]:
        """Map each resource ID (`vm:100`) to its normalised requested state."""
        listed = {sid_of(section): request_state(section) for section in self.config if section.type in TYPES}
        return {**listed, **self.effective}

    def section(self, sid: str) -> Section:
        """Return a resource's config section. Raises NotFound."""
        return find_section(self.config, sid)


Edit = Callable[[SectionConfig], SectionConfig]


async def change(store: FileStore, edit: Edit, *, reason: str) -> HaResources:
    """Apply `edit` to the resource file, retrying on version conflicts. Errors from `edit` propagate."""

    def apply(content: bytes) -> tuple[SectionConfig, bytes]:
        before = SectionConfig.load(content, RESOURCES)
        config = edit(before)
        return config, content if config == before else config.to_bytes()

    return HaResources(*await store_edit.change(store, RESOURCES, apply, reason=reason))


def request_state(section: Section) -> str:
    """Return the requested state with legacy aliases normalised. Unknown values are returned unchanged."""
    word = section.get("state", "") or Request.started
    try:
        return parse_request(word)
    except InvalidInput:
        return word


def added(sid: str, state: str, comment: str = "", more: Mapping[str, str] | None = None) -> Edit:
    """Return an edit that adds a resource or raises AlreadyExists. `more` holds additional raw config entries."""
    entries = {"state": state, **(more or {}), **({"comment": check_comment(comment)} if comment else {})}
    return lambda config: with_added(config, sid, entries)


def updated(
    sid: str,
    *,
    state: str | None = None,
    comment: str | None = None,
    more: Mapping[str, str] | None = None,
    delete: tuple[str, ...] = (),
) -> Edit:
    """Return an edit that updates a resource or raises NotFound. None leaves a value unchanged."""
    entries = dict(more or {})
    if state is not None:
        entries["state"] = state
    if comment:
        entries["comment"] = comment

    def edit(config: SectionConfig) -> SectionConfig:
        check_comment(comment or "", find_section(config, sid).get("comment", ""))
        changed = with_changed(config, sid, entries, delete=(*delete, "comment") if comment == "" else delete)
        # The manager would not act on a section that is still invalid.
        for problem in load_resources(SectionConfig((find_section(changed, sid),))).problems:
            if not problem.is_warning:
                raise problem.error()
        return changed

    return edit


def removed(sid: str, *, missing_ok: bool = False) -> Edit:
    return lambda config: without_resource(config, sid, missing_ok=missing_ok)
