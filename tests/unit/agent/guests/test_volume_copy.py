"""Copying a single volume to a chosen name."""

import asyncio

import pytest

from agent.guests import volume_copy
from kvorum.errors import AlreadyExists, InvalidInput, Refused

from support.guest_node import Crash, GuestNode

SOURCE, TARGET = "local:100/vm-100-disk-0.raw", "local:9999/vm-9999-snapshot-a.raw"


@pytest.mark.parametrize("error", [Crash, asyncio.CancelledError])
async def test_an_interrupted_copy_leaves_nothing(tmp_path, error):
    node, step = GuestNode(tmp_path), 0
    before = node.files()
    while await node.interrupt(step, error, volume_copy.copy_here, SOURCE, TARGET):
        assert node.files() == before
        step += 1
    assert step and node.files() - before == {"images/9999/vm-9999-snapshot-a.raw"}
    assert node.storages.path(TARGET).read_bytes() == node.storages.path(SOURCE).read_bytes()


async def test_the_name_appears_only_when_the_copy_is_complete(tmp_path, monkeypatch):
    node, seen, fill = GuestNode(tmp_path), [], volume_copy.fill

    async def watched(*arguments):
        await fill(*arguments)
        seen.append(await node.storages.exists(TARGET))

    monkeypatch.setattr(volume_copy, "fill", watched)
    await node.run(volume_copy.copy_here, SOURCE, TARGET)
    assert seen == [False] and await node.storages.exists(TARGET)


@pytest.mark.parametrize(
    ("source", "target", "error"),
    [
        (SOURCE, "local:100/vm-100-disk-1.raw", AlreadyExists),
        (SOURCE, SOURCE, AlreadyExists),
        (SOURCE, "local:iso/a.img", InvalidInput),
        (SOURCE, "local:9999/base-9999-a.raw", InvalidInput),
        (SOURCE, "local:../a.raw", InvalidInput),
        ("local:iso/a.img", TARGET, InvalidInput),
    ],
)
async def test_only_a_guest_volume_is_copied_and_only_to_a_free_name(tmp_path, source, target, error):
    node = GuestNode(tmp_path)
    before = node.files()
    with pytest.raises(error):
        await node.run(volume_copy.copy_here, source, target)
    assert node.files() == before


async def test_a_running_containers_volume_is_refused(tmp_path):
    node = GuestNode(tmp_path, f"rootfs: {SOURCE}\n", "lxc")
    node.driver.states[100] = "running"
    with pytest.raises(Refused, match="is running"):
        await node.run(volume_copy.copy_here, SOURCE, TARGET)
