"""Writes an incremental backup of a VM. `planning` explains why it is correct."""

import random
import secrets
import time
from array import array
from collections.abc import Awaitable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from agent.backup.guest_config import device_name
from agent.backup.servers import serving
from agent.backup.volumes import in_mount_namespace, with_priority
from agent.backup.worker import Address
from agent.guests.disk_config import Disk
from agent.guests.inventory import GuestFile
from agent.host.pipeline import Stage
from agent.hypervisors.capabilities import BitmapId, DirtyBitmaps, TrackedDisk
from kvorum.config.sizes import MIB
from kvorum.errors import CommandFailed, KvorumError

from . import layout, planning, segments
from .tree import NewTree, Summary, Tree, write_files

_BITMAP = "bitmap"


@dataclass(frozen=True, slots=True)
class Source:
    """A captured disk."""

    disk: Disk
    address: Address
    size: int


@dataclass
class Tracking:
    """The dirty bitmaps of a running VM for one storage."""

    driver: DirtyBitmaps
    file: GuestFile
    storage: str
    token: str = field(default_factory=lambda: secrets.token_hex(8))
    disks: Mapping[str, TrackedDisk] = field(default_factory=dict)

    async def begin(self, disks: Sequence[Disk]) -> None:
        """Start this backup's bitmaps. Call it before the disks are captured."""
        vmid = self.file.vmid
        config = self.file.config
        self.disks = await self.driver.tracked_disks(vmid, config)
        keys = [one.key for one in disks if one.key in self.disks and not planning.why_untracked(one, vmid)]
        await self.driver.add_bitmaps(vmid, config, [(key, self.name(self.token)) for key in keys])

    def name(self, token: str) -> str:
        return planning.bitmap_name(self.storage, token)

    def tokens(self, key: str) -> set[str]:
        """Return the tokens of the earlier backups whose bitmap a disk has."""
        names = self.disks[key].bitmaps if key in self.disks else ()
        return {name.removeprefix(self.name("")) for name in names if name.startswith(self.name(""))}

    async def end(self, *, is_stored: bool) -> None:
        """Remove the bitmaps that this backup has replaced, or its own if it failed. A leftover one does no harm."""
        with suppress(KvorumError):
            self.disks = await self.driver.tracked_disks(self.file.vmid, self.file.config)
            found = ((key, token) for key in self.disks for token in self.tokens(key))
            obsolete = [(key, self.name(token)) for key, token in found if (token == self.token) != is_stored]
            await self.driver.remove_bitmaps(self.file.vmid, self.file.config, obsolete)


async def write(
    new: NewTree, files: Mapping[str, bytes], sources: Sequence[Source], file: GuestFile, tracking: Tracking | None
) -> None:
    """Store the captured disks and the config `files`. `tracking` is None for a stopped VM."""
    space = new.space
    options = new.options
    parent = await _parent(new, tracking) if tracking else None
    now_s = max(int(time.time()), parent.manifest.time + 1 if parent else 0)
    dirty = await _changes(new, sources, file, tracking, parent)
    records, maps = _plan(sources, parent, dirty, now_s)
    try:
        samples = await _samples(parent, maps, now_s, options.number("compare-segments")) if parent else []
    except KvorumError as error:
        space.handle.warn(f"reading all disks in full, because the previous backup is unreadable: {error.message}")
        samples = []
        dirty = {}
        records, maps = _plan(sources, parent, dirty, now_s)
    encoded = {segments.map_name(device): segments.encode_map(times) for device, times in maps.items()}
    write_files(
        config := space.new_directory("config"), {**files, **encoded}, layout.Manifest(time=now_s, disks=records)
    )
    root = new.make_root()
    stage = space.segment_worker(
        "serve_segments",
        directory=root,
        config=config,
        disks={device_name(one.disk.key): one.address for one in sources},
        samples=samples,
        bytes_per_s=1024 * options.number("bwlimit"),
    )
    held = [int(one.address["held"]) for one in sources if "held" in one.address]
    async with serving(with_priority(in_mount_namespace(replace(stage, descriptors=held)), options)) as server:
        pid, total, pending, count, unchanged = map(int, server.facts)
        space.handle.log(f"reading {pending // MIB} MiB of {total // MIB} MiB")

        def enter(command: Stage) -> Stage:
            return replace(
                command, argv=["nsenter", f"--target={pid}", "--mount", "env", f"--chdir={root}", *command.argv]
            )

        async def guard(work: Awaitable[Summary]) -> Summary:
            summary = await server.guard(work)
            stored = sum(summary.get(f"files_{kind}", 0) for kind in ("new", "changed", "unmodified"))
            if stored != count or summary["files_unmodified"] > unchanged:
                raise CommandFailed(f"restic stored {stored} of {count} files, or skipped some that had changed")
            return summary

        new.size_bytes = total
        facts = {_BITMAP: tracking.token if tracking else ""}
        await new.store(enter, ["--ignore-inode"], parent=parent if dirty else None, facts=facts, guard=guard)


def _plan(
    sources: Sequence[Source], parent: Tree | None, dirty: Mapping[str, bytes], now_s: int
) -> tuple[dict[str, layout.Disk], dict[str, "array[int]"]]:
    """Return the record and the map of each disk. One without `dirty` flags is read in full."""
    records = {}
    maps = {}
    for one in sources:
        device = device_name(one.disk.key)
        full_time = now_s
        previous = None
        if parent and one.disk.key in dirty:
            full_time = parent.manifest.disks[device].full_time
            previous = parent.files[segments.map_name(device)]
        records[device] = layout.Disk(one.size, one.disk.volume, full_time)
        maps[device] = planning.next_map(previous, dirty.get(one.disk.key, b""), one.size, now_s)
    return records, maps


async def _parent(new: NewTree, tracking: Tracking) -> Tree | None:
    snapshots = await new.predecessors()
    tracked = {token for key in tracking.disks for token in tracking.tokens(key)}
    index = planning.choose_parent([one.fact(_BITMAP) for one in snapshots], tracked)
    return None if index is None else await new.load_parent(snapshots[index])


async def _changes(
    new: NewTree, sources: Sequence[Source], file: GuestFile, tracking: Tracking | None, parent: Tree | None
) -> dict[str, bytes]:
    """Return the dirty flags of the disks that need not be read in full, and log the reason for each of the others."""
    token = parent.snapshot.fact(_BITMAP) if parent else None
    usable = list[BitmapId]()
    for one in sources:
        key = one.disk.key
        obstacle = planning.why_untracked(one.disk, file.vmid) if tracking else "the VM is stopped"
        state = planning.DiskState(one.size, one.disk.volume, obstacle, tracking.tokens(key) if tracking else ())
        before = parent.manifest.disks.get(device_name(key)) if parent else None
        days = new.options.number("full-read-days")
        if reason := planning.why_full(state, before, token, now_s=int(time.time()), days=days):
            new.space.handle.log(f"{key}: reading in full: {reason}")
        elif tracking and token:
            usable.append((key, tracking.name(token)))
    if not (tracking and parent and usable):
        return {}
    try:
        found = await tracking.driver.read_bitmaps(file.vmid, file.config, usable, during_backup=True)
    except KvorumError as error:
        new.space.handle.warn(f"reading all disks in full: {error.message}")
        return {}
    for (key, _), flags in found.items():
        new.space.handle.log(f"{key}: {flags.count(1)} of {len(flags)} segments changed since {parent.snapshot.name}")
    return {key: flags for (key, _), flags in found.items()}


async def _samples(
    parent: Tree, maps: Mapping[str, "array[int]"], now_s: int, count: int
) -> list[tuple[str, int, str]]:
    """Fetch random unchanged segments from the parent, for the worker to compare with the disks."""
    if not count or not (unchanged := planning.unchanged_segments(maps, now_s)):
        return []
    chosen = random.SystemRandom().sample(unchanged, min(count, len(unchanged)))
    staged = await parent.stage(segments.segment_path(*one) for one in chosen)
    parent.space.handle.log(f"comparing {len(chosen)} unchanged segments with {parent.snapshot.name}")
    return [(*one, str(staged / segments.segment_path(*one))) for one in chosen]
