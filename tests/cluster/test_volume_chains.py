"""A VM on one of Proxmox VE's volume chains in a directory. tests/host/test_layouts.py covers LVM."""

import pytest

from cluster.guest_lab import client_of, cluster_lab
from support import storage_guests, volume_chains

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def site():
    with cluster_lab("chains", 2) as lab, client_of(lab.node("n1")) as client:

        def shell(script):
            return lab.node("n1").run(["sh", "-ec", script]).stdout

        for name, options in (
            ("own", {"path": "/var/lib/vz/own"}),
            ("nas", {"path": "/srv/shared/nas", "shared": "1"}),
        ):
            client.storages.add(name, "dir", {**options, "content": "images", "snapshot-as-volume-chain": "1"})
        yield storage_guests.Site(client, shell, "/srv/shared/images/micro.raw")


@pytest.mark.parametrize("storage", ["own", "nas"])
def test_a_chain_works_in_place(site, storage):
    client, vmid = site.client, site.original
    name, directory = f"vm-{vmid}-disk-0.qcow2", f"{client.storages.get(storage).options['path']}/images/{vmid}"
    with site.guests(storage):
        site.shell(f"mkdir -p -m 740 {directory}")
        volume_chains.build(site, directory, f"{storage}:{vmid}/{name}", [f"snap-one-{name}", f"snap-two-{name}", name])
        site.shell(f"chmod 640 {directory}/*")
        boot = volume_chains.check_running(site, storage)
        for node in ("n2", "n1"):
            site.finish(client.guests.migrate(vmid, node, with_local_disks=True))
            assert site.beat(vmid, after=site.beat(vmid))[0] == boot
        volume_chains.check_snapshots(site, boot)
    site.shell(f"test ! -e {directory}")
