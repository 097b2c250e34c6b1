"""A cluster loses all its nodes, and is rebuilt with the manual's commands."""

import json
import shutil

import pytest

from kvorum.errors import KvorumError, QuotaExceeded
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


def add_hard_cases(site):
    """Add a pool that is over its quota, guest 104 that will be lost, and guest 105 that HA may run only on n2."""
    for vmid in (104, 105):
        site.wait(site.client.guests.create(vmid, GUEST_KIND_VM, micro("local"), node="n2"))
    site.shell("kvorum pool create web; kvorum pool add web 100 102 104; kvorum pool quota web guests=1 disk=1M")
    site.shell(
        "kvorum acl grant /vms/104 bob@pve PVEVMAdmin; kvorum ha add vm:104 --state stopped; kvorum ha add vm:105"
    )
    site.shell("kvorum ha rule add node-affinity licence --resources vm:104,vm:105 --nodes n2 --strict")
    site.client.store.write("firewall/104.fw", b"[OPTIONS]\nenable: 1\n", parents=True)


def check_hard_cases(site, *, has_n2):
    client = site.client
    until(lambda: "pool-over-quota/web" in site.shell("kvorum health || true"), "health reports the quota")
    with pytest.raises(QuotaExceeded):
        site.wait(client.backups.restore(site.archives("vault")[-1], 110, pool="web"))

    def holders():
        found = site.shell("kvorum config used-by guest 104; ls /etc/kvorum/firewall")
        return [
            one for one in ("pool web", "bob@pve", "HA resource", "104.fw", "HA rule", "backup job") if one in found
        ]

    # As after a deletion, rules and jobs keep the ID.
    assert holders() == ["HA rule", "backup job"]
    if has_n2:
        site.wait(client.guests.create(104, GUEST_KIND_VM, micro("local")))
        site.shell("kvorum cluster rebuild vault --yes")
        assert holders() == ["HA rule", "backup job"]
    else:
        site.shell("mkdir /var/lib/vz/images/104; truncate -s 1M /var/lib/vz/images/104/vm-104-disk-0.raw")
        assert "guest 104 is back" in site.shell("kvorum cluster rebuild vault --yes 2>&1")
        assert len(holders()) == 6
    until(lambda: state(client, 105) == "running", "HA starts the guest")
    if not has_n2:
        site.wait(client.guests.stop(105))
        site.shell("kvorum ha set vm:105 --state started")
        until(lambda: "waiting to start" in site.shell("kvorum ha status"), "HA applies the rule")
        site.shell("kvorum ha rule set licence --soft")
        until(lambda: state(client, 105) == "running", "HA starts the guest again")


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
        add_hard_cases(site)
        site.shell(
            "kvorum backup job create all --schedule yearly --exclude 104 --all --storage vault --cluster-config"
        )
        site.shell("kvorum backup job run all")
        assert client.backups.jobs()[0].last_result.status == "ok" and len(site.archives("vault")) == 6
        backed_up = checksum(site, 101)
        site.shell(f"echo newer | dd of={data_path(site, 101)} conv=notrunc status=none")
        latest = checksum(site, 101)
        # The default is the machine's /var/tmp, where the lost node's scratch files would stay.
        client.store.write("vzdump.conf", b"tmpdir: /var/lib/vz\n")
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
        hard_cases = [(104, node, "lost"), (105, node, "restore")]
        assert plan() == [(100, "n1", "restore"), (101, node, action), (102, "n1", action), *hard_cases]
        assert not client.guests.list().guests
        if not has_shared_storage:
            # An interrupted attempt has left empty volumes with the names of the lost ones.
            for step in ("settings", "guests"):
                site.wait(client.backups.rebuild("vault", step))
            site.shell(
                "mkdir -p /srv/shared/san/images/102; truncate -s 20M /srv/shared/san/images/102/vm-102-disk-0.raw"
            )
            site.shell("cd /srv/shared/san/images/102; cp vm-102-disk-0.raw vm-102-disk-1.raw")
        output = site.shell("! kvorum cluster rebuild vault --yes 2>&1")
        assert "hours old" in output and "neither disks nor a good backup: 104" in output
        assert ("rule licence allows only n2" in output) is not has_shared_storage
        assert output.index("restored ha/rules.cfg") < output.index("restored ha/resources.cfg")
        check_hard_cases(site, has_n2=has_shared_storage)
        sums = [checksum(site, vmid) for vmid in (100, 101, 102)]
        assert sums == [backed_up, latest if has_shared_storage else backed_up, backed_up]
        assert client.access.login("bob@pve", "a long password").ticket and client.backups.jobs()[0].id == "all"
        assert [one[2] for one in plan()] == ["exists"] * 5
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
