"""Pools are removed and disks wiped, unless something uses them. test_zfs.py covers ZFS, and test_mirror.py md."""

import pytest
from proxmoxer import ResourceException

from host import guests

DISK = "/dev/vdd"


@pytest.mark.parametrize("kind", ["lvm", "lvmthin", "directory"])
def test_a_pool_is_removed_once_no_guest_uses_it(host, kind):
    disks = host.node.disks
    options = {"cleanup-config": 1, "cleanup-disks": 1} | ({"volume-group": "brief"} if kind == "lvmthin" else {})
    host.finish(disks.wipedisk.put(disk=DISK))
    host.finish(disks(kind).post(name="brief", device=DISK, add_storage=1))
    with pytest.raises(ResourceException, match=r"in use|holds storage 'brief'"):
        disks.wipedisk.put(disk=DISK)
    with guests.vm(host, 190, "brief"), pytest.raises(ResourceException, match="guests have volumes"):
        disks(kind)("brief").delete(**options)
    host.finish(disks(kind)("brief").delete(**options))
    assert "brief" not in {row["storage"] for row in host.api.storage.get()}
    assert DISK in {row["devpath"] for row in disks.list.get(type="unused")}
    assert host.run("ls /etc/systemd/system | grep brief || true") == ""


def test_a_used_disk_is_wiped_but_not_the_systems(host):
    disks = host.node.disks
    host.run(
        f"echo ,1G | sfdisk --label gpt {DISK}; udevadm settle; mkfs.ext4 -qF {DISK}1; mount --mkdir {DISK}1 /mnt/used"
    )
    for disk in (DISK, "/dev/vda"):
        with pytest.raises(ResourceException, match="in use"):
            disks.wipedisk.put(disk=disk)
    host.run("umount /mnt/used")
    host.finish(disks.wipedisk.put(disk=DISK))
    assert host.run(f"lsblk -no NAME {DISK}; wipefs {DISK}") == "vdd"
