"""Local volumes and their snapshots migrate to and from the nodes of each release that can copy them."""

import random

import pytest
from upgrade.release import is_serving, since, upgrade

from kvorum.config.sizes import MIB
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER, GUEST_KIND_VM

from cluster.guest_lab import BUSYBOX, TEMPLATE, client_of, until
from support.guest_data import Image, Tree
from support.guest_model import VMIDS, Cluster, Guest, Model, Store

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(900)]

VM = {"memory": "16", "vga": "none", "virtio0": "local:2M,format=qcow2", "virtio1": "local:2M,format=raw"}
CONTAINER = {**BUSYBOX, "rootfs": "local:0,format=subvol", "mp0": "local:16M,format=raw,mp=/mp0"}


@pytest.mark.parametrize("release", since("0.2.0"), ids=str)
def test_running_guests_move_to_an_old_node_and_back(release):
    with release.lab(2) as lab:
        upgrade(lab.node("n1"))
        until(lambda: all(map(is_serving, lab.nodes)), "all nodes to serve")
        with client_of(lab.node("n1")) as client:

            def shell(node, script):
                return lab.node(node).run(["sh", "-ec", script]).stdout

            model = Model(Cluster(client, shell, ("n1", "n2"), (Store("local"),), TEMPLATE), random.Random(1), False)
            model.wait(client.guests.create(VMIDS[0], GUEST_KIND_VM, VM))
            model.wait(client.guests.create(VMIDS[1], GUEST_KIND_CONTAINER, CONTAINER, template=TEMPLATE))
            for guest, contents in (
                (Guest(VMIDS[0], True, "n1"), dict.fromkeys(("virtio0", "virtio1"), Image.empty(2 * MIB))),
                (Guest(VMIDS[1], False, "n1"), dict.fromkeys(("rootfs", "mp0"), Tree())),
            ):
                model.guests[guest.vmid] = guest
                model.settle(guest, contents)
                for step in (model.start, model.write, model.snapshot, *[model.write, model.migrate] * 2):
                    step(guest)
            assert not model.done["(refused)"]
            model.finish()
