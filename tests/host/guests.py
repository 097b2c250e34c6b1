"""Small guests for host tests. Both kinds print a counter on their console and shut down cleanly."""

import re
from contextlib import contextmanager

from host.machine import wait_for


def vm(host, vmid, storage="local", **options):
    """Provide a running VM as a REST resource, and delete it afterwards."""
    disk = f"{storage}:0,import-from=/srv/micro.raw,format=raw"
    return _guest(host, "qemu", vmid, {"memory": 16, "virtio0": disk, "serial0": "socket", **options})


def container(host, vmid, storage="local", **options):
    """Provide a running unprivileged container as a REST resource, and delete it afterwards."""
    defaults = {"ostemplate": "local:vztmpl/busybox.tar.gz", "rootfs": f"{storage}:1", "memory": 64, "unprivileged": 1}
    return _guest(host, "lxc", vmid, defaults | options)


@contextmanager
def _guest(host, kind, vmid, options):
    delete(host, vmid)
    try:
        host.finish(host.node(kind).post(vmid=vmid, **options))
        host.finish(host.node(kind)(vmid).status.start.post())
        yield host.node(kind)(vmid)
    finally:
        delete(host, vmid)


def delete(host, vmid):
    """Delete a guest and its HA resource, if they exist on any node."""
    for resource in host.api.cluster.ha.resources.get():
        if resource["sid"].endswith(f":{vmid}"):
            host.api.cluster.ha.resources(resource["sid"]).delete()
            # Until the manager has dropped the resource, HA would restart a stopped guest.
            files = "/etc/kvorum/ha/manager_status /run/kvorum/keeper/guests.json"
            host.run(f"while grep -qsE '(vm|ct):{vmid}' {files}; do sleep 0.2; done")
    for row in host.api.cluster.resources.get(type="vm"):
        if row["vmid"] == vmid:
            guest = host.api.nodes(row["node"])(row["type"])(vmid)
            if guest.status.current.get()["status"] != "stopped":
                host.finish(guest.status.stop.post())
            host.finish(guest.delete())


def console(host, vmid):
    return host.attempt(f"cat /var/log/kvorum/console/{vmid}.log").stdout


def boot_id(host, vmid):
    """Wait until the guest's counter advances on this host, and return the ID of the guest's current boot."""

    def last():
        return re.findall(r"BOOT (\S+) COUNT (\S+)\s", console(host, vmid))[-1:]

    before = last()
    return wait_for(lambda: (now := last()) != before and now, f"guest {vmid} to run on {host.name}")[0][0]


def assert_confined(host, vmid):
    process = f"/proc/$(cat /run/libvirt/qemu/kvorum-{vmid}.pid)"
    assert host.run(f"stat -c %U {process}") == "libvirt-qemu"
    assert re.fullmatch(r"libvirt-[0-9a-f-]{36} \(enforce\)", host.run(f"cat {process}/attr/current"))
    assert int(host.run(f"grep CapEff {process}/status").split()[1], 16) == 0


def has_process(host, vmid):
    """Return whether the VM's QEMU runs on a host. The agent and libvirt also start QEMU to probe it."""
    return bool(host.run(f"pgrep -f '[g]uest=kvorum-{vmid},' || test $? = 1"))


def assert_uses_kvm(host, vmid):
    process = f"/proc/$(cat /run/libvirt/qemu/kvorum-{vmid}.pid)"
    assert "-accel kvm" in host.run(f"tr '\\0' ' ' <{process}/cmdline")
    assert "anon_inode:kvm-vcpu:0" in host.run(f"ls -l {process}/fd")


def watchdog_is_armed(host):
    return host.run("cat /sys/class/watchdog/watchdog0/state") == "active"


def add_to_ha(host, sid):
    # Emulated hosts stall for longer than the default profile allows.
    host.run("kvorum --timeout 120 ha profile patient")
    host.api.cluster.ha.resources.post(sid=sid)
    wait_for(lambda: watchdog_is_armed(host), "the watchdog")
    status = host.api.cluster.ha.status.current
    wait_for(lambda: any(row.get("sid") == sid and row["state"] == "started" for row in status.get()), sid)
