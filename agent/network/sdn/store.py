"""Reads and edits the pending and applied SDN configuration in the cluster store."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

import msgspec

from agent.store.edit import FileStore, change, load
from kvorum._internal import fabrics
from kvorum.config import sdn
from kvorum.config.problems import Problem
from kvorum.config.sdn import Name, Objects
from kvorum.config.sections import Section, SectionConfig
from kvorum.errors import AlreadyExists, ConfigError, InvalidInput, NotFound


@dataclass
class Pending:
    objects: Objects = field(default_factory=dict)
    problems: list[Problem] = field(default_factory=list)
    # File versions by kind of object.
    versions: dict[str, int] = field(default_factory=dict)
    fabrics: Objects = field(default_factory=dict)
    fabrics_file: bytes = b""

    def require_valid(self) -> None:
        if self.problems:
            raise self.problems[0].error()
        for key, message in (*sdn.conflicts(self.objects), *fabrics.conflicts(self.fabrics)):
            raise InvalidInput(message, field=key)


async def pending(store: FileStore, *, linearizable: bool = False) -> Pending:
    found = Pending()
    for kind, path in sdn.FILES.items():
        content, found.versions[kind] = await load(store, path, linearizable=linearizable)
        objects, problems = sdn.parse(kind, content)
        found.objects |= objects
        found.problems += problems
    found.fabrics_file, found.versions["fabric"] = await load(store, fabrics.PATH)
    found.fabrics, problems = fabrics.parse(found.fabrics_file)
    found.problems += problems
    return found


async def running(store: FileStore, *, linearizable: bool = False) -> Objects:
    return sdn.parse_running((await load(store, sdn.RUNNING, linearizable=linearizable))[0])


async def running_fabrics(store: FileStore) -> Objects:
    """Return the applied fabrics. Raises ConfigError, so that a damaged file does not remove any."""
    objects, problems = fabrics.parse((await load(store, fabrics.RUNNING))[0], fabrics.RUNNING)
    if problems:
        raise ConfigError(str(problems[0]), remedy="run 'kvorum sdn apply'")
    return objects


async def commit(store: FileStore, applied: Pending) -> None:
    await change(store, fabrics.RUNNING, lambda _: (None, applied.fabrics_file), reason="SDN: apply")
    await change(store, sdn.RUNNING, lambda _: (None, msgspec.json.encode(applied.objects)), reason="SDN: apply")


async def edit(
    store: FileStore, text: str, changes: Mapping[str, str] | None, *, is_new: bool = False, version: int = 0
) -> None:
    """Create or change the object named `text`, or delete it if `changes` is None. Refuses to add a conflict."""
    if text.startswith(fabrics.PREFIX):
        edited = partial(fabrics.edited, name=fabrics.Name.parse(text), changes=changes, is_new=is_new)
        await change(
            store, fabrics.PATH, lambda old: (None, edited(old)), reason=f"SDN: edit {text}", expected_version=version
        )
        return
    name = Name.parse(text)
    known = (await pending(store, linearizable=True)).objects
    others = {other: settings for other, settings in known.items() if Name.parse(other).kind != name.kind}

    def apply(content: bytes) -> tuple[None, bytes]:
        edited = _edited(SectionConfig.load(content), name, changes, is_new=is_new).to_bytes()
        before, after = (set(sdn.conflicts(others | sdn.parse(name.kind, text)[0])) for text in (content, edited))
        for key, message in sorted(after - before):
            if changes is None and (children := sorted(one for one in others if Name.parse(one).parent == str(name))):
                cause = f"{name.kind} {name} still contains {', '.join(children)}"
                raise InvalidInput(cause, field=key, remedy="remove its contents first")
            raise InvalidInput(message, field=key)
        return None, edited

    await change(store, sdn.FILES[name.kind], apply, reason=f"SDN: edit {name}", expected_version=version)


def _edited(config: SectionConfig, name: Name, changes: Mapping[str, str] | None, *, is_new: bool) -> SectionConfig:
    section = config.find(name.id)
    if is_new and section is not None:
        raise AlreadyExists(f"{name.kind} {name.id} already exists")
    # Permissions were checked for the name, so it must give the real parent.
    if not is_new and (section is None or sdn.name_of(name.kind, section) != name):
        raise NotFound(f"{name.kind} {name} does not exist", remedy="see 'kvorum sdn list'")
    if changes is None:
        return config.without(name.id)
    implied = {"vnet": {"type": "vnet", "zone": name.zone}, "subnet": {"type": "subnet", "vnet": name.vnet}}
    old = implied.get(name.kind, {}) if section is None else sdn.settings_of(section)
    for key in old.keys() & changes.keys() & {"type", "zone", "vnet"}:
        if changes[key] != old[key]:
            raise InvalidInput(f"the {key} of {name} cannot change", field=key, remedy="delete and re-create it")
    settings = sdn.checked(
        name.kind, {key: value for key, value in {**old, **changes}.items() if changes.get(key) != ""}
    )
    return _with_object(config, name, settings)


def _with_object(config: SectionConfig, name: Name, settings: Mapping[str, str]) -> SectionConfig:
    section = config.find(name.id, settings["type"])
    if section is None:
        section = Section.of(settings["type"], name.id, {})
    return config.with_section(sdn.with_settings(section, settings))


async def revert(store: FileStore) -> None:
    """Reset the pending configuration to the applied one."""
    objects = {Name.parse(name): settings for name, settings in (await running(store, linearizable=True)).items()}

    def reset(kind: str, content: bytes) -> tuple[None, bytes]:
        config = SectionConfig.load(content)
        wanted = {(name.id, settings["type"]): name for name, settings in objects.items() if name.kind == kind}
        for extra in {(section.id, section.type) for section in config} - wanted.keys():
            config = config.without(*extra)
        for name in wanted.values():
            config = _with_object(config, name, objects[name])
        return None, config.to_bytes()

    for kind, path in sdn.FILES.items():
        await change(store, path, partial(reset, kind), reason="SDN: revert")
    applied, _ = await load(store, fabrics.RUNNING)
    await change(store, fabrics.PATH, lambda _: (None, applied), reason="SDN: revert")
