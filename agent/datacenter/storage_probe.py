"""Tries a storage's settings and secrets on this node before they are stored."""

import asyncio
import tempfile
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from agent.guests.context import OperationContext
from agent.storage.environment import Environment
from agent.storage.manager import Storages
from agent.storage.schema import secret_changes
from agent.store import edit as store_edit
from kvorum.config import Section, SectionConfig
from kvorum.config.options.storage import secret_path
from kvorum.errors import KvorumError, Refused

# New content by path. None deletes a file.
Secrets = Mapping[str, bytes | None]
# By storage type: the settings, besides secrets, that decide whether it can be opened.
_LOGIN = {"restic": {"access-key"}, "pbs": {"username", "fingerprint", "port"}, "cifs": {"username", "domain"}}


async def try_new(
    context: OperationContext, config: SectionConfig, section: Section, options: Mapping[str, str]
) -> Secrets:
    """Probe a new storage of `config` if it is enabled on this node, and return the secrets to store. Raises Refused."""
    return await _try_secrets(context, config, section, secret_changes(section, options))


async def try_change(
    context: OperationContext, before: Section, after: Section, options: Mapping[str, str], deleted: Collection[str]
) -> Secrets:
    """Probe a storage whose login changes, and return the secrets to store. Raises Refused."""
    secrets = secret_changes(after, options, deleted)
    if after.type not in _LOGIN or not (
        secrets or any(before.get(key) != after.get(key) for key in _LOGIN[after.type])
    ):
        return secrets
    if after.type == "restic" and secret_path(after, "password") in secrets:
        # This replaces the only key to the backups, so it is never taken on trust.
        after = after.without("disable")
        if (nodes := after.get_list("nodes")) and context.node() not in nodes:
            raise Refused(f"node {context.node()} cannot try the password", remedy=f"set it on {' or '.join(nodes)}")
    if after.type != "cifs":
        return await _try_secrets(context, SectionConfig.load(b"").with_section(after), after, secrets)
    await _try_mount(context, after, secrets)
    return secrets


def trimmed(password: str) -> str:
    """Return a password as restic reads it from a file."""
    return password.removeprefix("\ufeff").strip()


async def _try_secrets(context: OperationContext, config: SectionConfig, section: Section, secrets: Secrets) -> Secrets:
    if section.type == "restic" and (given := secrets.get(path := secret_path(section, "password"))):
        preferred = {**secrets, path: trimmed(given.decode()).encode()}
        # An existing repository may have white space in its password.
        if preferred != secrets:
            with suppress(Refused):
                await _probe(context, config, section.id, preferred)
                return preferred
    await _probe(context, config, section.id, secrets)
    return secrets


async def _try_mount(context: OperationContext, section: Section, secrets: Secrets) -> None:
    """Mount a share a second time, because its present mount does not log in again."""
    directory = Path(await asyncio.to_thread(tempfile.mkdtemp, prefix="kvorum-probe-"))
    (mount_point := directory / "mount").mkdir()
    config = SectionConfig.load(b"").with_section(section.without("is_mountpoint").set("path", str(mount_point)))
    storages = _drafted(context, config, secrets, Environment(run_directory=directory))
    try:
        await _require_usable(context, storages, section.id)
    finally:
        with suppress(KvorumError, OSError):
            if section.id in storages.ids():
                await asyncio.shield(storages.driver(section.id).disconnect())
            for path in (mount_point, directory):
                await asyncio.to_thread(path.rmdir)


async def _probe(context: OperationContext, config: SectionConfig, id_: str, secrets: Secrets) -> None:
    await _require_usable(context, _drafted(context, config, secrets, Environment()), id_)


def _drafted(context: OperationContext, config: SectionConfig, secrets: Secrets, environment: Environment) -> Storages:
    async def read_secret(path: str) -> bytes | None:
        return secrets[path] if path in secrets else (await store_edit.load(context.store, path))[0] or None

    return Storages.parse(config.to_bytes(), context.node(), replace(environment, read_secret=read_secret))


async def _require_usable(context: OperationContext, storages: Storages, id_: str) -> None:
    try:
        if id_ in storages.ids():
            await storages.status(id_)
    except KvorumError as error:
        raise Refused(f"cannot be used on node {context.node()}: {error.message}", remedy=error.remedy) from error
