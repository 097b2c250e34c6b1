"""`make bench-guests`: VM start and RAM snapshots against plain libvirt, linked clones, and the agent's idle cost.

It runs in a one-node lab. Kvorum is timed from the gRPC call until its task has finished. libvirt gets the same domain
XML on the same daemon. The two sides of each comparison alternate in going first.
"""

import argparse
import os
import secrets
import time
from collections.abc import Callable, Iterator
from typing import Any

import libvirt

import kvorum
from bench.rows import Row, median, median_ratio, table
from kvorum.node import AGENT_SOCKET
from kvorum.v1.guest_pb2 import GUEST_KIND_VM
from lab.cluster import Lab
from lab.node import Node

MICRO = {
    "memory": "16",
    "balloon": "0",
    "vga": "none",
    "serial0": "socket",
    "scsihw": "virtio-scsi-pci",
    "scsi0": "local:0,import-from=/srv/shared/images/micro.raw,format=qcow2",
}
RANDOM_FILE, MEMORY_FILE = "/var/lib/vz/random", "/var/lib/vz/memory"
SETTLE_S, IDLE_S = 15.0, 30.0

# The action to time, and the cleanup after it.
Side = tuple[Callable[[], object], Callable[[], object]]


def compare(name: str, ours: Side, peer: Side, *, rounds: int, target: float) -> Row:
    times: tuple[list[float], list[float]] = ([], [])
    for number in range(rounds):
        for side in (number % 2, 1 - number % 2):
            action, cleanup = (ours, peer)[side]
            begin = time.perf_counter()
            action()
            times[side].append(time.perf_counter() - begin)
            cleanup()
    cost = median_ratio(*times)
    our_ms, peer_ms = (f"{median(one) * 1e3:.0f} ms" for one in times)
    return Row("guests", name, f"{our_ms} ({cost:.2f}x the time)", peer_ms, bar=f"<= {target}x", is_met=cost <= target)


def ram_snapshots(client: kvorum.Client, node: Node, daemon: Any, rounds: int) -> Iterator[Row]:
    """Compare with both of libvirt's kinds of snapshot. The external one writes the memory as Kvorum does."""
    wait, guests = client.tasks.wait, client.guests
    node.run(["dd", "if=/dev/urandom", f"of={RANDOM_FILE}", "bs=1M", "count=512"])
    # QEMU's loader copies the file into guest memory.
    in_use = {"args": f"-device loader,file={RANDOM_FILE},addr=0x10000000,force-raw=on"}
    ours: Side = (
        lambda: wait(client.snapshots.create(101, "one", with_ram=True)),
        lambda: wait(client.snapshots.delete(101, "one")),
    )
    for label, settings in (("half in use", in_use), ("untouched", {})):
        wait(guests.create(101, GUEST_KIND_VM, {**MICRO, "memory": "1024", **settings}, start=True))
        for kind, peer in libvirt_snapshots(node, daemon.lookupByName("kvorum-101")).items():
            name = f"snapshot with RAM (1 GiB, {label}) / libvirt's {kind} snapshot"
            yield compare(name, ours, peer, rounds=rounds, target=1.15)
        wait(guests.stop(101))
        wait(guests.delete(101))


def libvirt_snapshots(node: Node, domain: Any) -> dict[str, Side]:
    external = (
        f"<domainsnapshot><memory snapshot='external' file='{MEMORY_FILE}'/>"
        "<disks><disk name='sda' snapshot='no'/></disks></domainsnapshot>"
    )
    return {
        "internal": (lambda: domain.snapshotCreateXML("<domainsnapshot/>"), lambda: domain.snapshotCurrent().delete()),
        "external": (
            lambda: domain.snapshotCreateXML(external, libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_NO_METADATA),
            node.path(MEMORY_FILE).unlink,
        ),
    }


def vm_start(client: kvorum.Client, daemon: Any, rounds: int) -> Row:
    wait, guests = client.tasks.wait, client.guests
    wait(guests.create(100, GUEST_KIND_VM, {**MICRO, "memory": "1024"}, start=True))
    xml = daemon.lookupByName("kvorum-100").XMLDesc(libvirt.VIR_DOMAIN_XML_MIGRATABLE)

    def stop() -> None:
        wait(guests.stop(100))

    stop()
    return compare(
        "VM start / libvirt",
        (lambda: wait(guests.start(100)), stop),
        (lambda: daemon.createXML(xml), stop),
        rounds=rounds,
        target=1.05,
    )


def linked_clones(client: kvorum.Client, rounds: int) -> Row:
    wait, guests = client.tasks.wait, client.guests

    def side(vmid: int, gib: int) -> Side:
        wait(guests.create(vmid, GUEST_KIND_VM, {"scsi0": f"local:{gib}", "template": "1"}))
        return lambda: wait(guests.clone(vmid, 210)), lambda: wait(guests.delete(210))

    return compare("linked clone of 100 GiB / of 10 GiB", side(200, 100), side(201, 10), rounds=rounds, target=1.2)


def idle_agent(client: kvorum.Client, node: Node, count: int) -> Row:
    client.tasks.wait(client.guests.create(300, GUEST_KIND_VM, {**MICRO, "template": "1"}))
    for vmid in range(1000, 1000 + count):
        client.tasks.wait(client.guests.clone(300, vmid))
        client.tasks.wait(client.guests.start(vmid))
    process = node.path(f"/proc/{node.unit('agent')['pid']}")

    def cpu_s() -> float:
        """Return the user and system time of the agent and of its finished children."""
        return sum(map(int, (process / "stat").read_text().rpartition(")")[2].split()[11:15])) / os.sysconf(
            "SC_CLK_TCK"
        )

    time.sleep(SETTLE_S)
    before = cpu_s()
    time.sleep(IDLE_S)
    percent = 100 * (cpu_s() - before) / IDLE_S
    resident_mb = int((process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6
    return Row(
        "guests",
        f"agent with {count} running VMs",
        f"{resident_mb:.0f} MB, {percent:.1f} % of a core",
        bar="<= 150 MB, <= 5 % with 100",
        is_met=(resident_mb <= 150 and percent <= 5) if count >= 100 else None,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="pairs per comparison")
    parser.add_argument("--guests", type=int, default=100, help="running VMs for the idle cost; 0 skips it")
    options = parser.parse_args()
    with Lab(f"bench{secrets.token_hex(2)}") as lab:
        lab.up(1)
        node = lab.node("n1")
        uri = f"qemu:///system?socket={node.path('/run/libvirt/libvirt-sock')}"
        with kvorum.connect(f"unix:{node.path(AGENT_SOCKET)}") as client:
            with libvirt.open(uri) as daemon:
                rows = [vm_start(client, daemon, options.rounds), *ram_snapshots(client, node, daemon, options.rounds)]
            rows.append(linked_clones(client, options.rounds))
            print(table(rows), f"load average: {os.getloadavg()[0]:.1f}", sep="\n", flush=True)
            if options.guests:
                print(table([idle_agent(client, node, options.guests)]))


if __name__ == "__main__":
    main()
