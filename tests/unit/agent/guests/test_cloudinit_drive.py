"""A node recreates a cloud-init drive that it lacks, as after a failover."""

import pytest

from agent.guests.cloudinit_drive import create_missing
from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.volume_allocation import plan_volumes
from agent.storage import Storages


@pytest.mark.parametrize("image_format", ["raw", "qcow2"])
async def test_a_missing_drive_is_created_on_a_directory_storage(tmp_path, image_format):
    storages = Storages.parse(f"dir: local\n\tpath {tmp_path}\n", "n1")
    drive = f"local:100/vm-100-cloudinit.{image_format}"
    file = GuestFile(100, GuestKind.vm, "n1", f"scsi1: {drive},media=cdrom\n", 1, 1)
    assert await create_missing(storages, file)
    assert await storages.exists(drive)
    assert not await create_missing(storages, file)


@pytest.mark.parametrize(("option", "image_format"), [("", "raw"), (",format=qcow2", "qcow2")])
def test_a_new_drive_has_the_requested_format(option, image_format):
    (spec,) = plan_volumes({"ide2": f"local:cloudinit{option}"}, GuestKind.vm)
    assert spec.format == image_format
