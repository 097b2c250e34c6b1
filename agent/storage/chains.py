"""Proxmox VE's volume chains (`snapshot-as-volume-chain`), on files and on logical volumes.

A snapshot is a read-only qcow2 image of its own, called a layer here. The volume is an overlay on the newest layer, and
each layer on the previous one. All are in one directory and name each other by relative paths.
"""

import os
import stat
import struct
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from agent.host.commands import run
from kvorum.errors import Refused

from . import images
from .naming import ImageFormat

# Proxmox VE's settings for overlays, which make the first write to a cluster cheap.
OVERLAY_OPTIONS = "extended_l2=on,cluster_size=128k"
_MERGE_TIMEOUT_S = 24 * 3600.0
_EXTERNAL_DATA = 1 << 2
# The key of the volume's own image among its layers.
CURRENT = ""


@dataclass(frozen=True, slots=True)
class Image:
    path: Path
    # 0 if the image has no qcow2 header.
    size_bytes: int = 0
    # As written in the header.
    backing: str = ""
    has_snapshots: bool = False
    has_data_file: bool = False
    used_bytes: int = 0

    @classmethod
    def read(cls, path: Path) -> Self:
        """Read the header of a file or device, which may be missing or damaged. Blocks."""
        try:
            found = path.stat()
            if not stat.S_ISREG(found.st_mode) and not stat.S_ISBLK(found.st_mode):
                return cls(path)
            size, backing = images.read_header(path, ImageFormat.qcow2)
            with path.open("rb") as stream:
                header = stream.read(images.QCOW2_HEADER_BYTES).ljust(images.QCOW2_HEADER_BYTES, b"\0")
        except (FileNotFoundError, NotADirectoryError):
            return cls(path)
        version, snapshots, features = struct.unpack(">4xI52xI8xQ", header) if size else (0, 0, 0)
        has_data_file = version > 2 and bool(features & _EXTERNAL_DATA)
        return cls(path, size, backing, snapshots > 0, has_data_file, found.st_blocks * 512)


def backing_files(path: Path) -> list[Path]:
    """Return the files that an image reads, nearest first. Only files named *.qcow2 are parsed. Blocks."""
    found = [path]
    while found[-1].suffix == ".qcow2" and (backing := Image.read(found[-1]).backing) and "\0" not in backing:
        if (below := Path(os.path.normpath(found[-1].parent / backing))) in found:
            break
        found.append(below)
    return found[1:]


@dataclass(frozen=True, slots=True)
class Chain:
    """The images of one volume by snapshot name, and the rules for changing them. Only `read` does I/O."""

    volid: str
    members: Mapping[str, Image]

    @classmethod
    def read(cls, volid: str, paths: Mapping[str, Path]) -> Self:
        return cls(volid, {snapshot: Image.read(path) for snapshot, path in paths.items()})

    def parent(self, snapshot: str) -> str | None:
        """Return the snapshot that an image is an overlay of."""
        name = Path(self.members[snapshot].backing).name
        return next((one for one, image in self.members.items() if one and image.path.name == name), None)

    def children(self, snapshot: str) -> list[str]:
        """Return the overlays of a layer. There are two if the deletion of one was interrupted."""
        return [one for one in self.members if self.parent(one) == snapshot]

    def ancestors(self, snapshot: str) -> list[str]:
        """Return the layers that an image reads, nearest first."""
        found = [snapshot]
        while (parent := self.parent(found[-1])) is not None and parent not in found:
            found.append(parent)
        return found[1:]

    def check_closed(self, snapshot: str) -> None:
        """Raise Refused unless an image is qcow2 and reads nothing but the volume's own layers."""
        for one in (snapshot, *self.ancestors(snapshot)):
            image, parent = self.members[one], self.parent(one)
            if not image.size_bytes:
                raise Refused(
                    f"{self.volid}: {image.path} is not a qcow2 image",
                    remedy="repeat an interrupted rollback; if it holds raw data, drop .qcow2 from its name",
                )
            below = None if parent is None else self.members[parent].path
            if image.has_data_file or (image.backing and image.path.parent / image.backing != below):
                raise Refused(
                    f"{self.volid}: {image.path} depends on {image.backing or 'an external data file'}, "
                    "which is not one of its snapshots",
                    remedy="restore the missing snapshot, or flatten the image with qemu-img convert",
                )

    def check_rollback(self, snapshot: str) -> None:
        newer = [one for one in self.members if one and snapshot in self.ancestors(one)]
        if newer or self.members[CURRENT].has_snapshots:
            raise Refused(
                f"{self.volid}: a volume chain can only be rolled back to its newest snapshot",
                remedy=f"delete the snapshots after '{snapshot}' first, or clone the guest from it",
            )

    def check_delete(self, snapshot: str, *, in_use: bool) -> None:
        if in_use:
            raise Refused(
                f"{self.volid}: snapshot '{snapshot}' is part of a volume chain and cannot be deleted while the VM runs",
                remedy="shut the VM down first",
            )
        if any(self.members[child].has_snapshots for child in self.children(snapshot)):
            raise Refused(
                f"{self.volid}: newer snapshots depend on '{snapshot}'", remedy="delete the newer snapshots first"
            )
        # An image without a header may be one of the layer's overlays.
        if damaged := [image.path for image in self.members.values() if not image.size_bytes]:
            raise Refused(f"{self.volid}: {damaged[0]} is missing or damaged", remedy="restore the guest from a backup")


async def create_overlay(path: Path, layer: Image) -> None:
    """Write an empty overlay of `layer`, for use in the layer's directory, and flush it."""
    backing = ["-u", "-b", layer.path.name, "-F", "qcow2", "-o", OVERLAY_OPTIONS]
    command: list[str | Path] = ["qemu-img", "create", "-q", "-f", "qcow2", *backing, path, str(layer.size_bytes)]
    await run(command, timeout_s=images.SYNC_TIMEOUT_S)
    await images.sync(path)


async def merge_up(layer: Image, child: Image) -> None:
    """Copy what `child` needs of `layer` into it, so that it skips that layer. Safe to interrupt."""
    backing = ["-b", layer.backing, *(["-F", Path(layer.backing).suffix[1:]] if layer.backing else [])]
    # qemu-img does not flush the data before it changes the header, so each write must be durable by itself.
    await run(
        ["qemu-img", "rebase", "-q", "-f", "qcow2", "-t", "writethrough", *backing, child.path],
        timeout_s=_MERGE_TIMEOUT_S,
    )


async def merge_down(layer: Image, child: Image) -> None:
    """Copy `child` into `layer`, which can then replace it. An interruption damages only the layer's own snapshot."""
    await run(
        ["qemu-img", "commit", "-q", "-d", "-f", "qcow2", "-t", "writeback", child.path], timeout_s=_MERGE_TIMEOUT_S
    )
    await images.sync(layer.path)
