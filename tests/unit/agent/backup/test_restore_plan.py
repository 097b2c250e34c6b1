"""What a restore does with disks that are not in the backup, and with those of the guest that it replaces."""

import pytest

from agent.backup import guest_config
from agent.backup.archives import Contents
from agent.backup.guest_config import plan_restore
from agent.backup.restore_test import isolate
from agent.guests.inventory import GuestFile, GuestKind

DISK = "local:100/vm-100-disk-{}.raw".format
VM = f"scsi0: {DISK(0)},size=1M\n#qmdump#map:scsi0:drive-scsi0:local:raw:\n"
CT = f"rootfs: {DISK(0)},size=1G\n"
CACHE = f"mp1: {DISK(1)},mp=/cache,size=2G\n"


def guest(text):
    return GuestFile(100, GuestKind.container if "rootfs" in text else GuestKind.vm, "n1", text, 1, 1)


def plan(text, old="", **overrides):
    disks = {line.split(":")[2]: 1 << 20 for line in text.splitlines() if line.startswith("#qmdump")}
    return plan_restore(
        Contents(guest(text).kind, text.encode(), b"", disks), "", overrides, guest(old) if old else None
    )


@pytest.mark.parametrize(("base", "line"), [(VM, "scsi1: /srv/host.img,backup=0\n"), (CT, "mp0: /dev/sdz,mp=/a\n")])
def test_a_host_disk_stays_only_with_the_guest_that_has_it(base, line):
    key = line.partition(":")[0]
    found = plan(base + line)
    assert key not in found.config and key in found.warnings[0]
    assert key in plan(base + line, base + line).config


def test_bind_mounts_and_cd_roms_are_restored():
    assert "mp0" in plan(f"{CT}mp0: /srv,mp=/a\n").config
    assert {"ide0", "ide2"} <= set(plan(f"{VM}ide0: /srv/a.iso,media=cdrom\nide2: isos:iso/b.iso,media=cdrom\n").config)


def test_an_excluded_disk_is_not_recognised_by_a_reused_name():
    archived = f"{VM}scsi1: {DISK(1)},backup=0\n"
    assert "scsi1" not in plan(archived, f"scsi0: {DISK(1)}\n").config
    assert "scsi1" in plan(archived, archived).config


def test_a_mount_point_without_backup_becomes_an_empty_volume():
    assert [(one.disk.key, one.size_bytes) for one in plan(CT + CACHE).disks] == [("rootfs", 1 << 30), ("mp1", 2 << 30)]
    assert [one.disk.key for one in plan(CT + CACHE, CT + CACHE).disks] == ["rootfs"]


@pytest.mark.parametrize("archived", [CT, CT + CACHE])
def test_a_mount_point_can_be_given_for_a_restore(archived):
    found = plan(archived, mp1="other:1,mp=/cache", rootfs="3")
    assert [(one.storage, one.size_bytes) for one in found.disks] == [("local", 3 << 30), ("other", 1 << 30)]


async def test_a_test_copy_gets_no_empty_volumes():
    found = await isolate(plan(CT + CACHE))
    assert "mp1" not in found.config and len(found.disks) == 1


@pytest.mark.parametrize(
    ("old", "freed"),
    [
        (f"scsi0: {DISK(0)}\nscsi1: {DISK(1)}\n", [0, 1]),
        (f"scsi0: {DISK(2)}\nscsi1: {DISK(3)}\nscsi2: {DISK(4)}\n", [2, 3]),
        (f"scsi0: {DISK(0)}\nscsi1: {DISK(1)},backup=0\n", [0]),
        (f"scsi0: {DISK(0)}\nscsi1: {DISK(2)}\nunused0: {DISK(1)}\n", [0]),
    ],
)
def test_only_disks_that_the_backup_replaces_are_freed(old, freed):
    found = plan(f"{VM}scsi1: {DISK(1)}\n#qmdump#map:scsi1:drive-scsi1:local:raw:\n", old)
    assert guest_config.replaced_volumes(found, guest(old)) == set(map(DISK, freed))


def test_an_empty_volume_replaces_no_data():
    old = f"{CT}mp1: {DISK(2)},mp=/cache,backup=1\n"
    assert guest_config.replaced_volumes(plan(CT + CACHE, old), guest(old)) == {DISK(0)}
