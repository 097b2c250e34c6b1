"""The late cleanup of a volume whose task was interrupted."""

from contextlib import nullcontext

import pytest

from agent.guests.volume_access import free_abandoned
from kvorum.errors import Refused

from support.guest_fakes import FakeStorages, FakeStore, fake_host


@pytest.mark.parametrize(
    ("storage", "owner", "is_kept"), [("shared", "n2", True), ("shared", "n1", False), ("local", "n2", False)]
)
async def test_a_volume_that_another_node_may_be_filling_is_kept(storage, owner, is_kept):
    volid = f"{storage}:100/vm-100-disk-1.qcow2"
    storages = FakeStorages()
    storages.volumes[volid] = 4096
    host = fake_host(FakeStore({f"nodes/{owner}/qemu-server/100.conf": "lock: create\n"}), storages=storages)
    with pytest.raises(Refused, match="on n2") if is_kept else nullcontext():
        await free_abandoned(host, {"volid": volid})
    assert (volid in storages.volumes) == is_kept
