"""Operations on guests, their backups and the trash."""

from copy import deepcopy
from dataclasses import replace

from cluster.backup_site import add_repository
from cluster.guest_lab import SHARED_TEMPLATE
from cluster.life.model import SCRATCH, TEAMS, Copy, Data, Guest
from cluster.life.steps import Call, Command, Operations, pick
from support.guest_model import skip_if

OPERATIONS = Operations()
STORAGES = ("local", "shared")
# There is nothing to boot, so the firmware starts the disk controller and then idles.
VM = "memory=16 balloon=0 vga=none tablet=0 scsihw=virtio-scsi-single"
CONTAINER = "memory=64 ostype=busybox unprivileged=1"
COPIES_MAX = 6


def any_guest(state, rng, condition=lambda guest: True):
    return pick(rng, filter(condition, state.guests.values()))


def owner(state, guest):
    return TEAMS.get(state.pools[guest.identity], "")


def _admit(state, guest, pool, line, user=""):
    """Add a guest with a command, which fails if the pool is full. Return whether it is added."""
    if state.is_full(pool):
        yield Command(line, user, error="quota")
        return False
    state.guests[guest.vmid] = guest
    state.pools[guest.identity] = pool
    yield Command(line, user)
    return True


def _to_trash(state, guest, line, user="", *, is_volume=False):
    state.trash.append(entry := Copy(f"$t{state.number()}", deepcopy(guest), is_volume))
    return Command(line, user, makes=entry.variable)


def _identity(state, former, vmid):
    """Return the identity of a guest that comes back as `vmid`."""
    return former.identity if vmid == former.vmid else state.number()


@OPERATIONS.add(12)
def create(state, rng):
    data = Data(is_vm=rng.random() < 0.6, has_network=rng.random() < 0.3)
    guest = Guest(pick(rng, state.free_vmids()), state.number(), pick(rng, state.nodes), pick(rng, STORAGES), data)
    pool = pick(rng, TEAMS)
    if data.is_vm:
        settings = f"{VM} scsi0={guest.storage}:{2**-10},format={pick(rng, ['raw', 'qcow2'])}"
    else:
        settings = f"{SHARED_TEMPLATE} {CONTAINER} rootfs={guest.storage}:{2**-6}"
    if data.has_network:
        settings += f" net0={'virtio' if data.is_vm else 'name=eth0'},bridge=web"
    line = f"{data.kind} create --id {guest.vmid} --node {state.nodes[guest.machine]} --pool {pool} {settings}"
    if (yield from _admit(state, guest, pool, line, TEAMS[pool])) and data.is_vm:
        yield from write_to(state, guest)


@OPERATIONS.add(6)
def delete(state, rng):
    guest = any_guest(state, rng, lambda guest: not guest.is_ha)
    if guest.run:
        yield from set_power(state, guest, is_on=False)
    yield _to_trash(state, guest, f"{guest.data.kind} delete {guest.vmid} --yes", owner(state, guest))
    del state.guests[guest.vmid]
    state.last_deleted[guest.vmid] = guest.identity
    state.shared_guests.discard(guest.vmid)


def set_power(state, guest, *, is_on):
    guest.run = state.number() if is_on else 0
    yield Command(f"{guest.data.kind} {'start' if is_on else 'stop'} {guest.vmid}", owner(state, guest))


@OPERATIONS.add(8)
def start(state, rng):
    yield from set_power(state, any_guest(state, rng, lambda guest: not guest.run), is_on=True)


@OPERATIONS.add(2)
def stop(state, rng):
    yield from set_power(state, any_guest(state, rng, lambda guest: guest.run), is_on=False)


def write_to(state, guest):
    before = guest.data
    guest.data = replace(before, content=(content := state.number()))
    yield Call(f"# write to the disk of {guest.vmid}", lambda site: site.write(guest.vmid, before, content))


@OPERATIONS.add(8)
def write(state, rng):
    yield from write_to(state, any_guest(state, rng, lambda guest: guest.run or guest.data.is_vm))


@OPERATIONS.add(4)
def snapshot(state, rng):
    guest = any_guest(state, rng, lambda guest: len(guest.snapshots) < 2)
    name = f"s{state.number()}"
    has_ram = bool(guest.data.is_vm and guest.run and rng.random() < 0.6)
    guest.snapshots[name] = (guest.data, has_ram)
    yield Command(f"{guest.data.kind} snapshot {guest.vmid} {name}{' --ram' * has_ram}", owner(state, guest))


@OPERATIONS.add(3)
def roll_back(state, rng):
    guest = any_guest(state, rng, lambda guest: guest.snapshots and not guest.is_ha)
    name = [*guest.snapshots][-1]
    guest.data, has_ram = guest.snapshots[name]
    guest.run = state.number() if has_ram else 0
    yield Command(f"{guest.data.kind} rollback {guest.vmid} {name} --yes", owner(state, guest))


@OPERATIONS.add(2)
def delete_snapshot(state, rng):
    guest = any_guest(state, rng)
    del guest.snapshots[name := pick(rng, guest.snapshots)]
    yield Command(f"{guest.data.kind} delete-snapshot {guest.vmid} {name}", owner(state, guest))


@OPERATIONS.add(6)
def clone(state, rng):
    source = any_guest(state, rng)
    name = pick(rng, ["", *source.snapshots])
    data = source.snapshots[name][0] if name else source.data
    guest = Guest(pick(rng, state.free_vmids()), state.number(), source.machine, pick(rng, STORAGES), data)
    guest.open_ports = source.open_ports
    pool = pick(rng, TEAMS)
    line = f"{data.kind} clone {source.vmid} {guest.vmid} --full --storage {guest.storage} --pool {pool}"
    yield from _admit(state, guest, pool, f"{line} --snapshot {name}" if name else line)


def migrate_to(state, guest, machine):
    guest.machine = machine
    guest.run = guest.run and state.number()
    option = "--with-local-disks" if guest.data.is_vm else "--restart"
    yield Command(f"{guest.data.kind} migrate {guest.vmid} {state.nodes[machine]} {option}")


@OPERATIONS.add(5, moves_guests=True)
def migrate(state, rng):
    guest = any_guest(state, rng)
    yield from migrate_to(state, guest, pick(rng, [one for one in state.nodes if one != guest.machine]))


@OPERATIONS.add(3)
def move_disk(state, rng):
    guest = any_guest(state, rng, lambda guest: not guest.snapshots and (guest.data.is_vm or not guest.run))
    skip_if(guest.is_ha)
    target = pick(rng, [one for one in STORAGES if one != guest.storage])
    line = f"{guest.data.kind} move-disk {guest.vmid} {guest.data.disk} {target} --delete"
    yield _to_trash(state, guest, line, owner(state, guest), is_volume=True)
    guest.storage = target


@OPERATIONS.add(2, moves_guests=True)
def start_second_writer(state, rng):
    guest = any_guest(state, rng, lambda guest: guest.run)
    node = state.nodes[pick(rng, state.nodes) if guest.storage == "shared" else guest.machine]
    yield Call(f"# $$disk is the disk of {guest.vmid}", lambda site: site.name_disk(guest))
    yield Command(f"vm create --id {SCRATCH} --node {node} {VM} scsi0=$disk")
    yield Command(f"vm start {SCRATCH}", error="also writes to")
    yield Command(f"vm delete {SCRATCH} --yes")


# Backups


def backup_line(state, guest):
    return f"backup create {guest.vmid} --node {state.nodes[guest.machine]} --storage shared --compress 0"


@OPERATIONS.add(6)
def back_up(state, rng):
    skip_if(len(state.backups) >= COPIES_MAX)
    guest = any_guest(state, rng)
    guest.has_failed_backup = False
    state.backups.append(backup := Copy(f"$b{state.number()}", deepcopy(guest)))
    yield Command(backup_line(state, guest), owner(state, guest), makes=backup.variable)


@OPERATIONS.add(3)
def prune(state, rng):
    vmid = pick(rng, state.backups).guest.vmid
    identity = state.guests[vmid].identity if vmid in state.guests else state.last_deleted[vmid]
    older = [one for one in state.backups if one.guest.identity == identity][:-1]
    line = f"backup prune shared keep-last=1 --vmid {vmid}"
    if older and state.entry == state.wrong_clock:
        yield Command(line, error="clock may be wrong")
        return
    for backup in older:
        state.backups.remove(backup)
    yield Command(line)


@OPERATIONS.add(2)
def remove_backup(state, rng):
    skip_if(len(state.backups) < COPIES_MAX / 2)
    state.backups.remove(backup := pick(rng, state.backups))
    yield Command(f"volume remove {backup.variable} --yes", owner(state, backup.guest))


@OPERATIONS.add(8)
def restore(state, rng):
    backup = pick(rng, state.backups)
    former = backup.guest
    vmid = pick(rng, state.free_vmids() + [former.vmid] * 2 * (former.vmid not in state.guests))
    guest = Guest(vmid, _identity(state, former, vmid), pick(rng, state.nodes), pick(rng, STORAGES), former.data)
    guest.open_ports = former.open_ports
    pool = state.pools[former.identity] or pick(rng, TEAMS)
    line = f"backup restore {backup.variable} {vmid} --node {state.nodes[guest.machine]} --storage {guest.storage}"
    yield from _admit(state, guest, pool, f"{line} --pool {pool} --unique", owner(state, former))


@OPERATIONS.add(6)
def restore_live(state, rng):
    """Copy a VM by a live restore. That needs restic, whose listings would slow down every check if it stayed."""
    source = any_guest(state, rng, lambda guest: guest.data.is_vm)
    guest = Guest(pick(rng, state.free_vmids()), state.number(), pick(rng, state.nodes), "shared", source.data)
    guest.open_ports = source.open_ports
    guest.run = state.number()
    pool = state.pools[source.identity]
    name = f"vault{state.number()}"
    yield Call(f"# add the restic storage {name}", lambda site: add_repository(site.lab, site.client(), name))
    yield Command(f"backup create {source.vmid} --node {state.nodes[source.machine]} --storage {name}")
    yield Call("# $$archive is that backup", lambda site: site.name_archive(name))
    line = f"backup restore $archive {guest.vmid} --node {state.nodes[guest.machine]} --storage shared --pool {pool}"
    yield from _admit(state, guest, pool, f"{line} --unique --live-restore", owner(state, source))
    yield Command(f"storage remove {name}")


@OPERATIONS.add(3)
def restore_in_place(state, rng):
    guest = any_guest(state, rng, lambda guest: not guest.snapshots and not guest.is_ha)
    backup = pick(rng, [one for one in state.backups if one.guest.identity == guest.identity])
    if guest.run:
        yield from set_power(state, guest, is_on=False)
    line = f"backup restore {backup.variable} {guest.vmid} --node {state.nodes[guest.machine]} --force --unique"
    yield _to_trash(state, guest, f"{line} --storage {guest.storage}", owner(state, guest), is_volume=True)
    guest.data = backup.guest.data
    guest.open_ports = backup.guest.open_ports or guest.open_ports


# The trash


@OPERATIONS.add(8)
def recover_guest(state, rng):
    entry = pick(rng, [one for one in state.trash if not one.is_volume])
    former = entry.guest
    vmid = former.vmid if former.vmid not in state.guests and rng.random() < 0.7 else pick(rng, state.free_vmids())
    guest = replace(deepcopy(former), vmid=vmid, identity=_identity(state, former, vmid))
    # Saved memory works only under the old ID.
    guest.snapshots = {name: (data, ram and vmid == former.vmid) for name, (data, ram) in former.snapshots.items()}
    pool = state.pools[former.identity] or pick(rng, TEAMS)
    line = f"volume trash recover {entry.variable} --vmid {vmid} --pool {pool}"
    if guest.storage == "shared":
        guest.machine = pick(rng, state.nodes)
        line += f" --node {state.nodes[guest.machine]}"
    if (yield from _admit(state, guest, pool, line)):
        state.trash.remove(entry)


@OPERATIONS.add(4)
def recover_volume(state, rng):
    """Recover a disk and delete it again. It must not go to a later guest with its ID."""
    entry = pick(rng, [one for one in state.trash if one.is_volume and one.guest.vmid in state.guests])
    former = entry.guest
    guest = state.guests[former.vmid]
    skip_if(former.storage == "local" and former.machine != guest.machine)
    line = f"volume trash recover {entry.variable} --node {state.nodes[guest.machine]}"
    if guest.identity != former.identity:
        yield Command(line, error="earlier guest")
        return
    state.trash.remove(entry)
    yield Command(line)
    yield Call(f"# check unused0 of {guest.vmid}", lambda site: site.check_disk(guest.vmid, former.data, "unused0"))
    line = f"{guest.data.kind} set {guest.vmid} --delete unused0"
    yield _to_trash(state, replace(former, machine=guest.machine), line, is_volume=True)


def purge_entry(state, entry):
    state.trash.remove(entry)
    yield Command(f"volume trash purge {entry.variable} --yes")


@OPERATIONS.add(6)
def purge(state, rng):
    skip_if(len(state.trash) < COPIES_MAX)
    yield from purge_entry(state, pick(rng, state.trash))
