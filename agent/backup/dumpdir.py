"""The `dumpdir` option: a directory of the node, which one backup task sees as a storage."""

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path, PurePosixPath

from agent.guests.context import OperationContext
from agent.storage import Storages
from agent.storage.config import Entry, parse_options
from agent.storage.drivers.directory import DirectoryStorage
from agent.storage.naming import Content, VolumeName
from kvorum.config.sections import Section
from kvorum.errors import InvalidInput
from kvorum.node import MOUNT

STORAGE = "vzdump-dumpdir"


class _DumpDirectory(DirectoryStorage):
    """A storage whose backups are in its root, and not in a subdirectory."""

    def parse(self, name: str) -> VolumeName:
        volume = super().parse(name)
        return replace(volume, path=PurePosixPath(volume.path.name))

    def directory(self, content: Content) -> Path:
        return self._root


def split_dumpdir(options: Mapping[str, str]) -> tuple[str, dict[str, str]]:
    """Return the `dumpdir` of a request, and its other options. Jobs and vzdump.conf cannot have one."""
    others = dict(options)
    directory = others.pop("dumpdir", "")
    if directory and not (directory.startswith("/") and directory.isprintable() and directory == directory.strip()):
        raise InvalidInput("dumpdir must be an absolute path", field="dumpdir")
    if directory and others.get("storage"):
        raise InvalidInput("dumpdir and storage exclude each other", field="dumpdir", remedy="give only one")
    return directory, others


async def with_dumpdir(host: OperationContext, directory: str) -> OperationContext:
    """Return a context that has the directory as the storage `STORAGE`. Raises InvalidInput if it is unusable."""
    if not await asyncio.to_thread(Path(directory).is_dir):
        raise InvalidInput(
            f"dumpdir '{directory}' does not exist on {host.node()}", field="dumpdir", remedy="create it"
        )
    if (await asyncio.to_thread(Path(directory).resolve)).is_relative_to(MOUNT):
        raise InvalidInput(f"{MOUNT} holds only configuration files", field="dumpdir", remedy="use another directory")
    section = Section.of("dir", STORAGE, {"path": directory, "content": "backup", "mkdir": "0"})
    options = parse_options(section)

    async def storages() -> Storages:
        found = await host.storages()
        entry = Entry(section, options, _DumpDirectory(section, options, found.environment))
        return Storages({**found.entries, STORAGE: entry}, found.problems, host.node(), found.environment)

    return replace(host, storages=storages)
