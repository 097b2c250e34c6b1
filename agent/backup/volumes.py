"""Access to guest volumes for the worker: VM disks by address, and container volumes through GNU tar."""

import fnmatch
import re
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath

from agent.host.pipeline import Stage
from agent.hypervisors.lxc.identity import IdMap, host_ids, is_unprivileged
from agent.storage import nbd_server
from agent.storage.filesystem import TAR_OPTIONS
from agent.storage.sources import FileSource, Source
from agent.storage.trees import boundary_options
from kvorum.config import GuestConfig

from .scratch import Workspace
from .worker import Address

STANDARD_EXCLUDES = ("/tmp/?*", "/var/tmp/?*", "/var/run/?*.pid")  # noqa: S108 - paths in the container
_CONFIG_FILES = ("/etc/vzdump/pct.conf", "/etc/vzdump/pct.fw")
_WARNINGS_MAX = 20


@asynccontextmanager
async def disk_address(
    space: Workspace, key: str, source: Source, image_format: str, *, is_writable: bool
) -> AsyncIterator[Address]:
    """Make a disk that no VM has open available to the worker. A raw file to be written must be empty."""
    if isinstance(source, FileSource) and image_format == "raw":
        yield {"path": str(source.path)}
        return
    async with nbd_server.serve(socket := space.private / f"{key}.nbd", source, image_format, is_writable=is_writable):
        yield {"socket": str(socket), "export": ""}


def tar_creator(
    space: Workspace, config: GuestConfig, trees: Mapping[PurePosixPath, Path], excludes: Sequence[str]
) -> Stage:
    """Return a stage that archives volumes, given by mount path, as one tree.

    Mounting one volume inside another would follow the container's symlinks, so tar renames the members instead.
    """
    mounts, options = {}, []
    for index, place in enumerate(sorted(trees)):
        mounts[name := f"volume{index}_"] = trees[place]
        target = re.sub(r"[\\&,]", r"\\\g<0>", f"./{place}" if place.parts else ".")
        hidden = [re.sub(r"[\\*?\[]", r"\\\g<0>", f"/{other}") for other in trees if place in other.parents]
        patterns = [*_within(place, [*excludes, *hidden, *_CONFIG_FILES]), "lost+found"]
        options += [f"--transform=s,^{name},{target},S", *(f"--exclude={name}/{one}" for one in patterns)]
    options += [f"--exclude=*/{one.rstrip('/')}" for one in excludes if one and not one.startswith("/")]
    # Sorting, and omitting access times, keeps the stream of unchanged files identical for deduplication.
    stable = ["--sort=name", "--format=posix", "--pax-option=delete=atime,delete=ctime"]
    # The bind mounts hide all mounts inside a volume, so the fewest limits suit all volumes.
    quiet = ["--warning=no-file-ignored", *min(map(boundary_options, trees.values()), key=len)]
    return _tar(space, config, ["--create", *stable, *quiet, "--anchored", *options, *mounts], mounts=mounts)


def _within(place: PurePosixPath, patterns: Sequence[str]) -> Iterator[str]:
    """Rewrite absolute patterns relative to the volume that is mounted at `place`."""
    for parts in (PurePosixPath(one).parts[1:] for one in patterns if one.startswith("/")):
        if all(map(fnmatch.fnmatchcase, place.parts, parts)):
            yield "/".join(parts[len(place.parts) :]) or "*"


@dataclass
class UnpackErrors:
    """The kinds of error that tar has reported."""

    is_full: bool = False
    is_denied: bool = False

    def watching(self, stage: Stage) -> Stage:
        def on_line(line: str) -> bool:
            # After a short write, tar reports only the byte counts.
            self.is_full |= any(text in line for text in ("No space left", "quota exceeded", "Wrote only"))
            self.is_denied |= any(text in line for text in ("Cannot mknod", "Cannot change ownership"))
            return stage.on_line(line)

        return replace(stage, on_line=on_line)


def tar_extractor(space: Workspace, config: GuestConfig, trees: Mapping[PurePosixPath, Path]) -> Stage:
    """Return a stage that unpacks into empty volumes. GNU tar refuses `..` and creates outward symlinks last."""
    skipped = ["./dev/*", *(f".{one}" for one in _CONFIG_FILES), *(f"./{place / 'lost+found'}" for place in trees)]
    options = ["--extract", "--ignore-zeros", "--same-owner", "--same-permissions", "--warning=no-timestamp"]
    options += ["--anchored", *(f"--exclude={one}" for one in skipped)]
    mounts = {str(place): path for place, path in trees.items()}
    return _tar(space, config, options, mounts=mounts, owner=host_ids(config, IdMap()))


def _tar(space: Workspace, config: GuestConfig, options: Sequence[str], **arguments: object) -> Stage:
    maps = [":".join(value.split()) for key, value in config.pairs() if key == "lxc.idmap"]
    if not maps and is_unprivileged(config):
        maps = [f"b:0:{IdMap().first}:{IdMap().count}"]
    argv = ["tar", "--file=-", *TAR_OPTIONS, *options]
    if maps:
        argv = ["lxc-usernsexec", *(word for one in maps for word in ("-m", one)), "--", *argv]
    budget = iter(range(_WARNINGS_MAX))

    def warn(line: str) -> bool:
        if next(budget, None) is not None:
            space.handle.warn(line)
        return False

    stage = space.worker("run_in_tree", root=space.private / "tree", argv=argv, **arguments)
    return replace(stage, argv=["unshare", "--mount", "--propagation=slave", *stage.argv], on_line=warn)
