"""The trash gives way to data that is being written."""

import os

import pytest

from agent.guests.volume_access import remove_volume
from agent.storage import transfer

from .test_trash import Node
from support.small_disk import small_disk


@pytest.mark.cluster
@pytest.mark.parametrize(("disk_mib", "entries"), [(20, 0), (60, 1)])
async def test_a_copy_purges_the_trash_only_if_it_does_not_fit(tmp_path, disk_mib, entries):
    with small_disk(tmp_path / "n1", disk_mib):
        node = Node(tmp_path)
        del node.storages.status
        storages = node.storages
        source, old = [await storages.allocate(storage, 100, 12 << 20, "raw") for storage in ("plain", "local")]
        for volid in (source, old):
            storages.path(volid).write_bytes(os.urandom(12 << 20))
        await node.run(remove_volume, old)
        await transfer.copy(storages, source, target := await storages.allocate("local", 101, 12 << 20, "raw"))
        assert node.data(target) == node.data(source) and len(await node.trash.records.all()) == entries
