"""Fault injectors. Each event gets its own random generator, so removing one event does not change the others."""

from collections.abc import Callable, Mapping
from functools import partial
from itertools import combinations
from random import Random
from typing import TYPE_CHECKING

from ha.leases import TOLERATED_SYNC_SHARE

from .store import Fence

if TYPE_CHECKING:
    from .host import SimHost
    from .world_interface import World

Event = Callable[["World", Random], None]

# How long the store's transport takes to leave a failed link, and how long a link must work before it returns.
LINK_FAILOVER_S = (0.2, 1.2)
LINK_FAILBACK_S = 5.0


def any_host(world: "World", random: Random) -> "SimHost":
    return world.hosts[random.choice(sorted(world.hosts))]


def cut(world: "World", random: Random) -> None:
    names = sorted(world.hosts)
    if random.random() < 0.75:
        lonely = random.sample(names, random.randint(1, len(names) // 2))
        edges = {frozenset((one, other)) for one in lonely for other in names if other not in lonely}
    else:
        edges = {frozenset(random.sample(names, 2))}
    world.cut_edges(edges, random.choice((1.0, 4.0, random.uniform(8.5, 11.0), 20.0, 60.0)))


def join(world: "World", _random: Random) -> None:
    if world.cuts:
        world.checks.log("the network is healed")
        world.cuts.clear()


def power(world: "World", random: Random) -> None:
    host = any_host(world, random)
    host.power_off("power cut")
    # Cover both cases: back before it can be fenced, and back after the longest profile's takeover time.
    off_s = random.uniform(1, 25) if random.random() < 0.7 else random.uniform(25, 90)
    world.timeline.after(off_s, partial(world.power_on, host.name))


def freeze(world: "World", random: Random) -> None:
    host = any_host(world, random)
    host.freeze()
    world.timeline.after(random.choice((0.5, 2, 4, 8, 11, 15, 20)) * random.uniform(0.8, 1.2), host.thaw)


def freeze_at_answer(world: "World", random: Random) -> None:
    any_host(world, random).freeze_at_answer_s = random.uniform(4, 25)


def freeze_at_start(world: "World", random: Random) -> None:
    """Freeze a host during its next guest start.

    Half of the freezes hit an otherwise empty host without a watchdog and last until it is fenced. Nothing then resets
    the host when it thaws, and the start continues under a new lease incarnation.
    """
    host = any_host(world, random)
    host.freeze_at_start_s, host.freezes_alone = random.uniform(9, 25), False
    bare = [one for one in world.hosts.values() if not one.has_watchdog and one.keeper is not None]
    if bare and random.random() < 0.5:
        host = random.choice(bare)
        takeover_s = host.keeper.profile.takeover_after_s if host.keeper is not None else 10.0
        host.freeze_at_start_s, host.freezes_alone = takeover_s + random.uniform(1.0, 6.0), True


def freeze_at_fork(world: "World", random: Random) -> None:
    any_host(world, random).freeze_at_fork_s = random.uniform(3, 25)


def crash_after_acquire(world: "World", random: Random) -> None:
    """Reboot a host and cut its power again just after it acquires a new lease."""
    host = any_host(world, random)
    host.power_off("power cut")
    host.crash_after_acquire_s = random.uniform(20, 90)
    world.timeline.after(random.uniform(1, 5), partial(world.power_on, host.name))


def kill_keeper(world: "World", random: Random) -> None:
    host = any_host(world, random)
    if host.keeper is not None and not host.is_frozen:
        host.kill_keeper()
        # Without a watchdog, nothing covers for a dead keeper (a documented limitation), so restart it quickly.
        host.after(random.uniform(0.1, 8.0 if host.has_watchdog else 2.0), host.start_keeper)


def restart_daemon(world: "World", random: Random) -> None:
    daemon = world.daemons[random.choice(sorted(world.daemons))]
    world.checks.log(f"{daemon.host.name}: kvorum-ha restarts")
    daemon.stop()
    daemon.host.after(random.uniform(0.1, 6.0), daemon.start)


def crash_guest(world: "World", random: Random) -> None:
    """Crash a random guest on whichever host runs it."""
    sid = random.choice(world.sids)
    for host in world.hosts.values():
        if host.is_running(sid):
            host.crash_guest(sid)


def toggle_start_failure(world: "World", random: Random) -> None:
    host, sid = any_host(world, random), random.choice(world.sids)
    world.checks.log(f"{host.name}: start failures toggled for {sid}")
    host.bad_starts ^= {sid}


def jump(world: "World", random: Random) -> None:
    """Step a random node's wall clock forwards or backwards."""
    world.daemons[random.choice(sorted(world.daemons))].epoch += random.choice((-1e6, -100, 100, 1e6))


def _confirmation(world: "World", host: "SimHost") -> Fence | None:
    """Return the agent-confirmed fence for the node's current incarnation, or None if it holds no lease."""
    held = world.store.truth.leases.get(host.name)
    if held is None or held.is_released:
        return None
    return Fence(host.name, held.incarnation, 0, is_confirmed=True)


def agent(world: "World", random: Random) -> None:
    """Power off a node through a fence agent, and propose the confirmation after a random delay."""
    host = any_host(world, random)
    if (fence := _confirmation(world, host)) is None:
        return
    notice_s, back_s = random.choice((0.1, 1.0, 20.0)), random.uniform(0.5, 20)

    def off() -> None:
        if world.is_healing:
            return  # nothing would power it on again
        host.power_off(f"a fence agent, for lease {fence.incarnation}")
        world.timeline.after(notice_s, partial(world.propose, fence))
        world.timeline.after(back_s, partial(world.power_on, host.name))

    world.timeline.after(random.uniform(0.2, 6), off)


def fence_disks(world: "World", random: Random) -> None:
    """Revoke a node's disk access through a fence agent. The node keeps running until it is rebooted."""
    host = any_host(world, random)
    if (fence := _confirmation(world, host)) is None:
        return
    notice_s, boot_s = random.choice((0.1, 1.0, 20.0)), random.uniform(5, 90)

    def boot(life: int) -> None:
        if host.boot == life:
            host.power_off("reboot to regain disk access")
            world.timeline.after(random.uniform(3, 20), partial(world.power_on, host.name))

    def off() -> None:
        if world.is_healing or not host.is_up:
            return
        world.checks.log(f"{host.name}: disk access revoked, for lease {fence.incarnation}")
        host.is_cut_off = True
        world.timeline.after(notice_s, partial(world.propose, fence))
        world.timeline.after(boot_s, partial(boot, host.boot))

    world.timeline.after(random.uniform(0.2, 6), off)


def short_freeze(world: "World", random: Random) -> None:
    host = any_host(world, random)
    host.freeze()
    world.timeline.after(world.profile().tolerates_s * random.uniform(0.2, 0.95), host.thaw)


def short_cut(world: "World", random: Random) -> None:
    names = sorted(world.hosts)
    lonely = random.sample(names, random.randint(1, len(names) // 2))
    edges = {frozenset((one, other)) for one in lonely for other in names if other not in lonely}
    world.cut_edges(edges, world.profile().tolerates_s * random.uniform(0.2, 0.95))


def slow_disks(world: "World", random: Random) -> None:
    _slow_disks(world, random.choice((0.4, 0.8, 2.0, 4.0)), random.uniform(5, 40))


def tolerable_disks(world: "World", random: Random) -> None:
    _slow_disks(world, world.profile().tolerates_s * random.uniform(0.1, TOLERATED_SYNC_SHARE), 20.0)


def _slow_disks(world: "World", sync_s: float, span_s: float) -> None:
    def recover() -> None:
        world.store.sync_s = 0.0

    world.checks.log(f"every sync takes {sync_s:.1f} s")
    world.store.sync_s = sync_s
    world.timeline.after(span_s, recover)


def stall_disk(world: "World", random: Random) -> None:
    """Let one node's disk hang or fill, which only costs it the leadership."""
    name = world.store.leader or any_host(world, random).name
    world.checks.log(f"{name}: the disk is stalled")
    world.store.hand_over(name)


def lose_link(world: "World", random: Random) -> None:
    """Lose one of two cluster links for all nodes, one node or one pair, until the transport switches to the other."""
    world.cut_edges(_link_edges(world, random), random.uniform(*LINK_FAILOVER_S))


def flap_link(world: "World", random: Random) -> None:
    """Lose a link repeatedly, each time just after traffic has returned to it."""
    edges = _link_edges(world, random)

    def lose(span_s: float) -> None:
        if not world.is_healing:
            world.cut_edges(edges, span_s)

    for number in range(random.randint(2, 4)):
        lose_again = partial(lose, random.uniform(*LINK_FAILOVER_S))
        world.timeline.after(number * (LINK_FAILOVER_S[1] + LINK_FAILBACK_S), lose_again)


def lose_both_links(world: "World", random: Random) -> None:
    """Lose each link for its own set of nodes. Pairs that lose both are partitioned, and the others switch."""
    first, second = _link_edges(world, random), _link_edges(world, random)
    world.cut_edges(first ^ second, random.uniform(*LINK_FAILOVER_S))
    world.cut_edges(first & second, random.choice((4.0, random.uniform(8.5, 11.0), 20.0, 60.0)))


def _link_edges(world: "World", random: Random) -> set[frozenset[str]]:
    names = sorted(world.hosts)
    ends = set(random.sample(names, random.randint(0, 2)))
    return {frozenset(pair) for pair in combinations(names, 2) if ends <= set(pair)}


# Not in the default mix: used by fence agent seeds, and by seeds in which no guest may be lost (L11).
AGENTS: Mapping[str, Event] = {"agent": agent, "cut-off": fence_disks}
STALLS: Mapping[str, Event] = {
    "short-freeze": short_freeze,
    "short-cut": short_cut,
    "tolerable-disks": tolerable_disks,
    "stall-disk": stall_disk,
}
LINK_STALLS: Mapping[str, Event] = {"lose-link": lose_link, "flap-link": flap_link}
LINK_FAULTS: Mapping[str, Event] = {**LINK_STALLS, "lose-both-links": lose_both_links}

FAULTS: Mapping[str, Event] = {
    "cut": cut,
    "cut-again": cut,
    "join": join,
    "power": power,
    "power-again": power,
    "freeze": freeze,
    "freeze-again": freeze,
    "freeze-at-answer": freeze_at_answer,
    "freeze-at-start": freeze_at_start,
    "freeze-at-fork": freeze_at_fork,
    "die-young": crash_after_acquire,
    "kill-keeper": kill_keeper,
    "restart-daemon": restart_daemon,
    "crash-guest": crash_guest,
    "spoil": toggle_start_failure,
    "jump": jump,
    "slow-disks": slow_disks,
    "stall-disk": stall_disk,
}
