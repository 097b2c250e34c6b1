"""The life cycle of a VM whose disk is one of Proxmox VE's volume chains, on a lab node or an installed host."""

import pytest

from kvorum.config.sizes import MIB
from kvorum.errors import KvorumError

OVERLAY = "qemu-img create -q -f qcow2 -F qcow2 -o extended_l2=on,cluster_size=128k -b"
SETTINGS = "balloon: 0\nmemory: 16\nserial0: socket\nvga: none\nvirtio0: {volid},size=4M\n"


def build(site, directory, volid, files):
    """Write the VM and its images: the snapshots `one`, which holds the boot sector, and `two`, then the volume."""
    one, two, top = files
    site.shell(
        f"cd {directory}; qemu-img create -q -f qcow2 ./{one} 4M; qemu-img convert -n -O qcow2 {site.micro} ./{one}\n"
        f"{OVERLAY} {one} ./{two}; {OVERLAY} {two} ./{top}"
    )
    settings = SETTINGS.format(volid=volid)
    config = f"{settings}parent: two\n\n[one]\n{settings}snaptime: 1\n\n[two]\n{settings}parent: one\nsnaptime: 2\n"
    site.shell(f"printf '{config}' >/etc/kvorum/nodes/n1/qemu-server/{site.original}.conf")


def check_running(site, storage):
    """Start the VM, grow, back up and clone it, and return its boot ID. It keeps running."""
    client, vmid = site.client, site.original
    site.finish(client.guests.start(vmid))
    boot, _ = site.beat(vmid)
    site.finish(client.disks.resize(vmid, "virtio0", 12 * MIB))
    assert client.volumes.get(site.volid(vmid, "virtio0")).size_bytes == 12 * MIB
    assert len(client.volumes.list(storage, content="images", vmid=vmid)) == 1
    with pytest.raises(KvorumError, match="while the VM runs"):
        site.finish(client.snapshots.delete(vmid, "one"))
    with pytest.raises(KvorumError, match="newest snapshot"):
        site.finish(client.snapshots.rollback(vmid, "one"))

    site.finish(client.backups.restore(site.back_up(vmid, storage), site.copy, storage="local"))
    assert_copy_boots(site, boot)
    site.finish(client.guests.clone(vmid, site.copy, full=True, storage="local"))
    assert_copy_boots(site, boot)
    assert site.beat(vmid, after=site.beat(vmid))[0] == boot
    return boot


def assert_copy_boots(site, boot):
    """The stamp is in the top image and the boot sector in the lowest."""
    assert site.stamp(site.copy)[0] == boot
    site.finish(site.client.guests.start(site.copy))
    site.beat(site.copy)
    site.delete(site.copy)


def check_snapshots(site, boot):
    """Roll back and delete one snapshot, then move the running VM's disk away from the other."""
    client, vmid = site.client, site.original
    site.finish(client.snapshots.rollback(vmid, "two"))
    assert client.volumes.get(site.volid(vmid, "virtio0")).size_bytes == 4 * MIB
    site.finish(client.snapshots.delete(vmid, "one"))
    site.finish(client.guests.start(vmid))
    last = site.until(lambda: (now := site.beat(vmid))[0] != boot and now, "a new boot")
    site.finish(client.disks.move(vmid, "virtio0", "local", image_format="raw"))
    assert site.beat(vmid, after=site.beat(vmid))[0] == last[0] == site.stamp(vmid)[0]
