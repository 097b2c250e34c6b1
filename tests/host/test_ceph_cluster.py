"""The manual's way from the empty disks of three hosts to an HA VM on Ceph, and what that VM then survives."""

import itertools
import time

import pytest

from host import ceph, guests
from host.ceph import VM, crash_reports, kvorum, note
from host.machine import wait_for

pytestmark = pytest.mark.timeout(10800)

# In the hosts' time. A write waits while the OSDs peer, but not for the monitors' election, which takes over 10 s.
PAUSE_MAX_S = 8
# Logs when each of the guest's writes is first seen. It runs on every host, so that one is always watching.
WATCH = f"""
import re, time, rados, rbd
with rados.Rados(conffile="", conf={{"rbd_cache": "false"}}) as cluster, open("/var/log/stamps", "a", 1) as log:
    image, last = rbd.Image(cluster.open_ioctx("ceph"), "vm-{VM}-disk-0", read_only=True), None
    while True:
        stamp = re.match(rb"BOOT (\\w+) COUNT (\\d+)", image.read(512, 512))
        if stamp and last != (last := stamp.groups()):
            print(time.time(), last[0].decode(), int(last[1]), file=log)
        time.sleep(1)
"""
INSTALL_WATCH = """
cat >/srv/watch.py
printf '[Service]\\nExecStart=/usr/bin/python3 /srv/watch.py\\n' >/etc/systemd/system/watch.service
printf 'Restart=always\\nRestartSec=10\\n[Install]\\nWantedBy=multi-user.target\\n' >>/etc/systemd/system/watch.service
systemctl -q enable --now watch
echo 'Dir::Etc::SourceList "/dev/null"; Dir::Etc::SourceParts "/dev/null";' >/etc/apt/apt.conf.d/99test
"""


@pytest.fixture(scope="module")
def hosts():
    with ceph.ceph_hosts("ceph", 3) as hosts:
        with ceph.diagnosed(hosts):
            kvorum(hosts[0], "ceph init n1:/dev/vdb n2:/dev/vdb n3:/dev/vdb --yes")
            ceph.start_vm(hosts[0])
            guests.add_to_ha(hosts[0], f"vm:{VM}")
            note("the VM is managed by HA")
        yield hosts


def owner(hosts, asked):
    (name,) = (row["node"] for row in asked.api.cluster.resources.get(type="vm") if row["vmid"] == VM)
    return next(host for host in hosts if host.name == name)


def test_power_loss(hosts):
    n1, n2, _ = hosts
    with ceph.diagnosed(hosts):
        before = guests.boot_id(n1, VM)
        n1.cut_power()
        note("n1 has no power")
        wait_for(lambda: owner(hosts, n2) is not n1, "the failover", ceph.WAIT_S)
        assert guests.boot_id(owner(hosts, n2), VM) != before
        note("the VM has restarted")
        ceph.assert_data_is_intact(n2)

        # A new QEMU process would start at the real time, which the slow clocks are far behind.
        n1.power_on("-rtc", f"base={n2.run('date -u +%FT%T')}")
        n1.wait_until_booted()
        assert ceph.recover(n2)["osds_up"] == 3


def test_failed_disk(hosts):
    n1, _, n3 = hosts
    with ceph.diagnosed(hosts):
        before = guests.boot_id(owner(hosts, n1), VM)
        number = ceph.fail_disk(n3, "vdb")
        wait_for(lambda: "kvorum ceph osd replace" in str(n1.api.cluster.health.get()), "a remedy in the health list")
        kvorum(n1, f"ceph osd replace {number} /dev/vdc --node n3")
        summary = n1.api.cluster.ceph.summary.get()
        assert (summary["osds"], summary["osds_up"], summary["recovery"]) == (3, 3, "")
        assert guests.boot_id(owner(hosts, n1), VM) == before
        ceph.assert_data_is_intact(n3)


def test_rolling_reboot(hosts):
    n1 = hosts[0]
    with ceph.diagnosed(hosts):
        for host in hosts:
            host.run(INSTALL_WATCH, WATCH)
            wait_for(lambda host=host: host.attempt("cat /var/log/stamps").stdout, f"a write seen by {host.name}")
        ceph.recover(n1)
        # An OSD aborts when its disk fails, as in the test before this one.
        crashes = {id_: daemon for id_, daemon in crash_reports(hosts).items() if daemon.startswith("osd.")}
        boots = [host.console().count("Restarting system") for host in hosts]
        n1.api.cluster.update.post(reboot="always")
        seen = []

        def stopped():
            update = n1.api.cluster.update.get()["update"]
            if (steps := [(node["name"], node["step"], node["detail"]) for node in update["nodes"]]) not in seen[-1:]:
                seen.append(steps)
                note(steps)
            return (update["state"] != "running" and update) or time.sleep(10)

        update = wait_for(stopped, "the update", 3 * ceph.WAIT_S)
        assert update["state"] == "finished", update
        assert [host.console().count("Restarting system") - 1 for host in hosts] == boots
        ceph.assert_data_is_intact(n1)

        lines = [line.split() for host in hosts for line in host.run("cat /var/log/stamps").splitlines()]
        first_seen = {int(count): float(time_s) for time_s, _, count in sorted(lines, reverse=True)}
        pause_s = max(later - earlier for earlier, later in itertools.pairwise(sorted(first_seen.values())))
        note(f"{len(first_seen)} writes seen; the longest pause was {pause_s:.1f} s")
        assert len({boot for _, boot, _ in lines}) == 1 and pause_s < PAUSE_MAX_S
        assert n1.run("grep -l 'osd set-group' /var/log/ceph/ceph.audit.log")
        ceph.summary_until(n1, lambda one: "OSD_FLAGS" not in str(one["warnings"]), "the end of noout")
        assert crash_reports(hosts) == crashes
