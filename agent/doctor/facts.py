"""Reads the state of this host and its cluster for the diagnostics. Every probe has a timeout."""

import asyncio
import os
import re
import shutil
import socket
import stat
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import grpc

from agent.firewall.compiler import check_references
from agent.firewall.other_firewalls import find_conflicts
from agent.host import facts as host_facts
from agent.host.commands import run
from agent.host.paths import Paths
from agent.hypervisors.kvm import accel
from agent.hypervisors.lxc import cgroups
from agent.membership.peers import host_port, secure_channel
from agent.membership.view import Member, Membership, MembershipView
from agent.pki import certificates, key_files
from agent.store.connection import LocalClusterfs
from clusterfs import cluster_time
from ha import lease_state
from ha.keeper.watchdog_choice import Devices
from kvorum.errors import Busy, KvorumError, NotFound
from kvorum.firewall.scope import CLUSTER, Scope
from kvorum.node import AGENT_PORT, GATEWAY_PORT, RAFT_PORT, Identity, load_identity
from kvorum.v1 import cluster_pb2, cluster_pb2_grpc

PORTS = {RAFT_PORT: "kvorum-clusterfs", AGENT_PORT: "kvorum-agent", GATEWAY_PORT: "kvorum-gateway"}
PROGRAMS = {"QEMU": str(accel.EMULATOR), "libvirt": "/usr/sbin/libvirtd", "LXC": "lxc-start"}
LIBVIRT_SOCKET = Path("/run/libvirt/libvirt-sock")
_TIMEOUT_S = 5.0
_TCP_LISTEN = "0A"


@dataclass(kw_only=True)
class Facts:
    now: datetime
    identity: Identity | None = None
    identity_error: str = ""
    cpu_flags: frozenset[str] = frozenset()
    has_kvm_device: bool = False
    # None while the host is too busy to test it.
    kvm_works: bool | None = False
    iommu_groups: int = 0
    # The cgroup controllers that containers need for their limits, and that this host lacks.
    missing_controllers: list[str] = field(default_factory=list)
    memory_bytes: int = 0
    # Capacity of this host's ZFS pools and Ceph OSDs.
    pooled_bytes: int = 0
    free_disk_bytes: int = 0
    bridges: list[str] = field(default_factory=list)
    firewall_conflicts: list[str] = field(default_factory=list)
    # The invalid lines in the datacenter's and this node's firewall files.
    firewall_errors: list[str] = field(default_factory=list)
    is_clock_synchronized: bool = False
    has_chrony: bool = False
    is_gateway_running: bool = False
    listening_ports: frozenset[int] = frozenset()
    # Whether each service is running.
    services: dict[str, bool] = field(default_factory=dict)
    # The keeper's description, or else the device's path. Empty if there is neither.
    watchdog: str = ""
    exposed_paths: list[str] = field(default_factory=list)
    # Versions by program and by node. Empty for a missing program or an unreachable agent.
    versions: dict[str, str] = field(default_factory=dict)
    peer_versions: dict[str, str] = field(default_factory=dict)
    view: MembershipView | None = None
    # Validity periods by certificate, or None if it cannot be read.
    certificates: dict[str, tuple[datetime, datetime] | None] = field(default_factory=dict)


async def collect(paths: Paths, accelerator: accel.Accelerator, *, is_periodic: bool = False) -> Facts:
    """Read the facts. `is_periodic` skips the test VM and the calls to other nodes."""
    facts = await asyncio.to_thread(_read_host, paths)
    facts.kvm_works = accelerator.current == "kvm" if accelerator.current else None
    probes = [] if is_periodic else [_probe_kvm(facts, accelerator)]
    await asyncio.gather(*probes, _read_programs(facts), _read_cluster(facts, paths, with_peers=not is_periodic))
    return facts


def certificate_periods(paths: Paths) -> dict[str, tuple[datetime, datetime] | None]:
    """Return the validity period of each of this node's certificates, or None for one that cannot be read."""
    pems = {"CA": paths.pki.ca, "node": paths.pki.certificate}
    if paths.gateway_pem.exists():
        pems["HTTPS"] = paths.gateway_pem
    return {name: _validity(path) for name, path in pems.items()}


def _read_host(paths: Paths) -> Facts:
    flags = re.search(r"^flags\s*:(.*)", _text("/proc/cpuinfo"), re.MULTILINE)
    tcp = [line.split() for line in (_text("/proc/net/tcp") + _text("/proc/net/tcp6")).splitlines()]
    sockets = {"kvorum-clusterfs": paths.clusterfs_socket, "kvorum-agent": paths.socket, "libvirtd": LIBVIRT_SOCKET}
    locks = {"kvorum-keeper": paths.keeper / "lock", "kvorum-ha": paths.keeper / "ha.lock"}
    device, unusable = Devices().choose()
    layout = cgroups.read_layout()
    facts = Facts(
        now=datetime.now(UTC),
        cpu_flags=frozenset(flags[1].split() if flags else ()),
        has_kvm_device=Path("/dev/kvm").exists(),
        iommu_groups=len(list(Path("/sys/kernel/iommu_groups").glob("*"))),
        missing_controllers=sorted({"cpu", "cpuset", "memory"} - layout.v1.keys() - layout.v2_controllers),
        memory_bytes=os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        pooled_bytes=sum(_device_bytes(link) for link in Path("/var/lib/ceph").glob("*/*/block")),
        free_disk_bytes=shutil.disk_usage(next(path for path in paths.identity.parents if path.exists())).free,
        bridges=[one.name for one in host_facts.interfaces() if one.type == "bridge" and one.is_up],
        is_clock_synchronized=cluster_time.is_synchronized(),
        has_chrony=bool(shutil.which("chronyc")),
        listening_ports=frozenset(int(row[1].rpartition(":")[2], 16) for row in tcp if row[3] == _TCP_LISTEN),
        services={name: _accepts(path) for name, path in sockets.items()}
        | {name: _is_locked(path) for name, path in locks.items()},
        watchdog=lease_state.read(paths.keeper / lease_state.STATE_FILE.name).watchdog
        or (str(device.path) if device else unusable and f"none: {unusable}"),
        exposed_paths=[str(path) for path in (*sockets.values(), paths.pki.key) if _is_exposed(path)],
        certificates=certificate_periods(paths),
    )
    try:
        facts.identity = load_identity(paths.identity)
    except KvorumError as error:
        facts.identity_error = "" if isinstance(error, NotFound) else error.message
    return facts


async def _probe_kvm(facts: Facts, accelerator: accel.Accelerator) -> None:
    # A configured accelerator says nothing about the host.
    probed = accelerator if accelerator.is_automatic else accel.Accelerator()
    try:
        facts.kvm_works = await probed.detect(accel.CALL_WAIT_S) == "kvm"
    except Busy:
        facts.kvm_works = None
    except OSError:
        facts.kvm_works = False


async def _read_programs(facts: Facts) -> None:
    for name, program in PROGRAMS.items():
        version = re.search(r"\d+(\.\d+)+", await _output(program, "--version"))
        facts.versions[name] = version[0] if version else ""
    # It fails while another program has its port.
    facts.is_gateway_running = (await _output("systemctl", "is-active", PORTS[GATEWAY_PORT])).strip() == "active"
    facts.firewall_conflicts = await find_conflicts()
    # Without this check, zpool would try to load the module.
    if _text("/sys/module/zfs/version"):
        sizes = await _output("zpool", "list", "-Hp", "-o", "size")
        facts.pooled_bytes += sum(int(size) for size in sizes.split() if size.isdecimal())


async def _read_cluster(facts: Facts, paths: Paths, *, with_peers: bool) -> None:
    clusterfs = LocalClusterfs(paths.clusterfs_socket)
    try:
        facts.view = view = await Membership(clusterfs).refresh()
        with suppress(KvorumError):
            facts.firewall_errors = await _firewall_errors(clusterfs, facts.identity)
    except KvorumError:
        return
    finally:
        await clusterfs.close()
    peers = [member for member in view.members if with_peers and member.is_connected and member.uid != view.self_uid]
    versions = await asyncio.gather(*(_peer_version(member, paths) for member in peers))
    facts.peer_versions = {member.name: version for member, version in zip(peers, versions, strict=True)}


async def _firewall_errors(clusterfs: LocalClusterfs, identity: Identity | None) -> list[str]:
    paths = (CLUSTER.path, Scope("node", identity.name).path) if identity else ()
    contents = {path: entry.content for path in paths if (entry := await clusterfs.read(path))}
    return [str(problem) for problem in check_references(contents) if not problem.is_warning]


async def _peer_version(member: Member, paths: Paths) -> str:
    try:
        ca, certificate, key = key_files.read(paths.pki)
        target = host_port(member.active_address, AGENT_PORT)
        async with secure_channel(target, name=member.uid, ca=ca, certificate=certificate, key=key) as channel:
            stub = cluster_pb2_grpc.ClusterServiceStub(channel)
            return (await stub.GetClusterStatus(cluster_pb2.GetClusterStatusRequest(), timeout=_TIMEOUT_S)).version
    except (KvorumError, grpc.aio.AioRpcError):
        return ""


async def _output(*command: str) -> str:
    try:
        return (await run(command, timeout_s=_TIMEOUT_S)).text
    except KvorumError:
        return ""


def _text(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""


def _device_bytes(link: Path) -> int:
    return 512 * int(_text(f"/sys/class/block/{link.resolve().name}/size") or 0)


def _accepts(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(_TIMEOUT_S)
        return probe.connect_ex(str(path)) == 0


def _is_locked(path: Path) -> bool:
    """Look a lock file up in /proc/locks. Trying to take the lock could keep its daemon from starting."""
    try:
        found = path.stat()
    except OSError:
        return False
    return f" {os.major(found.st_dev):02x}:{os.minor(found.st_dev):02x}:{found.st_ino} " in _text("/proc/locks")


def _is_exposed(path: Path) -> bool:
    """Return whether users other than root can connect to a socket or read a file."""
    try:
        found = path.stat()
    except OSError:
        return False
    bits = 0o022 if stat.S_ISSOCK(found.st_mode) else 0o066
    return found.st_uid != 0 or bool(found.st_mode & bits & (0o077 if found.st_gid else 0o007))


def _validity(path: Path) -> tuple[datetime, datetime] | None:
    try:
        pem = path.read_bytes()
        return certificates.valid_from(pem), certificates.expires(pem)
    except (OSError, ValueError):
        return None
