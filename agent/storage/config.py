"""Tolerant, pure parsing of storage.cfg. An error disables only the storage in whose section it is."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from kvorum.config.problems import Problem, did_you_mean
from kvorum.config.properties import parse_int
from kvorum.config.sections import Section, SectionConfig
from kvorum.errors import InvalidInput

from .driver import Renames, StorageDriver, StorageOptions
from .drivers import TYPES
from .environment import Environment
from .naming import GUEST_CONTENT, Content
from .options import COMMON, NO_CONTENT, Option, parse_rate_limits

PATH = "storage.cfg"
TRASH_DAYS = "trash-days"
LOCAL = Section.of("dir", "local", {"path": "/var/lib/vz", "content": ",".join(Content)})


@dataclass(frozen=True, slots=True)
class Entry:
    section: Section
    options: StorageOptions
    # None if the section has an error or an unknown type.
    driver: StorageDriver | None
    problems: tuple[Problem, ...] = ()

    @property
    def error(self) -> Problem | None:
        return next((problem for problem in self.problems if not problem.is_warning), None)


def read_config(content: str | bytes) -> SectionConfig:
    """Parse the file and add the implicit `local` storage."""
    config = SectionConfig.load(content, PATH)
    return config.with_section(LOCAL) if implies_local(config) else config


def implies_local(config: SectionConfig) -> bool:
    """Return whether `local` is undefined. A mistyped header counts as a definition, since its path may differ."""
    mistyped = re.search(r"(?m)^[^#/\n]*\blocal(?![\w./-])", config.render()) if config.errors else None
    return config.find(LOCAL.id) is None and mistyped is None


def load_entries(content: str | bytes, environment: Environment) -> tuple[dict[str, Entry], tuple[Problem, ...]]:
    """Return the storages by ID and all problems in the file. The first definition of an ID applies."""
    config = read_config(content)
    entries: dict[str, Entry] = {}
    problems = set(config.errors)
    for section in config:
        if section.id in entries:
            problems.add(section.problem(f"storage '{section.id}' is defined twice"))
        else:
            entries[section.id] = load_entry(section, environment)
            problems.update(entries[section.id].problems)
    drivers = {id_: entry.driver for id_, entry in entries.items() if entry.driver and not entry.options.is_disabled}
    for driver in drivers.values():
        driver.link(drivers)
    return entries, tuple(sorted(problems))


def check(content: bytes, path: str = PATH) -> list[Problem]:
    return [replace(problem, path=path) for problem in load_entries(content, Environment())[1]]


def known_options(type_: str) -> Mapping[str, Option]:
    factory = TYPES[type_].factory
    has_trash = isinstance(factory, type) and issubclass(factory, Renames)
    return {**TYPES[type_].options, **COMMON, **({TRASH_DAYS: Option(_check_trash_days)} if has_trash else {})}


def _check_trash_days(text: str, field: str) -> str:
    return str(parse_int(text, field=field, minimum=0, maximum=3650))


def load_entry(section: Section, environment: Environment) -> Entry:
    entry = Entry(section, StorageOptions(section.id, section.type, frozenset()), None, section.errors)
    try:
        entry = replace(entry, options=parse_options(section))
        if section.type not in TYPES:
            raise InvalidInput(f"unsupported storage type '{section.type}'{did_you_mean(section.type, TYPES)}")
        if entry.error:
            return entry
        entry = replace(entry, problems=tuple(_warnings(section)))
        for key, option in TYPES[section.type].options.items():
            if not option.secret_file and (option.is_required or key in section):
                option.check(section.require(key) if option.is_required else section[key], key)
        return replace(entry, driver=TYPES[section.type].factory(section, entry.options, environment))
    except InvalidInput as error:
        return replace(entry, problems=(*entry.problems, section.problem(error)))


def parse_options(section: Section) -> StorageOptions:
    """Parse the options common to all storage types, skipping unsupported content types. Raises ConfigError."""
    type_ = TYPES.get(section.type)
    supported = type_.content if type_ else frozenset(Content)
    words = section.get_list("content") or supported & GUEST_CONTENT or supported
    can_share = type_ is None or "shared" in type_.options
    return StorageOptions(
        id=section.id,
        type=section.type,
        content=frozenset(Content(word) for word in words if word in supported),
        is_shared=bool(type_ and type_.is_always_shared) or (can_share and section.get_bool("shared")),
        is_disabled=section.get_bool("disable"),
        nodes=frozenset(section.get_list("nodes")),
        format=section.get("format", ""),
        has_mmp=section.get_bool("mmp"),
        rate_limits=parse_rate_limits(section.get("bwlimit", ""), "bwlimit"),
        trash_days=int(_check_trash_days(section.get(TRASH_DAYS, "0"), TRASH_DAYS)),
    )


def _warnings(section: Section) -> Iterator[Problem]:
    known, supported = known_options(section.type), TYPES[section.type].content
    yield from section.unknown_keys(known)
    for key in section:
        if key in known and known[key].secret_file:
            yield section.problem(f"'{key}' is ignored here; set it with 'kvorum storage set'", key, is_warning=True)
    for word in section.get_list("content"):
        if word not in (*supported, NO_CONTENT):
            cause = f"unsupported content type {word!r}{did_you_mean(word, [str(one) for one in supported])}"
            yield section.problem(cause, "content", is_warning=True)
