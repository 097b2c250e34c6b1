"""A small VM survives repeated live migrations under KVM. Prints their pause beside that of plain libvirt."""

import re
import statistics
from datetime import datetime

from host import guests

VMID = 110
ROUND_TRIPS = 3
WATCH = "stdbuf -oL virsh -c qemu:///system event --loop --timestamp --event lifecycle"


def with_kvorum(source, target):
    source.finish(source.node.qemu(VMID).migrate.post(target=target.name, online=1))


def with_libvirt(source, target):
    """Migrate as `make bench-migration` does, with TLS and default settings."""
    # Node certificates name the UUID, not the address.
    names = target.run("openssl x509 -in /var/lib/kvorum/pki/qemu/server-cert.pem -noout -ext subjectAltName")
    uid = re.search(r"DNS:([0-9a-f-]{32,36})", names)[1]
    uri = f"qemu+ssh://{target.address}/system?keyfile=/root/key&no_verify=1"
    options = f"--live --tls --tls-destination {uid} --migrateuri tcp://{target.address}"
    source.run(f"virsh -c qemu:///system migrate {options} kvorum-{VMID} '{uri}'")


def last_event(host, event):
    found = re.findall(rf"^(.*): event 'lifecycle' .*'kvorum-{VMID}': {event}", host.run("cat /run/events"), re.M)
    return datetime.fromisoformat(found[-1]).timestamp()


def round_trip(move, n1, n2):
    """Return the mean pause in seconds. The offset between the hosts' clocks cancels out over both directions."""
    pauses_s = []
    for source, target in ((n1, n2), (n2, n1)):
        move(source, target)
        guests.assert_uses_kvm(target, VMID)
        pauses_s.append(last_event(target, "Resumed") - last_event(source, "Suspended"))
    return statistics.mean(pauses_s)


def test_vm_survives_round_trips(group):
    n1, n2, _ = group.hosts
    for host in (n1, n2):
        host.run("install -m 600 /dev/stdin /root/key", (group.directory / "key").read_text())
        host.attempt("systemctl stop events")
        host.run(f"systemd-run --collect --unit events -p StandardOutput=truncate:/run/events {WATCH}")
    pauses_s = {with_kvorum: [], with_libvirt: []}
    with guests.vm(n1, VMID, "shared", net0="virtio,bridge=vmbr0"):
        boot = guests.boot_id(n1, VMID)
        for _ in range(ROUND_TRIPS):
            for move, samples in pauses_s.items():
                samples.append(round_trip(move, n1, n2))
        assert guests.boot_id(n1, VMID) == boot
    for move, samples in pauses_s.items():
        print(f"pause {move.__name__}:", ", ".join(f"{pause_s * 1000:.0f} ms" for pause_s in sorted(samples)))
