"""Incremental backups of containers: each volume is a directory of the snapshot, and restic finds the changed files.

Files keep the host's user IDs, because restic needs root's access to its repository and cannot run in the container's
user namespace. A restore with another ID mapping therefore goes through scratch space and tar.
"""

import asyncio
import json
import os
import re
import stat
import time
from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path, PurePosixPath
from typing import Any

from agent.backup.output import output_of, stream_of
from agent.backup.scratch import Pipeline, Workspace
from agent.backup.tar_stream import LISTING_MAX
from agent.backup.volumes import (
    id_map_of,
    in_mount_namespace,
    tar_creator,
    volume_excludes,
    with_priority,
    with_warnings,
)
from agent.host.pipeline import Stage
from agent.storage import trees
from agent.storage.drivers.restic import ResticStorage
from kvorum.config import GuestConfig
from kvorum.errors import CommandFailed, InvalidInput, NotFound

from . import layout, planning
from .tree import NewTree, Tree, write_files

# restic before 0.15 restores holes as data. With more of them than this, the files might not fit their volume.
_HOLES_MAX = 64 << 20
_SPARSE_SINCE, _RAW_LINKS_SINCE = (0, 15, 0), (0, 16, 1)
_TYPES = {"dir": "d", "file": "f", "symlink": "l"}


@dataclass(frozen=True, slots=True)
class Volume:
    key: str
    # Relative to the container's root.
    place: PurePosixPath
    path: Path


@dataclass
class Survey:
    size_bytes: int = 0
    hole_bytes: int = 0
    has_raw_link: bool = False


def _survey(roots: Sequence[Path]) -> Survey:
    found = Survey()
    for path, info in (entry for root in roots for entry in trees.walk(root)):
        if stat.S_ISREG(info.st_mode):
            found.size_bytes += min(info.st_size, info.st_blocks * 512) // max(1, info.st_nlink)
            # Compression saves blocks too.
            found.hole_bytes += _holes(path, info.st_size) if info.st_size - info.st_blocks * 512 > 1 << 20 else 0
        elif stat.S_ISLNK(info.st_mode):
            found.has_raw_link |= (target := os.readlink(path)).decode(errors="ignore").encode() != target  # noqa: PTH115
    return found


def _holes(path: bytes, size: int) -> int:
    descriptor, offset, data = os.open(path, os.O_RDONLY | os.O_NOFOLLOW), 0, 0
    try:
        while offset < size:
            start = os.lseek(descriptor, offset, os.SEEK_DATA)
            offset = os.lseek(descriptor, start, os.SEEK_HOLE)
            data += offset - start
    except OSError:
        pass  # the file ends in a hole
    finally:
        os.close(descriptor)
    return size - data


async def survey(driver: ResticStorage, volumes: Sequence[Volume]) -> tuple[int, str]:
    """Return the size of the files, and why this node's restic could not restore them faithfully, if so."""
    try:
        found = await asyncio.to_thread(_survey, [one.path for one in volumes])
    except OSError as error:
        raise CommandFailed(f"cannot scan the container's files: {error.strerror}") from error
    if found.hole_bytes > _HOLES_MAX and not await driver.is_at_least(*_SPARSE_SINCE):
        return found.size_bytes, "restic before 0.15 would fill the holes of its sparse files"
    if found.has_raw_link and not await driver.is_at_least(*_RAW_LINKS_SINCE):
        return found.size_bytes, "restic before 0.16.1 would change a symlink that is not valid UTF-8"
    return found.size_bytes, ""


async def write(
    new: NewTree,
    files: Mapping[str, bytes],
    volumes: Sequence[Volume],
    config: GuestConfig,
    *,
    excludes: Sequence[str],
    size_bytes: int,
) -> None:
    space, options, now_s = new.space, new.options, int(time.time())
    parent = await new.load_parent(earlier[-1]) if (earlier := await new.predecessors()) else None
    if parent is None:
        space.handle.log("reading in full: this repository has no earlier incremental backup of the container")
    elif planning.is_full_read_due(parent.manifest.full_time, now_s, options.number("full-read-days")):
        space.handle.log(f"reading in full: 'full-read-days' is {options['full-read-days']}")
        parent = None
    manifest = layout.Manifest(
        time=now_s,
        volumes={one.key: "/".join(one.place.parts) for one in volumes},
        id_map=id_map_of(config),
        full_time=parent.manifest.full_time if parent else now_s,
    )
    (root := new.make_root()).joinpath(layout.CONFIG).mkdir()
    write_files(root / layout.CONFIG, files, manifest)
    arguments = [f"--limit-upload={options.number('bwlimit')}"]
    arguments += [f"--exclude={one}" for one in exclude_patterns(root.resolve(), volumes, excludes)]

    def enter(command: Stage) -> Stage:
        return with_priority(_in_tree(space, root, {one.key: one.path for one in volumes}, command), options)

    new.size_bytes = size_bytes
    summary = await new.store(enter, arguments, parent=parent, facts={})
    space.handle.log(
        f"read {summary['files_new'] + summary['files_changed']} files, {summary['files_unmodified']} unchanged"
    )


def exclude_patterns(root: Path, volumes: Sequence[Volume], excludes: Sequence[str]) -> Iterator[str]:
    """Translate a job's shell patterns to restic's, for the tree at `root`."""
    top, places = f"{layout.escape_pattern(str(root))}/{layout.VOLUMES}", [one.place for one in volumes]
    patterns = [f"{one.key}/{pattern}" for one in volumes for pattern in volume_excludes(one.place, places, excludes)]
    patterns += [f"*/**/{one.rstrip('/')}" for one in excludes if one and not one.startswith("/")]
    return (f"{top}/{one.replace('[!', '[^')}" for one in patterns)


def _in_tree(space: Workspace, root: Path, paths: Mapping[str, Path], command: Stage) -> Stage:
    """Make a command run in `root`, with volumes mounted where a snapshot has them."""
    mounts = {f"{layout.VOLUMES}/{key}": path for key, path in paths.items()}
    stage = space.worker("run_in_tree", root=root, mounts=mounts, argv=command.argv)
    return in_mount_namespace(replace(command, argv=stage.argv, env={**stage.env, **command.env}))


async def _restore_options(tree: Tree) -> list[str]:
    return ["--sparse"] if await tree.driver.is_at_least(*_SPARSE_SINCE) else []


async def restorer(tree: Tree, paths: Mapping[str, Path], bytes_per_s: int) -> Stage:
    """Return the command that fills empty volumes, given by key. The ID mapping must be the backup's."""
    root, paths = tree.space.new_directory("target"), {k: v for k, v in paths.items() if k in tree.manifest.volumes}
    options = [*await _restore_options(tree), f"--limit-download={-(-bytes_per_s // 1024)}"]
    command = await tree.restorer(root, [f"{layout.VOLUMES}/{key}" for key in paths], *options)
    return with_warnings(tree.space, _in_tree(tree.space, root, paths, command))


def _places(tree: Tree) -> dict[PurePosixPath, str]:
    return {PurePosixPath("/", place): key for key, place in tree.manifest.volumes.items()}


def _locate(tree: Tree, path: PurePosixPath) -> str:
    """Return where a path of the container is in the snapshot."""
    if ".." in path.parts or not (places := [place for place in _places(tree) if path.is_relative_to(place)]):
        raise NotFound(f"{path} is not in the backup")
    return str(PurePosixPath(layout.VOLUMES, _places(tree)[max(places)], path.relative_to(max(places))))


async def as_archive(tree: Tree, name: str = "/") -> Pipeline:
    """Restore a path into scratch space, and return a pipeline that produces it as a container archive."""
    path, places = PurePosixPath("/", name), _places(tree)
    wanted = {_locate(tree, one) for one in (path, *places) if one.is_relative_to(path)}
    staged = await tree.stage(sorted(wanted), *await _restore_options(tree))
    roots = {place.relative_to("/"): staged / layout.VOLUMES / key for place, key in places.items()}
    present = {place: root for place, root in roots.items() if root.is_dir() and not root.is_symlink()}
    if not present:
        raise NotFound(f"{path} is not in the backup")
    return [tar_creator(tree.space, tree.manifest.id_map, present, [])]


async def _nodes(tree: Tree, path: PurePosixPath) -> dict[PurePosixPath, Any]:
    """Return restic's description of a path and of its entries, by their paths in the container."""
    inside = PurePosixPath("/", _locate(tree, path))
    listing = await output_of([await tree.driver.command("ls", "--no-lock", "--json", tree.snapshot.id, str(inside))])
    rows = ((PurePosixPath(row["path"]), row) for row in map(json.loads, listing.splitlines()) if "path" in row)
    return {path / place.relative_to(inside): row for place, row in rows if place.is_relative_to(inside)}


async def _link_targets(tree: Tree, path: PurePosixPath) -> dict[str, str]:
    """Return the targets of a directory's symlinks by name. restic's JSON listing omits them."""
    inside = PurePosixPath("/", _locate(tree, path))
    listing = await output_of([await tree.driver.command("ls", "--no-lock", "--long", tree.snapshot.id, str(inside))])
    links = re.findall(r"^L[^/\n]*(/.*?) -> (.*)$", os.fsdecode(listing), re.MULTILINE)
    return {PurePosixPath(link).name: target for link, target in links}


async def list_directory(tree: Tree, name: str) -> list[dict[str, Any]]:
    """Return the same rows as `tar_stream.list_directory`."""
    nodes = await _nodes(tree, path := PurePosixPath("/", name))
    rows = {
        place: (_TYPES.get(row["type"], "s"), row.get("size", 0), int(datetime.fromisoformat(row["mtime"]).timestamp()))
        for place, row in nodes.items()
        if place != path
    }
    for place in _places(tree):
        if path in place.parents:
            rows.setdefault(path / place.relative_to(path).parts[0], ("d", 0, tree.manifest.time))
    if not (rows or nodes):
        raise NotFound(f"{path} is not in the backup")
    if len(rows) > LISTING_MAX:
        raise InvalidInput(f"{path} has more than {LISTING_MAX} entries; download the directory instead")
    targets = await _link_targets(tree, path) if any(kind == "l" for kind, _, _ in rows.values()) else {}
    return [
        {"path": str(place), "type": kind, "size": size, "mtime": mtime}
        | ({"target": targets[place.name]} if kind == "l" and place.name in targets else {})
        for place, (kind, size, mtime) in sorted(rows.items())
    ]


async def is_file(tree: Tree, name: str) -> bool:
    return bool((await _nodes(tree, path := PurePosixPath("/", name))).get(path, {}).get("type") == "file")


async def read_file(tree: Tree, name: str) -> AsyncGenerator[bytes, None]:
    source = await tree.driver.reader(tree.snapshot, f"/{_locate(tree, PurePosixPath('/', name))}")
    async with aclosing(stream_of([source])) as chunks:
        async for data in chunks:
            yield data
