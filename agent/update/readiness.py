"""Decides whether a node may be upgraded or rebooted, and what happens to its guests. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from .plan import Options, package_list

# Its maintainer scripts stop the switch before the package is unpacked, and start it only once it is configured.
_SWITCH = "openvswitch-switch"


class Action(StrEnum):
    migrate = "migrate"
    # A container is shut down, moved and started.
    restart = "restart"
    # The guest is shut down during the reboot.
    stop = "stop"
    # A task has locked the guest, so it is judged later.
    wait = "wait"
    blocked = "blocked"


@dataclass(frozen=True, slots=True)
class RunningGuest:
    vmid: int
    is_container: bool = False
    is_ha: bool = False
    lock: str = ""
    # Where a drain would move it, or else why it cannot.
    target: str = ""
    cause: str = ""


@dataclass(frozen=True, slots=True)
class ClusterFacts:
    """The cluster as it concerns one node."""

    node: str
    # The other members: all, those that are offline, and those that can run guests.
    others: tuple[str, ...] = ()
    offline: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    keeps_quorum: bool = True
    # The HA guests that run or are to run, on any node.
    ha_guests: int = 0
    is_ha_disarmed: bool = False
    in_maintenance: bool = False
    # Why HA could not recover this node's guests elsewhere.
    capacity_problem: str = ""
    # If the node has Ceph daemons: what Ceph has yet to recover from, and why it cannot do without them.
    ceph_recovery: str = ""
    ceph_refusal: str = ""

    @property
    def needs_maintenance(self) -> bool:
        return bool(self.ha_guests and self.hosts) and not self.is_ha_disarmed


def action_for(guest: RunningGuest, options: Options) -> Action:
    if guest.lock:
        return Action.wait
    if not guest.target:
        return Action.stop if options.stop_guests else Action.blocked
    if not guest.is_container:
        return Action.migrate
    return Action.restart if options.restart_containers or options.stop_guests else Action.blocked


def package_blockers(removed: Sequence[str], options: Options) -> list[str]:
    if "kvorum" in removed:
        return ["the upgrade would remove kvorum; add a repository with a kvorum package for this Debian release"]
    if removed and not options.allow_removals:
        return [f"the upgrade would remove {package_list(removed)}; allow that with --allow-removals"]
    return []


def network_blockers(changed: Sequence[str], facts: ClusterFacts, *, has_guests: bool) -> list[str]:
    """Return a reason if the upgrade would take down a network that guests or HA leases depend on."""
    if _SWITCH not in changed:
        return []
    cause, hold = f"upgrading {_SWITCH} interrupts the node's network", f"run 'apt-mark hold {_SWITCH}'"
    if facts.others and facts.ha_guests and not facts.keeps_quorum:
        return [f"{cause} and the quorum, which would stop all HA guests; add a witness, or {hold}"]
    return [f"{cause}; move or stop its guests first, or {hold}"] if has_guests else []


def cluster_blockers(facts: ClusterFacts, options: Options) -> list[str]:
    """Return the reasons against any work on the node, since an upgrade can also break it."""
    found = [f"{name} is offline" for name in facts.offline]
    found += [f"no failover capacity: {facts.capacity_problem}"] if facts.capacity_problem else []
    found += [f"Ceph has not recovered: {facts.ceph_recovery}"] if facts.ceph_recovery else []
    return [] if options.allow_degraded else [f"{one}; fix that, or use --allow-degraded" for one in found]


def reboot_blockers(facts: ClusterFacts, guests: Sequence[RunningGuest], options: Options) -> list[str]:
    found = []
    if facts.others and not facts.keeps_quorum:
        loss = f"the cluster has no quorum while {facts.node} reboots"
        if facts.ha_guests:
            found.append(f"{loss}, which would stop all HA guests; add a witness, or set their HA state to ignored")
        elif not options.allow_degraded:
            found.append(f"{loss}; add a witness, or use --allow-degraded")
    if facts.ceph_refusal and not options.allow_degraded:
        found.append(f"Ceph would block guests ({facts.ceph_refusal}); add Ceph nodes, or use --allow-degraded")
    if facts.is_ha_disarmed and any(guest.is_ha for guest in guests):
        found.append("HA is disarmed, so it cannot move or stop its guests; run 'kvorum ha arm'")
    for guest in guests:
        if action_for(guest, options) is not Action.blocked:
            continue
        if guest.target:
            found.append(f"container {guest.vmid} must restart to move; allow that with --restart-containers")
        else:
            found.append(f"guest {guest.vmid} cannot move ({guest.cause}); allow a shutdown with --stop-guests")
    return found


def regressions(working: Sequence[str], health: Mapping[str, str]) -> list[str]:
    """Return the problems of what worked before the upgrade. `health` has a problem or "" for each name.

    A name that is gone is no problem: a storage may have been removed, or a check renamed.
    """
    return [f"{name}: {health[name]}" for name in working if health.get(name)]
