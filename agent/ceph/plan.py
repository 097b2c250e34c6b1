"""Plans the guided set-up: what prevents it, and which steps are left. Pure."""

import ipaddress
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec

from kvorum.config.sizes import GIB
from kvorum.errors import InvalidInput
from kvorum.ids import node_resource, parse_node_name, parse_storage_id
from kvorum.v1 import ceph_pb2 as pb

from . import conf, rules

MONITORS = 3
DISKS_MAX = 500
# ceph-volume rejects smaller disks.
DISK_MIN_BYTES = 5 * GIB
# An OSD's default memory target, and an allowance for a monitor with its manager.
OSD_BYTES = 4 * GIB
MONITOR_BYTES = 2 * GIB
# Monitors warn at a difference of 0.05 s, and their leases fail at a few seconds.
CLOCK_WARNING_S = 0.05
CLOCK_MAX_S = 2.0
# A description and a request.
Step = tuple[str, Any]


class DiskFacts(msgspec.Struct, frozen=True):
    path: str
    size_bytes: int
    # Why it is not empty, and the UUIDs of the OSDs on it.
    problem: str = ""
    osds: tuple[str, ...] = ()


class HostFacts(msgspec.Struct, frozen=True, kw_only=True):
    hostname: str
    has_systemd: bool = True
    missing: tuple[str, ...] = ()
    release: int
    memory_bytes: int
    # The node's address in the cluster, and all its addresses with their prefix lengths.
    address: str
    addresses: tuple[str, ...]
    # Of /etc/ceph/ceph.conf.
    fsid: str = ""
    disks: dict[str, DiskFacts] = {}
    # How far its clock is ahead of the planning node's, at least.
    offset_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Existing:
    """What an earlier set-up or another cluster manager has created."""

    config: str = ""
    releases: tuple[int, ...] = ()
    monitors: frozenset[str] = frozenset()
    # The daemons that work, such as `mgr.n1`. OSDs are listed by UUID, with whether they are up.
    running: frozenset[str] = frozenset()
    osds: Mapping[str, bool] = field(default_factory=dict)
    # The sizes of each host's OSDs.
    osd_bytes: Mapping[str, list[int]] = field(default_factory=dict)
    pools: frozenset[str] = frozenset()
    # The pool of each storage, which is empty unless the storage is on this Ceph cluster.
    storages: Mapping[str, str] = field(default_factory=dict)
    is_firewalled: bool = False


@dataclass(slots=True)
class Plan:
    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)
    raw_bytes: int = 0
    usable_bytes: int = 0


def with_defaults(given: pb.CephSetup) -> pb.CephSetup:
    """Validate a set-up and fill in its defaults. Raises InvalidInput."""
    setup = pb.CephSetup(pool="ceph", size=3, min_size=2)
    setup.MergeFrom(given)
    rules.check_copies(setup.size, setup.min_size, allows_one=setup.allow_min_size_one)
    rules.checked("name", parse_storage_id(setup.pool, field="pool"))
    setup.network = conf.parse_network(setup.network, "network")
    setup.cluster_network = conf.parse_network(setup.cluster_network, "cluster_network")
    if not 0 < len(setup.disks) <= DISKS_MAX:
        raise InvalidInput(f"name 1 to {DISKS_MAX} disks", field="disks", remedy="see 'kvorum storage disks'")
    for name in (*disks_by_node(setup), *setup.monitors):
        parse_node_name(name)
    return setup


def disks_by_node(setup: pb.CephSetup) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for text in setup.disks:
        node, _, device = text.partition(":")
        if not device.startswith("/dev/") or not device.isprintable() or " " in device or len(device) > 255:
            raise InvalidInput(
                f"invalid disk {text[:80]!r}", field="disks", remedy="use NODE:DEVICE, as in n1:/dev/sdb"
            )
        found.setdefault(node, []).append(device)
    return found


def make_plan(setup: pb.CephSetup, hosts: Mapping[str, HostFacts | str], existing: Existing) -> Plan:
    """Plan a set-up. `hosts` has each member's facts, or why they are unknown."""
    plan = Plan()
    disks = disks_by_node(setup)
    others = [node for node in disks if node not in existing.monitors][: max(0, MONITORS - len(existing.monitors))]
    monitors = list(dict.fromkeys(setup.monitors)) or [node for node in disks if node in (*existing.monitors, *others)]
    servers = list(dict.fromkeys([*monitors, *disks]))
    known = {node: facts for node, facts in hosts.items() if isinstance(facts, HostFacts)}
    plan.problems += [
        f"{node}: {hosts.get(node, 'not a node of this cluster')}" for node in servers if node not in known
    ]
    if plan.problems:
        return plan
    networks = _networks(plan, setup, known[servers[0]], existing)
    releases = existing.releases or [known[node].release for node in servers]
    for node, facts in hosts.items():
        if isinstance(facts, str):
            plan.warnings.append(f"{node} was not checked: {facts}")
        elif node in servers:
            problems = list(_server_problems(node, facts, existing, networks, max(releases)))
            plan.problems += [f"{node}: {one}" for one in problems]
            needed = OSD_BYTES * len(disks.get(node, ())) + MONITOR_BYTES * (node in monitors)
            plan.warnings += [f"{node}: {one}" for one in _server_warnings(facts, needed)]
        elif missing := [name for name in facts.missing if name in ("ceph-common", "qemu-block-extra")]:
            plan.warnings.append(f"{node} cannot use the storage; run 'apt install {' '.join(missing)}' there")
    is_single_host = _check_layout(plan, setup, known, existing)
    if len({*monitors, *existing.monitors}) < MONITORS:
        plan.warnings.append("with fewer than three monitors, Ceph stops when the node of one is down")
    if existing.is_firewalled:
        plan.warnings.append("the firewall is on and has no rule with the Ceph macro; allow Ceph between the nodes")
    if not existing.config:
        request = pb.InitCephRequest(network=networks[0], cluster_network=networks[1], single_host=is_single_host)
        request.size = setup.size
        request.min_size = setup.min_size
        request.allow_min_size_one = setup.allow_min_size_one
        plan.steps.append((f"create ceph.conf for the network {networks[0]}", request))
    for kind, title in (("mon", "monitor"), ("mgr", "manager")):
        plan.steps += [
            (f"create a {title} on {node}", pb.CreateCephDaemonRequest(node=node_resource(node), type=kind))
            for node in monitors
            if f"{kind}.{node}" not in existing.running
        ]
    _add_osds(plan, setup, known, existing)
    _add_pool(plan, setup, existing)
    return plan


def _networks(plan: Plan, setup: pb.CephSetup, first: HostFacts, existing: Existing) -> tuple[str, str]:
    stored = conf.get(existing.config, "public_network"), conf.get(existing.config, "cluster_network")
    given = setup.network, setup.cluster_network
    if existing.config:
        changed = [
            new for new, old in zip(given, stored, strict=True) if new and new != conf.parse_network(old, "network")
        ]
        plan.problems += [f"ceph.conf already exists without the network {one}; omit it" for one in changed]
        return stored
    own = (ipaddress.ip_interface(one) for one in first.addresses)
    default = next((str(one.network) for one in own if str(one.ip) == first.address), "")
    if not (given[0] or default):
        plan.problems.append(f"no interface has the address {first.address}; name the network")
    return given[0] or default, given[1]


def _server_problems(
    node: str, facts: HostFacts, existing: Existing, networks: tuple[str, str], release: int
) -> Iterator[str]:
    if facts.missing:
        yield f"packages are missing; run 'apt install {' '.join(facts.missing)}' there"
    elif problem := rules.release_problem(facts.release, [release]):
        yield problem
    if not facts.has_systemd:
        yield "Ceph's daemons need systemd"
    if facts.hostname != node:
        yield f"Ceph would know it by its host name {facts.hostname}; run 'hostnamectl hostname {node}' there"
    if facts.fsid not in ("", conf.get(existing.config, "fsid")):
        yield "/etc/ceph/ceph.conf belongs to another Ceph cluster; move it away, or use 'kvorum ceph join'"
    if abs(facts.offset_s) > CLOCK_MAX_S:
        yield f"its clock is off by {facts.offset_s:+.1f} s; synchronise the clocks, for example with chrony"
    for network in filter(None, networks):
        if not conf.address_in(network, list(facts.addresses)):
            yield f"it has no address in {network}; add one, or name another network"
    paths = [disk.path for disk in facts.disks.values()]
    for disk in facts.disks.values():
        if disk.problem and not existing.osds.keys() & disk.osds:
            yield disk.problem
        elif disk.size_bytes < DISK_MIN_BYTES:
            yield f"{disk.path} is smaller than {DISK_MIN_BYTES // GIB} GiB; choose another disk"
    yield from (f"{path} is named twice" for path in sorted(set(paths)) if paths.count(path) > 1)


def _server_warnings(facts: HostFacts, needed_bytes: int) -> Iterator[str]:
    if CLOCK_WARNING_S < abs(facts.offset_s) <= CLOCK_MAX_S:
        yield f"its clock is off by {facts.offset_s:+.2f} s; synchronise the clocks, for example with chrony"
    if needed_bytes > facts.memory_bytes / 2:
        yield f"Ceph may take {needed_bytes // GIB} GiB of memory, and the node has {facts.memory_bytes / GIB:.0f} GiB"


def _check_layout(plan: Plan, setup: pb.CephSetup, hosts: Mapping[str, HostFacts], existing: Existing) -> bool:
    """Work out the capacity. Return whether the copies are kept on the disks of one host."""
    sizes = {node: [*own] for node, own in existing.osd_bytes.items() if own}
    for node in disks_by_node(setup):
        new = [disk.size_bytes for disk in hosts[node].disks.values() if not existing.osds.keys() & disk.osds]
        sizes.setdefault(node, []).extend(new)
    leaf = conf.get(existing.config, "osd_crush_chooseleaf_type")
    is_single_host = leaf == "0" if existing.config else len(sizes) == 1
    domains = [size for own in sizes.values() for size in own] if is_single_host else [*map(sum, sizes.values())]
    plan.raw_bytes = sum(domains)
    plan.usable_bytes = rules.usable_bytes(domains, setup.size)
    if is_single_host:
        plan.warnings.append("the copies are kept on different disks, not different hosts; a host failure stops Ceph")
    if len(domains) < setup.size and setup.pool not in existing.pools:
        what = "disks" if is_single_host else "nodes with disks"
        plan.problems.append(f"{setup.size} copies need {setup.size} {what}; name more, or lower the size")
    if setup.size == setup.min_size:
        plan.warnings.append("size equals min_size, so writes stop whenever one copy is unavailable")
    return is_single_host


def _add_osds(plan: Plan, setup: pb.CephSetup, hosts: Mapping[str, HostFacts], existing: Existing) -> None:
    for node in disks_by_node(setup):
        for disk in hosts[node].disks.values():
            states = [existing.osds[uuid] for uuid in disk.osds if uuid in existing.osds]
            text = "start the OSD on" if states else "erase and create an OSD on"
            request = pb.CreateCephOsdRequest(node=node_resource(node), device=disk.path, encrypted=setup.encrypted)
            plan.steps += (
                [] if any(states) else [(f"{text} {node}:{disk.path} ({disk.size_bytes / GIB:.0f} GiB)", request)]
            )


def _add_pool(plan: Plan, setup: pb.CephSetup, existing: Existing) -> None:
    name = setup.pool
    if name in existing.storages and (existing.storages[name] != name or name not in existing.pools):
        plan.problems.append(f"storage {name} already exists; choose another name for the pool")
    elif name not in existing.pools:
        options = {"size": str(setup.size), "min_size": str(setup.min_size)}
        request = pb.CreateCephPoolRequest(name=name, options=options, add_storage=True)
        request.allow_min_size_one = setup.allow_min_size_one
        plan.steps.append((f"create the pool and storage {name} with {setup.size} copies", request))
    elif name not in existing.storages:
        update = pb.UpdateCephPoolRequest(name=name, options={"application": "rbd"}, add_storage=True)
        plan.steps.append((f"add the storage {name} for the existing pool", update))
