"""The processes that move a VM's segments: `python -m agent.backup.incremental.worker ACTION ARGUMENTS.json`.

They follow the conventions of `agent.backup.worker`. `config` is a directory with the files of a snapshot's `config`.
"""

import asyncio
import os
import sys
import tarfile
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, NoReturn

from agent.backup import vma
from agent.backup.tar_stream import forget_members
from agent.backup.worker import FAILED, READY, WARNING, Address, Meter, open_disk, run_action
from agent.host.commands import run_blocking
from agent.host.disk_io import FileDisk, NbdDisk
from agent.host.pipeline import run_pipeline
from kvorum.errors import KvorumError

from . import image_server, layout, segments
from .segments import HOLE, SEGMENT_BYTES

_MOUNT_LIMIT_S = 20 * 86_400
_ZEROS = bytes(vma.CLUSTER)


def _load(config: str) -> tuple[layout.Manifest, dict[str, bytes]]:
    files = {path.name: path.read_bytes() for path in Path(config).iterdir()}
    return layout.parse_manifest(files), files


def _report(prefix: str, text: object) -> None:
    sys.stderr.write(f"{prefix}{text}\n")


def serve_segments(
    directory: str,
    config: str,
    disks: Mapping[str, Address],
    samples: Sequence[tuple[str, int, str]],
    bytes_per_s: int,
) -> None:
    """Mount a backup's files. Needs a private mount namespace.

    Each sample is a device, a segment that should be unchanged, and a file with its content in the parent snapshot.
    Reports as ready its PID, the bytes of data, the bytes to read, and the numbers of files and of unchanged ones.
    """
    from . import segment_fs  # loads libfuse

    (manifest, files) = _load(config)
    meter = Meter(bytes_per_s)
    mapped = {}
    total = pending = count = unchanged = done = 0
    for device, address in disks.items():
        size = manifest.disks[device].size
        times = segments.decode_map(files[segments.map_name(device)])
        mapped[device] = disk = segment_fs.MappedDisk(open_disk(address), size, times)
        if disk.disk.size != size:
            raise OSError(f"{device} has {disk.disk.size} bytes instead of {size}")
        wrong = [n for name, n, path in samples if name == device and disk.read(n) != Path(path).read_bytes()]
        if wrong:
            where = f"{device.removeprefix('drive-')} differs from its last backup at byte {wrong[0] * SEGMENT_BYTES}"
            _report(WARNING, f"{where} although the VM did not write there; reading it in full")
        for number in range(len(times)):
            length = segments.segment_length(size, number)
            if wrong or times[number] == manifest.time:
                times[number] = HOLE if disk.disk.is_hole(number * SEGMENT_BYTES, length) else manifest.time
                meter.add(0)
            if times[number] != HOLE:
                is_new = times[number] == manifest.time
                total = total + length
                pending = pending + length * is_new
                count = count + 1
                unchanged = unchanged + (not is_new)
        files[segments.map_name(device)] = segments.encode_map(times)

    def on_read(length: int) -> None:
        nonlocal done
        done += length
        meter.add(length, min(1.0, done / max(1, pending)))

    def on_error(error: Exception) -> NoReturn:
        _report(FAILED, getattr(error, "strerror", None) or error)
        while True:
            time.sleep(3600)

    facts = f"{os.getpid()} {total} {pending} {count + len(files)} {unchanged}"
    events = segment_fs.Events(lambda: _report(READY, facts), on_read, on_error)
    segment_fs.serve(directory, segment_fs.SegmentFs(files, mapped, manifest.time, events))


def unpack_segments(config: str, device: str, target: Address | None = None, bytes_per_s: int = 0) -> None:
    """Write a tar stream of a disk's segments to a new volume, or without `target` only check that it is complete."""
    (manifest, files) = _load(config)
    meter = Meter(bytes_per_s)
    size = manifest.disks[device].size
    times = segments.decode_map(files[segments.map_name(device)])
    disk = open_disk(target, is_writable=True) if target else None
    if disk and disk.size < size:
        raise OSError(f"the volume for {device} is too small")
    if isinstance(disk, NbdDisk):
        disk.clear(lambda: meter.add(0))
    left = total = len(times) - times.count(HOLE)
    with tarfile.open(fileobj=sys.stdin.buffer, mode="r|", bufsize=SEGMENT_BYTES) as archive:
        while member := archive.next():
            forget_members(archive)
            if member.isdir():
                continue
            number = int(Path(member.name).name)
            content = archive.extractfile(member)
            if not 0 <= number < len(times) or times[number] == HOLE or content is None:
                raise vma.damaged(f"{device} has an unexpected segment {number}")
            if member.size != segments.segment_length(size, number):
                raise vma.damaged(f"segment {number} of {device} has the wrong size")
            if disk:
                _write_sparse(disk, number * SEGMENT_BYTES, content)
            times[number] = HOLE
            left = left - 1
            meter.add(member.size, 1 - left / total)
    # A truncated stream must fail with restic's message, which it only gives if it is not cut off.
    sys.stdin.buffer.read()
    if left:
        raise vma.damaged(f"{left} segments of {device} are missing")
    if disk:
        disk.flush()


def _write_sparse(disk: FileDisk | NbdDisk, offset: int, content: IO[bytes]) -> None:
    data = content.read()
    start = None
    for at in range(0, len(data) + vma.CLUSTER, vma.CLUSTER):
        is_data = at < len(data) and not data.startswith(_ZEROS[: len(data) - at], at)
        if is_data and start is None:
            start = at
        elif not is_data and start is not None:
            disk.write(offset + start, memoryview(data)[start:at])
            start = None


def serve_images(config: str, mount: Sequence[str], snapshot: str, socket: str, owner: int) -> None:
    """Serve a snapshot's disks over NBD, to root and the user `owner`. Needs a private mount namespace.

    `mount` is the command that shows the snapshot as the directory `snapshot`.
    """

    def run_restic() -> None:
        try:
            run_blocking(["setpriv", "--pdeathsig", "KILL", *mount], timeout_s=_MOUNT_LIMIT_S)
        except KvorumError as error:
            _report("", " ".join(error.details.get("stderr", error.message).split()))
        os._exit(1)

    threading.Thread(target=run_restic, daemon=True).start()
    while not Path(snapshot).parent.exists():
        time.sleep(0.05)
    manifest, _ = _load(config)
    # The open directory stays valid if the snapshot's tags and ID change.
    root = f"/proc/{os.getpid()}/fd/{os.open(snapshot, os.O_DIRECTORY)}"
    sizes = {device: disk.size for device, disk in manifest.disks.items()}

    def pass_on(line: str) -> bool:
        if is_report := line.startswith((READY, FAILED)):
            _report("", line)
        return is_report

    server = image_server.stage(socket, owner, snapshot=root, config=config, sizes=sizes, on_line=pass_on)
    asyncio.run(run_pipeline([server], stall_s=_MOUNT_LIMIT_S))


if __name__ == "__main__":
    run_action((serve_segments, unpack_segments, serve_images), *sys.argv[1:])
