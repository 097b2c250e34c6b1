"""Incremental backups, live restore, and verification and copy jobs, with real QEMU, LXC and restic."""

import io
import json
import re
import tarfile

import pytest

from kvorum.errors import InvalidInput, KvorumError, NotFound, Refused, TaskFailed

from cluster.backup_site import DATA, add_repository, backup_lab, empty_site
from cluster.guest_lab import beat_after, client_of, state, until
from support import restic

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
soak = pytest.mark.soak
RESTIC = f"RESTIC_PASSWORD={restic.PASSWORD} restic --no-cache --repo /srv/shared/vault"
# From the manual.
BY_HAND = """
truncate -s "$(python3 -c 'import json; print(json.load(open("config/backup.json"))["disks"]["drive-scsi1"]["size"])')" disk.raw
for file in disks/drive-scsi1/*/*; do dd if="$file" of=disk.raw bs=4M seek="${file##*/}" conv=notrunc status=none; done
"""


@pytest.fixture(scope="module")
def lab():
    with backup_lab(2) as lab, client_of(lab.node("n1")) as client:
        for name in ("vault", "offsite"):
            add_repository(lab, client, name)
        yield lab


@pytest.fixture
def site(lab):
    with empty_site(lab) as site:
        yield site
        for storage in ("vault", "offsite"):
            site.shell(f"cd /srv/shared/{storage}; rm -rf snapshots/* index/* data/*")


def back_up(site, **options):
    """Return the new backup and the task's log."""
    site.wait(upid := site.begin(storage="vault", **options))
    log = "\n".join(site.client.tasks.log(upid))
    return re.search(r"finished (vault:\S+)", log)[1], log


def write(site, pattern, offset, vmid=100):
    command = f'qemu-io -d scsi1-0-0-1 "write -q -P {pattern} {offset} 64k"'
    assert not site.shell(f"virsh -q qemu-monitor-command --hmp kvorum-{vmid} '{command}'")


def start_vm(site, **more):
    site.vm(scsihw="virtio-scsi-single", scsi1=f"{DATA},iothread=1", **more)
    config = site.client.guests.get(100).config
    return config["scsi1"].partition(",")[0]


def test_a_second_backup_reads_only_what_changed(site):
    start_vm(site)
    first, log = back_up(site)
    assert "scsi1: reading in full: this repository has no earlier" in log
    before = site.checksums(100, "scsi1")
    write(site, 7, "13M")
    second, log = back_up(site, compare_segments="5", notes_template="second")
    assert "scsi1: 1 of 5 segments changed" in log and "comparing" in log and "differs" not in log
    assert site.is_released() and site.client.volumes.get(second).notes == "second"
    site.restore(first, 101)
    site.wait(site.client.backups.prune("vault", "keep-last=1"))
    site.restore(second, 102)
    assert site.checksums(101, "scsi1") == before != site.checksums(102, "scsi1") == site.checksums(100, "scsi1")
    by_hand = site.shell(f"cd $(mktemp -d); {RESTIC} -q restore latest --target . >&2; {BY_HAND} sha256sum <disk.raw")
    assert [by_hand.split()[0]] == site.checksums(100, "scsi1")
    site.wait(site.client.backups.restore_disk(second, "scsi1", 101, storage="local"))
    assert site.checksums(101, "unused0") == site.checksums(100, "scsi1")
    with pytest.raises(TaskFailed, match="has no disk 'scsi9'"):
        site.wait(site.client.backups.restore_disk(second, "scsi9", 101, storage="local"))


@soak
def test_a_migrated_vm_is_still_backed_up_incrementally(site):
    start_vm(site)
    back_up(site)
    write(site, 7, "13M")
    for node in ("n2", "n1"):
        site.wait(site.client.guests.migrate(100, node, with_local_disks=True))
    write(site, 8, "5M")
    archive, log = back_up(site)
    assert "scsi1: 2 of 5 segments changed" in log
    site.restore(archive)
    assert site.checksums(101, "scsi1") == site.checksums(100, "scsi1")


@soak
def test_a_write_that_bypasses_qemu_is_found_by_the_comparison_or_the_full_read(site):
    site.vm(scsi1="local:0,import-from=/srv/shared/data.raw,format=raw")
    path = site.client.volumes.get(site.client.guests.get(100).config["scsi1"].partition(",")[0]).path
    back_up(site)
    for vmid, options, text in ((101, {"compare_segments": "100"}, "differs"), (102, {"full_read_days": "0"}, "is 0")):
        site.shell(f"echo {vmid} | dd of={path} bs=512 seek=9 conv=notrunc,fsync status=none")
        archive, log = back_up(site, **options)
        site.restore(archive, vmid)
        assert text in log and site.checksums(vmid, "scsi1") == site.checksums(100, "scsi1")


@soak
def test_a_vm_that_dies_during_its_backup_leaves_no_snapshot(site):
    start_vm(site)
    upid = site.begin(storage="vault", bwlimit="1024")
    until(lambda: any("MiB of" in line for line in site.client.tasks.log(upid)), "the transfer starts")
    site.shell(f"kill -KILL {site.client.guests.get(100).pid}")
    with pytest.raises(TaskFailed, match="during this task"):
        site.wait(upid)
    assert not site.archives("vault") and not site.shell("ls /srv/shared/vault/locks")


def test_a_container_is_stored_as_files(site):
    site.container(rootfs="local:0.05", mp0="local:0,mp=/srv/data,backup=1", mp1="local:0,mp=/cache")
    site.shell("cd /srv/data; echo hello >a; chown 12:34 a; ln a b; ln -s /etc c; touch x.log y.tmp /tmp/t", 100)
    archive, log = back_up(site, exclude_path="/srv/*/*.log\n*.tmp")
    assert "while the container runs" in log and site.is_released()
    facts = "cd /srv/data; stat -c '%N %u %g %h %a' a b c . /srv; md5sum a /bin/busybox"
    # The others have new user IDs on the host, or a new volume.
    for vmid, config in ((101, {}), (102, {"unprivileged": "0"}), (103, {"mp2": "local:0.02,mp=/bin"})):
        site.restore(archive, vmid, start=True, config=config)
        assert site.shell(facts, vmid) == site.shell(facts, 100)
        assert site.shell("ls /srv/data/x.log /srv/data/y.tmp /tmp/t || true", vmid) == ""
    files = site.client.backups.files
    assert [(one.path, one.type) for one in files(archive, "/srv")] == [(b"/srv/data", "d")]
    assert [one.type for one in files(archive, "/srv/data")] == ["f", "f", "l"]
    with pytest.raises(NotFound):
        files(archive, "/srv/data/c/passwd")
    assert [one.data for one in site.client.backups.download(archive, "/srv/data/a", node="n2")] == [b"hello\n"]
    data = b"".join(one.data for one in site.client.backups.download(archive, "/srv"))
    with tarfile.open(fileobj=io.BytesIO(data)) as extracted:
        assert extracted.getmember("./srv/data/a").uid == 12 and extracted.getmember("./srv/data/b").islnk()
    site.wait(site.client.guests.stop(100))
    back_up(site)
    assert int(re.search(r"read (\d+) files, [1-9]\d* unchanged", back_up(site)[1])[1]) == 2


@soak
def test_sparse_files_fit_their_volume_again(site):
    site.container(rootfs="local:0.05")
    site.shell("dd if=/dev/urandom of=/sparse bs=1048576 count=1 seek=200", 100)
    site.restore(back_up(site)[0], start=True)
    assert site.shell("md5sum /sparse", 101) == site.shell("md5sum /sparse", 100)


def begin_live(site, archive, vmid, **options):
    upid = site.client.backups.restore(archive, vmid, live=True, unique=True, bytes_per_second=400 << 10, **options)
    until(lambda: state(site.client, vmid) == "running" or site.client.tasks.get(upid).error, "the VM starts")
    assert site.client.guests.get(vmid).lock == "create", site.client.tasks.log(upid)
    return upid


@pytest.mark.parametrize("end", ["runs", pytest.param("stops", marks=soak)])
def test_a_live_restore_keeps_what_the_vm_writes_meanwhile(site, end):
    start_vm(site)
    archive, _ = back_up(site)
    upid = begin_live(site, archive, 101)
    for vmid in (100, 101):
        write(site, 9, "1M", vmid)
        write(site, 0, "2M", vmid)
        site.shell(f"""virsh -q qemu-monitor-command --hmp kvorum-{vmid} 'qemu-io -d scsi1-0-0-1 flush'""")
    pid = site.client.guests.get(101).pid
    if end == "stops":
        site.wait(site.client.guests.stop(101))
    site.wait(upid)
    restored = site.client.guests.get(101)
    assert not restored.lock and restored.pid == (pid if end == "runs" else 0) and not site.leftovers()
    assert site.checksums(101, "scsi1") == site.checksums(100, "scsi1")
    if end == "runs":
        for vmid in (100, 101):
            write(site, 5, "17M", vmid)
        site.wait(site.client.guests.stop(101))
        site.wait(site.client.guests.stop(100))
        assert site.checksums(101, "scsi1") == site.checksums(100, "scsi1")
    assert not site.shell("ls /srv/shared/vault/locks")


@soak
@pytest.mark.parametrize("fault", ["cancel", "kill", "repository"])
def test_a_failed_live_restore_leaves_the_replaced_vm_as_it_was(site, fault):
    start_vm(site)
    site.client.store.write("firewall/100.fw", b"[RULES]\nIN ACCEPT -p tcp -dport 22\n", parents=True)
    archive, _ = back_up(site)
    write(site, 3, "1M")
    site.wait(site.client.guests.stop(100))
    site.client.store.write("firewall/100.fw", b"[RULES]\n")
    before, sums = site.client.guests.get(100).config, site.checksums(100, "scsi1")
    if fault == "repository":
        # The largest pack is mostly the second disk.
        pack = site.shell("ls -S /srv/shared/vault/data/*/* | head -1")
        site.shell(f"cp {pack} /tmp/pack; echo damage | dd of={pack} bs=1M seek=2 conv=notrunc")
        with pytest.raises(TaskFailed, match="what it wrote since its start is lost"):
            site.restore(archive, 100, force=True, live=True)
        site.shell(f"cp /tmp/pack {pack}")
    else:
        upid = begin_live(site, archive, 100, force=True)
        site.client.tasks.cancel(upid) if fault == "cancel" else site.node.kill_unit("agent")

    def is_undone():
        try:
            return (
                site.client.guests.get(100).config == before
                and len(site.client.volumes.list("local", content="images")) == 2
            )
        except KvorumError:
            return False

    until(is_undone, "the restore is undone")
    until(lambda: not site.leftovers(), "the scratch files are removed")
    assert state(site.client, 100) == "stopped" and site.checksums(100, "scsi1") == sums
    assert site.client.store.get("firewall/100.fw").content == b"[RULES]\n"
    site.wait(site.client.backups.restore(archive, 100, force=True, live=True))
    assert beat_after(site.client, 100, 0) and len(site.client.volumes.list("local", content="images")) == 2
    assert not [key for key in site.client.guests.get(100).config if key.startswith("unused")]


def test_a_live_restore_of_an_archive_is_refused(site):
    site.vm(start=False)
    with pytest.raises(TaskFailed, match="needs an incremental backup"):
        site.restore(site.back_up(storage="vault", incremental="0"), live=True)


@soak
def test_jobs_copy_and_verify_backups(site):
    start_vm(site)
    backups = site.client.backups
    old, new = back_up(site)[0], back_up(site)[0]
    with pytest.raises(InvalidInput, match="not a restic storage"):
        backups.create_job("wrong", {"schedule": "daily", "storage": "nas", "target": "offsite"}, job_type="copy")
    site.shell(
        "kvorum backup copy-job create away --schedule minutely --storage vault --target offsite --prune-backups keep-last=1"
    )
    until(lambda: backups.jobs(job_type="copy")[0].success_time, "the job runs", max_wait_s=120)
    site.shell("kvorum backup copy-job set away --enabled 0; kvorum backup copy-job run away")
    (copy,) = site.client.volumes.list("offsite")
    assert copy.volid == new.replace("vault", "offsite") and not backups.jobs()
    site.restore(copy.volid)
    assert site.checksums(101, "scsi1") == site.checksums(100, "scsi1")

    def problems():
        return {one.kind for one in site.client.health.get().problems if one.kind.startswith("backup")}

    write(site, 1, "9M")
    site.shell("ls /srv/shared/vault/data/*/* >/tmp/packs")
    damaged = back_up(site)[0]
    site.shell(
        "for pack in $(ls /srv/shared/vault/data/*/* | grep -vFf /tmp/packs); do echo x | dd of=$pack conv=notrunc; done"
    )
    site.shell("kvorum backup verify-job create check --schedule minutely --storage vault")
    until(lambda: problems() == {"backup-damaged", "backup-job-failed"}, "the health entries", max_wait_s=150)
    site.shell("kvorum backup verify-job delete check; kvorum backup copy-job delete away")
    results = {one.volid: one.verification.state for one in site.client.volumes.list("vault")}
    assert results == {old: "ok", new: "ok", damaged: "failed"}
    # The damaged backup keeps no other from being copied.
    with pytest.raises(TaskFailed, match="cannot copy 1 backup"):
        site.wait(backups.copy({"storage": "vault", "target": "offsite"}))
    assert len(site.archives("offsite")) == 2
    with pytest.raises(Refused, match="has failed verification"):
        backups.restore(damaged, 102, live=True)
    until(lambda: problems() == {"backup-damaged"}, "the job's entry to end")
    archive, log = back_up(site)
    assert "cannot be the parent" in log and "scsi1: reading in full" in log and "damaged file(s)" in log
    site.restore(archive, 102)
    assert site.checksums(102, "scsi1") == site.checksums(100, "scsi1")
    # Its own metadata is lost too.
    assert f"{damaged} is still damaged" in log
    site.wait(site.client.volumes.remove(damaged))
    site.wait(backups.verify(storage="vault"))
    until(lambda: not problems(), "the entries end")


@soak
@pytest.mark.parametrize(("samples", "warning"), [("0", "starting again without"), ("64", "is unreadable")])
def test_a_backup_reads_in_full_if_its_parent_has_lost_data(site, samples, warning):
    start_vm(site)
    back_up(site)
    # The parent's own description stays readable if only the packs of the backup before it are lost.
    packs = "ls /srv/shared/vault/data/*/*"
    before = set(site.shell(packs).split())
    write(site, 1, "9M")
    back_up(site)
    lost = set(site.shell(packs).split()) - before
    write(site, 2, "13M")
    back_up(site)
    site.shell(f"rm {' '.join(lost)}; {RESTIC} -q rebuild-index")
    archive, log = back_up(site, **{"compare-segments": samples})
    site.restore(archive)
    assert warning in log and site.checksums(101, "scsi1") == site.checksums(100, "scsi1"), log


@soak
def test_a_damaged_directory_fails_a_containers_verification(site):
    site.container()
    archive, _ = back_up(site)
    site.wait(site.client.backups.verify(archive=archive))
    tree = json.loads(site.shell(f"{RESTIC} cat snapshot $({RESTIC} -q list snapshots)"))["tree"]
    for name in ("volumes", "rootfs", "etc"):
        nodes = json.loads(site.shell(f"{RESTIC} -q cat blob {tree}"))["nodes"]
        tree = next(node["subtree"] for node in nodes if node["name"] == name)
    packs = json.loads(site.shell(f"{RESTIC} -q cat index $({RESTIC} -q list index)"))["packs"]
    ((pack, offset),) = ((pack["id"], blob["offset"]) for pack in packs for blob in pack["blobs"] if blob["id"] == tree)
    site.shell(f"echo damage | dd of=/srv/shared/vault/data/{pack[:2]}/{pack} bs=1 seek={offset + 20} conv=notrunc")
    with pytest.raises(TaskFailed, match="verification failed"):
        site.wait(site.client.backups.verify(archive=archive))
    site.client.store.delete("backup-results/verified", recursive=True)
