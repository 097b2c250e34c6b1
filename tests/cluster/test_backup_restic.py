"""restic repositories on real servers, on a node's loopback interface: SFTP, and S3 from Ceph's object gateway."""

import subprocess
from contextlib import contextmanager

import pytest

from kvorum.errors import KvorumError

from cluster.backup_site import Site
from cluster.guest_lab import client_of, cluster_lab, until
from support import ceph

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(900)]

# /run and /etc belong to the node.
SFTP = """
mkdir /run/sftp; cd /run/sftp
useradd --home-dir /run/sftp/home --shell /bin/sh --password '*' --no-log-init vault
ssh-keygen -q -t ed25519 -N '' -f key
install -d -o vault home home/.ssh; install -o vault key.pub home/.ssh/authorized_keys
printf 'Host 127.0.0.1\nIdentityFile /run/sftp/key\nUserKnownHostsFile /run/sftp/known\n' >/etc/ssh/ssh_config
dropbearkey -t ed25519 -f host | sed -n 's/^ssh-/127.0.0.1 ssh-/p' >known.good
"""
S3 = """
export CEPH_CONF=/run/ceph-test/ceph.conf
radosgw-admin user create --uid backup --display-name backup --access-key access --secret-key secret
exec radosgw -f -n client.admin --rgw-data /run/ceph-test --rgw-frontends 'beast endpoint=127.0.0.1:7480'
"""


@pytest.fixture(scope="module")
def site():
    with cluster_lab("restic", 1) as lab, client_of(lab.node("n1")) as client:
        site = Site(lab.node("n1"), client)
        site.shell("cd /srv/shared; head -c 20M /dev/urandom >data.raw; truncate -s 40M data.raw")
        site.vm()
        yield site


@contextmanager
def server(node, *command):
    """Start a server on the node. It exits with the lab, because killing `nsenter` leaves its child running."""
    with node.popen(command, stdin=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def assert_round_trip(site, storage, vmid):
    first = site.back_up(storage=storage)
    site.wait(upid := site.begin(storage=storage, prune_backups="keep-last=1", notes_template="second"))
    (kept,) = site.client.volumes.list(storage)
    assert kept.volid != first and kept.notes == "second" and kept.size_bytes > 20 << 20
    (added,) = (int(line.split()[-2]) for line in site.client.tasks.log(upid) if "new data" in line)
    assert added < 10 << 20
    site.restore(kept.volid, vmid)
    assert site.checksums(vmid, "scsi1") == site.checksums(100, "scsi1")
    site.wait(site.client.backups.verify(storage=storage))


def test_sftp(site):
    site.shell(SFTP)
    options = {"repository": "sftp:vault@127.0.0.1:/run/sftp/home/repository", "password": "password"}
    with pytest.raises(KvorumError, match=r"Connection refused|ssh gave up"):
        site.client.storages.add("sftp", "restic", options)
    with server(site.node, "dropbear", "-FEs", "-r", "/run/sftp/host", "-P", "/run/sftp/pid", "-p", "127.0.0.1:22"):
        until(site.node.path("/run/sftp/pid").exists, "the SSH server")
        with pytest.raises(KvorumError, match=r"Host key verification failed|ssh gave up"):
            site.client.storages.add("sftp", "restic", options)
        site.shell("cp /run/sftp/known.good /run/sftp/known")
        site.client.storages.add("sftp", "restic", options)
        assert_round_trip(site, "sftp", 101)
    assert site.is_released()


def test_s3(site):
    site.shell("mkdir /run/ceph-test")
    with server(site.node, str(ceph.SCRIPT), "/run/ceph-test", "127.0.0.1"):
        until(site.node.path("/run/ceph-test/client.keyring").exists, "Ceph", max_wait_s=240)
        with server(site.node, "sh", "-ec", S3):
            until(lambda: site.shell("ss -Hltn sport 7480"), "the object gateway", max_wait_s=240)
            options = {"repository": "s3:http://127.0.0.1:7480/vault", "password": "password", "access-key": "access"}
            with pytest.raises(KvorumError, match=r"(?i)signature|denied"):
                site.client.storages.add("wrong", "restic", {**options, "secret-key": "wrong"})
            site.client.storages.add("s3", "restic", {**options, "secret-key": "secret"})
            assert_round_trip(site, "s3", 102)
