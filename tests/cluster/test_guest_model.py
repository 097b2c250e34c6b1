"""Random operations on guests lose no data, process or volume. See `support/guest_model.py`."""

import random
import subprocess
import sys
import time
from pathlib import Path

import pytest

from kvorum.config.sizes import MIB
from kvorum.errors import Cancelled
from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.guest_lab import SHARED_TEMPLATE, client_of, cluster_lab
from support import guest_model
from support.guest_data import Image
from support.guest_model import VMIDS, Cluster, Guest, Model, Store

pytestmark = pytest.mark.cluster

FILE_SYSTEMS = """
cd /var/lib/vz
truncate -s 1G btrfs.raw sectors.raw
mkfs.btrfs -q btrfs.raw
mount --mkdir -o loop btrfs.raw btrfs
device=$(losetup --find --show --sector-size 4096 sectors.raw)
trap 'losetup --detach $device' EXIT
mkfs.ext4 -q -b 4096 $device
mount --mkdir $device sectors
"""
LONG_RUNS = guest_model.runs(random.randrange(10**6), 500, longest=250)
FORMATS = (("raw", "qcow2"), ("raw", "subvol"))
STORES = (
    Store("local", *FORMATS),
    Store("shared", *FORMATS),
    Store("sectors", *FORMATS),
    Store("btrfs", ("raw",), ("raw", "subvol")),
)


@pytest.fixture(scope="module")
def cluster():
    with cluster_lab("model", 2) as lab, client_of(lab.node("n1")) as client:

        def shell(node, script):
            return lab.node(node).run(["sh", "-ec", script]).stdout

        for node in ("n1", "n2"):
            shell(node, FILE_SYSTEMS)
        for name, kind in (("btrfs", "btrfs"), ("sectors", "dir")):
            client.storages.add(name, kind, {"path": f"/var/lib/vz/{name}", "content": "images,rootdir"})
        yield Cluster(client, shell, ("n1", "n2"), STORES, SHARED_TEMPLATE)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("seed", "steps"), [(2, 26), (3, 10)], ids=["vms", "containers"])
def test_a_short_run(cluster, seed, steps):
    guest_model.run(cluster, seed=seed, steps=steps, cancels=False)


def test_an_erased_volume_outlives_its_other_user(cluster):
    model = Model(cluster, random.Random(1))
    guest = Guest(VMIDS[0], True, "n1")
    model.clear()
    model.wait(cluster.client.guests.create(guest.vmid, GUEST_KIND_VM, {"scsi0": f"local:{MIB / 2**30}"}))
    model.guests[guest.vmid] = guest
    model.settle(guest, {"scsi0": Image.empty(MIB)})
    model.share(guest)
    model.edit(guest, "detach scsi0", {}, {}, delete_keys=["scsi0"])
    model.erase(guest)
    assert not guest.disks
    model.finish()


@pytest.mark.soak
@pytest.mark.timeout(0)
@pytest.mark.parametrize("number", range(len(LONG_RUNS)))
def test_a_long_run(cluster, number):
    seed, steps = LONG_RUNS[number]
    guest_model.run(cluster, seed=seed, steps=steps)


@pytest.mark.soak
@pytest.mark.timeout(0)
@pytest.mark.skipif("bookworm" not in Path("/etc/os-release").read_text(), reason="Debian 13's own QEMU is version 10")
@pytest.mark.parametrize("number", [*range(len(LONG_RUNS)), "iothreads"])
def test_with_qemu_10(number):
    test = "test_disks_in_io_threads_move_and_migrate" if number == "iothreads" else f"test_a_long_run[{number}]"
    tool = Path(__file__).parents[2] / "tools/with-backported-qemu"
    subprocess.run([tool, sys.executable, "-m", "pytest", "--soak", "-s", f"{__file__}::{test}"], check=True)


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_disks_in_io_threads_move_and_migrate(cluster):
    """QEMU before 9.0 aborts if a client leaves its NBD export of such a disk."""
    model, client, guest = Model(cluster, random.Random(1)), cluster.client, Guest(VMIDS[0], True, "n1")
    disks = {"scsi0": "iothread=1", "virtio0": "iothread=1", "scsi1": "iothread=1,ro=1"}
    config = {key: f"local:0.0078125,format=raw,{options}" for key, options in disks.items()}
    config |= {"memory": "16", "balloon": "0", "vga": "none", "scsihw": "virtio-scsi-single"}
    model.wait(client.guests.create(guest.vmid, GUEST_KIND_VM, config))
    model.guests[guest.vmid] = guest
    for key in disks:
        path = client.volumes.get(client.guests.get(guest.vmid).config[key].partition(",")[0]).path
        cluster.shell("n1", f"qemu-io -f raw -c 'write -q -P 7 0 8M' {path}")
    model.settle(guest, dict.fromkeys(disks, Image(b"\7" * (8 * MIB // 512))))
    model.start(guest)
    model.write(guest)

    def cancel(upid, phase):
        while not any(phase in line for line in client.tasks.log(upid)):
            assert not client.tasks.get(upid).error
            time.sleep(0.1)
        time.sleep(0.5)
        client.tasks.cancel(upid)
        with pytest.raises(Cancelled):
            model.wait(upid)
        model.settle(guest, guest.contents)

    cancel(client.disks.move(guest.vmid, "scsi0", "btrfs", bytes_per_second=MIB), "mirror")
    for key in disks:
        model.wait(client.disks.move(guest.vmid, key, "sectors", image_format="qcow2", delete_source=True))
        model.settle(guest, guest.contents, freed=[guest.disks[key].volid])
    cancel(client.guests.migrate(guest.vmid, "n2", with_local_disks=True, bandwidth_limit=2 * MIB), "disks ")
    model.wait(client.guests.migrate(guest.vmid, "n2", with_local_disks=True))
    guest.node = "n2"
    model.settle(guest, guest.contents, is_restarted=True, is_renamed=True)
    model.write(guest)
    model.finish()
