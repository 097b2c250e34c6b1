"""A Debian guest under KVM: cloud-init, SSH, snapshot with RAM, backup, live migration and failover. Tests run in order."""

from pathlib import Path

import pytest

from host import guests
from host.machine import wait_for

VMID = 100
ADDRESS = "10.78.0.50"
# The boot and the memory that no step may change.
IDENTITY = "cat /proc/sys/kernel/random/boot_id; cksum /dev/shm/check/fixed"


class Guest:
    def __init__(self, group):
        self.group = group

    @property
    def host(self):
        rows = self.group.hosts[0].api.cluster.resources.get(type="vm")
        (name,) = (row["node"] for row in rows if row["vmid"] == VMID)
        return next(host for host in self.group.hosts if host.name == name)

    @property
    def api(self):
        return self.host.node.qemu(VMID)

    def attempt(self, script, stdin=""):
        return self.group.lan.ssh(f"admin@{ADDRESS}", script, stdin)

    def run(self, script, stdin=""):
        done = self.attempt(script, stdin)
        assert done.returncode == 0, f"{script}: {done.stderr}"
        return done.stdout.strip()

    def wait_for_login(self):
        wait_for(lambda: self.attempt("test -e /run/cloud-init/result.json").returncode == 0, "cloud-init", 2400)

    def assert_memory_is_intact(self, identity):
        # A full cycle of the check verifies every chunk that was written before this call.
        wait = "end=$(($(cat round) + 5)); until [ $(cat round) -ge $end ]; do sleep 1; done"
        assert self.run(f"cd /dev/shm/check; {wait}; cat errors; {IDENTITY}") == identity


@pytest.fixture(scope="module")
def guest(group):
    n1, guest = group.hosts[0], Guest(group)
    # Booting takes minutes, so kept hosts keep their guest.
    if not any(row["vmid"] == VMID for row in n1.api.cluster.resources.get(type="vm")):
        n1.upload(group.directory / "key.pub", "/root/key.pub")
        disks = "scsi0=shared:0,import-from=/srv/debian.qcow2,format=qcow2 scsi1=shared:cloudinit"
        login = f'ciuser=admin ciupgrade=0 sshkeys="$(cat /root/key.pub)" ipconfig0=ip={ADDRESS}/24'
        n1.run(
            f"kvorum vm create --id {VMID} --os linux name=web memory=384 cores=1 serial0=socket"
            f" net0=virtio,bridge=vmbr0 {disks} {login} --start"
        )
    guest.wait_for_login()
    start = "test -d /dev/shm/check || { cat >check.sh; sudo systemd-run sh $PWD/check.sh; }"
    guest.run(start, (Path(__file__).parent / "memory-check.sh").read_text())
    guest.run("until [ -e /dev/shm/check/round ]; do sleep 1; done")
    return guest


def test_cloud_init_sets_up_a_guest_that_runs_under_kvm(guest):
    guests.assert_uses_kvm(guest.host, VMID)
    guests.assert_confined(guest.host, VMID)
    assert guest.run("whoami; hostname; systemd-detect-virt").split() == ["admin", "web", "kvm"]
    assert guest.run("ls /dev/disk/by-id/*scsi0") == "/dev/disk/by-id/scsi-0QEMU_QEMU_HARDDISK_drive-scsi0"


def test_rollback_restores_memory_and_disk(guest):
    show = f"cat /dev/shm/memory; dd if=disk iflag=direct status=none; {IDENTITY}"
    before = guest.run(f"echo old | tee /dev/shm/memory >disk; sync; {show}")
    guest.host.finish(guest.api.snapshot.post(snapname="with-ram", vmstate=1))
    assert guest.run(f"echo new | tee /dev/shm/memory >disk; sync; {show}") == before.replace("old", "new")
    guest.host.finish(guest.api.snapshot("with-ram").rollback.post())
    guest.wait_for_login()
    assert guest.run(show) == before
    guests.assert_uses_kvm(guest.host, VMID)
    guest.host.finish(guest.api.snapshot("with-ram").delete())


def test_backup_of_the_running_guest_restores_its_files(guest):
    host, identity = guest.host, guest.run(IDENTITY)
    checksum = guest.run("head -c 1M /dev/urandom | sudo tee /payload | cksum")
    try:
        host.finish(host.node.vzdump.post(vmid=VMID, storage="local", mode="snapshot", compress="zstd"))
        guest.assert_memory_is_intact(identity)
        (archive,) = host.node.storage("local").content.get(content="backup", vmid=VMID)
        host.finish(host.node.qemu.post(vmid=101, archive=archive["volid"], storage="local", unique=1))
        image = "/var/lib/vz/images/101/vm-101-disk-0.*"
        host.run(f"modprobe nbd; qemu-nbd --read-only --connect /dev/nbd0 {image}")
        # The guest agent froze the file system, so the file is there although the guest never synced it.
        read = "debugfs -R 'cat /payload' '/dev/nbd0?offset=1048576' | cksum; qemu-nbd --disconnect /dev/nbd0 >&2"
        assert host.run(read) == checksum
    finally:
        guests.delete(host, 101)
        host.run("rm -f /var/lib/vz/dump/*")


def test_live_migration_keeps_memory(guest):
    n1, n2, _ = guest.group.hosts
    source, target = (n1, n2) if guest.host is n1 else (n2, n1)
    identity = guest.run(IDENTITY)
    source.finish(guest.api.migrate.post(target=target.name, online=1))
    guests.assert_uses_kvm(target, VMID)
    guests.assert_confined(target, VMID)
    assert not guests.has_process(source, VMID)
    guest.assert_memory_is_intact(identity)


def test_guest_restarts_on_the_other_host_after_a_power_cut(guest):
    n1, n2, _ = guest.group.hosts
    # The test talks to n1, so n2 is the one to fail.
    if guest.host is n1:
        n1.finish(guest.api.migrate.post(target="n2", online=1))
    guests.add_to_ha(n2, f"vm:{VMID}")
    boot = guest.run("echo acknowledged >written; sync; cat /proc/sys/kernel/random/boot_id")
    n2.cut_power()
    try:
        wait_for(lambda: guests.has_process(n1, VMID), "the restart on n1")
        guest.wait_for_login()
        assert guest.host is n1
        guests.assert_uses_kvm(n1, VMID)
        assert guest.run("cat /proc/sys/kernel/random/boot_id") != boot
        assert guest.run("cat written") == "acknowledged"
    finally:
        n2.power_on()
        n2.wait_until_booted()
    wait_for(lambda: n2.api.cluster.status.get()[0]["quorate"], "n2 to rejoin")
    assert not guests.has_process(n2, VMID)
    guests.delete(n1, VMID)
