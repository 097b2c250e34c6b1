"""Reads apt's source files, enables or disables their entries, and adds Debian's optional components."""

import asyncio
import hashlib
import platform
import re
import shlex
import stat
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from agent.host.commands import run
from kvorum.errors import CommandFailed, ConfigError, InvalidInput, NotFound, Refused, StaleVersion
from kvorum.node import write_atomically

from . import source_files
from .apt import first_error
from .source_files import Repository

FILE_MAX = 1 << 20
TIMEOUT_S = 20.0
# apt ignores files with other names.
_NAME = re.compile(r"[\w:-][\w.:-]*\.(list|sources)", re.ASCII)
_DEBIAN = re.compile(r".*/debian(-security)?(/|\.list)?")
# The components of Debian that can be added, by handle.
STANDARD = {"contrib": "Debian contrib, with ZFS", "non-free-firmware": "Debian firmware and CPU microcode"}


@dataclass(frozen=True, slots=True)
class SourceFile:
    path: Path
    text: str = ""
    repositories: list[Repository] = field(default_factory=list)
    error: str = ""

    @property
    def form(self) -> str:
        return _form(self.path)

    @property
    def digest(self) -> bytes:
        return hashlib.sha256(_encode(self.text)).digest()


async def load() -> list[SourceFile]:
    """Return the source files in the order in which apt reads them."""
    main, parts = await _locations()

    def read_all() -> list[SourceFile]:
        paths = [main, *sorted(path for path in parts.glob("*") if _NAME.fullmatch(path.name))]
        return [_read(path) for path in paths if path.is_file()]

    return await asyncio.to_thread(read_all)


def digest_of(files: Sequence[SourceFile]) -> str:
    return hashlib.sha256(b"".join(bytes(file.path) + file.digest for file in files)).hexdigest()


def codename() -> str:
    """Return the name of the host's Debian release, or "" if it is unknown."""
    try:
        return platform.freedesktop_os_release().get("VERSION_CODENAME", "")
    except OSError:
        return ""


async def set_enabled(path: str, index: int, enabled: bool | None, digest: str = "") -> None:
    """Enable or disable an entry; None only checks that it exists. Calls must not overlap."""
    files = await _load_unchanged(digest)
    remedy = "see 'kvorum node repository list'"
    if (file := next((one for one in files if str(one.path) == path), None)) is None:
        raise NotFound(f"repository file {path[:200]!r} does not exist", remedy=remedy)
    if file.error:
        raise Refused(f"{path}: {file.error}", remedy="correct the file on the node")
    if index >= len(file.repositories):
        raise InvalidInput(f"{path} has no entry {index}; the first is 0", field="index", remedy=remedy)
    if enabled is None or enabled == file.repositories[index].enabled:
        return
    await asyncio.to_thread(
        _write, file.path, source_files.with_enabled(file.text, file.form, file.repositories[index], enabled)
    )
    # An entry that conflicts with another, as in its Signed-By, would make every apt command fail.
    if enabled and (error := await _error_of_apt()):
        await asyncio.to_thread(_write, file.path, file.text)
        raise Refused(f"cannot enable entry {index} of {path}: {error}", remedy="correct the file on the node")


def has_component(files: Sequence[SourceFile], component: str) -> bool:
    return any(component in entry.components for _, entry in _debian_entries(files))


async def add(component: str, digest: str = "") -> None:
    """Add a component for the mirrors and suites of Debian that the node uses, unless it has it. Calls must not overlap."""
    if component not in STANDARD:
        raise InvalidInput(
            f"unknown repository {component[:40]!r}", field="handle", remedy=f"use {', '.join(STANDARD)}"
        )
    files = await _load_unchanged(digest)
    if has_component(files, component):
        return
    if not (entries := [(file, entry) for file, entry in _debian_entries(files) if "main" in entry.components]):
        raise Refused("no source is recognizably Debian's", remedy=f"add {component} to its components on the node")
    path = (await _locations())[1] / f"debian-{component}.sources"
    if any(file.path == path for file in files):
        raise Refused(f"{path} exists", remedy="enable its entries")
    stanzas = []
    for _, entry in entries:
        # apt refuses entries for one suite that differ in these.
        options = {key: values for key, values in entry.options.items() if key.lower() in ("signed-by", "trusted")}
        fields = {"Types": ["deb"], "URIs": entry.uris, "Suites": entry.suites, "Components": [component], **options}
        stanzas.append("".join(f"{key}: {' '.join(values)}\n" for key, values in fields.items()))
    # An address can hold a password.
    mode = min(stat.S_IMODE(file.path.stat().st_mode) for file, _ in entries)
    await asyncio.to_thread(write_atomically, path, _encode("\n".join(stanzas)), mode=mode)
    if error := await _error_of_apt():
        await asyncio.to_thread(path.unlink)
        raise Refused(f"cannot add {component}: {error}", remedy="add it to Debian's components on the node")


def _debian_entries(files: Sequence[SourceFile]) -> list[tuple[SourceFile, Repository]]:
    entries = ((file, entry) for file in files for entry in file.repositories if entry.enabled and "deb" in entry.types)
    # Other vendors also have a directory named debian.
    return [
        (file, entry) for file, entry in entries if any(map(_DEBIAN.fullmatch, entry.uris)) and _has_debians_key(entry)
    ]


def _has_debians_key(entry: Repository) -> bool:
    keys = [key for name, values in entry.options.items() if name.lower() == "signed-by" for key in values]
    return all("debian-archive" in key for key in keys)


async def _load_unchanged(digest: str) -> list[SourceFile]:
    files = await load()
    if digest and digest != digest_of(files):
        raise StaleVersion("the repository files have changed since they were read", remedy="reload them and try again")
    return files


async def _locations() -> list[Path]:
    """Return apt's main source file and its directory of further ones."""
    command = ["apt-config", "shell", "MAIN", "Dir::Etc::sourcelist/f", "PARTS", "Dir::Etc::sourceparts/d"]
    return [Path(one.partition("=")[2]) for one in shlex.split((await run(command, timeout_s=TIMEOUT_S)).text)]


async def _error_of_apt() -> str:
    done = await run(["apt-get", "update", "--print-uris"], timeout_s=TIMEOUT_S, ok_codes=(0, 100))
    return first_error(done.stderr) if done.returncode else ""


def _form(path: Path) -> str:
    return "sources" if path.suffix == ".sources" else "list"


def _encode(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def _read(path: Path) -> SourceFile:
    try:
        with path.open("rb") as file:
            data = file.read(FILE_MAX + 1)
    except OSError as error:
        return SourceFile(path, error=f"cannot read the file: {error.strerror}")
    if len(data) > FILE_MAX:
        return SourceFile(path, error="the file is larger than 1 MiB")
    text = data.decode(errors="surrogateescape")
    try:
        return SourceFile(path, text, source_files.parse(text, _form(path)))
    except ConfigError as error:
        is_marked = text.startswith(("\ufeff", "\udcff\udcfe", "\udcfe\udcff"))
        cause = "apt cannot read a byte order mark; save the file as plain UTF-8" if is_marked else error.message
        return SourceFile(path, text, error=f"line {error.details['line']}: {cause}")


def _write(path: Path, text: str) -> None:
    """Replace a file, keeping its mode and any link to it."""
    try:
        write_atomically(path.resolve(), _encode(text), mode=stat.S_IMODE(path.stat().st_mode))
    except OSError as error:
        raise CommandFailed(f"cannot write {path}: {error.strerror}") from error
