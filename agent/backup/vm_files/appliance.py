"""The unprivileged process for a backup's files: `python -m MODULE UID:GID SOCKET NBD KEY=DISK...`.

Each connection carries one request, a line of JSON with `action` and `path` (as Latin-1). The response is a series of
frames: a kind, a four-byte length and the content. It ends with DONE, or with an error and its message.
"""

import ctypes
import json
import os
import re
import signal
import socket
import stat
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from agent.backup.tar_stream import LISTING_MAX
from agent.backup.worker import READY
from kvorum.errors import InvalidInput, NotFound

from .libguestfs import Guestfs, Status

DATA, DONE, MISSING, INVALID, FAILED = b"d", b"e", b"m", b"i", b"f"
FRAME_MAX = 1 << 20
_PR_SET_PDEATHSIG = 1
_UNREADABLE = {
    b"swap": "swap space",
    b"unknown": "not a known file system",
    b"crypto_LUKS": "encrypted",
    b"BitLocker": "encrypted",
}
_TYPES = {stat.S_IFDIR: "d", stat.S_IFREG: "f", stat.S_IFLNK: "l"}
Parts = tuple[bytes, ...]


def place_of(device: bytes, keys: Mapping[bytes, bytes]) -> Parts | None:
    """Return the directory that shows a file system, such as scsi0/part1. `keys` has each disk's config key."""
    if (match := re.fullmatch(rb"(/dev/sd[a-z]+)([0-9]*)", device)) and match[1] in keys:
        return keys[match[1]], b"part" + match[2] if match[2] else b"disk"
    if match := re.fullmatch(rb"/dev/(md[0-9p]+)", device):
        return b"raid", match[1]
    if match := re.fullmatch(rb"/dev/([^/]+)/([^/]+)", device):
        return (b"mapper", match[2]) if match[1] == b"mapper" else (b"lvm", match[1], match[2])
    # A BTRFS subvolume is a directory of its file system.
    return None


class Files:
    def __init__(self, guestfs: Guestfs, keys: Sequence[bytes]) -> None:
        self._guestfs, self._mounted = guestfs, b""
        disks, self._types = dict(zip(guestfs.devices(), keys, strict=False)), guestfs.file_systems()
        self._devices = {place: device for device in self._types if (place := place_of(device, disks))}

    def list(self, parts: Parts) -> Iterator[dict[str, Any]]:
        if names := {place[len(parts)] for place in self._devices if place[: len(parts)] == parts != place}:
            kinds = {name: self._types.get(self._devices.get((*parts, name), b"")) for name in sorted(names)}
            return (_row((*parts, name), "s" if kind in _UNREADABLE else "v") for name, kind in kinds.items())
        if not parts:
            raise NotFound("the backup has no file system that libguestfs knows")
        path, status = self._open(parts)
        if not stat.S_ISDIR(status.mode):
            raise InvalidInput(f"{_text(parts)} is not a directory")
        if len(entries := sorted(self._guestfs.names(path))) > LISTING_MAX:
            raise InvalidInput(f"{_text(parts)} has more than {LISTING_MAX} entries; download the directory instead")
        found = {name: one for name, one in zip(entries, self._guestfs.statuses(path, entries), strict=True) if one}
        links = [name for name, one in found.items() if stat.S_ISLNK(one.mode)]
        targets = dict(zip(links, self._guestfs.link_targets(path, links), strict=True))
        return (
            _row((*parts, name), _TYPES.get(stat.S_IFMT(one.mode), "s"), one)
            | ({"target": os.fsdecode(targets[name])} if name in targets else {})
            for name, one in found.items()
        )

    def download(self, parts: Parts, descriptor: int) -> None:
        if any(place[: len(parts)] == parts != place for place in self._devices):
            raise InvalidInput(f"{_text(parts)} is not in a file system; choose one of its entries")
        path, status = self._open(parts)
        if stat.S_ISDIR(status.mode):
            self._guestfs.download_tar(path, descriptor)
        elif stat.S_ISREG(status.mode):
            self._guestfs.download(path, descriptor)
        else:
            raise InvalidInput(f"{_text(parts)} is a link or a special file")

    def _open(self, parts: Parts) -> tuple[bytes, Status]:
        """Mount the file system of a path, and return the path in it and its status."""
        place = next((one for one in self._devices if parts[: len(one)] == one), None)
        if place is None or b".." in parts:
            raise NotFound(f"{_text(parts)} is not in the backup")
        if problem := _UNREADABLE.get(kind := self._types[device := self._devices[place]]):
            raise InvalidInput(f"{_text(place)} is {problem}")
        if self._mounted != device:
            self._mounted = b""
            # The top level of BTRFS contains every subvolume.
            self._guestfs.mount(device, b"ro,subvolid=5" if kind == b"btrfs" else b"ro")
            self._mounted = device
        *parents, name = parts[len(place) :] or (b".",)
        with suppress(OSError):
            if status := self._guestfs.statuses(b"/" + b"/".join(parents), [name])[0]:
                return b"/" + b"/".join(parts[len(place) :]), status
        raise NotFound(f"{_text(parts)} is not in the backup")


def _text(parts: Parts) -> str:
    return "/" + b"/".join(parts).decode(errors="replace")[:300]


def _row(parts: Parts, kind: str, status: Status | None = None) -> dict[str, Any]:
    size, mtime = (status.size, status.mtime) if status else (0, 0)
    return {"path": os.fsdecode(b"/" + b"/".join(parts)), "type": kind, "size": size, "mtime": mtime}


def _relay(produce: Callable[[int], None], send: Callable[[bytes], None]) -> None:
    """Send what `produce` writes to a descriptor. If the client leaves, the broken pipe stops it."""
    reader, writer = os.pipe()

    def forward() -> None:
        with os.fdopen(reader, "rb") as stream, suppress(OSError):
            while data := stream.read(FRAME_MAX):
                send(data)

    (thread := threading.Thread(target=forward)).start()
    try:
        produce(writer)
    finally:
        os.close(writer)
        thread.join()


def _answer(files: Files, client: socket.socket) -> None:
    def send(data: bytes, kind: bytes = DATA) -> None:
        client.sendall(kind + len(data).to_bytes(4) + data)

    with client.makefile("rb") as stream:
        request = json.loads(stream.readline())
    parts = tuple(part for part in request["path"].encode("latin-1").split(b"/") if part not in (b"", b"."))
    try:
        if request["action"] == "download":
            _relay(lambda descriptor: files.download(parts, descriptor), send)
        else:
            listing = json.dumps([*files.list(parts)]).encode()
            for start in range(0, len(listing), FRAME_MAX):
                send(listing[start : start + FRAME_MAX])
        send(b"", DONE)
    except (NotFound, InvalidInput) as error:
        send(error.message.encode(), MISSING if isinstance(error, NotFound) else INVALID)
    except OSError as error:
        send(str(error).encode(), FAILED)


def _become(uid: int, gid: int) -> None:
    """Drop privileges. This is not left to setpriv, because the new user may be unable to read this program."""
    os.setgroups([])
    os.setresgid(gid, gid, gid)
    os.setresuid(uid, uid, uid)
    # Changing the user has cleared the signal that ends this process with the agent.
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


def main(account: str, path: str, nbd_socket: str, *disks: str) -> str:
    """Serve until killed, or return an error. Each disk is a raw file, or with `nbd_socket` an export."""
    try:
        _become(*map(int, account.split(":")))
        guestfs = Guestfs()
        for disk in disks:
            guestfs.add_drive(disk.partition("=")[2], nbd_socket)
        guestfs.launch()
        files = Files(guestfs, [disk.partition("=")[0].encode() for disk in disks])
    except OSError as error:
        return f"libguestfs: {error}"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen(64)
        sys.stderr.write(f"{READY}{os.getpid()}\n")
        while True:
            with suppress(OSError, ValueError), listener.accept()[0] as client:
                _answer(files, client)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
