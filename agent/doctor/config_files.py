"""Validates the cluster's config files for `kvorum config check`. Add a row to CHECKERS for each new file."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase

from agent.access.authn import secret_files
from agent.access.authn.tfa import TFA_CFG, FactorFile
from agent.access.realms import config as realms
from agent.firewall import compiler as firewall
from agent.guests import former_guests
from agent.imports import image_index
from agent.notifications import config as notifications
from agent.references.index import DanglingReferences
from agent.storage import config as storage
from agent.store.reader import GuestStore
from ha import configuration as ha
from kvorum._internal import fabrics
from kvorum.config import (
    SectionConfig,
    acme_plugins,
    backup,
    mappings,
    metric_servers,
    options,
    quotas,
    replication,
    sdn,
    user_cfg_check,
    vzdump_conf,
)
from kvorum.config.options.datacenter import DATACENTER
from kvorum.config.options.node import NODE
from kvorum.config.problems import Problem, did_you_mean
from kvorum.errors import InvalidInput, NotFound
from kvorum.firewall.scope import CLUSTER

# A pure function of a file's content and path. Its messages must not quote secrets.
Checker = Callable[[bytes, str], Iterable[Problem]]


def _notifications(content: bytes, path: str) -> Iterator[Problem]:
    config = SectionConfig.load(content, path)
    yield from config.errors
    for section in config:
        if section.type in notifications.KEYS:
            yield from section.unknown_keys(notifications.KEYS[section.type])
        else:
            yield section.problem(f"unknown type '{section.type}'{did_you_mean(section.type, notifications.KEYS)}")


def _secret_sections(content: bytes, path: str) -> list[Problem]:
    return [Problem(path, error.line, "invalid line") for error in SectionConfig.load(content).errors]


def _second_factors(content: bytes, path: str) -> Iterator[Problem]:
    try:
        FactorFile.parse(content)
    except InvalidInput:
        yield Problem(path, 0, "invalid JSON; password login is disabled until the file is restored")


# The first matching pattern wins.
CHECKERS: Mapping[str, Checker] = {
    DATACENTER.path: DATACENTER.check,
    "domains.cfg": realms.check_file,
    "ha/*.cfg": ha.check,
    image_index.PATH: image_index.check,
    "jobs.cfg": backup.check_jobs,
    backup.VZDUMP_CRON: backup.check_cron,
    "mapping/dir.cfg": mappings.check,
    "mapping/pci.cfg": mappings.check,
    "mapping/usb.cfg": mappings.check,
    "notifications.cfg": _notifications,
    acme_plugins.PATH: acme_plugins.check_file,
    quotas.QUOTAS_CFG: quotas.check_file,
    "replication.cfg": replication.check_file,
    fabrics.PATH: fabrics.check_file,
    "sdn/*.cfg": sdn.check_file,
    metric_servers.PATH: metric_servers.check_file,
    "storage.cfg": storage.check,
    "firewall/*.fw": firewall.check_file,
    "sdn/firewall/*.fw": firewall.check_file,
    "nodes/*/config": NODE.check,
    "nodes/*/host.fw": firewall.check_file,
    "user.cfg": user_cfg_check.check,
    vzdump_conf.VZDUMP_CONF: vzdump_conf.check,
    "nodes/*/lxc/[1-9]*.conf": options.check_file,
    "nodes/*/qemu-server/[1-9]*.conf": options.check_file,
    former_guests.PATH: former_guests.check_file,
    "priv/notifications.cfg": _secret_sections,
    secret_files.SHADOW_CFG: secret_files.check_file,
    secret_files.TOKEN_CFG: secret_files.check_file,
    TFA_CFG: _second_factors,
}


def is_config_file(path: str) -> bool:
    return _checker(path) is not None


def check_file(content: bytes, path: str) -> list[Problem]:
    """Return a file's problems in line order. Raises InvalidInput if the path is not that of a config file."""
    checker = _checker(path)
    if checker is None:
        raise InvalidInput(f"{path[:80]!r} is not a known config file{did_you_mean(path, CHECKERS)}", field="path")
    return sorted(set(checker(content, path)))


async def check_store(store: GuestStore, path: str = "", members: Collection[str] = ()) -> dict[str, list[Problem]]:
    """Check the config files at or below `path`. Raises NotFound if a given path has none.

    With the names of the `members`, references to objects that do not exist are reported too.
    """
    found, entries = {}, await store.list("", recursive=True)
    rules: dict[str, bytes] = {}
    for entry in entries:
        if (not path or f"{entry.path}/".startswith(f"{path}/")) and _checker(entry.path):
            with suppress(NotFound):
                content = (await store.get(entry.path)).content
                found[entry.path] = await asyncio.to_thread(check_file, content, entry.path)
                if entry.path.endswith(".fw"):
                    rules[entry.path] = content
                if entry.path == backup.JOBS_CFG:
                    nodes = {one.path.split("/")[1] for one in entries if one.path.startswith("nodes/")}
                    found[entry.path] = sorted(
                        {*found[entry.path], *backup.check_job_nodes(content, entry.path, nodes)}
                    )
    if path and not found:
        raise NotFound(f"there is no config file at {path[:80]!r}{did_you_mean(path, CHECKERS)}")
    if rules:
        # Rules use the names that the cluster's file defines.
        with suppress(NotFound):
            rules[CLUSTER.path] = (await store.get(CLUSTER.path)).content
        for problem in await asyncio.to_thread(firewall.check_references, rules):
            if problem.path in found:
                found[problem.path] = sorted({*found[problem.path], problem})
    if members:
        # A line that has a problem already needs no second message about the same name.
        known = {(one.path, one.line): one.cause for problems in found.values() for one in problems}
        for one in await DanglingReferences(store).find(members):
            is_selected = not path or f"{one.path}/".startswith(f"{path}/")
            if is_selected and one.name not in known.get((one.path, one.line), ""):
                found.setdefault(one.path, []).append(one.problem())
    return found


def _checker(path: str) -> Checker | None:
    return next((checker for pattern, checker in CHECKERS.items() if fnmatchcase(path, pattern)), None)
