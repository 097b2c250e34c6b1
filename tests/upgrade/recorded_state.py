"""Adds the data that 0.3.0 introduced to a recorded cluster, and notes how the release itself reports it."""

import json
import re

import pytest
from google.protobuf.json_format import MessageToDict
from upgrade.recorded_guests import NEVER, path_of, shell, write_marks

from kvorum.errors import TaskFailed
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER, GUEST_KIND_VM

from cluster.directory import directory_on
from cluster.guest_lab import BUSYBOX, beats, micro, until

# Relative to the lab's directory.
REPORTED = "shared/reported.json"
TRASHED_RULES = b"[RULES]\nIN SSH(ACCEPT)\n"
DAMAGED = "local:backup/vzdump-qemu-105-2020_01_01-00_00_00.vma.zst"
ACKNOWLEDGED = "realm-sync-failed/sync"
PROBLEM_KINDS = {"realm-sync-failed", "update-failed", "backup-damaged"}
# Runs under the release. A lab has no systemd, so its agents refuse to start an update.
FAILED_UPDATE = """
from agent.update import plan as p, transitions as t

nodes, options = (p.NodeRecord(name="n1"), p.NodeRecord(name="n2")), p.Options(stop_guests=True, timeout_s=600)
plan = p.Plan(id="recorded", user="root@pam", options=options, nodes=nodes, start_time=1000, change_time=2000)
plan = t.record(plan, packages=3, boot_id="b", working=("local",), rebooted=True, old_qemu=(100,), notes=("a note",))
plan = t.advance(t.advance(plan, p.Step.done), p.Step.upgrade)
print(p.render(t.fail(plan, "dpkg failed")).decode(), end="")
"""


def add_incremental_backups(node, client):
    """The marks are 5 in the first backups and 4 in the second, which reuse the rest of the first."""
    client.storages.add("steps", "restic", {"repository": "/srv/shared/steps", "password": "secret"})
    options = {"vmid": "100,101", "storage": "steps"}
    write_marks(node, client, 5)
    earlier = {boot for boot, _ in beats(client, 100)}
    client.tasks.wait(client.guests.start(100))
    until(lambda: {boot for boot, _ in beats(client, 100)} - earlier, "VM 100 to boot")
    client.tasks.wait(client.backups.create(options))
    blocks = shell(node, "virsh -q qemu-monitor-command --hmp kvorum-100 'info block'")
    for device in re.findall(r"Attached to: +(\S+)", blocks)[1:]:
        command = f'qemu-io -d {device} "write -q -P 4 0 64k"'
        assert not shell(node, 'virsh -q qemu-monitor-command --hmp kvorum-100 "$1"', command)
    shell(node, 'echo 4 >"$1/mark"', path_of(client, 101, "rootfs"))
    log = "\n".join(client.tasks.log(client.tasks.wait(client.backups.create(options)).upid))
    assert "segments changed" in log and "in full" not in log, log
    client.tasks.wait(client.guests.stop(100))


def add_trash(node, client):
    """Delete VM 103 and container 104 with the mark 6, and a disk of VM 105 with the mark 7."""
    client.storages.update("local", {"trash-days": "1"})
    vm = micro("local", scsi1="local:0.001,format=qcow2", scsi2="local:0.001,format=raw")
    box = {**BUSYBOX, "arch": "amd64", "rootfs": "local:0", "unprivileged": "1"}
    client.tasks.wait(client.guests.create(103, GUEST_KIND_VM, vm))
    client.tasks.wait(client.guests.create(104, GUEST_KIND_CONTAINER, box, template="local:vztmpl/empty.tar.gz"))
    client.firewall.update("guests/103", TRASHED_RULES, expected_version=0)
    write_marks(node, client, 6, vm=103, container=104)
    for vmid in (103, 104):
        client.tasks.wait(client.snapshots.create(vmid, "kept"))
        client.tasks.wait(client.guests.delete(vmid))
    node.run(["qemu-io", "-f", "raw", "-c", "write -P 7 0 64k", path_of(client, 105, "scsi2")])
    client.guests.update(105, {}, delete_keys=["scsi2"], erase=True)
    # The longest `trash-days` would let the record expire after ten years.
    for entry in client.trash.list():
        path = f"priv/trash/{entry.id}.json"
        client.store.write(path, re.sub(rb'("expires_s": ?)\d+', rb"\g<1>4070908800", client.store.get(path).content))


def add_quota(client):
    """VM 105 is in a pool with a quota. Only the ledger has the size of its unused disk."""
    client.access.create_pool("team")
    client.quotas.update("team", {"guests": "2", "vcpus": "4", "memory": "64", "disk": "16M"})
    disks = {f"scsi{number}": f"local:{size},format=raw" for number, size in enumerate(("1M", "8M", "2M"))}
    client.tasks.wait(client.guests.create(105, GUEST_KIND_VM, {"memory": "16", **disks}, pool="team"))
    client.guests.update(105, {}, delete_keys=["scsi1"])


def add_verifications(node, client):
    client.tasks.wait(client.backups.verify(storage="steps"))
    shell(node, 'echo damaged >"/var/lib/vz/dump/$1"', DAMAGED.partition("/")[2])
    with pytest.raises(TaskFailed):
        client.tasks.wait(client.backups.verify(archive=DAMAGED))


def add_realm_sync(node, client):
    """The job succeeds, and then fails because the directory is gone."""
    with directory_on(node) as options:
        client.realms.create("corp", "ldap", options)
        client.realms.create_job("sync", "corp", {"schedule": NEVER, "scope": "users"})
        client.tasks.wait(client.realms.run_job("sync"))
    with pytest.raises(TaskFailed):
        client.tasks.wait(client.realms.run_job("sync"))


def add_link_addresses(lab):
    addresses = {node.name: f"10.78.0.{node.layout.number}" for node in lab.nodes}
    for node in lab.nodes:
        node.run(["ip", "address", "add", f"{addresses[node.name]}/24", "dev", "vmbr0"])
    return addresses


def problems(client):
    """Return the health problems that the record causes. Others depend on the machine."""
    return {one.id: one for one in client.health.get().problems if one.kind in PROBLEM_KINDS}


def reported(client):
    """Return the API's view of the data as JSON. Lists become objects, so that their order does not matter."""
    parts = {
        "trash": {one.id: one for one in client.trash.list()},
        "quotas": {one.pool: one for one in client.quotas.list()},
        "health": problems(client),
        "backups": {
            one.volid: one.verification
            for storage in ("local", "steps")
            for one in client.volumes.list(storage, content="backup")
        },
        "backup jobs": {one.id: one for one in client.backups.jobs("once")},
        "backup results": {str(one.vmid): one for one in client.backups.coverage()},
        "realm sync": {one.id: one for one in client.realms.jobs()},
        "update": {"latest": client.updates.get()},
    }
    found = {
        part: {key: MessageToDict(one, preserving_proto_field_name=True) for key, one in messages.items()}
        for part, messages in parts.items()
    }
    # A later release may reword problems, and the next run depends on the time zone.
    for fields in (one for part in found.values() for one in part.values()):
        for name in ("title", "cause", "remedy", "next_run_time"):
            fields.pop(name, None)
    return found


def add_all(release, lab, client):
    node = lab.node("n1")
    add_quota(client)
    # Only a scheduled run gives a job a result.
    client.backups.create_job("once", {"vmid": "105", "storage": "local", "schedule": "*:*", "compress": "zstd"})
    client.cluster.set_link(1, add_link_addresses(lab), priority=1)
    add_incremental_backups(node, client)
    add_realm_sync(node, client)
    until(lambda: client.backups.jobs("once")[0].success_time, "the scheduled backup", max_wait_s=120)
    client.backups.update_job("once", {"schedule": NEVER})
    until(lambda: not client.guests.get(105).lock, "the end of the backup")
    add_trash(node, client)
    add_verifications(node, client)
    client.store.write("update.json", release.run(FAILED_UPDATE).encode())
    until(lambda: {one.kind for one in problems(client).values()} == PROBLEM_KINDS, "the health problems")
    client.health.acknowledge(ACKNOWLEDGED, comment="the directory has moved")
    until(lambda: problems(client)[ACKNOWLEDGED].HasField("acknowledgement"), "the acknowledgement")
    (lab.layout.directory / REPORTED).write_text(json.dumps(reported(client), indent=1))
