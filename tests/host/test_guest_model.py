"""Random operations on guests lose no data on LVM-thin and ZFS. See `support/guest_model.py`."""

import pytest

from kvorum.config.sizes import MIB

from cluster.guest_lab import TEMPLATE
from host.test_zfs import nodes, site  # noqa: F401 - fixtures
from support import guest_model
from support.guest_model import Cluster, Store


@pytest.mark.timeout(0)
@pytest.mark.parametrize("store", [Store("thin"), Store("tank", container_formats=("subvol",))], ids=["lvmthin", "zfs"])
@pytest.mark.parametrize(("seed", "steps"), guest_model.runs(1, 30, longest=60))
def test_random_operations(nodes, site, store, seed, steps):  # noqa: F811
    hosts = {host.name: host for host in nodes}
    for host in nodes:
        # ZFS overestimates each write 24-fold, so it would sync after every file within the model's small quotas.
        host.run("echo 1 >/sys/module/zfs/parameters/spa_asize_inflation")
    cluster = Cluster(
        site.client,
        lambda node, script: hosts[node].run(script),
        tuple(hosts),
        (store, store, Store("local", ("raw", "qcow2"))),
        TEMPLATE,
        rounding_bytes=4 * MIB,
        grows_mounted=True,
    )
    guest_model.run(cluster, seed=seed, steps=steps)
