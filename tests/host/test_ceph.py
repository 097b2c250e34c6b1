"""Ceph on one host: ceph-volume, encryption, DB devices, the units and the kernel's CephFS client."""

import json
import subprocess

import pytest

from host import ceph, guests
from host.ceph import kvorum
from host.machine import wait_for

pytestmark = pytest.mark.timeout(7200)


@pytest.fixture(scope="module")
def hosts():
    with ceph.ceph_hosts("ceph-one", 1) as hosts:
        with ceph.diagnosed(hosts):
            kvorum(hosts[0], "ceph init n1:/dev/vdb n1:/dev/vdc n1:/dev/vdd --encrypted --yes")
        yield hosts


@pytest.fixture
def host(hosts):
    return hosts[0]


def plug_disk(host, name):
    subprocess.run(["truncate", "--size=8G", host.directory / f"{name}.raw"], check=True)
    host.monitor(f"drive_add 0 id={name},file={host.directory}/{name}.raw,format=raw,if=none,cache=unsafe")
    host.monitor(f"device_add virtio-blk-pci,drive={name},serial={name}")
    path = f"/dev/disk/by-id/virtio-{name}"
    wait_for(lambda: host.attempt(f"test -b {path}").returncode == 0, path)
    return path


def test_a_failed_encrypted_disk_is_replaced_and_survives_a_reboot(host):
    with ceph.diagnosed([host]):
        ceph.start_vm(host)
        number = ceph.fail_disk(host, "vdb")
        kvorum(host, f"ceph osd replace {number} /dev/vde")
        assert ceph.osds(host)["n1:vde"]["id"] == number
        assert host.node.ceph.osd(number).metadata.get()["osd"]["encrypted"] == 1
        ceph.assert_data_is_intact(host)
        guests.delete(host, ceph.VM)
        # An OSD aborts when its disk fails.
        crashes = ceph.crash_reports([host])
        assert set(crashes.values()) == {f"osd.{number}"}

        host.reboot()
        ceph.note("rebooted")
        summary = ceph.summary_until(host, lambda one: one["osds_up"] == 3 and not one["recovery"], "the OSDs")
        assert not [one for one in summary["warnings"] if one["code"].startswith("MGR_")]
        assert ceph.crash_reports([host]) == crashes

        # At boot, ceph-crash can try to post before the manager runs. It then waits ten minutes.
        host.run("systemctl restart ceph-crash")
        wait_for(lambda: set(host.run("ls /var/lib/ceph/crash/posted").split()) == set(crashes), "the posted reports")
        assert {one["crash_id"] for one in json.loads(host.run("ceph crash ls --format json"))} == set(crashes)
        host.run("ceph crash archive-all")


def test_db_device_removal_and_file_system(host):
    with ceph.diagnosed([host]):
        data, fast = plug_disk(host, "data"), plug_disk(host, "fast")
        kvorum(host, f"ceph osd create {data} --db-device {fast} --db-size 2 --class hdd")
        assert host.node.ceph.osd(3)("lv-info").get(type="db")["lv_size"] == 2 << 30
        assert "belongs to osd.3" in host.attempt(f"kvorum --timeout 300 disk wipe {fast} --confirm {fast} 2>&1").stdout
        kvorum(host, "ceph osd out 3")
        safety = host.node.ceph("cmd-safety")
        wait_for(lambda: safety.get(service="osd", id=3, action="destroy")["safe"], "an empty OSD", ceph.WAIT_S)
        kvorum(host, "ceph osd destroy 3 --cleanup")
        assert host.api.cluster.ceph.setup.get(disks=f"n1:{data},n1:{fast}")["problems"] == []

        kvorum(host, "ceph mds create")
        kvorum(host, "ceph fs create cephfs --add-storage")
        assert host.run("echo kept >/mnt/pve/cephfs/file; sync; stat -f -c %T /mnt/pve/cephfs") == "ceph"
        kvorum(host, "ceph fs destroy cephfs --remove-storages --remove-pools --force")
