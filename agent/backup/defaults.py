"""The default backup and restore options of this node."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from agent.guests.context import OperationContext
from agent.storage import Storages
from agent.store.edit import load
from agent.tasks import notice
from kvorum.config import vzdump_conf
from kvorum.config.backup import BACKUP_OPTIONS, BackupOptions
from kvorum.errors import ConfigError

NODE_FILE = Path("/etc/vzdump.conf")


@dataclass(frozen=True, slots=True)
class Defaults:
    options: BackupOptions
    warnings: tuple[str, ...] = ()

    def under(self, given: Mapping[str, str]) -> BackupOptions:
        """Return the given options, completed with the defaults. Excluded paths add up. See also `retention`."""
        options = BackupOptions({**self.options, **given})
        if self.options["exclude-path"] and given.get("exclude-path"):
            options["exclude-path"] = f"{self.options['exclude-path']}\n{given['exclude-path']}"
        return options

    def retention(self, given: Mapping[str, str], storages: Storages) -> str:
        """Return the given retention, or else the storage's, or else the default one."""
        section = storages.driver(self.under(given)["storage"]).section
        return (
            given.get("prune-backups") or section.get("prune-backups") or self.options["prune-backups"] or "keep-all=1"
        )


async def load_defaults(context: OperationContext) -> Defaults:
    """Read the cluster's vzdump.conf, then the node's, which takes precedence.

    Raises ConfigError for an invalid line, because a backup without it could use the wrong storage or retention.
    """
    files = {
        vzdump_conf.VZDUMP_CONF: (await load(context.store, vzdump_conf.VZDUMP_CONF))[0],
        str(NODE_FILE): await asyncio.to_thread(_read_node_file),
    }
    options, warnings = BackupOptions(), []
    for path, content in files.items():
        found, problems = vzdump_conf.parse(content, path)
        options.update(found)
        for problem in problems:
            if not problem.is_warning:
                raise ConfigError(str(problem), path=path, line=problem.line, remedy="correct the line")
            warnings.append(str(problem))
    return Defaults(options, tuple(warnings))


async def default_tmpdir(context: OperationContext) -> str:
    """Return the scratch directory for reading archives. A mistake in vzdump.conf must not prevent a restore."""
    try:
        path = (await load_defaults(context)).options["tmpdir"]
        if await asyncio.to_thread(Path(path).is_dir):
            return path
        problem = f"'tmpdir' of vzdump.conf, {path}, is not a directory"
    except ConfigError as error:
        problem = error.message
    fallback = BACKUP_OPTIONS["tmpdir"].default
    notice(f"{problem}; using {fallback} for scratch files")
    return fallback


def _read_node_file() -> bytes:
    try:
        with NODE_FILE.open("rb") as stream:
            return stream.read(vzdump_conf.SIZE_MAX + 1)
    except FileNotFoundError:
        return b""
    except OSError as error:
        raise ConfigError(f"cannot read {NODE_FILE}: {error.strerror}", path=str(NODE_FILE)) from error
