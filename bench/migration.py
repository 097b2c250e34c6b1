"""`make bench-migration`: live migration against plain libvirt with TLS and default settings.

Both sides move the same guests from n1 to n2 and back in a three-node lab, and alternate in going first. Kvorum is timed
from the gRPC call until its task has finished. The pause runs from libvirt's "suspended" event on the source to its
"resumed" event on the target. The peer's disk images are created and removed outside the timed part.
"""

import argparse
import contextlib
import itertools
import os
import queue
import secrets
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import libvirt

import kvorum
from bench.daemon_cpu import daemon_cpu_s, node_cpu_s
from bench.guests import MICRO
from bench.rows import Row, median, median_ratio, table
from kvorum.node import AGENT_SOCKET
from kvorum.v1.guest_pb2 import GUEST_KIND_VM
from lab.cluster import Lab
from lab.images import linux

LINUX = {
    "memory": "256",
    "balloon": "0",
    "vga": "none",
    "serial0": "socket",
    "scsihw": "virtio-scsi-pci",
    "net0": "virtio,bridge=vmbr0",
    "args": "-kernel /srv/shared/images/vmlinux -initrd /srv/shared/images/initrd.cpio "
    f"-append '{linux.COMMAND_LINE} kv.ip=10.77.0.100/24'",
}
ROUND_TRIP = (("n1", "n2"), ("n2", "n1"))
# UNSAFE because libvirt does not recognise the lab's shared directory.
PEER_FLAGS = libvirt.VIR_MIGRATE_LIVE | libvirt.VIR_MIGRATE_TLS | libvirt.VIR_MIGRATE_UNSAFE
STARTED, SUSPENDED = libvirt.VIR_DOMAIN_EVENT_STARTED, libvirt.VIR_DOMAIN_EVENT_SUSPENDED
RESUMED, STOPPED = libvirt.VIR_DOMAIN_EVENT_RESUMED, libvirt.VIR_DOMAIN_EVENT_STOPPED
PHASES = ("until QEMU has started on the target", "copy", "pause", "until QEMU has exited on the source", "cleanup")
WORKERS = 2
WAIT_S = 120


@dataclass(frozen=True, slots=True)
class Sample:
    total_s: float
    pause_s: float = 0.0
    # The duration of each of `PHASES`.
    phases_s: tuple[float, ...] = ()
    # Allocated bytes on the target, divided by those on the source.
    growth: float = 0.0
    # CPU time on all nodes: of everything, and of Kvorum's daemons.
    cpu_s: float = 0.0
    daemons_cpu_s: float = 0.0


# Moves guests from one node to another.
Move = Callable[[str, str], Sample]


class Cluster:
    """Connections to the agent of n1 and to the libvirt daemons of n1 and n2."""

    def __init__(self, lab: Lab, stack: contextlib.ExitStack) -> None:
        self.lab = lab
        self.client = stack.enter_context(kvorum.connect(f"unix:{lab.node('n1').path(AGENT_SOCKET)}"))
        self.daemons: dict[str, Any] = {}
        self._uids = {node.name.removeprefix("nodes/"): node.uid for node in self.client.cluster.nodes()}
        self._events: queue.SimpleQueue[tuple[str, int, float]] = queue.SimpleQueue()
        for name in ("n1", "n2"):
            socket = lab.node(name).path("/run/libvirt/libvirt-sock")
            daemon = self.daemons[name] = stack.enter_context(libvirt.open(f"qemu:///system?socket={socket}"))
            daemon.domainEventRegisterAny(None, libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE, self._on_event, name)

    def _on_event(self, _daemon: Any, _domain: Any, event: int, _detail: int, node: str) -> None:
        self._events.put((node, event, time.perf_counter()))

    def timed(self, source: str, target: str, action: Callable[[], object]) -> Sample:
        """Time the migration of one guest."""
        while not self._events.empty():
            self._events.get()
        begin = time.perf_counter()
        action()
        total_s = time.perf_counter() - begin
        marks = [(target, STARTED), (source, SUSPENDED), (target, RESUMED), (source, STOPPED)]
        seen: dict[tuple[str, int], float] = {}
        while not seen.keys() >= set(marks):
            node, event, moment = self._events.get(timeout=WAIT_S)
            seen.setdefault((node, event), moment)
        moments = [begin, *(seen[mark] for mark in marks), begin + total_s]
        phases_s = tuple(end - start for start, end in itertools.pairwise(moments))
        return Sample(total_s, phases_s[PHASES.index("pause")], phases_s)

    def migrate(self, vmid: int, target: str) -> None:
        self.client.tasks.wait(self.client.guests.migrate(vmid, target, with_local_disks=True))

    def migrate_plain(self, vmid: int, source: str, target: str, flags: int = 0) -> None:
        # Node certificates name the UUID, not the address.
        parameters = {libvirt.VIR_MIGRATE_PARAM_TLS_DESTINATION: self._uids[target]}
        domain = self.daemons[source].lookupByName(f"kvorum-{vmid}")
        domain.migrate3(self.daemons[target], parameters, PEER_FLAGS | flags)

    def boot(self, vmid: int) -> None:
        self.client.tasks.wait(self.client.guests.start(vmid))
        deadline = time.monotonic() + WAIT_S
        while b"COUNT 2" not in self.client.guests.console_log(vmid):
            assert time.monotonic() < deadline, f"guest {vmid} did not boot"
            time.sleep(0.5)


def interleaved(ours: Move, peer: Move, rounds: int) -> tuple[list[Sample], list[Sample]]:
    samples: tuple[list[Sample], list[Sample]] = ([], [])
    for number in range(rounds):
        for side in (number % 2, 1 - number % 2):
            samples[side].extend((ours, peer)[side](source, target) for source, target in ROUND_TRIP)
    return samples


def time_row(name: str, samples: tuple[Sequence[Sample], ...], field: str, target: float | None) -> Row:
    ours, peer = ([getattr(sample, field) for sample in side] for side in samples)
    cost = median_ratio(ours, peer)
    return Row(
        "migration",
        name,
        f"{median(ours) * 1e3:.0f} ms ({cost:.2f}x the time)",
        f"{median(peer) * 1e3:.0f} ms",
        bar=f"<= {target}x" if target else "",
        is_met=cost <= target if target else None,
    )


def phase_rows(samples: tuple[Sequence[Sample], ...]) -> Iterator[Row]:
    for index, name in enumerate(PHASES):
        ours, peer = (f"{median([one.phases_s[index] for one in side]) * 1e3:.0f} ms" for side in samples)
        yield Row("migration", f"  {name}", ours, peer)


def shared_disk(cluster: Cluster, options: argparse.Namespace) -> Iterator[Row]:
    client = cluster.client
    client.tasks.wait(client.guests.create(100, GUEST_KIND_VM, {**LINUX, "scsi0": "shared:1"}, node="n1"))
    cluster.boot(100)
    samples = interleaved(
        lambda source, target: cluster.timed(source, target, lambda: cluster.migrate(100, target)),
        lambda source, target: cluster.timed(source, target, lambda: cluster.migrate_plain(100, source, target)),
        options.rounds,
    )
    client.tasks.wait(client.guests.stop(100))
    yield time_row("pause, idle 256 MiB VM", samples, "pause_s", 1.1)
    yield time_row("total time, shared disk", samples, "total_s", 1.05)
    yield from phase_rows(samples)


def local_disk(cluster: Cluster, options: argparse.Namespace) -> Iterator[Row]:
    client, size_gib = cluster.client, 2 * options.data_gib
    settings = {**LINUX, "scsi0": f"local:{size_gib},format=qcow2"}
    client.tasks.wait(client.guests.create(101, GUEST_KIND_VM, settings, node="n1"))

    def image(node: str) -> Path:
        return cluster.lab.node(node).layout.disk / "var/lib/vz/images/101/vm-101-disk-0.qcow2"

    def measured(source: str, target: str, action: Callable[[], object]) -> Sample:
        os.sync()
        before = image(source).stat().st_blocks
        sample = cluster.timed(source, target, action)
        return replace(sample, growth=image(target).stat().st_blocks / before)

    def peer(source: str, target: str) -> Sample:
        image(target).parent.mkdir(parents=True, exist_ok=True)
        subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", image(target), f"{size_gib}G"], check=True)
        flags = libvirt.VIR_MIGRATE_NON_SHARED_DISK
        sample = measured(source, target, lambda: cluster.migrate_plain(101, source, target, flags))
        image(source).unlink()
        return sample

    def ours(source: str, target: str) -> Sample:
        return measured(source, target, lambda: cluster.migrate(101, target))

    writes = [word for at in range(0, options.data_gib * 1024, 256) for word in ("-c", f"write -q {2 * at}M 256M")]
    subprocess.run(["qemu-io", "-f", "qcow2", *writes, image("n1")], check=True)
    cluster.boot(101)
    samples = interleaved(ours, peer, options.long_rounds)
    client.tasks.wait(client.guests.stop(101))
    yield time_row("pause, local disk", samples, "pause_s", None)
    yield time_row(f"total time, thin local disk with {options.data_gib} GiB of data", samples, "total_s", 1.15)
    yield from phase_rows(samples)
    our_growth, peer_growth = (max(sample.growth for sample in side) for side in samples)
    name = "space on the target / on the source, worst case"
    yield Row("migration", name, f"{our_growth:.3f}x", f"{peer_growth:.3f}x", bar="<= 1.05x", is_met=our_growth <= 1.05)


def drain(cluster: Cluster, options: argparse.Namespace) -> Iterator[Row]:
    client, vmids = cluster.client, range(1000, 1000 + options.guests)
    settings = {**MICRO, "scsi0": MICRO["scsi0"].replace("local:", "shared:")}
    for vmid in vmids:
        client.tasks.wait(client.guests.create(vmid, GUEST_KIND_VM, settings, node="n1", start=True))

    def used() -> tuple[float, float, float]:
        nodes = cluster.lab.nodes
        daemons_s = sum(sum(daemon_cpu_s(node).values()) for node in nodes)
        return time.perf_counter(), sum(map(node_cpu_s, nodes)), daemons_s

    def checked(target: str, before: tuple[float, float, float]) -> Sample:
        total_s, cpu_s, daemons_s = (end - begin for begin, end in zip(before, used(), strict=True))
        running = cluster.daemons[target].listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_RUNNING)
        assert len(running) == len(vmids), f"only {len(running)} of {len(vmids)} guests are running on {target}"
        return Sample(total_s, cpu_s=cpu_s / len(vmids), daemons_cpu_s=daemons_s / len(vmids))

    def ours(source: str, target: str) -> Sample:
        before = used()
        client.tasks.wait(client.drain.start(source, target=target, vmids=vmids, max_workers=WORKERS), timeout_s=3600)
        return checked(target, before)

    def peer(source: str, target: str) -> Sample:
        before = used()
        with ThreadPoolExecutor(WORKERS) as pool:
            list(pool.map(lambda vmid: cluster.migrate_plain(vmid, source, target), vmids))
        return checked(target, before)

    samples = interleaved(ours, peer, options.long_rounds)
    yield time_row(f"{len(vmids)} small guests drained, {WORKERS} at a time, all running", samples, "total_s", 1.2)
    yield time_row("  CPU time of all nodes, for each guest", samples, "cpu_s", 1.2)
    yield time_row("  of which Kvorum's daemons, which also run beside libvirt", samples, "daemons_cpu_s", None)


PARTS = {"shared": shared_disk, "local": local_disk, "drain": drain}


def _deliver_events() -> None:
    while True:
        libvirt.virEventRunDefaultImpl()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--rounds", type=int, default=10, help="round trips per side with a shared disk")
    parser.add_argument("--long-rounds", type=int, default=2, help="round trips per side for the other parts")
    parser.add_argument("--data-gib", type=int, default=2, help="data on the local disk, which is twice as large")
    parser.add_argument("--guests", type=int, default=60, help="guests to drain")
    options = parser.parse_args()
    libvirt.virEventRegisterDefaultImpl()
    threading.Thread(target=_deliver_events, daemon=True).start()
    with Lab(f"bench{secrets.token_hex(2)}") as lab, contextlib.ExitStack() as stack:
        lab.up(3)
        cluster = Cluster(lab, stack)
        version = cluster.daemons["n1"].getVersion()
        print(f"QEMU {version // 1_000_000}.{version // 1000 % 1000}")
        if version < 9_000_000:
            print("Without KVM, Kvorum pauses VMs on this version for the whole copy; see tools/with-backported-qemu.")
        for name, part in PARTS.items():
            if name in options.only:
                rows = list(part(cluster, options))
                print(table(rows), f"load average: {os.getloadavg()[0]:.1f}", "", sep="\n", flush=True)


if __name__ == "__main__":
    main()
