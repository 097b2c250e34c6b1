"""Hosts with Ceph's packages, and what the tests on them share. Emulation is slow, so every step is logged."""

import hashlib
import json
import random
import time
from contextlib import contextmanager

from lab.images import micro

from host.group import IMAGE, Group, managed, output
from host.machine import wait_for

HARDWARE = ("-cpu", "Nehalem", "-m", "3072")
PACKAGES = "ceph-mon, ceph-mgr, ceph-osd, ceph-mds, qemu-block-extra, chrony"
VM = 150
WAIT_S = 2400
MIB = 1 << 20
PAYLOAD = random.Random(0).randbytes(2 * MIB)
# The hosts' clocks start apart and have no outside source. An emulated OSD needs neither a benchmark nor a large cache.
_TUNE = """
printf 'server 10.78.0.2 iburst minpoll 2 maxpoll 3\\nmakestep 0.2 -1\\nrtcsync\\n' >/etc/chrony/chrony.conf
echo 'CEPH_ARGS="--osd-mclock-skip-benchmark=true --osd-memory-target=900M"' >>/etc/default/ceph
python3 -m compileall -q /usr/share/ceph/mgr
"""
_SERVE_TIME = "printf 'local stratum 8\\nallow 10.78.0.0/24\\n' >/etc/chrony/chrony.conf; systemctl restart chrony"
# A manager imports every module when it starts. The single host keeps them.
_FEWER_MODULES = """
cd /usr/share/ceph/mgr
rm -rf alerts influx insights localpool mirroring osd_perf_query osd_support prometheus selftest snap_schedule stats
rm -rf telegraf test_orchestrator zabbix
"""
_DIAGNOSIS = """set +e
date; uptime; free -m; chronyc -n tracking; lsblk; cat /etc/ceph/ceph.conf; systemctl --failed --no-pager
for words in status 'health detail' 'osd tree' 'log last 60'; do timeout 60 ceph $words; done
journalctl --no-pager -n 80 -u 'ceph*'; journalctl --no-pager -n 60 -u kvorum-agent -u kvorum-ha; dmesg | tail -n 15
tail -n 40 /var/log/ceph/ceph-volume*.log /var/log/ceph/ceph-{mon,mgr,osd,mds}.*.log | cut -c -300
"""
_began_s = time.monotonic()


def note(text):
    print(f"[{(time.monotonic() - _began_s) / 60:5.1f} min] {text}", flush=True)


class CephGroup(Group):
    has_witness = False

    def create(self, write_disk, network="bridge"):
        def with_ceph(disk):
            write_disk(disk)
            output(IMAGE, "satisfy", disk, PACKAGES)
            output(IMAGE, "run", disk, "sh", "-ec", _TUNE + _FEWER_MODULES * (len(self.hosts) > 1))

        super().create(with_ceph, network)
        if len(self.hosts) > 1:
            self.hosts[1].run(_SERVE_TIME)
            for host in self.hosts[::2]:
                host.run("systemctl restart chrony; chronyc waitsync 60 0.2 0 2")


@contextmanager
def ceph_hosts(name, size):
    """Provide a new cluster. With KEEP, its hosts stay for `ctl ssh`, but are not used again."""
    with managed(CephGroup(name, size, HARDWARE)) as group:
        group.destroy()
        with diagnosed(group.hosts):
            group.up()
        note("the cluster is formed")
        yield group.hosts


@contextmanager
def diagnosed(hosts):
    """Print the state and logs of all hosts if the block fails."""
    try:
        yield
    except BaseException:
        for host in (one for one in hosts if one.pid):
            try:
                note(f"===== {host.name}\n{host.attempt(_DIAGNOSIS).stdout}")
                for task in host.node.tasks.get(source="all", limit=15):
                    lines = [one["t"] for one in host.node.tasks(task["upid"]).log.get(limit=500)]
                    note("\n    ".join([f"{task['upid']} {task.get('status')}", *lines[-40:]]))
            except Exception as error:
                note(f"no diagnosis of {host.name}: {error!r}\n{host.console()[-3000:]}")
        raise


def kvorum(host, line):
    """Run a command as the manual gives it, and log its output."""
    note(f"{host.name}: kvorum {line}")
    # The set-up waits for several steps, each of which starts many Python programs.
    done = host.attempt(f"kvorum --timeout 300 {line} 2>&1", timeout_s=2 * WAIT_S)
    note(done.stdout)
    assert done.returncode == 0, done.stdout
    return done.stdout


def summary_until(host, check, what):
    seen = []

    def holds():
        summary = host.api.cluster.ceph.summary.get()
        if (state := [summary.get("recovery"), *(one["message"] for one in summary["warnings"])]) not in seen[-1:]:
            seen.append(state)
            note(state)
        # Each question costs the host a process.
        return ("quorum" in summary and check(summary) and summary) or time.sleep(15)

    return wait_for(holds, what, WAIT_S)


def recover(host):
    return summary_until(host, lambda summary: not summary["recovery"], "Ceph's recovery")


def osds(host):
    """Return the OSDs by node and disk, such as `n1:vdb`."""
    (root,) = (one for one in host.node.ceph.osd.get()["root"]["children"] if one["name"] == "default")
    return {f"{osd['host']}:{osd.get('devices')}": osd for node in root["children"] for osd in node["children"]}


def crash_reports(hosts):
    """Return the daemon of each crash report, by the report's ID."""
    find = "find /var/lib/ceph/crash -name meta"
    reports = [json.loads(host.run(f"cat {path}")) for host in hosts for path in host.run(find).split()]
    return {one["crash_id"]: one["entity_name"] for one in reports}


def start_vm(host):
    """Start a VM that writes a counter to its disk every second. The disk also holds PAYLOAD."""
    image = host.directory / "payload.raw"
    image.write_bytes(micro.build().read_bytes().ljust(MIB, b"\0")[:MIB] + PAYLOAD)
    host.upload(image, "/srv/payload.raw")
    disk = "ceph:0,import-from=/srv/payload.raw,format=raw"
    host.finish(host.node.qemu.post(vmid=VM, memory=16, virtio0=disk, serial0="socket"))
    host.finish(host.node.qemu(VM).status.start.post())
    note("the VM runs")


def assert_data_is_intact(host):
    """Check the payload's checksum, and that the guest's writes arrive."""
    host.run(f"rm -f /run/disk; rbd export --no-progress ceph/vm-{VM}-disk-0 /run/disk")
    assert host.run(f"tail -c +{MIB + 1} /run/disk | head -c {len(PAYLOAD)} | sha256sum").split()[0] == (
        hashlib.sha256(PAYLOAD).hexdigest()
    )
    stamp = f"rbd export ceph/vm-{VM}-disk-0 - 2>/dev/null | grep -aoE -m1 'BOOT \\w+ COUNT [0-9]+'"
    before = host.run(stamp)
    wait_for(lambda: host.run(stamp) != before, "a new write")


def fail_disk(host, disk):
    """Make every request to an OSD's disk fail, and return the OSD's number once Ceph has noticed."""
    number = osds(host)[f"{host.name}:{disk}"]["id"]
    note(f"failing {disk} of {host.name}: {host.monitor(f'drive_del {disk}')}")
    summary_until(host, lambda summary: summary["osds_up"] < summary["osds"], "the OSD to fail")
    return number
