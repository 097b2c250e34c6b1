"""Reads config files, directory listings and single files from a container archive without unpacking it."""

import shutil
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import IO, Any

from kvorum.errors import InvalidInput, NotFound

CONFIG_DIRECTORY = PurePosixPath("/etc/vzdump")
CONFIG_MAX = 1 << 20
LISTING_MAX = 20_000
_END = bytes(2 * tarfile.BLOCKSIZE)


def config_members(files: Mapping[str, bytes]) -> bytes:
    data = b""
    for name, content in files.items():
        member = tarfile.TarInfo(f".{CONFIG_DIRECTORY}/{name}")
        member.size = len(content)
        data += member.tobuf() + content + bytes(-len(content) % 512)
    return data


def read_config(stream: IO[bytes]) -> dict[str, bytes]:
    """Return the first config files. Later ones are the container's own files and must not replace them."""
    files: dict[str, bytes] = {}
    for archive, member, path in _members(stream):
        if path.parent == CONFIG_DIRECTORY and path.name in ("pct.conf", "pct.fw") and member.isreg():
            if member.size > CONFIG_MAX:
                raise InvalidInput(f"{path.name} in the archive is larger than {CONFIG_MAX} bytes")
            files.setdefault(path.name, _content(archive, member).read())
        elif "pct.conf" in files:
            break
    return files


def list_directory(stream: IO[bytes], directory: str) -> list[dict[str, Any]]:
    wanted, found, exists = PurePosixPath("/", directory), {}, False
    for _, member, path in _members(stream):
        exists = exists or path.is_relative_to(wanted)
        if path.parent == wanted != path:
            kind = (
                "d"
                if member.isdir()
                else "f"
                if member.isreg()
                else "h"
                if member.islnk()
                else "l"
                if member.issym()
                else "s"
            )
            found[path] = {"path": str(path), "type": kind, "size": member.size, "mtime": int(member.mtime)}
            if member.linkname:
                found[path]["target"] = str(PurePosixPath("/", member.linkname)) if member.islnk() else member.linkname
            if len(found) > LISTING_MAX:
                raise InvalidInput(f"{wanted} has more than {LISTING_MAX} entries; download the directory instead")
    if not exists:
        raise NotFound(f"{wanted} is not in the backup")
    return [found[path] for path in sorted(found)]


def extract(stream: IO[bytes], name: str, output: IO[bytes]) -> dict[str, list[str]]:
    """Write a file's content, or a directory as a tar archive.

    A hard link's content is stored under its first name. Returns the links whose first name is not extracted, by that
    name. If there are any, `extract_links` must complete the output.
    """
    wanted, is_found, links = PurePosixPath("/", name), False, dict[str, list[str]]()
    for archive, member, path in _members(stream):
        if not path.is_relative_to(wanted):
            continue
        is_found = True
        if member.islnk() and not (first := PurePosixPath("/", member.linkname)).is_relative_to(wanted):
            links.setdefault(str(first), []).append(member.name)
        elif path != wanted or member.isdir():
            _write_member(archive, member, output)
        elif member.isreg():
            shutil.copyfileobj(_content(archive, member), output)
            break
        else:
            what = f"a link to {member.linkname}; restore that path" if member.linkname else "a special file"
            raise InvalidInput(f"{wanted} is {what}")
    else:
        if not is_found:
            raise NotFound(f"{wanted} is not in the backup")
        if not links:
            output.write(_END)
    # The decompressor verifies its checksum only at the end.
    while stream.read(1 << 20):
        pass
    return links


def extract_links(stream: IO[bytes], name: str, links: Mapping[str, list[str]], output: IO[bytes]) -> None:
    """Complete the output of `extract` from a second reading of the archive."""
    pending, is_file = dict(links), False
    for archive, member, path in _members(stream):
        if member.islnk() or not (names := pending.pop(str(path), [])):
            continue
        if is_file := PurePosixPath("/", names[0]) == PurePosixPath("/", name):
            if not member.isreg():
                raise InvalidInput(f"{name} is a special file")
            shutil.copyfileobj(_content(archive, member), output)
            continue
        member.name = names[0]
        _write_member(archive, member, output)
        member.type, member.linkname, member.size = tarfile.LNKTYPE, names[0], 0
        for other in names[1:]:
            member.name = other
            _write_member(archive, member, output)
    for first, names in pending.items():
        raise tarfile.ReadError(f"{names[0]} links to {first}, which is missing")
    if not is_file:
        output.write(_END)


def _write_member(archive: tarfile.TarFile, member: tarfile.TarInfo, output: IO[bytes]) -> None:
    content = _content(archive, member) if member.isreg() else None
    if content and member.issparse():
        member.type = tarfile.REGTYPE
    # These would override the member's name and size.
    stale = ("path", "linkpath", "size", "GNU.sparse.")
    member.pax_headers = {key: value for key, value in member.pax_headers.items() if not key.startswith(stale)}
    output.write(member.tobuf())
    if content:
        shutil.copyfileobj(content, output)
        output.write(bytes(-member.size % tarfile.BLOCKSIZE))


def _members(stream: IO[bytes]) -> Iterator[tuple[tarfile.TarFile, tarfile.TarInfo, PurePosixPath]]:
    with tarfile.open(fileobj=stream, mode="r|") as archive:
        while member := archive.next():
            path = PurePosixPath("/", member.name)
            if ".." not in path.parts:
                yield archive, member, path
            forget_members(archive)
    # tarfile takes an invalid header for the end of the archive.
    while data := stream.read(1 << 20):
        if data.strip(b"\0"):
            raise tarfile.ReadError("invalid tar header")


def forget_members(archive: Any) -> None:
    # Before Python 3.13, tarfile has no option to stop caching every member.
    archive.members.clear()


def _content(archive: tarfile.TarFile, member: tarfile.TarInfo) -> IO[bytes]:
    content = archive.extractfile(member)
    assert content is not None
    return content
