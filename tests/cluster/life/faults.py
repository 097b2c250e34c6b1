"""Faults. Each ends within its step, and most have ordinary operations running meanwhile."""

from cluster.life import cluster_operations, guest_operations
from cluster.life.cluster_operations import avoid
from cluster.life.guest_operations import VM, any_guest, backup_line
from cluster.life.model import MACHINES, SCRATCH
from cluster.life.steps import Call, Command, Operations, pick
from support.guest_model import skip_if

OPERATIONS = Operations()
ORDINARY = Operations([*guest_operations.OPERATIONS, *cluster_operations.OPERATIONS])
DAEMONS = ("agent", "clusterfs", "ha", "keeper", "libvirtd")
DAY_S = 86_400


def _ordinary(state, rng, count):
    for _ in range(count):
        _, actions, after = ORDINARY.choose(state, rng)
        vars(state).update(vars(after))
        yield from actions


def _inject(machine, fault, *arguments):
    text = f"# lab.node({machine!r}).faults.{fault}({', '.join(map(str, arguments))})"
    return Call(text, lambda site: getattr(site.lab.node(machine).faults, fault)(*arguments))


def _excuse(*kinds):
    return Call(f"# health may list {', '.join(kinds)} for a while", lambda site: site.excuse(kinds))


def _reported(kind, name):
    return Call(f"kvorum health  # lists {kind}/{name}", lambda site: site.wait_for_problem(f"{kind}/{name}"))


def _kill(state, machine, daemon):
    name = state.nodes[machine]
    yield Call(f"# lab.node({machine!r}).kill_unit({daemon!r})", lambda site: site.kill_daemon(machine, daemon))
    yield Call(f"# wait for {name}", lambda site: site.wait_for_node(machine, name))


def _fail_over(state, rng, machine):
    """Wait until a lost node's HA guests are elsewhere, and move them to where the model has them."""
    for guest in [one for one in state.guests.values() if one.is_ha and one.machine == machine and one.run]:
        guest.machine = pick(rng, [one for one in state.nodes if one != machine])
        guest.run = state.number()
        name = state.nodes[guest.machine]
        text = f"kvorum ha migrate {guest.sid} {name}  # after its recovery, unless it is there"
        yield Call(text, lambda site, sid=guest.sid, name=name: site.steer(sid, state.nodes[machine], name))


def _victim(state, rng):
    """Choose a node that the others can do without. Whether a stopped HA guest moves would depend on timing."""
    skip_if(len(state.nodes) < len(MACHINES))
    managed = [guest for guest in state.guests.values() if guest.is_ha]
    machine = pick(rng, [*state.nodes, *[guest.machine for guest in managed] * 2])
    skip_if(any(guest.machine == machine and not guest.run for guest in managed))
    return machine


@OPERATIONS.add(1.5)
def kill_daemon(state, rng):
    yield from _kill(state, pick(rng, state.nodes), rng.choice(DAEMONS))


@OPERATIONS.add(0.7)
def kill_agent_in_backup(state, rng):
    # An almost empty VM's backup ends at once, whatever its limit.
    guest = any_guest(state, rng, lambda guest: not guest.data.is_vm)
    guest.has_failed_backup = True
    yield Command(f"{backup_line(state, guest)} --bwlimit 20 --no-wait")
    yield Call(f"# wait until {guest.vmid} is locked", lambda site: site.wait_for_lock(guest.vmid))
    yield from _kill(state, guest.machine, "agent")


@OPERATIONS.add(0.5, moves_guests=True)
def kill_node(state, rng):
    machine = _victim(state, rng)
    name = state.nodes[machine]
    yield from avoid(state, machine)
    yield Call(f"kvorum lab kill {machine}", lambda site: site.power_off(machine))
    yield _reported("node-offline", name)
    yield from _fail_over(state, rng, machine)
    for guest in state.guests.values():
        guest.run = 0 if guest.machine == machine else guest.run
    yield Call(f"kvorum lab start {machine}", lambda site: site.power_on(machine))
    yield Call(f"# wait for {name}", lambda site: site.wait_for_node(machine, name))


@OPERATIONS.add(0.5, moves_guests=True)
def lose_link(state, rng):
    """Disconnect a node. Its HA guests fail over, and the others keep running."""
    machine = _victim(state, rng)
    name = state.nodes[machine]
    yield from avoid(state, machine)
    yield Call(f"kvorum lab cut {machine}", lambda site: site.lab.cut(machine))
    yield _reported("node-offline", name)
    yield from _fail_over(state, rng, machine)
    yield Call("kvorum lab heal", lambda site: site.lab.heal())
    yield Call(f"# wait for {name}", lambda site: site.wait_for_node(machine, name))


@OPERATIONS.add(0.5, moves_guests=True)
def slow_disk(state, rng):
    machine = pick(rng, state.nodes)
    yield _inject(machine, "delay_syncs", 0.1)
    yield from _ordinary(state, rng, 2)
    yield _inject(machine, "clear")


@OPERATIONS.add(0.7)
def full_disk(state, rng):
    machine = pick(rng, state.nodes)
    yield _inject(machine, "fill_disk")
    disk = "scsi0=local:0,import-from=/srv/shared/images/micro.raw"
    yield Command(f"vm create --id {SCRATCH} --node {state.nodes[machine]} {VM} {disk}", error="space")
    yield _inject(machine, "clear")
    yield _excuse("store-full")


@OPERATIONS.add(0.6, moves_guests=True)
def wrong_clock(state, rng):
    skip_if(len(state.nodes) < len(MACHINES))
    machine = pick(rng, state.nodes)
    yield _inject(machine, "shift_clock", rng.choice([-1, 1]) * rng.choice([3600, 40 * DAY_S]))
    state.wrong_clock = machine
    yield from _ordinary(state, rng, 6)
    state.wrong_clock = ""
    yield _reported("clock-offset", state.nodes[machine])
    yield _inject(machine, "clear")
    yield _excuse("clock-offset")
