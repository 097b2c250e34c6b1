"""Whatever happens between and during incremental backups, each restores its disks. See `support/backup_model.py`."""

import random

import pytest

from cluster.backup_site import add_repository
from cluster.guest_lab import client_of, cluster_lab
from support import backup_model, guest_model
from support.guest_model import Cluster, Store

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(0)]
RUNS = guest_model.runs(random.randrange(10**6), 200, longest=100)


@pytest.mark.parametrize("number", range(len(RUNS)))
def test_every_backup_restores_byte_for_byte(number):
    with cluster_lab("backups", 2) as lab, client_of(lab.node("n1")) as client:
        for name in set(backup_model.STORAGES):
            add_repository(lab, client, name)
        stores = (Store("local", ("raw", "qcow2")), Store("shared", ("raw", "qcow2")))
        cluster = Cluster(
            client, lambda node, script: lab.node(node).run(["sh", "-ec", script]).stdout, ("n1", "n2"), stores, ""
        )
        seed, steps = RUNS[number]
        done = backup_model.run(cluster, lambda node: lab.node(node).kill_unit("agent"), seed=seed, steps=steps)
        assert done["(disks read in part)"] and done["(bitmaps lost)"] <= done["(bitmaps migrated)"]
