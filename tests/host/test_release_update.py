"""`kvorum cluster update` from the latest release's package to this checkout's, with running HA guests."""

import pytest
from upgrade.release import RELEASES

from host import guests, nfs
from host.group import CACHE, IMAGE, ROOT, SUITE, Group, managed, output, package, reuse_apparmor_cache
from host.machine import SERVICES, wait_for

RELEASE = RELEASES[-1]
VM = 160
CONTAINER = 161
DELETED = 162
RESTORED = 163
# The repository also gets the dependencies that the release lacks, so that the update has to install them.
INSTALL = """
apt-get update
apt-get install -y --no-install-recommends "$1" apt-utils ifupdown2 nfs-kernel-server restic
mkdir -p /srv/repository/partial
cd /srv/repository
apt-get install -y --no-install-recommends --download-only -o Dir::Cache::Archives=/srv/repository "$2"
cp "$2" .
apt-ftparchive packages . >Packages
echo 'deb [trusted=yes] file:/srv/repository ./' >/etc/apt/sources.list
apt-get update
"""


def released_package():
    """Build the release's package with its own scripts."""
    source = CACHE / f"release-{RELEASE}"
    if not source.exists():
        output("git", "clone", "--quiet", "--no-checkout", ROOT, source)
    output("git", "-C", source, "checkout", "--quiet", "--detach", RELEASE.commit)
    output("env", "KVORUM_BUILD_UI=0", source / "packaging/build-deb", SUITE)
    (deb,) = source.glob(f"dist/{SUITE}-no-ui/*.deb")
    return deb


def install_release(disk):
    old = f"/mnt/cache/{released_package().relative_to(CACHE)}"
    new = f"/mnt/source/{package().relative_to(ROOT)}"
    output(IMAGE, "copy", SUITE, disk)
    output(IMAGE, "run", disk, "sh", "-ec", INSTALL, "install", old, new)
    reuse_apparmor_cache(disk)


@pytest.fixture
def hosts():
    with managed(Group("release", 3)) as group:
        group.destroy()
        group.up(install_release)
        yield group.hosts


def versions(hosts):
    return {host.run("dpkg-query --show --showformat='${Version}' kvorum") for host in hosts}


def history(host):
    return [version["index"] for version in host.node.qemu(VM).history.get()]


def leave_backups_and_trash(host):
    """Back up a VM in both formats, delete it, and return the backups."""
    host.api.storage("local").put(**{"trash-days": 2})
    host.api.storage.post(storage="restic", type="restic", repository="/srv/restic", password="test-only", nodes="n1")
    storages = ("local", "restic")
    with guests.vm(host, DELETED):
        for storage in storages:
            host.finish(host.node.vzdump.post(vmid=DELETED, storage=storage))
    return [row["volid"] for storage in storages for row in host.node.storage(storage).content.get(content="backup")]


def test_guests_run_on_and_their_data_opens(hosts):
    n1, n2, _ = hosts
    assert {version.partition("+")[0] for version in versions(hosts)} == {RELEASE.version}
    archive, snapshot = leave_backups_and_trash(n1)
    shared = nfs.add_storage(hosts)
    with guests.vm(n1, VM, shared) as vm, guests.container(n2, CONTAINER, shared):
        guests.add_to_ha(n1, f"vm:{VM}")
        guests.add_to_ha(n2, f"ct:{CONTAINER}")
        vm.config.put(description="before the update")
        earlier = history(n1)
        boots = [guests.boot_id(n1, VM), guests.boot_id(n2, CONTAINER)]

        # The release's command follows the update while its own files are replaced.
        update = n1.attempt("kvorum --timeout 300 cluster update --yes 2>&1", timeout_s=2400)
        print(update.stdout, flush=True)
        assert update.returncode == 0
        assert versions(hosts) == {output("dpkg-deb", "--field", package(), "Version").decode().strip()}
        assert [guests.boot_id(n1, VM), guests.boot_id(n2, CONTAINER)] == boots
        assert len(earlier) > 1 and set(earlier) <= set(history(n1))
        for host in hosts:
            assert host.run("dpkg --audit; systemctl --failed --no-legend") == ""
        for host in (n1, n2):
            assert set(host.run(f"systemctl is-active {' '.join(SERVICES)}").split()) == {"active"}
            wait_for(lambda host=host: guests.watchdog_is_armed(host), f"HA to be armed on {host.name}")

        (entry,) = n1.api.cluster.trash.get()
        n1.finish(n1.api.cluster.trash(entry["id"]).recover.post())
        n1.finish(n1.node.qemu(DELETED).status.start.post())
        assert guests.boot_id(n1, DELETED)
        for vmid, backup in enumerate((archive, snapshot), RESTORED):
            n1.finish(n1.node.qemu.post(vmid=vmid, archive=backup, unique=1, start=1))
            assert guests.boot_id(n1, vmid)
