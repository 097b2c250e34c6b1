"""Pure mapping from volume names to paths in Proxmox VE's directory layout.

100/vm-100-disk-0.qcow2        images/100/vm-100-disk-0.qcow2
101/subvol-101-disk-0.subvol   images/101/subvol-101-disk-0.subvol (a container's file system directory)
vztmpl/busybox.tar.gz          template/cache/busybox.tar.gz
iso/debian-12.iso              template/iso/debian-12.iso
import/debian-12.qcow2         import/debian-12.qcow2

Block storages use flat names such as `vm-100-disk-0`. On every type, a linked clone is named `BASE/CLONE`.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum
from pathlib import PurePosixPath

from kvorum.config.options.storage import DIRECTORIES as DIRECTORIES  # noqa: PLC0414 - re-exported
from kvorum.config.options.storage import Content as Content  # noqa: PLC0414 - re-exported
from kvorum.errors import InvalidInput
from kvorum.ids import Vmid, parse_vmid


class ImageFormat(StrEnum):
    raw = "raw"
    qcow2 = "qcow2"
    vmdk = "vmdk"
    # A directory that holds a container's files.
    subvol = "subvol"


GUEST_CONTENT = frozenset((Content.images, Content.rootdir))

_FORMATS = "|".join(ImageFormat)
_VMID = r"[1-9][0-9]{2,8}"
_PREFIX = r"(?:vm|base|subvol|basevol)"
# Hidden files are Kvorum's own. Surrogates stand for bytes that are not UTF-8.
_FILE = r"(?![.\s])[^/\x00-\x1f\x7f-\x9f\ud800-\udfff]{1,255}"
_LABEL = r"[A-Za-z0-9][A-Za-z0-9_.+-]{0,100}"
_GUEST_NAME = re.compile(
    rf"(?:(?P<base>{_VMID}/base-{_FILE})/)?(?P<own>(?P<vmid>{_VMID})/(?P<file>{_FILE})(?<!\.)\.(?P<format>{_FORMATS}))"
)
_FLAT_NAME = re.compile(
    rf"(?:(?P<base>base(?:vol)?-{_VMID}-{_LABEL})/)?(?P<own>(?P<prefix>{_PREFIX})-(?P<vmid>{_VMID})-{_LABEL})"
)
_NAMED_OWNER = re.compile(rf"{_PREFIX}-({_VMID})-")
# A snapshot in one of Proxmox VE's volume chains.
_LAYER = re.compile(rf"snap-(?P<snapshot>.+)-(?P<volume>(?:vm|base)-{_VMID}-.+\.qcow2)")
_FILE_NAME = re.compile(_FILE)
_OVA_DISK = re.compile(rf"(import/{_FILE}\.(?i:ova))/{_FILE}\.((?i:vmdk|vhdx|qcow2|raw|img))")
_SNAPSHOT = re.compile(r"[A-Za-z_][A-Za-z0-9_-]{0,63}")
_SUFFIXES = {
    Content.vztmpl: (".tar.gz", ".tar.xz", ".tar.zst", ".tar.bz2", ".tgz", ".tar"),
    Content.iso: (".iso", ".img"),
    Content.imported: (".qcow2", ".raw", ".vmdk", ".vhdx", ".ova", ".ovf"),
}
# Content types that can be uploaded.
FILE_CONTENT = (Content.iso, Content.vztmpl, Content.imported, Content.snippets)
# Suffixes of a backup's sidecar files.
NOTES_SUFFIX, PROTECTED_SUFFIX = ".notes", ".protected"
_BACKUP_SIDECARS = (NOTES_SUFFIX, PROTECTED_SUFFIX, ".log")
_NOT_IN_FILE_NAMES = re.compile(r"[^A-Za-z0-9_.+@~-]+")
FILE_NAME_MAX = 240
_DISK_NUMBER = re.compile(rf"{_PREFIX}-[0-9]+-disk-(0|[1-9][0-9]{{0,5}})(?:\.[a-z0-9]+)?")


@dataclass(frozen=True, slots=True)
class VolumeName:
    """A parsed volume name: the part of a volume ID after the colon. `path` is relative to the storage."""

    name: str
    content: Content
    path: PurePosixPath
    format: str
    vmid: Vmid | None = None
    # The name of the base volume, if this is a linked clone.
    base: str = ""

    @property
    def is_base(self) -> bool:
        return self.vmid is not None and self.path.name.startswith(("base-", "basevol-"))


def parse_name(name: str) -> VolumeName:
    """Parse a directory volume name. Raises InvalidInput for invalid names, including path traversal."""
    if match := _GUEST_NAME.fullmatch(name):
        vmid = parse_vmid(match["vmid"])
        named = _NAMED_OWNER.match(match["file"])
        if named and named[1] != match["vmid"]:
            raise InvalidInput(
                f"{name!r} belongs to guest {named[1]} but is in the directory of guest {vmid}", field="volume"
            )
        if layer := parse_layer(f"{match['file']}.{match['format']}"):
            raise InvalidInput(
                f"{name!r} is snapshot '{layer[1]}' of {layer[0]}, not a volume",
                field="volume",
                remedy="delete the snapshot, or clone the guest from it",
            )
        image_format = ImageFormat(match["format"])
        content = Content.rootdir if image_format is ImageFormat.subvol else Content.images
        return VolumeName(name, content, PurePosixPath("images", match["own"]), image_format, vmid, match["base"] or "")
    if match := _OVA_DISK.fullmatch(name):
        return VolumeName(name, Content.imported, PurePosixPath(match[1]), f"ova+{match[2].lower()}")
    kind, _, file = name.partition("/")
    if kind in _FILE_CONTENTS and _FILE_NAME.fullmatch(file):
        content = Content(kind)
        if content is Content.backup and file.endswith(_BACKUP_SIDECARS):
            raise InvalidInput(f"{name!r} is a backup's metadata file, not a backup", field="volume")
        suffixes = _SUFFIXES.get(content, ("",))
        if not file.lower().endswith(suffixes):
            raise InvalidInput(
                f"invalid {kind} file name {name!r}",
                field="volume",
                remedy=f"its name must end in {' or '.join(suffixes)}",
            )
        return VolumeName(name, content, PurePosixPath(DIRECTORIES[content], file), _file_format(content, file))
    raise InvalidInput(
        f"invalid volume name {name!r} for a directory storage",
        field="volume",
        remedy="use a name such as 100/vm-100-disk-0.qcow2, vztmpl/NAME.tar.gz or iso/NAME.iso",
    )


_FILE_CONTENTS = frozenset(Content) - GUEST_CONTENT


def parse_layer(file: str) -> tuple[str, str] | None:
    """Return the volume's file name and the snapshot for a name such as `snap-old-vm-100-disk-0.qcow2`."""
    match = _LAYER.fullmatch(file)
    return (match["volume"], match["snapshot"]) if match else None


def parse_flat_name(name: str) -> VolumeName:
    """Parse the name of an LVM, ZFS or RBD volume. Raises InvalidInput."""
    match = _FLAT_NAME.fullmatch(name)
    if match is None:
        raise InvalidInput(f"invalid volume name {name!r}", field="volume", remedy="use a name such as vm-100-disk-0")
    is_tree = match["prefix"].endswith("vol")
    content, image_format = (Content.rootdir, ImageFormat.subvol) if is_tree else (Content.images, ImageFormat.raw)
    vmid = parse_vmid(match["vmid"])
    return VolumeName(name, content, PurePosixPath(match["own"]), image_format, vmid, match["base"] or "")


def owner_of_name(name: str) -> Vmid | None:
    """Return the guest that owns a volume of any storage type, or None if it is not a guest volume."""
    match = _GUEST_NAME.fullmatch(name) or _FLAT_NAME.fullmatch(name)
    return Vmid(int(match["vmid"])) if match else None


def without_base(volid: str) -> str:
    """Drop the base from a linked clone's ID. Both forms address the same data, so compare IDs in this form."""
    storage, _, name = volid.partition(":")
    match = _GUEST_NAME.fullmatch(name) or _FLAT_NAME.fullmatch(name)
    return f"{storage}:{match['own']}" if match else volid


def check_snapshot_name(name: str) -> str:
    """Reject names that tools would read as an option, a path or a qcow2 snapshot ID."""
    if not _SNAPSHOT.fullmatch(name):
        raise InvalidInput(
            f"invalid snapshot name {name[:80]!r}",
            field="snapname",
            remedy="start with a letter, then use letters, digits, hyphens and underscores",
        )
    return name


def file_name_of(text: str) -> str:
    """Sanitise an uploaded file's name by dropping directories and replacing special characters.

    Raises InvalidInput if the result is empty or too long.
    """
    name = _NOT_IN_FILE_NAMES.sub("_", re.split(r"[/\\]", text)[-1]).lstrip("_.+@~-")
    if not name or len(name) > FILE_NAME_MAX:
        raise InvalidInput(f"invalid file name {text[:80]!r}", field="filename")
    return name


def matches_content(volume: VolumeName, content: Content) -> bool:
    """Return whether a volume can be of this content type.

    A raw guest image matches both images and rootdir, because only the guest's config says which it is.
    """
    return volume.content is content or (
        content is Content.rootdir and volume.format == ImageFormat.raw and bool(volume.vmid)
    )


def flat_name(vmid: Vmid, label: str, image_format: ImageFormat) -> str:
    return f"{'subvol' if image_format is ImageFormat.subvol else 'vm'}-{vmid}-{label}"


def disk_name(vmid: Vmid, label: str, image_format: ImageFormat) -> str:
    return f"{vmid}/{flat_name(vmid, label, image_format)}.{image_format}"


def used_numbers(files: Collection[str]) -> set[int]:
    """Return the disk numbers used by the file names in a guest's directory, in any format."""
    return {int(match[1]) for match in map(_DISK_NUMBER.fullmatch, files) if match}


def lowest_free(used: Collection[int]) -> int:
    return next(number for number in range(len(used) + 1) if number not in used)


def parse_format(text: str) -> ImageFormat:
    try:
        return ImageFormat(text)
    except ValueError:
        raise InvalidInput(
            f"invalid volume format {text!r}",
            field="format",
            remedy=f"use one of {', '.join(ImageFormat)}",
        ) from None


def _file_format(content: Content, file: str) -> str:
    if content is Content.iso:
        return "raw"
    return next((suffix.lstrip(".") for suffix in _SUFFIXES.get(content, ()) if file.lower().endswith(suffix)), "")
