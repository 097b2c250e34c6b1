"""Storage operations against the native commands, interleaved in one run, on a directory, BTRFS and Ceph RBD.

The benchmark runs in private namespaces, with BTRFS on a loop device and an in-memory Ceph cluster. It needs root.
"""

import asyncio
import logging
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from agent.host import commands
from agent.storage import Storages, images, transfer
from agent.storage.environment import Environment
from kvorum.config.sizes import GIB
from kvorum.ids import Vmid, Volid

ROUNDS = 6
CEPH = Path(__file__).parents[1] / "tests/support/ceph_cluster.sh"
MOVE = "move 1 GiB"
T = TypeVar("T")
Samples = dict[tuple[str, str], list[float]]


@dataclass(frozen=True, slots=True)
class Peer:
    """A storage's section in storage.cfg, and the shell commands that do the same work without Kvorum."""

    section: str
    timed: Mapping[str, str]
    make_base: str
    clean: str
    # Creates empty volumes for the guests from $1 to $2.
    populate: str


# Like Kvorum's copy, these are flushed.
_CONVERT = "qemu-img convert -t writeback -f raw"
_RBD_IMAGES = """import sys, rados, rbd
with rados.Rados(conffile="") as ceph:
    pool = ceph.open_ioctx("vms")
    for vmid in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        rbd.RBD().create(pool, f"vm-{vmid}-disk-0", 4096)
"""
PEERS = {
    "dir": Peer(
        "path {root}/dir",
        {
            "allocate": "qemu-img create -f qcow2 -o preallocation=metadata disk 1G",
            "snapshot": "qemu-img snapshot -c one disk",
            "clone": "qemu-img create -f qcow2 -F qcow2 -b disk clone",
            MOVE: f"{_CONVERT} -O qcow2 -o preallocation=metadata $1 copy",
        },
        ":",
        "rm disk clone copy",
        "for n in $(seq $1 $2); do mkdir -p dir/images/$n; : >dir/images/$n/vm-$n-disk-0.qcow2; done",
    ),
    "btrfs": Peer(
        "path {root}/btrfs",
        {
            "allocate": "btrfs subvolume create btrfs/disk; truncate -s 1G btrfs/disk/disk.raw",
            "snapshot": "btrfs subvolume snapshot -r btrfs/disk btrfs/one",
            "clone": "btrfs subvolume snapshot btrfs/one btrfs/clone",
            MOVE: f"{_CONVERT} -O raw $1 btrfs/copy",
        },
        ":",
        "btrfs subvolume delete btrfs/disk btrfs/one btrfs/clone; rm btrfs/copy; sync -f btrfs",
        "for n in $(seq $1 $2); do d=btrfs/images/$n/vm-$n-disk-0; mkdir -p $d; : >$d/disk.raw; done",
    ),
    "rbd": Peer(
        "monhost 10.79.0.5\n\tpool vms\n\tusername kvorum",
        {
            "allocate": "rbd create -s 1G vms/disk",
            "snapshot": "rbd snap create vms/disk@one",
            "clone": "rbd clone vms/disk@one vms/clone",
            MOVE: f"{_CONVERT} -O raw $1 rbd:vms/copy",
        },
        "rbd snap protect vms/disk@one",
        "rbd rm vms/clone; rbd rm vms/copy; rbd snap unprotect vms/disk@one; rbd snap purge vms/disk; rbd rm vms/disk",
        f"/usr/bin/python3 -c '{_RBD_IMAGES}' $1 $2",
    ),
}


async def shell(script: str, *arguments: object) -> None:
    await commands.run(["sh", "-ec", script, "sh", *map(str, arguments)], timeout_s=600)


async def measure(storages: Storages, storage: str, source: Volid, samples: Samples) -> None:
    peer = PEERS[storage]

    async def timed(name: str, work: Awaitable[T], side: str = "kvorum") -> T:
        started = time.perf_counter()
        result = await work
        samples[name, side].append(time.perf_counter() - started)
        return result

    async def both(name: str, work: Awaitable[T]) -> T:
        # The order alternates, because it affects the time of a copy.
        native = timed(name, shell(peer.timed[name], storages.path(source)), "native")
        if len(samples[name, "kvorum"]) % 2:
            await native
            return await timed(name, work)
        result = await timed(name, work)
        await native
        return result

    async def move() -> Volid:
        target = await storages.allocate(storage, Vmid(102), GIB)
        await transfer.copy(storages, source, target)
        return target

    disk = await both("allocate", storages.allocate(storage, Vmid(100), GIB))
    await both("snapshot", storages.create_snapshot(disk, "one"))
    await storages.delete_snapshot(disk, "one")
    base = await storages.make_base(disk)
    await shell(peer.make_base)
    clone = await both("clone", storages.clone(base, Vmid(101)))
    for volid in (await both(MOVE, move()), clone, base):
        await storages.free(volid)
    await shell(peer.clean)


class CommandCounter(logging.Handler):
    count = 0

    def emit(self, record: logging.LogRecord) -> None:
        self.count += record.getMessage().startswith("run: ")


async def report_listing(storages: Storages, storage: str) -> None:
    commands.log.setLevel(logging.DEBUG)
    for first, count in ((0, 100), (100, 1000)):
        await shell(PEERS[storage].populate, 1000 + first, 999 + count)
        commands.log.addHandler(counter := CommandCounter())
        started = time.perf_counter()
        assert len(await storages.list(storage)) == count
        elapsed_ms = (time.perf_counter() - started) * 1000
        commands.log.removeHandler(counter)
        print(f"{storage:6} {f'list {count}':13} {elapsed_ms:6.0f} ms   {counter.count} commands", flush=True)


async def benchmark(root: Path) -> None:
    keyring = root / "ceph/client.keyring"

    async def read_secret(_path: str) -> bytes:
        return keyring.read_bytes()

    await shell("truncate -s 8G loop; mkfs.btrfs -q loop; mount --mkdir -o loop loop btrfs")
    await shell(f"while test ! -e {keyring}; do sleep 0.2; done")
    config = "".join(f"{name}: {name}\n\t{peer.section.format(root=root)}\n\n" for name, peer in PEERS.items())
    environment = Environment(read_secret, run_directory=root / "run")
    storages = Storages.parse(f"{config}dir: local\n\tpath {root}/local\n", environment=environment)
    source = await storages.allocate("local", Vmid(100), GIB, "raw")
    await shell("qemu-io -f raw -c 'write 0 512M' -c 'write 512M 512M' $1", storages.path(source))
    await images.sync(storages.path(source))
    for storage in sys.argv[2:] or PEERS:
        samples: Samples = defaultdict(list)
        for _ in range(ROUNDS):
            await measure(storages, storage, source, samples)
        for name in PEERS[storage].timed:
            ours, theirs = (statistics.median(samples[name, side]) * 1000 for side in ("kvorum", "native"))
            target = 1.2 * theirs + (0 if name == MOVE else 100)
            verdict = f"target {target:5.0f} ms {'met' if ours <= target else 'MISSED'}"
            print(f"{storage:6} {name:13} {ours:6.0f} ms   native {theirs:5.0f} ms   {ours / theirs:5.2f}x   {verdict}")
        await report_listing(storages, storage)
    print(f"median of {ROUNDS} rounds, load average {os.getloadavg()[0]:.1f}")


def main() -> None:
    """Run the benchmark as the first process of new namespaces, whose exit stops Ceph and unmounts BTRFS."""
    if os.getpid() != 1:
        with tempfile.TemporaryDirectory() as directory:
            private = ["unshare", "-mnp", "--mount-proc", "--kill-child"]
            sys.exit(subprocess.call([*private, sys.executable, "-Pm", "bench.storage", directory, *sys.argv[1:]]))
    root = Path(sys.argv[1])
    os.chdir(root)
    os.environ["CEPH_CONF"] = str(root / "ceph/ceph.conf")
    network = "ip link set lo up; ip link add ceph up type bridge; ip address add 10.79.0.5/24 dev ceph"
    asyncio.run(shell(f"{network}; mkdir ceph; $1 $PWD/ceph 10.79.0.5 >ceph.log 2>&1 &", CEPH))
    asyncio.run(benchmark(root))


if __name__ == "__main__":
    main()
