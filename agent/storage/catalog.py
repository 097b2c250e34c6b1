"""Questions about storages and volume IDs that storage.cfg alone answers, without I/O."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Self

from kvorum.config.problems import Problem
from kvorum.errors import ConfigError, InvalidInput, KvorumError, NotFound, Refused, Unsupported
from kvorum.ids import NodeName, Vmid, Volid, parse_volid

from .config import Entry, load_entries
from .driver import Clones, GuestVolumes, Renames, SnapshotMethod, Snapshots, StorageDriver, StorageOptions, StorageType
from .drivers import TYPES
from .environment import Environment
from .naming import Content, ImageFormat, VolumeName, parse_format
from .sources import Source, local_path


class Catalog:
    def __init__(
        self,
        entries: Mapping[str, Entry],
        problems: tuple[Problem, ...],
        node: NodeName | None,
        environment: Environment,
    ) -> None:
        self.entries = entries
        self.problems = problems
        self.environment = environment
        self._node = node

    @classmethod
    def parse(cls, text: str | bytes, node: NodeName | None = None, environment: Environment | None = None) -> Self:
        """Parse storage.cfg. A storage that is invalid or not available on `node` raises an error only when used."""
        environment = environment or Environment()
        return cls(*load_entries(text, environment), node, environment)

    def ids(self) -> list[str]:
        """Return the IDs of the storages that this node can use, in file order."""
        return [id_ for id_, entry in self.entries.items() if _obstacle(entry, self._node) is None]

    def options(self, storage: str) -> StorageOptions:
        """Return a storage's common options. Raises NotFound, or ConfigError if its section is invalid."""
        entry = self._entry(storage)
        if entry.error and entry.options.type in TYPES:
            raise _invalid(entry)
        return entry.options

    def require_usable(self, storage: str, node: NodeName | None = None) -> None:
        """Raise the reason, if any, why the configuration keeps `node` (default: this one) from using a storage."""
        if error := _obstacle(self._entry(storage), node or self._node):
            raise error

    def driver(self, storage: str) -> StorageDriver:
        self.require_usable(storage)
        driver = self.entries[storage].driver
        assert driver is not None
        return driver

    def type_of(self, storage: str) -> StorageType:
        entry = self._entry(storage)
        if entry.options.type not in TYPES:
            self.require_usable(storage)
        return TYPES[entry.options.type]

    def require_content(self, storage: str, content: str) -> Content:
        """Check that the storage allows a content type, and return it parsed. Raises NotFound or InvalidInput."""
        if content in self.options(storage).content:
            return Content(content)
        raise InvalidInput(
            f"storage '{storage}' does not allow content type {content}",
            field="content",
            remedy=f"add {content} to its 'content' in storage.cfg, or use another storage",
        )

    def formats(self, storage: str, kind: str) -> tuple[ImageFormat, ...]:
        type_ = self.type_of(storage)
        return type_.container_formats if kind == Content.rootdir else type_.vm_formats

    def pick_format(self, storage: str, kind: str, preferred: str = "") -> ImageFormat:
        """Return `preferred` if the storage supports it for this content type, or else its default."""
        formats = self.formats(storage, kind)
        return next(ImageFormat(one) for one in (preferred, self.options(storage).format, *formats) if one in formats)

    def volume_name(self, storage: str, vmid: Vmid, label: str, image_format: str) -> str:
        """Build a volume name from a label such as `cloudinit`."""
        return self._allocator(storage).volume_name(vmid, label, parse_format(image_format))

    def locate(self, volid: Volid, *, local: bool = False) -> Source:
        """Return where the volume is once activated, whether or not it exists."""
        driver, volume = self._volume(volid)
        return driver.locate(volume.name, local=local)

    def path(self, volid: Volid) -> Path:
        """Return the local path that the volume has once activated with `local`."""
        return local_path(self.locate(volid, local=True))

    def format(self, volid: Volid) -> str:
        """Return the volume's image format or, for a template, its archive type."""
        return self._volume(volid)[1].format

    def content(self, volid: Volid) -> Content:
        return self._volume(volid)[1].content

    def is_shared(self, volid: Volid) -> bool:
        return self.options(parse_volid(volid)[0]).is_shared

    def snapshot_method(self, volid: Volid) -> SnapshotMethod:
        driver, volume = self._volume(volid)
        if isinstance(driver, Snapshots) and volume.vmid and not volume.is_base:
            return driver.snapshot_method(volume.name)
        return SnapshotMethod.none

    def is_base(self, volid: Volid) -> bool:
        return self._volume(volid)[1].is_base

    def base_of(self, volid: Volid) -> Volid | None:
        """Return the base volume that a linked clone depends on."""
        driver, volume = self._volume(volid)
        return driver.volid(volume.base) if volume.base else None

    def base_volid(self, volid: Volid) -> Volid:
        """Return the ID that `make_base` gives a volume."""
        driver, volume = self._volume(volid)
        if isinstance(driver, Clones) and volume.vmid and not volume.is_base:
            return driver.volid(driver.base_name(volume.name))
        return volid

    def can_clone(self, volid: Volid, kind: str = Content.images) -> bool:
        """Return whether a VM (`images`) or container (`rootdir`) can use a linked clone of the volume."""
        driver, volume = self._volume(volid)
        return isinstance(driver, Clones) and volume.is_base and driver.can_clone(volume.name, Content(kind))

    def require_renamable(self, volid: Volid) -> Renames:
        driver = self._volume(volid)[0]
        if not isinstance(driver, Renames):
            raise unsupported(driver, "renaming volumes")
        return driver

    def rate_limit(self, operation: str, storages: Iterable[str], requested: int = 0) -> int:
        """Return the lowest of `requested` and the storages' `bwlimit` for an operation, in bytes per second or 0."""
        limits = [self.entries[storage].options.rate_limits for storage in storages if storage in self.entries]
        rates = [requested, *(limit.get(operation, limit.get("default", 0)) for limit in limits)]
        return min(filter(None, rates), default=0)

    def _volume(self, volid: Volid) -> tuple[StorageDriver, VolumeName]:
        storage, name = parse_volid(volid)
        driver = self.driver(storage)
        return driver, driver.parse(name)

    def _allocator(self, storage: str) -> GuestVolumes:
        driver = self.driver(storage)
        if not isinstance(driver, GuestVolumes):
            raise unsupported(driver, "creating or resizing volumes")
        return driver

    def _entry(self, storage: str) -> Entry:
        if storage not in self.entries:
            hint = next((f" ({problem})" for problem in self.problems if not problem.is_warning), "")
            raise NotFound(
                f"storage '{storage}' does not exist{hint}",
                remedy=f"use a configured storage ({', '.join(self.entries) or 'none'}), or add it to storage.cfg",
            )
        return self.entries[storage]


def unsupported(driver: StorageDriver, what: str) -> Unsupported:
    return Unsupported(
        f"storage '{driver.options.id}' (type {driver.options.type}) does not support {what}",
        remedy="use another storage",
    )


def _invalid(entry: Entry) -> ConfigError:
    return ConfigError(f"storage '{entry.options.id}' is misconfigured: {entry.error}", remedy="correct that line")


def _obstacle(entry: Entry, node: NodeName | None) -> KvorumError | None:
    options = entry.options
    if options.type not in TYPES:
        return Unsupported(
            f"storage '{options.id}' is of type {options.type}, which this version does not support",
            remedy=f"use a storage of type {', '.join(TYPES)}",
        )
    if entry.error:
        return _invalid(entry)
    if options.is_disabled:
        return Refused(f"storage '{options.id}' is disabled", remedy="enable it, or use another storage")
    if node is not None and options.nodes and node not in options.nodes:
        return Refused(
            f"storage '{options.id}' is not available on node {node}",
            remedy="add the node to its 'nodes' option, or use another storage",
        )
    return None
