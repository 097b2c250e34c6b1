"""Fixtures of the KVM tier. See docs/internals/host-tests.md."""

import os

import pytest

from lab.images import debian_vm

from host import nfs
from host.group import Group, copy_into, managed
from host.machine import KVM_HARDWARE

# Only `make test-kvm` runs this tier.
collect_ignore_glob = [] if os.environ.get("KVORUM_HOST_TESTS") else ["test_*.py"]


class KvmGroup(Group):
    def create(self, write_disk):
        def with_cloud_image(disk):
            write_disk(disk)
            copy_into(disk, debian_vm.build(), "/srv/debian.qcow2")

        super().create(with_cloud_image)


@pytest.fixture(scope="session")
def group():
    """Two nodes with KVM, and a witness that serves the storage `shared`."""
    with managed(KvmGroup("kvm", 3, KVM_HARDWARE)) as group:
        group.up()
        nfs.add_storage(group.hosts)
        yield group
