"""Shared helpers for guest cluster tests: a lab cluster, node clients and guest console output."""

import re
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

import kvorum
from kvorum.errors import KvorumError
from kvorum.node import AGENT_SOCKET, MIGRATION_PORTS
from kvorum.v1 import guest_pb2
from lab.cluster import Lab
from lab.node import Node

# The machine may be under load.
MAX_WAIT_S = 60.0

MICRO = {
    "name": "micro",
    "memory": "16",
    "balloon": "0",
    "scsihw": "virtio-scsi-pci",
    "serial0": "socket",
    "vga": "none",
}
TEMPLATE = "local:vztmpl/busybox.tar.gz"
SHARED_TEMPLATE = "shared:vztmpl/busybox.tar.gz"
BUSYBOX = {"hostname": "box", "memory": "64", "ostype": "busybox"}

_BEAT = re.compile(rb"BOOT ([0-9a-f-]+) COUNT (\d+)")

Answer = TypeVar("Answer")


@contextmanager
def cluster_lab(name: str, nodes: int) -> Iterator[Lab]:
    with Lab(f"{name}{secrets.token_hex(2)}") as lab:
        lab.up(nodes)
        yield lab


def client_of(node: Node) -> kvorum.Client:
    return kvorum.connect(f"unix:{node.path(AGENT_SOCKET)}", timeout_s=30.0)


def micro(storage: str, **more: str) -> dict[str, str]:
    """Settings of a micro VM whose disk is a raw copy of the micro image on that storage."""
    disk = f"{storage}:0,import-from=/srv/shared/images/micro.raw,format=raw"
    return {**MICRO, "scsi0": disk, "boot": "order=scsi0", **more}


def state(client: kvorum.Client, vmid: int) -> str:
    return guest_pb2.GuestState.Name(client.guests.get(vmid).state).removeprefix("GUEST_STATE_").lower()


def beats(client: kvorum.Client, vmid: int) -> list[tuple[str, int]]:
    """Return (boot id, counter) of each line the guest printed on its current node."""
    try:
        text = client.guests.console_log(vmid)
    except KvorumError:
        return []
    return [(boot.decode(), int(count)) for boot, count in _BEAT.findall(text)]


def beat_after(client: kvorum.Client, vmid: int, count: int) -> tuple[str, int]:
    """Wait for the first heartbeat above `count`."""
    return until(
        lambda: next((beat for beat in beats(client, vmid) if beat[1] > count), None), f"guest {vmid} beyond {count}"
    )


def until(look: Callable[[], Answer | None], what: str, *, max_wait_s: float = MAX_WAIT_S) -> Answer:
    deadline = time.monotonic() + max_wait_s
    while True:
        if found := look():
            return found
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


def migration_ports(node: Node) -> set[int]:
    """Return the node's listening migration ports."""
    lines = node.path("/proc/1/net/tcp").read_text().splitlines()[1:]
    listening = {int(line.split()[1].rpartition(":")[2], 16) for line in lines if line.split()[3] == "0A"}
    return listening & set(MIGRATION_PORTS)


def used_ports(*nodes: Node) -> set[int]:
    """Return migration ports at either end of the nodes' connections, including those closed in the last minute.
    QEMU listens too briefly to observe, but its connections linger. Unrelated connections may use the same range, so
    check for a specific port.
    """
    lines = [line for node in nodes for line in node.path("/proc/1/net/tcp").read_text().splitlines()[1:]]
    return {int(end.rpartition(":")[2], 16) for line in lines for end in line.split()[1:3]} & set(MIGRATION_PORTS)
