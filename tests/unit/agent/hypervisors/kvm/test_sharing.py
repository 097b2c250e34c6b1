"""Disks that several VMs write to, and saved memory that another VM wrote."""

from pathlib import Path

import pytest

from agent.hypervisors.driver import Guest, Volume
from agent.hypervisors.kvm.domain_disks import disks
from agent.hypervisors.kvm.snapshots import with_current_sources
from agent.storage.sources import FileSource
from kvorum.config import GuestConfig
from kvorum.errors import Refused


@pytest.mark.parametrize(
    ("image_format", "options", "is_shareable"),
    [("raw", ",shared=1", True), ("raw", "", False), ("qcow2", ",shared=1", False), ("raw", ",shared=1,ro=1", False)],
)
def test_only_a_shared_raw_disk_is_opened_without_an_exclusive_lock(image_format, options, is_shareable):
    config = GuestConfig.load(f"virtio0: nas:100/vm-100-disk-0.{image_format}{options}\n")
    guest = Guest(100, config, (Volume("virtio0", FileSource(Path("/disk")), image_format),), "n1", 1)
    (disk,) = disks(guest, is_q35=False, order=(), has_io_uring=False, notes=[])
    assert (disk.find("shareable") is not None) == is_shareable


def test_memory_is_not_loaded_under_another_guests_name():
    saved, current = (f"<domain><name>kvorum-{vmid}</name><os/></domain>" for vmid in (170, 171))
    with pytest.raises(Refused, match="saved by kvorum-170"):
        with_current_sources(saved, current)
