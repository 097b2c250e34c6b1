"""Migration and failover of confined VMs between two installed hosts. The witness serves the shared storage."""

import itertools

import pytest

from host import guests, nfs
from host.machine import wait_for
from support.network_faults import STALLED_HANDSHAKE

# Logs the boot ID and counter that the guest writes to its disk, with the server's uptime.
WATCH_STAMPS = """
import sys, time
with open(sys.argv[1], "rb", buffering=0) as disk:
    while True:
        disk.seek(512)
        print(time.monotonic(), disk.read(40).strip(b"\\0").decode().strip(), flush=True)
        time.sleep(0.2)
"""
# That of the profile `patient`.
TAKEOVER_S = 53.1
FIRMWARE_S = 10


@pytest.fixture(scope="module")
def shared(hosts):
    return nfs.add_storage(hosts)


def assert_disk_is_written(server, vmid):
    read = f"dd if=/srv/export/images/{vmid}/vm-{vmid}-disk-0.raw skip=1 count=1 status=none"
    before = server.run(read)
    wait_for(lambda: server.run(read) != before, "a write of the guest", timeout_s=120)


def test_three_voters_form_a_cluster(hosts):
    cluster, *nodes = hosts[1].api.cluster.status.get()
    assert cluster["quorate"]
    assert {node["name"] for node in nodes if node["online"]} == {"n1", "n2", "n3"}
    assert [host.run("systemctl --failed --no-legend") for host in hosts] == ["", "", ""]


@pytest.mark.parametrize("storage", ["shared", "local"])
def test_live_migration(hosts, shared, storage):
    n1, n2, n3 = hosts
    with guests.vm(n1, 120, storage, net0="virtio,bridge=vmbr0") as vm:
        boot = guests.boot_id(n1, 120)
        n1.finish(vm.migrate.post(target="n2", online=1, **{"with-local-disks": int(storage == "local")}))
        assert guests.boot_id(n2, 120) == boot
        guests.assert_confined(n2, 120)
        if storage == shared:
            assert_disk_is_written(n3, 120)


def test_a_vm_continues_when_the_handshake_of_its_migration_stalls(hosts, shared):
    """Closing QEMU's connection needs the kernel module tcp_diag."""
    n1, _, n3 = hosts
    with guests.vm(n1, 119, shared):
        boot = guests.boot_id(n1, 119)
        n1.run(f"nft '{STALLED_HANDSHAKE}'")
        try:
            result = n1.attempt("kvorum vm migrate 119 n2 2>&1")
        finally:
            n1.run("nft delete table inet fault")
        assert result.returncode and "MTU" in result.stdout
        assert_disk_is_written(n3, 119)
        assert guests.boot_id(n1, 119) == boot


def test_stopping_a_vm_leaves_the_owner_of_a_shared_disk(hosts, shared):
    """After a failover or a cancelled migration, the disk is in use on another node."""
    n1, _, n3 = hosts
    with guests.vm(n1, 121, shared) as vm:
        n1.finish(vm.status.stop.post())
        assert n3.run("stat -c %U /srv/export/images/121/*.raw") == "libvirt-qemu"


def test_power_cut_fails_the_vm_over(hosts, shared):
    n1, n2, n3 = hosts
    with guests.vm(n2, 122, shared):
        guests.add_to_ha(n2, "vm:122")
        boot = guests.boot_id(n2, 122)
        n3.run("cat >/run/watch.py", WATCH_STAMPS)
        watch = "python3 /run/watch.py /srv/export/images/122/vm-122-disk-0.raw"
        n3.run(f"systemd-run --collect --unit stamps -p StandardOutput=truncate:/run/stamps {watch}")
        wait_for(lambda: boot in n3.attempt("cat /run/stamps").stdout, "the first stamp")
        since = int(n1.run("date +%s"))
        n2.run("sync")
        cut_at = float(n3.run("cut -d' ' -f1 /proc/uptime"))
        n2.cut_power()
        try:
            again = guests.boot_id(n1, 122)
            guests.assert_confined(n1, 122)
            assert_disk_is_written(n3, 122)
        finally:
            n2.power_on()
            n2.wait_until_booted()
            wait_for(lambda: n2.api.cluster.status.get()[0]["quorate"], "n2 to rejoin")
        assert not guests.has_process(n2, 122)
        stamps = [line.split() for line in n3.run("systemctl stop stamps; cat /run/stamps").splitlines()]
        assert [name for name, _ in itertools.groupby(stamp[2] for stamp in stamps)] == [boot, again]
        (start,) = n1.node.tasks.get(vmid=122, typefilter="qmstart", since=since)
        outage_s = next(float(stamp[0]) for stamp in stamps if stamp[2] == again) - cut_at
        print(f"first write {outage_s:.1f} s after the power cut; start task {start['endtime'] - start['starttime']} s")
        # The guest's firmware runs after the task has ended, under two levels of emulation.
        assert outage_s < TAKEOVER_S + start["endtime"] - start["starttime"] + FIRMWARE_S


def test_a_host_keeps_its_lease_while_guests_use_all_of_it(hosts, shared):
    n1, n2, _ = hosts
    memory = "python3 -c 'x = []\nwhile True: x.append(b\"x\" * 2**22)'"
    disk = "dd if=/dev/zero of=/var/lib/vz/load bs=1M count=256 conv=fsync"
    loads = {**{f"cpu{number}": "sha256sum /dev/zero" for number in range(16)}, "memory": memory, "disk": disk}
    with guests.vm(n2, 123, shared):
        guests.add_to_ha(n2, "vm:123")
        boot = guests.boot_id(n2, 123)
        for name, value in (("cpu.weight", "10000"), ("io.weight", "default 10000"), ("memory.min", str(256 << 20))):
            assert n2.run(f"cat /sys/fs/cgroup/kvorum.slice/{name}") == value
        assert "kvorum.slice" in n2.run("systemctl show -P ControlGroup kvorum-clusterfs")
        incidents = n2.attempt("cat /var/lib/kvorum/keeper/records/*").stdout
        # In the guests' slice, and the first choice of the OOM killer, so that the load ends and begins again.
        options = "--collect --slice machine.slice -p Restart=always -p StartLimitIntervalSec=0 -p OOMScoreAdjust=1000"
        try:
            for name, command in loads.items():
                n2.run(f"systemd-run {options} --unit load-{name} {command}")
            end = int(n1.run("date +%s")) + 2 * TAKEOVER_S
            wait_for(lambda: int(n1.run("date +%s")) > end, "twice the takeover time", timeout_s=1200)
        finally:
            n2.run("systemctl stop 'load-*'; rm -f /var/lib/vz/load")
        assert n2.attempt("cat /var/lib/kvorum/keeper/records/*").stdout == incidents
        assert guests.boot_id(n2, 123) == boot
