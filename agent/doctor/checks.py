"""Evaluates a host's facts. Each check is ok, a warning or a failure, and each problem comes with a fix. Pure."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Literal

from agent.firewall.other_firewalls import REMEDY
from ha.keeper.watchdog import IN_USE
from ha.keeper.watchdog_choice import DEVICE_ENV
from kvorum import __version__
from kvorum.cluster_links import REPAIR
from kvorum.node import AGENT_PORT, GATEWAY_PORT, RAFT_PORT

from .facts import PORTS, Facts

GB, TB = 10**9, 10**12
# The kernel and the firmware keep part of the installed memory.
USABLE_MEMORY = 0.9
EXPIRY_WARNING = timedelta(days=21)
# The versions in Debian 12.
MINIMUM_VERSIONS = {"QEMU": (7, 2), "libvirt": (9, 0), "LXC": (5, 0)}
# NAT bridges that other packages create.
_FOREIGN_BRIDGES = ("lxcbr", "virbr", "docker")

Status = Literal["ok", "warning", "failure"]


@dataclass(frozen=True, slots=True)
class Check:
    name: str
    status: Status
    message: str
    fix: str = ""


def evaluate(facts: Facts) -> list[Check]:
    """Run all checks that apply to this node."""
    checks = [_memory, _disk, _time, _services, _ports, _permissions, _quorum, _versions]
    if _runs_guests(facts):
        checks = [_virtualization, _kvm, _iommu, _bridge, _other_firewalls, _watchdog, _hypervisors, *checks]
    optional = [_cgroups, _firewall_rules, _links, _certificates]
    return [*(check(facts) for check in checks), *(found for check in optional for found in check(facts))]


def _runs_guests(facts: Facts) -> bool:
    return facts.identity is None or not facts.identity.witness


def _virtualization(facts: Facts) -> Check:
    if facts.cpu_flags & {"vmx", "svm"}:
        return Check("virtualization", "ok", "Intel VT-x" if "vmx" in facts.cpu_flags else "AMD-V")
    fix = "enable it in the firmware, or enable nested virtualization if this host is a VM"
    return Check("virtualization", "warning", "the CPU offers neither VT-x nor AMD-V", fix)


def _kvm(facts: Facts) -> Check:
    if facts.kvm_works:
        return Check("kvm", "ok", "a test VM ran under KVM")
    if facts.kvm_works is None:
        return Check("kvm", "warning", "unknown: the host is too busy to run a test VM", "check again at a lower load")
    cause = "a test VM did not run under KVM" if facts.has_kvm_device else "/dev/kvm does not exist"
    fix = "check 'dmesg | grep -i kvm', make sure that kvm_intel or kvm_amd loads, then reboot"
    return Check("kvm", "warning", f"{cause}; VMs use slow emulation", fix)


def _iommu(facts: Facts) -> Check:
    if facts.iommu_groups:
        return Check("iommu", "ok", f"{facts.iommu_groups} groups")
    fix = "enable VT-d or AMD-Vi in the firmware; on Intel, add intel_iommu=on to the kernel command line"
    return Check("iommu", "warning", "disabled; needed only for PCI passthrough", fix)


def _cgroups(facts: Facts) -> list[Check]:
    if not facts.missing_controllers or not _runs_guests(facts):
        return []
    message = f"no {', '.join(facts.missing_controllers)} controller, so containers run without those limits"
    fix = "boot with cgroup v2 only, and without cgroup_disable on the kernel command line"
    return [Check("cgroups", "warning", message, fix)]


def _memory(facts: Facts) -> Check:
    message = f"{facts.memory_bytes / GB:.1f} GB"
    recommended = 2 + facts.pooled_bytes / TB
    if facts.memory_bytes < USABLE_MEMORY * GB:
        return Check("memory", "failure", f"{message}; the minimum is 1 GB", "add memory")
    if facts.memory_bytes < USABLE_MEMORY * recommended * GB:
        reason = ", including 1 GB per TB of ZFS or Ceph storage" if facts.pooled_bytes else ""
        return Check("memory", "warning", f"{message}; {recommended:.1f} GB is recommended{reason}", "add memory")
    return Check("memory", "ok", message)


def _disk(facts: Facts) -> Check:
    message = f"{facts.free_disk_bytes / GB:.1f} GB free for /var/lib/kvorum"
    if facts.free_disk_bytes >= 2 * GB:
        return Check("disk", "ok", message)
    status: Status = "warning" if facts.free_disk_bytes >= GB / 4 else "failure"
    return Check("disk", status, message, "free at least 2 GB; the config store rejects writes on a full disk")


def _bridge(facts: Facts) -> Check:
    if bridges := [name for name in facts.bridges if not name.startswith(_FOREIGN_BRIDGES)]:
        return Check("bridge", "ok", ", ".join(bridges))
    return Check("bridge", "warning", "no active bridge for guests", "run 'kvorum network init'")


def _firewall_rules(facts: Facts) -> list[Check]:
    fix = "correct the line, which can block more than intended; 'kvorum config check' lists all errors"
    return [Check("firewall rules", "warning", error, fix) for error in facts.firewall_errors[:1]]


def _other_firewalls(facts: Facts) -> Check:
    if facts.firewall_conflicts:
        return Check("firewall", "warning", "; ".join(facts.firewall_conflicts), REMEDY)
    return Check("firewall", "ok", "no other firewall drops the traffic of guests")


def _time(facts: Facts) -> Check:
    if facts.is_clock_synchronized:
        return Check("time", "ok", "the clock is synchronized")
    fix = "check that 'chronyc sources' reaches a time server" if facts.has_chrony else "install chrony"
    return Check("time", "warning", "the clock is not synchronized", fix)


def _services(facts: Facts) -> Check:
    needed = list(facts.services) if _runs_guests(facts) else ["kvorum-clusterfs", "kvorum-agent"]
    if down := " ".join(name for name in needed if not facts.services.get(name)):
        return Check("services", "failure", f"not running: {down}", f"run 'systemctl start {down}'")
    return Check("services", "ok", "running")


def _ports(facts: Facts) -> Check:
    listed = ", ".join(map(str, PORTS))
    if facts.identity is None:
        # Until the node has created or joined a cluster, Kvorum listens only for its set-up page.
        own = {GATEWAY_PORT} if facts.is_gateway_running else set()
        if taken := sorted((facts.listening_ports & PORTS.keys()) - own):
            return Check(
                "ports", "failure", f"port {taken[0]} is in use", "find the program with 'ss -ltnp' and stop it"
            )
        return Check("ports", "ok", f"no other program uses {listed}")
    if silent := ", ".join(name for name, version in facts.peer_versions.items() if not version):
        fix = "check kvorum-agent and the firewall there"
        return Check("ports", "failure", f"cannot reach port {AGENT_PORT} of {silent}", fix)
    for port, unit in PORTS.items():
        if port not in facts.listening_ports:
            status: Status = "warning" if port == GATEWAY_PORT else "failure"
            return Check("ports", status, f"nothing listens on port {port}", f"see 'systemctl status {unit}'")
    return Check("ports", "ok", f"listening on {listed}")


def _watchdog(facts: Facts) -> Check:
    if not facts.watchdog or facts.watchdog.startswith("none"):
        fix = "load the hardware watchdog's driver or run 'modprobe softdog'"
        if DEVICE_ENV in facts.watchdog:
            fix = "in /etc/default/kvorum, name a device path or one of /sys/class/watchdog/*/identity, not a module"
        message = f"{facts.watchdog or 'none'}; an HA guest may run twice if this node hangs"
        return Check("watchdog", "warning", message, fix)
    if "NOT ARMED" in facts.watchdog:
        fix = "stop its other user, such as systemd's RuntimeWatchdogSec"
        return Check("watchdog", "warning" if IN_USE in facts.watchdog else "failure", facts.watchdog, fix)
    if "nowayout" in facts.watchdog:
        return Check("watchdog", "warning", facts.watchdog, "load the driver with nowayout=0")
    if ", but " in facts.watchdog:
        return Check("watchdog", "failure", facts.watchdog, "see 'journalctl -u kvorum-keeper' and 'kvorum ha profile'")
    return Check("watchdog", "ok", facts.watchdog)


def _permissions(facts: Facts) -> Check:
    if paths := " ".join(facts.exposed_paths):
        fix = "make root the owner and set mode 0600; for libvirt, set SocketMode=0600 in libvirtd.socket"
        return Check("permissions", "failure", f"accessible to users other than root: {paths}", fix)
    return Check("permissions", "ok", "only root can use the control sockets and the node key")


def _hypervisors(facts: Facts) -> Check:
    for name, version in facts.versions.items():
        if not version:
            return Check("hypervisors", "failure", f"cannot run {name}", "reinstall the kvorum package's dependencies")
        if tuple(map(int, version.split("."))) < MINIMUM_VERSIONS[name]:
            minimum = ".".join(map(str, MINIMUM_VERSIONS[name]))
            return Check("hypervisors", "warning", f"{name} {version} is untested", f"upgrade it to {minimum} or later")
    return Check("hypervisors", "ok", ", ".join(f"{name} {version}" for name, version in facts.versions.items()))


def _versions(facts: Facts) -> Check:
    others = [
        f"{version} on {name}" for name, version in facts.peer_versions.items() if version not in ("", __version__)
    ]
    if others:
        return Check(
            "versions", "warning", f"Kvorum {__version__} here, {', '.join(others)}", "upgrade the older nodes"
        )
    return Check("versions", "ok", f"Kvorum {__version__}")


def _quorum(facts: Facts) -> Check:
    view = facts.view
    if facts.identity_error:
        return Check("quorum", "failure", facts.identity_error, "restore /var/lib/kvorum/node.json")
    if facts.identity is None:
        return Check("quorum", "warning", "not in a cluster", "run 'kvorum cluster init' or 'kvorum cluster join'")
    if view is None or not view.is_active or view.failure:
        message = view.failure if view is not None and view.failure else "the config store is not running"
        return Check("quorum", "failure", message, "see 'journalctl -u kvorum-clusterfs'")
    online = f"{len(view.members) - len(view.missing)} of {len(view.members)} nodes online"
    fix = f"start {', '.join(view.missing) or 'the other nodes'} and allow TCP port {RAFT_PORT} between the nodes"
    if not view.is_quorate:
        fix = fix if view.missing else "run 'kvorum health', which names nodes with a slow or full disk"
        return Check("quorum", "failure", f"no quorum: {online}", fix)
    if view.missing:
        return Check("quorum", "warning", online, fix)
    if len(view.members) == 2:
        return Check("quorum", "warning", "two nodes cannot tolerate a failure", "add a third node or a witness")
    return Check("quorum", "ok", online)


def _links(facts: Facts) -> Iterator[Check]:
    """Check each link of a cluster that has more than one. Offline nodes are left to the quorum check."""
    if (view := facts.view) is None:
        return
    if view.links_error:
        yield Check("links", "warning", view.links_error, REPAIR)
    numbers = sorted({link.number for member in view.members for link in member.links})
    states = view.link_states()
    for number in numbers if len(numbers) > 1 else ():
        down = [one.name for one in view.members if one.is_connected and states.get((number, one.name)) is False]
        absent = [member.name for member in view.members if member.link(number) is None]
        if down:
            fix = f"check that link's cables, switch, addresses and MTU, and allow TCP ports {RAFT_PORT} and {AGENT_PORT} on it"
            yield Check(f"link{number}", "warning", f"down to {', '.join(down)}", fix)
        elif absent:
            fix = f"run 'kvorum cluster link set {number} {' '.join(f'{name}=IP' for name in absent)}'"
            yield Check(f"link{number}", "warning", f"no address for {', '.join(absent)}", fix)
        else:
            yield Check(f"link{number}", "ok", "up")


def _certificates(facts: Facts) -> Iterator[Check]:
    if facts.identity is None:
        return
    fixes = {
        "CA": "check the clock, then run 'kvorum certificate renew-ca'",
        "node": "check the clock; kvorum-agent renews it, or logs why it cannot",
        "HTTPS": "check the clock, or replace it with 'kvorum certificate'",
    }
    for kind, period in facts.certificates.items():
        name = f"{kind.lower()}-certificate"
        if period is None:
            yield Check(name, "failure", "cannot be read", "restore it, or remove this node and join it again")
        elif not period[0] <= facts.now < period[1]:
            yield Check(name, "failure", f"valid only from {period[0]:%F} to {period[1]:%F}", fixes[kind])
        elif period[1] - facts.now < EXPIRY_WARNING:
            yield Check(name, "warning", f"expires on {period[1]:%F}", fixes[kind])
        else:
            yield Check(name, "ok", f"valid until {period[1]:%F}")
