"""A running disk that moves to a storage on which io_uring can hang."""

from pathlib import Path

import pytest
from lxml import etree

from agent.hypervisors.driver import Guest, Volume
from agent.hypervisors.kvm.domain_xml import KvmHost
from agent.hypervisors.kvm.driver import KvmDriver
from agent.migration.incoming import disk_xml
from agent.migration.libvirt_job import with_volumes
from agent.storage.sources import BlockSource
from kvorum.config import GuestConfig

DOMAIN = """<domain><devices><disk type="file"><driver type="raw" cache="none" io="{io}"/><source file="/old"/>
<target dev="sda"/></disk></devices></domain>"""


def volume(storage_type):
    return Volume("scsi0", BlockSource(Path("/dev/new")), "raw", storage_type=storage_type)


class FinishedMirror(KvmDriver):
    io = ""

    async def _live_xml(self, vmid):
        return etree.fromstring(DOMAIN.format(io=self.io))

    async def _change(self, *arguments):
        pass

    _define_secrets = _wait_for_mirrors = _change


@pytest.mark.parametrize(
    ("io", "options", "storage_type", "warns"),
    [
        ("io_uring", "", "lvm", True),
        ("io_uring", "", "cifs", True),
        ("io_uring", ",cache=writeback", "rbd", True),
        ("io_uring", "", "rbd", False),
        ("io_uring", "", "lvmthin", False),
        ("io_uring", ",aio=io_uring", "lvm", False),
        ("native", "", "lvm", False),
    ],
)
async def test_a_live_move_warns_if_the_disk_keeps_io_uring(caplog, io, options, storage_type, warns):
    driver, guest = FinishedMirror(KvmHost("tcg")), Guest(100, GuestConfig.of({"scsi0": f"a:b{options}"}), (), "n1", 1)
    driver.io = io
    await driver.mirror_disks(guest, {"scsi0": volume(storage_type)}, switch=True, progress=print)
    assert ["kvorum vm reboot 100" in message for message in caplog.messages] == [True] * warns


@pytest.mark.parametrize(
    ("io", "options", "storage_type", "after"),
    [
        ("io_uring", "", "lvm", "threads"),
        ("io_uring", "", "lvmthin", "io_uring"),
        ("io_uring", ",aio=io_uring", "lvm", "io_uring"),
        ("native", "", "lvm", "native"),
    ],
)
def test_a_live_migration_leaves_io_uring_where_it_can_hang(io, options, storage_type, after):
    xml = with_volumes(DOMAIN.format(io=io), {"sda": disk_xml(volume(storage_type), f"a:b{options}")})
    assert etree.fromstring(xml).xpath("//driver/@io") == [after]
