"""A cluster loses all its nodes, and is rebuilt with the manual's commands."""

import json
import shutil

import pytest

from kvorum.errors import KvorumError
from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.backup_site import Site, add_repository, backup_lab
from cluster.guest_lab import beat_after, client_of, cluster_lab, micro, state, until
from support import restic

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(900)]
DATA = "{}:0,import-from=/srv/shared/data.raw,format=raw"


def data_path(site, vmid):
    return site.client.volumes.get(site.client.guests.get(vmid).config["scsi1"].partition(",")[0]).path


def checksum(site, vmid):
    return site.shell(f"sha256sum <{data_path(site, vmid)}")


@pytest.fixture(scope="module")
def lost(tmp_path_factory):
    """Return what is left of a cluster: its shared directory, and the checksums at the backup and at the end."""
    with backup_lab(2) as lab, client_of(lab.node("n1")) as client:
        site = Site(lab.node("n1"), client)
        add_repository(lab, client, "vault")
        client.storages.add("san", "dir", {"path": "/srv/shared/san", "content": "images", "shared": "1"})
        client.access.create_user("bob@pve")
        client.access.set_password("bob@pve", "a long password")
        for vmid, storage, node in ((100, "local", "n1"), (101, "san", "n2"), (102, "san", "n1")):
            site.wait(client.guests.create(vmid, GUEST_KIND_VM, micro(storage, scsi1=DATA.format(storage)), node=node))
        site.shell("kvorum backup job create all --schedule yearly --all --storage vault --cluster-config")
        site.shell("kvorum backup job run all")
        assert client.backups.jobs()[0].last_result.status == "ok" and len(site.archives("vault")) == 5
        backed_up = checksum(site, 101)
        site.shell(f"echo newer | dd of={data_path(site, 101)} conv=notrunc status=none")
        latest = checksum(site, 101)
        # The node is lost during a live restore, which leaves a config with incomplete disks.
        archive = next(one for one in site.archives("vault") if "qemu-102" in one)
        client.backups.restore(archive, 103, live=True, unique=True, bytes_per_second=50 << 10)
        until(lambda: state(client, 103) == "running", "the VM starts")
        half_restored = client.store.get("nodes/n1/qemu-server/103.conf").content
        for name in ("n1", "n2"):
            lab.node(name).kill()
        left = tmp_path_factory.mktemp("left")
        for name in ("vault", "san"):
            shutil.copytree(lab.layout.shared / name, left / name)
    return left, backed_up, latest, half_restored


@pytest.mark.parametrize("has_shared_storage", [True, False])
def test_every_guest_comes_back(lost, has_shared_storage):
    left, backed_up, latest, half_restored = lost
    with cluster_lab("rebuilt", 2 if has_shared_storage else 1) as lab, client_of(lab.node("n1")) as client:
        site = Site(lab.node("n1"), client)
        shutil.copytree(left / "vault", lab.layout.shared / "fetched")
        if has_shared_storage:
            shutil.copytree(left / "san", lab.layout.shared / "san")
        add = "kvorum storage add vault --type restic repository=/srv/shared/fetched shared=1 --secret password -"
        site.shell(f"echo {restic.PASSWORD} | {add}")
        assert "export RESTIC_REPOSITORY=/srv/shared/fetched" in site.shell("kvorum storage recovery-sheet vault")

        def plan():
            found = json.loads(site.shell("kvorum cluster rebuild vault --dry-run -o json"))
            return [(one["vmid"], one["node"], one["action"]) for one in found["guests"]]

        action, node = ("adopt", "n2") if has_shared_storage else ("restore", "n1")
        assert plan() == [(100, "n1", "restore"), (101, node, action), (102, "n1", action)]
        assert not client.guests.list().guests
        if not has_shared_storage:
            # An interrupted attempt has left empty volumes with the names of the lost ones.
            for step in ("settings", "guests"):
                site.wait(client.backups.rebuild("vault", step))
            site.shell(
                "mkdir -p /srv/shared/san/images/102; truncate -s 20M /srv/shared/san/images/102/vm-102-disk-0.raw"
            )
            site.shell("cd /srv/shared/san/images/102; cp vm-102-disk-0.raw vm-102-disk-1.raw")
        assert "hours old" in site.shell("kvorum cluster rebuild vault --yes")
        sums = [checksum(site, vmid) for vmid in (100, 101, 102)]
        assert sums == [backed_up, latest if has_shared_storage else backed_up, backed_up]
        assert client.access.login("bob@pve", "a long password").ticket and client.backups.jobs()[0].id == "all"
        assert [one[2] for one in plan()] == ["exists"] * 3
        site.wait(client.guests.start(101))
        assert beat_after(client, 101, 0)
        if has_shared_storage:
            assert "user.cfg" in site.shell(f"kvorum backup files {site.archives('vault')[0]}")
            site.shell("echo another | kvorum storage change-password vault --password-file -")
            assert site.shell("RESTIC_PASSWORD=another restic --no-cache -r /srv/shared/fetched list snapshots")
            client.store.write("nodes/n1/qemu-server/103.conf", half_restored)
            site.shell("kvorum vm unlock 103")
            with pytest.raises(KvorumError, match="live restore was interrupted"):
                site.wait(client.guests.start(103))
