"""Operations on a running VM leave its process alone, and fail if it dies."""

import pytest

from kvorum.errors import TaskFailed

from cluster.backup_site import DATA, backup_lab, empty_site
from cluster.guest_lab import beat_after, beats, state, until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
soak = pytest.mark.soak
THREADS = {"scsihw": "virtio-scsi-single", "scsi1": f"{DATA},iothread=1", "virtio0": f"{DATA},iothread=1"}


@pytest.fixture(scope="module")
def lab():
    with backup_lab(1) as lab:
        yield lab


@pytest.fixture
def site(lab):
    with empty_site(lab) as site:
        yield site


def assert_alive(site, pid):
    assert site.client.guests.get(100).pid == pid
    assert beat_after(site.client, 100, beats(site.client, 100)[-1][1])


def start(site, **settings):
    site.vm(**settings)
    beat_after(site.client, 100, 0)
    return site.client.guests.get(100).pid


def slow_backup(site, bwlimit="1"):
    upid = site.begin(bwlimit=bwlimit)
    until(lambda: site.shell("find /srv/shared/nas -name '.kvorum-backup-*' -size +100k"), "the transfer starts")
    return upid


def kill_worker(site):
    (pid,) = site.shell("pgrep --ns $$ --full 'agent.backup.[w]orker pack_vma'").split()
    site.shell(f"kill -9 {pid}")


def test_a_vm_with_io_threads_survives_its_backup(site):
    pid = start(site, **THREADS)
    site.restore(site.back_up())
    assert_alive(site, pid)
    assert site.checksums(101, "scsi1", "virtio0") == site.checksums(100, "scsi1", "virtio0")


@pytest.mark.parametrize("fault", ["worker", *(pytest.param(one, marks=soak) for one in ("cancel", "agent"))])
def test_a_vm_with_io_threads_survives_an_interrupted_backup(site, fault):
    pid = start(site, **THREADS)
    upid = slow_backup(site)
    if fault == "cancel":
        site.client.tasks.cancel(upid)
    elif fault == "worker":
        kill_worker(site)
    else:
        site.node.kill_unit("agent")
    until(lambda: not site.leftovers(), "the backup is cleaned up", max_wait_s=180)
    assert site.back_up()
    assert_alive(site, pid)


@pytest.mark.parametrize("settings", [THREADS, pytest.param({}, marks=soak)], ids=["io threads", "main thread"])
def test_a_vm_survives_a_backup_that_is_cancelled_during_a_handshake(site, settings):
    pid = start(site, **settings)
    upid = slow_backup(site)
    # A client that has connected and not yet answered the greeting, as a worker that is killed at its start.
    client = "import socket, time; s = socket.socket(socket.AF_UNIX); s.connect('/run/kvorum/backup/100.nbd')"
    site.shell(f'python3 -c "{client}; print(s.recv(8).decode(), flush=True); time.sleep(3)" >/run/greeted 2>&1 &')
    until(lambda: site.shell("cat /run/greeted") == "NBDMAGIC", "the client is greeted")
    site.client.tasks.cancel(upid)
    until(site.is_released, "the backup is cleaned up")
    assert site.back_up()
    assert_alive(site, pid)


@pytest.mark.parametrize("reset", [False, pytest.param(True, marks=soak)])
def test_disks_of_a_paused_vm_can_change_after_its_memory_was_saved(site, reset):
    pid = start(site, scsi0="local:0,import-from=/srv/shared/images/micro.raw,format=qcow2", **THREADS)
    site.wait(site.client.guests.suspend(100))
    site.wait(site.client.snapshots.create(100, "ram", with_ram=True))
    if reset:
        site.wait(site.client.guests.reset(100))
    site.wait(site.client.disks.resize(100, "scsi1", 24 << 20))
    site.wait(site.client.snapshots.delete(100, "ram"))
    site.wait(site.client.disks.move(100, "virtio0", "shared", delete_source=True))
    assert site.back_up() and state(site.client, 100) == "paused" and len(site.disk(100, "scsi1")) == 24 << 20
    site.wait(site.client.guests.resume(100))
    assert site.client.guests.get(100).pid == pid


@soak
@pytest.mark.parametrize("operation", ["backup", "move"])
def test_a_task_fails_if_its_guest_crashes(site, operation):
    pid = start(site)
    if operation == "backup":
        upid = slow_backup(site, "500")
    else:
        upid = site.client.disks.move(100, "scsi1", "shared", bytes_per_second=100_000)
        until(lambda: "<mirror" in site.shell("virsh dumpxml kvorum-100"), "the copy starts")
    site.shell(f"kill -9 {pid}")
    with pytest.raises(TaskFailed, match="guest 100 crashed"):
        site.wait(upid)
    assert not site.client.guests.get(100).lock and not site.archives()


def test_the_cleanup_of_a_move_aborts_only_its_own_job(site):
    pid = start(site, **THREADS)
    before = dict(site.client.guests.get(100).config)
    site.client.disks.move(100, "scsi1", "shared", bytes_per_second=100_000)
    until(lambda: "<mirror" in site.shell("virsh dumpxml kvorum-100"), "the copy starts")
    # Stands for the job of a task that gets the guest's queue slot before the cleanup runs.
    site.shell("virsh blockcopy kvorum-100 vda /srv/shared/other.raw --format raw")
    site.node.kill_unit("agent")
    until(lambda: not site.shell("find /srv/shared -name 'vm-100-*'"), "the move is cleaned up")
    (mirror,) = (line for line in site.shell("virsh dumpxml kvorum-100").splitlines() if "<mirror" in line)
    assert "other.raw" in mirror
    assert dict(site.client.guests.get(100).config) == before
    assert_alive(site, pid)


@soak
def test_a_vm_that_powers_off_is_still_backed_up(site):
    start(site)
    upid = slow_backup(site, "500")
    site.shell("virsh destroy --graceful kvorum-100")
    site.wait(upid)
    site.restore(site.archives()[0])
    assert site.checksums(101, "scsi1") == site.checksums(100, "scsi1") and state(site.client, 100) == "stopped"
    assert "guest 100 powered off" in "".join(site.client.tasks.log(upid))


@soak
def test_a_vm_with_io_threads_is_backed_up_to_restic(site):
    pid = start(site, **THREADS)
    site.client.storages.add("vault", "restic", {"repository": "/srv/shared/vault", "password": "secret"})
    site.restore(site.back_up(storage="vault"))
    assert_alive(site, pid)
    assert site.checksums(101, "scsi1") == site.checksums(100, "scsi1")
