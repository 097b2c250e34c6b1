"""An imported image whose name does not state its format is recognised by its header, unless a guest can write it."""

import subprocess

import pytest

from agent.guests.inventory import GuestKind
from agent.guests.volume_allocation import make_volumes, plan_volumes
from kvorum.errors import Refused

from support.guest_node import DISKS, GuestNode

DATA = b"data" * (1 << 18)


def image(path, image_format):
    path.parent.mkdir(parents=True, exist_ok=True)
    (raw := path.with_name("content")).write_bytes(DATA)
    options = ["-o", "force_size=on"] if image_format == "vpc" else []
    subprocess.run(["qemu-img", "convert", "-f", "raw", "-O", image_format, *options, raw, path], check=True)
    return path


async def imported(node, name):
    specs = plan_volumes({"scsi5": f"local:0,import-from={name},format=raw"}, GuestKind.vm)
    made = await node.run(make_volumes, 100, GuestKind.vm, specs)
    return node.storages.path(made["scsi5"].partition(",")[0]).read_bytes()


@pytest.mark.parametrize("image_format", ["qcow2", "vmdk", "vhdx", "vdi", "vpc", "raw"])
async def test_a_host_file(tmp_path, image_format):
    assert await imported(GuestNode(tmp_path), image(tmp_path / "cloud.img", image_format)) == DATA


async def test_a_download_that_is_stored_with_the_iso_images(tmp_path):
    image(tmp_path / "template/iso/cloud.img", "qcow2")
    assert await imported(GuestNode(tmp_path), "local:iso/cloud.img") == DATA


@pytest.mark.parametrize("option", ["backing_file=content,backing_fmt=raw", "data_file=other"])
async def test_a_recognised_image_must_not_refer_to_other_files(tmp_path, option):
    image(tmp_path / "cloud.img", "raw")
    subprocess.run(["qemu-img", "create", "-qf", "qcow2", "-o", option, "cloud.img", "1M"], check=True, cwd=tmp_path)
    with pytest.raises(Refused, match="not self-contained"):
        await imported(GuestNode(tmp_path), tmp_path / "cloud.img")


async def test_what_a_guest_can_write_stays_raw(tmp_path):
    node = GuestNode(tmp_path, f"{DISKS}scsi2: {tmp_path}/attached.img\n")
    volume, attached = image(tmp_path / "images/100/vm-100-disk-1.raw", "qcow2"), tmp_path / "attached.img"
    attached.write_bytes(volume.read_bytes())
    (tmp_path / "volume.img").symlink_to(volume)
    (tmp_path / "other.img").symlink_to(attached)
    for name in ("local:100/vm-100-disk-1.raw", volume, attached, tmp_path / "volume.img", tmp_path / "other.img"):
        assert (await imported(node, name)).startswith(b"QFI\xfb")
