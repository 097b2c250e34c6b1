"""The files in a snapshot. Pure.

    config/backup.json              the manifest
    config/qemu-server.conf, ...    the guest's config and firewall rules
    config/DEVICE.map               for each segment of a disk, the time of the backup that read it
    disks/DEVICE/GROUP/NUMBER       the segments, without those that are holes
    volumes/KEY/...                 a container's files, with the host's user IDs

A segment's modification time is its entry in the map. restic therefore reads exactly the segments whose entry differs
from the parent snapshot's.
"""

import re
from collections.abc import Mapping
from pathlib import PurePosixPath

import msgspec

from agent.backup.vma import DEVICE_MAX, damaged
from kvorum.errors import Unsupported

from .segments import SEGMENT_BYTES, map_name, segment_count

CONFIG = "config"
VOLUMES = "volumes"
MANIFEST = "backup.json"
VERSION = 1


class Disk(msgspec.Struct, frozen=True):
    size: int
    volume: str = ""
    # When it was last read in full.
    full_time: int = 0


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    version: int = VERSION
    # Always later than the parent's.
    time: int
    segment_bytes: int = SEGMENT_BYTES
    # By device name, as in a VMA archive.
    disks: dict[str, Disk] = {}
    # A container's mount paths by config key, its ID mapping, and when all its files were last read.
    volumes: dict[str, str] = {}
    id_map: list[str] = []
    full_time: int = 0


def parse_manifest(files: Mapping[str, bytes]) -> Manifest:
    """Validate the content of the `config` directory. Raises InvalidInput, or Unsupported for a later format."""
    try:
        if msgspec.json.decode(files.get(MANIFEST, b""), type=dict).get("version") != VERSION:
            raise Unsupported("this backup was written by a later version of Kvorum", remedy="upgrade this node")
        manifest = msgspec.json.decode(files[MANIFEST], type=Manifest)
    except msgspec.DecodeError as error:
        raise damaged(f"invalid {MANIFEST}: {error}") from None
    if manifest.segment_bytes != SEGMENT_BYTES:
        raise damaged(f"unknown segment size {manifest.segment_bytes}")
    if not all(re.fullmatch("[a-z0-9-]{1,40}", name) for name in (*manifest.disks, *manifest.volumes)):
        raise damaged("a disk has an invalid name")
    if any(".." in PurePosixPath(path).parts or path.startswith("/") for path in manifest.volumes.values()):
        raise damaged("a volume has an invalid mount point")
    for device, disk in manifest.disks.items():
        if not 0 < disk.size <= DEVICE_MAX or len(files.get(map_name(device), b"")) != 4 * segment_count(disk.size):
            raise damaged(f"the size of {device} does not match its map")
    return manifest


def escape_pattern(path: str) -> str:
    """Return the pattern with which restic matches only this path."""
    return re.sub(r"[\\*?\[]", r"\\\g<0>", path)
