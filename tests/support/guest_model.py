"""Seeded random operations on VMs and containers through the public API, checked against a model of their data.

After each step, every guest has the expected state and process, the volumes of the guests involved have the expected
content, and no lock or volume is left over. A step may be refused only for a reason that it names, and must then
change nothing. `MODEL_SEED` and `MODEL_STEPS` override the first seed and the total length of the long tests.
"""

import os
import random
import time
import traceback
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field, replace

from kvorum.config.sizes import MIB
from kvorum.errors import Cancelled, KvorumError
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER, GUEST_KIND_VM, GuestState

from cluster.guest_lab import BUSYBOX
from support.guest_data import Image, Tree, assert_content, write_content

VMIDS, BORROWER = (610, 611, 612), 619
MAX_WAIT_S = 600
SHARED_VOLUME = ("used by", "in use by")
WEIGHTS = {
    "create": 6, "delete": 1, "start": 12, "stop": 2, "pause": 1, "resume": 8, "write": 12, "snapshot": 6, "rollback": 4,
    "delete_snapshot": 2, "resize": 4, "move": 6, "migrate": 6, "clone": 4, "restore": 3, "detach": 1, "attach": 2,
    "erase": 3, "template": 1, "share": 1, "unshare": 3,
}  # fmt: skip


@dataclass(frozen=True)
class Store:
    name: str
    vm_formats: tuple[str, ...] = ("raw",)
    container_formats: tuple[str, ...] = ("raw",)


@dataclass(frozen=True)
class Cluster:
    client: object
    # Runs a shell script on the named node and returns its output.
    shell: object
    nodes: tuple[str, ...]
    stores: tuple[Store, ...]
    template: str
    # The most by which a storage rounds a size up.
    rounding_bytes: int = 4096
    # Growing a mounted file system needs CAP_SYS_RESOURCE, which a lab may lack.
    grows_mounted: bool = False


@dataclass(frozen=True)
class Disk:
    volid: str
    options: dict
    # None for a volume that only a deleted snapshot knew.
    content: Image | Tree | None


@dataclass
class Guest:
    vmid: int
    is_vm: bool
    node: str
    state: str = "stopped"
    pid: int = 0
    is_template: bool = False
    disks: dict = field(default_factory=dict)
    # By name, oldest first: the attached disks, and whether it includes RAM.
    snapshots: dict = field(default_factory=dict)

    @property
    def attached(self):
        return {key: disk for key, disk in sorted(self.disks.items()) if not key.startswith("unused")}

    @property
    def contents(self):
        return {key: disk.content for key, disk in self.attached.items()}


class Inapplicable(Exception):
    """The operation does not apply to the guest as it is."""


def skip_if(condition):
    if condition:
        raise Inapplicable


def runs(seed, steps, *, longest):
    """Split a long test into (seed, steps) pairs, so that a failure is quick to repeat and hides no other."""
    seed, steps = int(os.environ.get("MODEL_SEED", seed)), int(os.environ.get("MODEL_STEPS", steps))
    return [(seed + number, min(longest, steps - done)) for number, done in enumerate(range(0, steps, longest))]


def run(cluster, *, seed, steps, cancels=True):
    """Run the model. Without `cancels`, a seed always gives the same steps."""
    model, started = Model(cluster, random.Random(seed), cancels), time.monotonic()
    model.clear()
    try:
        for _ in range(steps):
            model.step()
        print(f"{steps} steps, {(time.monotonic() - started) / steps:.2f} s each: {dict(sorted(model.done.items()))}")
        model.finish()
    except Exception as error:
        error.add_note(f"MODEL_SEED={seed}, step {model.number}\n" + "\n".join(model.history[-40:]))
        # pytest shows the error only after all other runs.
        traceback.print_exception(error)
        raise


class Model:
    def __init__(self, cluster, rng, cancels=True):
        self.cancels = cancels
        self.cluster, self.client, self.rng = cluster, cluster.client, rng
        self.guests, self.history, self.done, self.number = {}, [], Counter(), 0
        # The guest and volume that another guest also refers to.
        self.lent = None
        # Whether its guest has erased that volume, which then only leaves its config.
        self.is_lent_erased = False
        # The (node, storage) pairs on which the step may have left a volume.
        self.touched = set()

    def step(self):
        self.number += 1
        while True:
            (name,), vmid = self.rng.choices(list(WEIGHTS), WEIGHTS.values()), self.rng.choice(VMIDS)
            guest = self.guests.get(vmid)
            if (guest is None) != (name == "create") or (
                guest and guest.is_template and name not in ("clone", "delete")
            ):
                continue
            with suppress(Inapplicable):
                getattr(self, name)(guest or vmid)
                break
        self.done[name] += 1
        self.check_all()

    def finish(self):
        """Check every remaining snapshot, and that deleting the guests frees all volumes."""
        with suppress(Inapplicable):
            self.unshare(None)
        for guest in self.guests.values():
            for name in reversed(list(guest.snapshots)):
                self.rollback(guest, name)
                self.delete_snapshot(guest, name)
        self.clear()
        self.touched = {(node, store.name) for node in self.cluster.nodes for store in self.cluster.stores}
        self.check_all()

    def clear(self):
        found = [one for one in self.client.guests.list().guests if one.vmid in (*VMIDS, BORROWER)]
        for one in sorted(found, key=lambda one: (one.vmid != BORROWER, one.config.get("template") == "1")):
            if one.pid:
                self.wait(self.client.guests.stop(one.vmid))
            self.wait(self.client.guests.delete(one.vmid))
        self.guests = {}

    # Running and checking

    def wait(self, upid):
        try:
            self.client.tasks.wait(upid, timeout_s=MAX_WAIT_S)
        except KvorumError as error:
            error.add_note("\n".join(self.client.tasks.log(upid)))
            raise

    def note(self, guest, text):
        disks = {key: ",".join([disk.volid, *map("=".join, disk.options.items())]) for key, disk in guest.disks.items()}
        self.history.append(f"{self.number}: {text}: {guest.vmid} ({guest.state} on {guest.node}) {disks}")
        print(self.history[-1], flush=True)

    def attempt(self, guest, text, start, refusals=(), *, may_cancel=False):
        """Run a request and its task, and return whether it took effect. If not, check that nothing has changed."""
        delay = self.rng.choice([None, None, None, self.rng.random()]) if may_cancel else None
        delay = delay if self.cancels else None
        self.note(guest, text + ("" if delay is None else f", cancelled after {delay:.2f} s"))
        refusals = [*refusals, *(SHARED_VOLUME if self.lent and self.lent[0] is guest else ())]
        refusals += ["is paused"] if guest.state == "paused" else []
        try:
            if isinstance(upid := start(), str):
                if delay is not None:
                    time.sleep(delay)
                    # It may be too late.
                    with suppress(KvorumError):
                        self.client.tasks.cancel(upid)
                self.wait(upid)
            return True
        except KvorumError as error:
            is_cancelled = isinstance(error, Cancelled) and delay is not None
            if not is_cancelled and not any(reason in error.message for reason in refusals):
                raise
            self.history.append(f"    {error.message}")
            self.done["(cancelled)" if is_cancelled else "(refused)"] += 1
        # A cancelled migration restarts a container that it has already shut down.
        self.settle(guest, guest.contents, is_restarted=is_cancelled and not guest.is_vm)
        return False

    def settle(self, guest, expected, *, freed=(), state=None, is_restarted=False, is_renamed=False):
        """Compare a guest with the content that is `expected` by key, and update the model from its config.

        Its other volumes must keep their content. Only those in `freed` may have gone.
        """
        found, before = self.client.guests.get(guest.vmid), guest.disks
        if state is not None or is_restarted:
            guest.state, guest.pid = state or guest.state, found.pid
        known = {disk.volid: disk.content for disk in before.values()}
        guest.disks = {}
        for key, value in sorted(found.config.items()):
            if key.rstrip("0123456789") in ("scsi", "virtio", "sata", "ide", "rootfs", "mp", "unused"):
                volid, *options = value.split(",")
                content = expected[key] if key in expected else before[key].content if is_renamed else known.get(volid)
                options = dict(option.split("=") for option in options if not option.startswith("size="))
                guest.disks[key] = Disk(volid, options, content)
        assert expected.keys() <= guest.disks.keys(), found.config
        kept = [guest.disks, *(disks for disks, _ in guest.snapshots.values())]
        lost = known.keys() - {disk.volid for disks in kept for disk in disks.values()} - set(freed)
        assert not lost or (is_renamed and before.keys() == guest.disks.keys()), (lost, found.config)
        if self.lent and self.lent[0] is guest:
            self.client.volumes.get(self.lent[1], node=self.lent[2])
        self.check_process(guest, found)
        for key, disk in guest.disks.items():
            if disk.content is not None:
                guest.disks[key] = replace(disk, content=assert_content(self.cluster, guest, key))

    def check_process(self, guest, found):
        state = GuestState.Name(found.state).removeprefix("GUEST_STATE_").lower()
        actual = (state, found.pid, found.node, found.lock)
        assert actual == (guest.state, guest.pid, f"nodes/{guest.node}", ""), (actual, guest.pid)

    def check_all(self):
        found = {one.vmid: one for one in self.client.guests.list().guests if one.vmid in VMIDS}
        assert found.keys() == self.guests.keys()
        for guest in self.guests.values():
            self.check_process(guest, self.client.guests.get(guest.vmid))
        for node, storage in sorted(self.touched):
            left = [one.volid for one in self.client.storages.orphans(storage, node=node) if one.vmid in VMIDS]
            assert not left, f"left on {node}: {left}"
        self.touched.clear()

    def touch(self, guest, *storages, node=None):
        storages = {*storages, *(disk.volid.partition(":")[0] for disk in guest.disks.values())} - {""}
        self.touched |= {(one, storage) for one in (guest.node, node or guest.node) for storage in storages}

    # Choices

    def place(self, is_vm):
        store = self.rng.choice(self.cluster.stores)
        return store.name, self.rng.choice(store.vm_formats if is_vm else store.container_formats)

    def options(self, key):
        rng, choices = self.rng, {"ro": ["1", *[""] * 5], "backup": ["0", "1", "1", ""]}
        if key.startswith(("mp", "rootfs")):
            return "" if key == "rootfs" else f",mp=/{key},backup={rng.choice('011')}"
        choices |= {"cache": ["", "", "none", "writeback", "writethrough", "directsync"], "discard": ["on", ""]}
        if key.startswith(("scsi", "virtio")):
            choices["iothread"] = ["1", "1", ""]
        else:
            del choices["ro"]
        return "".join(f",{name}={value}" for name, values in choices.items() if (value := rng.choice(values)))

    def new_disk(self, key, is_vm):
        storage, image_format = self.place(is_vm)
        size = self.rng.choice([MIB, 2 * MIB, 3 * MIB + 512, MIB + 12288]) if is_vm else 16 * MIB
        value = f"{storage}:{size / 2**30:.30f},format={image_format}{self.options(key)}"
        return value, Image.empty(size) if is_vm else Tree()

    def free_key(self, guest):
        buses = ["scsi", "scsi", "virtio", "virtio", "sata", "ide"] if guest.is_vm else ["mp"]
        return self.rng.choice([key for bus in buses for n in range(3) if (key := f"{bus}{n}") not in guest.disks])

    def free_vmid(self):
        return next((vmid for vmid in VMIDS if vmid not in self.guests), None)

    # Operations

    def create(self, vmid):
        guest = Guest(vmid, self.rng.random() < 0.7, self.rng.choice(self.cluster.nodes))
        keys = sorted({self.free_key(guest) for _ in range(self.rng.randint(guest.is_vm, 1 + guest.is_vm))})
        disks = {key: self.new_disk(key, guest.is_vm) for key in (keys if guest.is_vm else ["rootfs", *keys])}
        config = {key: value for key, (value, _) in disks.items()}
        if guest.is_vm:
            # There is nothing to boot, so the firmware starts the disk controllers and then idles.
            config |= {"memory": "16", "balloon": "0", "vga": "none", "tablet": "0", "scsihw": "virtio-scsi-single"}
            kind, template = GUEST_KIND_VM, ""
        else:
            config |= {**BUSYBOX, "unprivileged": self.rng.choice("01")}
            kind, template = GUEST_KIND_CONTAINER, self.cluster.template
        self.note(guest, f"create {config}")
        self.wait(self.client.guests.create(vmid, kind, config, node=guest.node, template=template))
        self.guests[vmid] = guest
        self.settle(guest, {key: content for key, (_, content) in disks.items()})

    def delete(self, guest):
        skip_if(self.lent and self.lent[0] is guest)
        if guest.state != "stopped":
            self.stop(guest)
        self.touch(guest)
        if self.attempt(guest, "delete", lambda: self.client.guests.delete(guest.vmid), ["linked clone"]):
            del self.guests[guest.vmid]

    def power(self, guest, verb, before, after):
        skip_if(guest.state not in before)
        pid = guest.pid
        if self.attempt(guest, verb, lambda: getattr(self.client.guests, verb)(guest.vmid)):
            self.settle(guest, guest.contents, state=after)
            assert guest.pid == pid or verb in ("start", "stop")

    def start(self, guest):
        self.power(guest, "start", ["stopped"], "running")

    def stop(self, guest):
        self.power(guest, "stop", ["running", "paused"], "stopped")

    def pause(self, guest):
        self.power(guest, "suspend", ["running"], "paused")

    def resume(self, guest):
        self.power(guest, "resume", ["paused"], "running")

    def write(self, guest):
        keys = [key for key, disk in guest.attached.items() if disk.content and disk.options.get("ro") != "1"]
        skip_if(not keys or guest.state == "paused" or (guest.state == "stopped" and not guest.is_vm))
        self.note(guest, "write")
        self.settle(guest, guest.contents | {key: write_content(self.cluster, guest, key, self.rng) for key in keys})

    def snapshot(self, guest):
        skip_if(len(guest.snapshots) >= 3)
        name, with_ram = f"s{self.number}", guest.is_vm and guest.state == "running" and self.rng.random() < 0.25
        self.touch(guest)
        create = lambda: self.client.snapshots.create(guest.vmid, name, with_ram=with_ram)  # noqa: E731
        if self.attempt(guest, f"snapshot {name}, RAM {with_ram}", create, ["read-only"]):
            guest.snapshots[name] = (guest.attached, with_ram)
            self.settle(guest, guest.contents)

    def rollback(self, guest, name=None):
        skip_if(not guest.snapshots)
        name = name or self.rng.choice(list(guest.snapshots))
        disks, with_ram = guest.snapshots[name]
        self.touch(guest)
        start = lambda: self.client.snapshots.rollback(guest.vmid, name)  # noqa: E731
        if self.attempt(guest, f"roll back to {name}", start, ["only roll back to the newest"]):
            contents = {key: disk.content for key, disk in disks.items()}
            self.settle(guest, contents, state="running" if with_ram else "stopped")

    def delete_snapshot(self, guest, name=None):
        skip_if(not guest.snapshots)
        name = name or self.rng.choice(list(guest.snapshots))
        self.touch(guest)
        start = lambda: self.client.snapshots.delete(guest.vmid, name)  # noqa: E731
        if self.attempt(guest, f"delete snapshot {name}", start, ["read-only"]):
            del guest.snapshots[name]
            self.settle(guest, guest.contents)

    def resize(self, guest):
        key, disk = self.rng.choice(list(guest.attached.items()))
        skip_if(not guest.is_vm and ("subvol" in disk.volid or (guest.pid and not self.cluster.grows_mounted)))
        more = self.rng.choice([512, 4096 + 512, MIB, MIB + 100_000])
        start = lambda: self.client.disks.resize(guest.vmid, key, more, grow=True)  # noqa: E731
        if self.attempt(guest, f"grow {key} by {more}", start, ["read-only"]):
            self.settle(guest, guest.contents | {key: disk.content and disk.content.grown(more)})

    def move(self, guest):
        (key, disk), (storage, image_format) = self.rng.choice(list(guest.attached.items())), self.place(guest.is_vm)
        skip_if((guest.pid and not guest.is_vm) or disk.volid.startswith(f"{storage}:") or len(guest.disks) > 3)
        deletes = self.rng.random() < 0.8
        self.touch(guest, storage)

        def start():
            return self.client.disks.move(guest.vmid, key, storage, image_format=image_format, delete_source=deletes)

        if self.attempt(guest, f"move {key} to {storage} as {image_format}", start, ["read-only"], may_cancel=True):
            self.settle(guest, guest.contents, freed=[disk.volid] * deletes)
            assert guest.disks[key].volid.startswith(f"{storage}:")

    def migrate(self, guest):
        others = [node for node in self.cluster.nodes if node != guest.node]
        skip_if(not others)
        node, storage = self.rng.choice(others), self.rng.choice([self.place(guest.is_vm)[0], ""])
        self.touch(guest, storage, node=node)

        def start():
            options = {"with_local_disks": True, "restart": not guest.is_vm, "target_storage": storage}
            return self.client.guests.migrate(guest.vmid, node, **options)

        refusals = ["cannot shrink a volume", "needs a size"]
        if self.attempt(guest, f"migrate to {node} {storage}", start, refusals, may_cancel=True):
            guest.node = node
            self.settle(guest, guest.contents, is_restarted=True, is_renamed=True)
            for name, (disks, with_ram) in guest.snapshots.items():
                config = self.client.snapshots.get(guest.vmid, name).config
                renamed = {key: replace(disk, volid=config[key].partition(",")[0]) for key, disk in disks.items()}
                guest.snapshots[name] = (renamed, with_ram)

    def clone(self, guest):
        vmid = self.free_vmid()
        skip_if(vmid is None)
        name = self.rng.choice(["", *guest.snapshots])
        is_full = not guest.is_template or self.rng.random() < 0.25
        storage = self.rng.choice([self.place(guest.is_vm)[0], ""]) if is_full else ""
        self.touch(guest, storage)
        start = lambda: self.client.guests.clone(guest.vmid, vmid, full=is_full, snapshot=name, storage=storage)  # noqa: E731
        if self.attempt(guest, f"clone {name} to {vmid} {storage}, full {is_full}", start, may_cancel=True):
            self.guests[vmid] = Guest(vmid, guest.is_vm, guest.node)
            disks = guest.snapshots[name][0] if name else guest.attached
            self.settle(self.guests[vmid], {key: disk.content for key, disk in disks.items()})
            self.settle(guest, guest.contents)

    def restore(self, guest):
        """Back up a guest, and restore it as a new guest or, after a write, over itself."""
        saved = {key: disk for key, disk in guest.attached.items() if disk.options.get("backup") != "0"}
        vmid, storage = self.free_vmid() or guest.vmid, self.place(guest.is_vm)[0]
        skip_if(not saved or (vmid == guest.vmid and (guest.snapshots or self.lent)))
        # A directory has no size for an image to take.
        storage = "local" if any(disk.volid.endswith(".subvol") for disk in guest.attached.values()) else storage
        self.touch(guest, storage)
        options = {"vmid": str(guest.vmid), "storage": "local", "mode": "snapshot", "compress": "0"}
        if not self.attempt(guest, "back up", lambda: self.client.backups.create(options, node=guest.node)):
            return
        self.settle(guest, guest.contents)
        (archive,) = self.client.volumes.list("local", node=guest.node, content="backup", vmid=guest.vmid)
        if vmid == guest.vmid:
            for operation in (self.write, self.stop):
                with suppress(Inapplicable):
                    operation(guest)
        self.note(guest, f"restore as {vmid} on {storage}")
        # Two VMs with one SMBIOS UUID cannot run on the same node.
        options = {"node": guest.node, "storage": storage, "force": True, "unique": True}
        self.wait(self.client.backups.restore(archive.volid, vmid, **options))
        self.wait(self.client.volumes.remove(archive.volid, node=guest.node))
        freed = [guest.disks[key].volid for key in saved]
        restored = self.guests.setdefault(vmid, Guest(vmid, guest.is_vm, guest.node))
        self.settle(restored, {key: disk.content for key, disk in saved.items()}, freed=freed)

    def edit(self, guest, text, config, expected, *, freed=(), refusals=(), **options):
        self.touch(guest)
        if self.attempt(guest, text, lambda: self.client.guests.update(guest.vmid, config, **options), refusals):
            self.settle(guest, expected, freed=freed)

    def detach(self, guest):
        keys = [key for key in guest.attached if key != "rootfs"]
        skip_if(guest.pid or len(guest.attached) < 2)
        key = self.rng.choice(keys)
        rest = {other: content for other, content in guest.contents.items() if other != key}
        self.edit(guest, f"detach {key}", {}, rest, delete_keys=[key])

    def attach(self, guest):
        """Attach an unused volume, or else a new one."""
        skip_if(guest.pid or len(guest.attached) > 2)
        key, unused = self.free_key(guest), [disk for key, disk in guest.disks.items() if key not in guest.attached]
        value, content = self.new_disk(key, guest.is_vm)
        if unused:
            value, content = unused[0].volid + self.options(key), unused[0].content
        self.edit(guest, f"attach {value} as {key}", {key: value}, guest.contents | {key: content})

    def erase(self, guest):
        keys = [key for key in guest.disks if key not in guest.attached]
        skip_if(not keys)
        key = self.rng.choice(keys)
        freed = [guest.disks[key].volid]
        self.edit(guest, f"erase {key}", {}, guest.contents, freed=freed, refusals=["snapshot"], delete_keys=[key])
        if self.lent and self.lent[1] in freed and key not in guest.disks:
            self.is_lent_erased = True

    def template(self, guest):
        skip_if(guest.pid or guest.snapshots or self.lent or any(one.is_template for one in self.guests.values()))
        self.touch(guest)
        if self.attempt(guest, "make a template", lambda: self.client.guests.make_template(guest.vmid)):
            guest.is_template = True
            self.settle(guest, guest.contents, is_renamed=True)

    def share(self, guest):
        """Attach one of a VM's volumes to another, stopped VM as well."""
        skip_if(self.lent or not guest.is_vm)
        volid = self.rng.choice(list(guest.attached.values())).volid
        self.note(guest, f"share {volid}")
        self.wait(self.client.guests.create(BORROWER, GUEST_KIND_VM, {"scsi0": volid}, node=guest.node))
        self.lent = (guest, volid, guest.node)

    def unshare(self, _):
        skip_if(not self.lent)
        guest, volid, node = self.lent
        self.lent = None
        self.note(guest, "delete the other user of its volume")
        self.wait(self.client.guests.delete(BORROWER))
        self.settle(guest, guest.contents)
        blocks = [guest.disks, *(disks for disks, _ in guest.snapshots.values())]
        storage = volid.partition(":")[0]
        is_reachable = node == guest.node or self.client.storages.get(storage).shared
        is_listed = is_reachable and any(disk.volid == volid for disks in blocks for disk in disks.values())
        if self.is_lent_erased and not is_listed:
            # A deletion frees only the guest's own volumes, so this one is left to the administrator.
            assert volid in [one.volid for one in self.client.storages.orphans(storage, node=node)]
            self.wait(self.client.volumes.remove(volid, node=node))
        self.is_lent_erased = False
