"""Backup and restore with real QEMU, LXC, compressors and restic."""

import io
import shutil
import tarfile
import time
from contextlib import suppress

import pytest

import kvorum
from agent.guests import former_guests
from kvorum.errors import KvorumError, Locked, PermissionDenied, TaskFailed
from kvorum.node import AGENT_SOCKET
from kvorum.v1.guest_pb2 import GUEST_KIND_VM
from lab.images import linux

from cluster.backup_site import DATA, Site, add_repository, backup_lab, empty_site
from cluster.guest_lab import beat_after, client_of, cluster_lab, micro, state, until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
soak = pytest.mark.soak
RULES = b"[RULES]\nIN ACCEPT -p tcp -dport 22\n"
CASES = [
    ("snapshot", "zstd"),
    *(pytest.param(*case, marks=soak) for case in (("suspend", "lzo"), ("stop", "gzip"), ("snapshot", "0"))),
]


@pytest.fixture(scope="module")
def lab():
    with backup_lab(2) as lab:
        yield lab


@pytest.fixture
def site(lab):
    with empty_site(lab) as site:
        yield site


@pytest.mark.parametrize(("mode", "compress"), CASES)
def test_vm_round_trip(site, mode, compress):
    site.vm(scsi2="local:0.01,backup=0", net0="virtio,bridge=vmbr0", ide2="local:cloudinit")
    site.client.store.write("firewall/100.fw", RULES, parents=True)
    beat_after(site.client, 100, 0)
    before = site.client.guests.get(100)
    archive = site.back_up(mode=mode, compress=compress, notes_template="{{guestname}} on {{node}}")
    assert site.is_released() and (site.client.guests.get(100).pid != before.pid) == (mode == "stop")
    assert site.client.volumes.get(archive).notes == "micro on n1"
    config = site.restore(archive, unique=True, start=True)
    assert "scsi2" not in config and config["net0"] != before.config["net0"] and "vm-101-cloudinit" in config["ide2"]
    assert site.checksums(101, "scsi1") == site.checksums(100, "scsi1")
    assert site.client.store.get("firewall/101.fw").content == RULES and beat_after(site.client, 101, 0)


def test_a_backup_in_the_second_of_an_earlier_guests_deletion_is_the_new_guests(site):
    site.container()
    time.sleep(1 - time.time() % 1)
    earlier = former_guests.FormerGuest(vmid=100, generation=1, deleted_s=int(time.time()))
    site.client.store.write(former_guests.PATH, former_guests.encode([earlier]), parents=True)
    site.client.tasks.wait(site.client.backups.create({"vmid": "100", "storage": "local"}))
    assert len(site.client.volumes.list("local", content="backup", vmid=100)) == 1


@pytest.mark.parametrize(("mode", "compress"), CASES)
def test_container_round_trip(site, mode, compress):
    site.container(mp0="local:0.05,mp=/srv/data,backup=1", mp1="local:0,mp=/cache")
    site.shell("cd /srv/data; echo hello >a; chown 12:34 a; ln a b; ln -s /etc c; touch x.log /tmp/t /cache/c", 100)
    site.client.store.write("firewall/100.fw", RULES, parents=True)
    archive = site.back_up(mode=mode, compress=compress, exclude_path="/srv/*/*.log")
    assert site.is_released()
    site.restore(archive, start=True)
    facts = "cd /srv/data; stat -c '%N %u %g %h %a' a b c /srv; md5sum a /bin/busybox"
    assert site.shell(facts, 101) == site.shell(facts, 100)
    assert site.shell("ls /srv/data/x.log /tmp/t /cache/c /etc/vzdump || true", 101) == ""
    assert site.client.store.get("firewall/101.fw").content == RULES
    files = site.client.backups.files(archive, "/srv/data")
    assert [(one.type, bool(one.link_target)) for one in files] == [("f", False), ("h", True), ("l", True)]
    assert [one.data for one in site.client.backups.download(archive, "/srv/data/a", node="n2")] == [b"hello\n"]


def test_overwriting_keeps_the_old_disks_until_the_new_ones_are_complete(site):
    site.vm(start=False, scsi2="local:0.01,backup=0")
    archive, before, sums = site.back_up(), site.client.guests.get(100).config, site.checksums(100, "scsi0", "scsi1")
    site.shell("cd /srv/shared; head -c 2000000 nas/dump/*.vma >cut.vma")
    with pytest.raises(TaskFailed, match="truncated"):
        site.restore("/srv/shared/cut.vma", 100, force=True)
    assert site.client.guests.get(100).config == before
    with pytest.raises(TaskFailed, match="no guest agent"):
        site.wait(site.client.backups.test(archive))
    after = site.restore(archive, 100, force=True)
    assert after["scsi2"] == before["scsi2"] and after["scsi1"] != before["scsi1"]
    assert site.checksums(100, "scsi0", "scsi1") == sums and len(site.client.volumes.list("local", vmid=100)) == 3
    site.restore(archive, node="n2", storage="shared", start=True)
    assert beat_after(site.client, 101, 0)


@pytest.mark.parametrize(
    ("kind", "fault"), [("vm", "cancel"), *(pytest.param(kind, "kill", marks=soak) for kind in ("vm", "container"))]
)
def test_an_interrupted_backup_releases_the_guest(site, kind, fault):
    getattr(site, kind)()
    upid = site.begin(bwlimit="1")
    until(lambda: "/dump/" in site.leftovers(), "the transfer starts")
    with pytest.raises(Locked):
        site.client.guests.unlock(100)
    site.client.tasks.cancel(upid) if fault == "cancel" else site.node.kill_unit("agent")
    until(site.is_released, "the guest is released", max_wait_s=180)
    assert site.archives() == [] and site.back_up()


@pytest.mark.parametrize("fault", ["cancel", pytest.param("kill", marks=soak)])
def test_an_interrupted_job_leaves_alone_a_guest_that_it_has_finished(site, fault):
    site.container()
    hook = f"/srv/shared/hook-{fault}"
    site.node.path(hook).write_text(
        '#!/bin/sh\n[ "$1" = job-end ] || exit 0\ntouch "$0.waits"\nwhile [ -e "$0.waits" ]; do sleep 0.1; done\n'
    )
    site.node.path(hook).chmod(0o755)
    upid = site.begin(mode="suspend", script=hook)
    until(site.node.path(f"{hook}.waits").exists, "the guest's backup ends")
    site.wait(site.client.guests.suspend(100))
    site.shell("echo 'lock: backup' >>/etc/kvorum/nodes/n1/lxc/100.conf")
    site.client.tasks.cancel(upid) if fault == "cancel" else site.node.kill_unit("agent")

    def is_cleaned_up():
        with suppress(KvorumError):
            return not site.client.tasks.list(running_only=True)

    until(is_cleaned_up, "the task's cleanup ends", max_wait_s=180)
    found = (site.client.guests.get(100).lock, state(site.client, 100))
    site.node.path(f"{hook}.waits").unlink()
    site.client.guests.unlock(100)
    assert found == ("backup", "paused")


def test_a_prune_keeps_the_backups_of_a_guest_whose_damage_another_node_has_found(site):
    site.client.storages.add("common", "dir", {"path": "/srv/shared/common", "content": "backup"})
    good, bad = (f"/srv/shared/common/dump/vzdump-lxc-177-2026_01_0{day}-00_00_00.tar.gz" for day in (1, 2))
    site.shell(f"mkdir -p /srv/shared/common/dump; tar -czf {good} -C /etc passwd; head -c -20 {good} >{bad}")
    with pytest.raises(TaskFailed, match="1 backup"):
        site.wait(site.client.backups.verify(storage="common"))
    site.wait(upid := site.client.backups.prune("common", "keep-last=1", node="n2"))
    assert len(site.archives("common")) == 2
    assert any("set 'shared=1'" in line for line in site.client.tasks.log(upid))
    site.client.storages.remove("common")


def test_a_full_target_prunes_nothing(site):
    site.vm()
    site.shell("mkdir -p /srv/shared/small; mount -t tmpfs -o size=4m small /srv/shared/small")
    site.client.storages.add(
        "small", "dir", {"path": "/srv/shared/small", "content": "backup", "prune-backups": "keep-last=1"}
    )
    good = site.back_up(storage="small")
    with pytest.raises(TaskFailed, match="small is full"):
        site.back_up(storage="small", compress="zstd")
    assert site.archives("small") == [good] and site.is_released()
    site.shell("mount -o remount,size=9m /srv/shared/small")
    assert [site.back_up(storage="small")] == site.archives("small") != [good]


def test_an_archive_grants_no_host_access(site):
    site.vm(start=False, args="-no-reboot")
    archive, access = site.back_up(), site.client.access
    access.create_user("ann@pve")
    access.grant("/", ["ann@pve"], ["PVEVMAdmin", "PVEDatastoreUser"])
    token = f"ann@pve!t={access.create_token('ann@pve!t').secret}"
    access.grant("/", ["ann@pve!t"], ["PVEVMAdmin", "PVEDatastoreUser"])
    with kvorum.connect(f"unix:{site.node.path(AGENT_SOCKET)}", token=token) as ann:
        with pytest.raises(TaskFailed, match=r"Sys\.Modify.*args"):
            site.wait(ann.backups.restore(archive, 101))
        with pytest.raises(PermissionDenied):
            ann.backups.create({"vmid": "100", "storage": "nas", "script": "/bin/true"})
        site.wait(ann.backups.restore(archive, 100, force=True))


def test_vzdump_conf_provides_defaults(site):
    site.vm(start=False)
    site.client.access.create_user("eve@pve")
    site.client.access.grant("/vms", ["eve@pve"], ["PVEVMAdmin"])
    site.client.access.grant("/storage/local", ["eve@pve"], ["PVEDatastoreUser"])
    token = f"eve@pve!t={site.client.access.create_token('eve@pve!t').secret}"
    site.client.access.grant("/", ["eve@pve!t"], ["Administrator"])
    site.client.store.write("vzdump.conf", b"storage: nas\ncompress: lzo\ntmpdir: /srv/shared\n")
    try:
        site.shell("printf 'compress: zstd\nmaxfiles: 3\n' >/etc/vzdump.conf")
        assert [site.client.backups.defaults(node=n).options["compress"] for n in ("n1", "n2")] == ["zstd", "lzo"]
        site.wait(upid := site.client.backups.create({"vmid": "100"}))
        assert site.archives()[0].endswith(".vma.zst")
        assert "/etc/vzdump.conf:2: 'maxfiles' is not applied" in "".join(site.client.tasks.log(upid))
        with kvorum.connect(f"unix:{site.node.path(AGENT_SOCKET)}", token=token) as eve:
            assert not {"storage", "tmpdir"} & set(eve.backups.defaults().options)
            with pytest.raises(PermissionDenied, match="/storage/nas"):
                eve.backups.create({"vmid": "100"})
        site.shell("echo 'prune-backups: keep=3' >/etc/vzdump.conf")
        with pytest.raises(KvorumError, match=r"/etc/vzdump\.conf:1: prune-backups"):
            site.begin()
    finally:
        site.shell("rm /etc/vzdump.conf /etc/kvorum/vzdump.conf")


@soak
@pytest.mark.parametrize("storage", ["nas", "segments"])
def test_a_restore_test_boots_a_vm_and_runs_a_command_in_it(lab, site, storage):
    if storage == "segments":
        add_repository(lab, site.client, storage)
    linux.write_boot_disk(linux.build_with_agent(), lab.layout.shared / "boot.raw")
    disk = "local:0,import-from=/srv/shared/boot.raw,format=raw"
    site.vm(start=False, memory="192", agent="1", scsi0=disk, net0="virtio,bridge=vmbr0", boot="order=scsi0;net0")
    site.shell("qemu-io -c 'write -P 0x78 0 512' /var/lib/vz/images/100/*.qcow2")
    command = "head -qc 512 /dev/sd? | grep -q xxxxxxxx && ! ip link show eth0"
    site.wait(upid := site.begin(storage=storage, restore_test="1", restore_test_command=command))
    assert any("created volume" in line for line in site.client.tasks.log(upid)) == (storage == "nas")
    (archive,) = site.archives(storage)
    (passed,) = site.client.backups.coverage()
    assert passed.restored_time and not passed.test_error
    with pytest.raises(TaskFailed, match="not healthy"):
        site.wait(site.client.backups.test(archive, command="false", timeout_s=5))
    (failed,) = site.client.backups.coverage()
    assert failed.test_error and failed.restored_time == passed.restored_time
    if storage == "segments":
        # The new data is on the second disk, which the VM does not need to boot.
        site.shell("ls /srv/shared/segments/data/*/* >/tmp/packs; head -c 4M /dev/urandom >/tmp/new")
        site.shell("qemu-io -c 'write -s /tmp/new 8M 4M' /var/lib/vz/images/100/*.qcow2")
        archive = site.back_up(storage=storage)
        pack = site.shell("ls -S /srv/shared/segments/data/*/* | grep -vFf /tmp/packs | head -1")
        site.shell(f"echo damage | dd of={pack} bs=1M seek=1 conv=notrunc status=none")
        with pytest.raises(TaskFailed, match="the backup is unreadable"):
            site.wait(site.client.backups.test(archive, command="cat /dev/sd? >/dev/null; true"))
    assert len(site.client.volumes.list("local", content="images")) == 2


@soak
def test_firmware_state_is_included(site):
    site.vm(memory="128", bios="ovmf", efidisk0="local:1,efitype=4m", tpmstate0="local:1,version=v2.0")
    site.wait(site.client.guests.suspend(100))
    site.restore(site.back_up())
    assert site.checksums(101, "efidisk0", "tpmstate0") == site.checksums(100, "efidisk0", "tpmstate0")
    assert state(site.client, 100) == "paused"


@soak
def test_a_backup_under_write_load_is_one_point_in_time(lab, site):
    shutil.copyfile(linux.build_with_agent().initrd, lab.layout.shared / "images/agent.cpio")
    args = f"-kernel /srv/shared/images/vmlinux -initrd /srv/shared/images/agent.cpio -append '{linux.COMMAND_LINE}'"
    site.vm(memory="128", agent="1", args=args, scsi0=DATA)
    beat_after(site.client, 100, 3)
    loop = "while i=$((i+1)); do for d in a b; do echo N $i | dd of=/dev/sd$d conv=sync,fsync; done; done 2>/dev/null"
    site.client.guest_agent.start(100, ["/bin/sh", "-c", loop])
    until(lambda: all(site.disk(100, key).startswith(b"N ") for key in ("scsi0", "scsi1")), "the guest writes")
    site.wait(upid := site.begin(bwlimit="500"))
    site.restore(site.archives()[0], start=True)
    first, second, live = (
        int(site.disk(*place)[:20].split()[1]) for place in ((101, "scsi0"), (101, "scsi1"), (100, "scsi0"))
    )
    assert abs(first - second) <= 1 < live - first and beat_after(site.client, 101, 0)
    assert "froze the guest's file systems" in site.client.tasks.log(upid)


@soak
def test_a_job_runs_hooks_and_a_restore_test(site):
    site.container(net0="name=eth0,bridge=vmbr0")
    site.shell("cd /srv/shared; printf '#!/bin/sh\\necho $1 >>/srv/shared/phases' >hook; chmod +x hook")
    site.shell(
        "kvorum backup job create j --schedule minutely --all --storage nas --script /srv/shared/hook "
        "--restore-test --restore-test-command '! ip link show eth0'"
    )
    assert site.client.backups.coverage()[0].jobs == ["j"]
    until(site.node.path("/srv/shared/phases").exists, "the job starts", max_wait_s=120)
    site.client.backups.delete_job("j")
    site.wait(site.client.tasks.list(types=["vzdump"])[0].upid)
    assert (
        site.shell("xargs </srv/shared/phases")
        == "job-init job-start backup-start pre-stop pre-restart post-restart backup-end log-end job-end"
    )
    with pytest.raises(TaskFailed, match="not healthy"):
        site.wait(site.client.backups.test(site.archives()[0], command="false", timeout_s=2))
    (result,) = site.client.backups.coverage()
    assert 0 < result.restored_time < result.test_time and len(site.client.guests.list().guests) == 1


@soak
def test_a_queued_backup_follows_a_migrated_guest(site):
    site.vm(start=False)
    site.wait(site.client.guests.create(101, GUEST_KIND_VM, micro("shared")))
    blocker, queued = site.begin(bwlimit="1"), site.begin(vmid="101")
    site.wait(site.client.guests.migrate(101, "n2"))
    site.client.tasks.cancel(blocker)
    site.wait(queued)
    site.wait(
        next(word for line in site.client.tasks.log(queued) for word in line.split() if word.startswith("UPID:n2"))
    )
    assert [one.vmid for one in site.client.volumes.list("nas")] == [101]


@soak
def test_restic_round_trip_as_archives(site):
    site.vm()
    site.client.storages.add("vault", "restic", {"repository": "/srv/shared/vault", "password": "secret"})
    first = site.back_up(storage="vault")
    second = site.back_up(storage="vault", incremental="0", prune_backups="keep-last=1", notes_template="a, b")
    assert [(one.volid, one.notes) for one in site.client.volumes.list("vault")] == [
        (second, "a, b")
    ] and first != second
    site.restore(second)
    assert site.checksums(101, "scsi1") == site.checksums(100, "scsi1")
    site.wait(site.client.backups.verify(storage="vault"))


@soak
def test_the_runbook_rebuilds_a_cluster(lab, site):
    site.vm(start=False)
    site.client.access.create_user("bob@pve")
    site.client.access.set_password("bob@pve", "a long password")
    site.client.backups.create_job(
        "yearly", {"schedule": "yearly", "all": "1", "storage": "nas", "cluster-config": "1"}
    )
    site.shell("kvorum backup job run yearly")
    config, _, guest = site.archives()
    with tarfile.open(
        fileobj=io.BytesIO(b"".join(one.data for one in site.client.volumes.download(config)))
    ) as archive:
        assert not [name for name in archive.getnames() if name.endswith((".key", ".pem"))]
    with cluster_lab("rebuilt", 1) as other, client_of(other.node("n1")) as client:
        shutil.copytree(lab.layout.shared / "nas", other.layout.shared / "nas")
        new = Site(other.node("n1"), client)
        new.shell("kvorum storage add nas path=/srv/shared/nas content=backup")
        new.shell(f"kvorum backup restore-config {config}")
        assert client.access.login("bob@pve", "a long password").ticket and not client.backups.jobs()
        new.shell(f"kvorum backup restore {guest} 100 --start")
        new.shell(f"kvorum backup restore-config {config} --automation")
        assert beat_after(client, 100, 0) and client.backups.coverage()[0].jobs == ["yearly"]
