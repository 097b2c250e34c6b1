"""`ct update-image` on directory storage, with a fake hypervisor."""

import asyncio
import shutil

import pytest

from agent.guests import image_update
from agent.guests.image_update import update_image
from agent.hypervisors.driver import RunState
from agent.hypervisors.lxc import oci
from agent.storage.images import make_filesystem
from kvorum.errors import KvorumError, Refused, Timeout

from support.guest_node import GuestNode

TEMPLATE = "local:iso/new.iso"
ENVIRONMENT = "lxc.environment.runtime: A=1 \t2\n"


@pytest.fixture(autouse=True)
def no_unpacking(monkeypatch):
    async def fill_root(context, handle, vmid, config, template):
        return oci.with_image(config, oci.Image(None, "new", []), "new.tar")

    monkeypatch.setattr(image_update, "fill_root", fill_root)
    monkeypatch.setattr(oci, "transport", lambda archive: "oci-archive")
    monkeypatch.setattr(image_update, "SETTLE_S", 0)


async def create_volume(path):
    if path.suffix == ".subvol":
        path.mkdir()
    else:
        path.write_bytes(bytes(1 << 20))
        await make_filesystem(path)


async def container(root, name="subvol-100-disk-5.subvol"):
    node = GuestNode(root, f"rootfs: local:100/{name}\nentrypoint: old\n{ENVIRONMENT}", "lxc")
    await create_volume(root / "images/100" / name)
    (root / "template/iso").mkdir(parents=True)
    (root / "template/iso/new.iso").touch()
    return node


@pytest.mark.parametrize("name", ["subvol-100-disk-5.subvol", "vm-100-disk-5.raw"])
async def test_a_rollback_does_not_take_another_volume_with_the_old_roots_name(tmp_path, name):
    node, path = await container(tmp_path, name), tmp_path / "images/100" / name
    await node.run(update_image, 100, TEMPLATE)
    await node.run(update_image, 100, None)
    assert node.config()["rootfs"] == f"local:100/{name}"
    assert ENVIRONMENT in node.config().render()
    await node.run(update_image, 100, TEMPLATE)
    shutil.move(path, tmp_path / "deleted")
    await create_volume(path)
    with pytest.raises(Refused, match="no previous root volume"):
        await node.run(update_image, 100, None)


async def test_an_update_fails_if_the_new_program_exits(tmp_path):
    node = await container(tmp_path)
    node.driver.states[100] = RunState.running
    await node.run(update_image, 100, TEMPLATE)

    async def exits(guest, permit):
        pass

    node.driver.start = exits
    with pytest.raises(KvorumError, match="stopped within") as caught:
        await node.run(update_image, 100, TEMPLATE)
    assert "--rollback" in caught.value.remedy
    assert node.handle.is_committed


async def test_a_program_that_ignores_the_shutdown_keeps_its_image(tmp_path):
    node = await container(tmp_path)
    node.driver.states[100] = RunState.running

    async def ignores(vmid, *, timeout_s):
        raise Timeout("container 100 did not shut down", remedy="increase the timeout")

    node.driver.shutdown = ignores
    with pytest.raises(Timeout) as caught:
        await node.run(update_image, 100, TEMPLATE)
    assert "kvorum ct stop 100" in caught.value.remedy
    assert node.config()["entrypoint"] == "old"


@pytest.mark.parametrize("step", ["unpacking", "shutdown"])
@pytest.mark.parametrize("fault", ["outage", "edit"])
async def test_a_container_runs_on_its_old_image_if_the_config_cannot_be_written(tmp_path, monkeypatch, step, fault):
    node = await container(tmp_path)
    node.driver.states[100] = RunState.running
    owner, name = (image_update, "fill_root") if step == "unpacking" else (node.driver, "shutdown")
    original = getattr(owner, name)

    async def interfere(*given, **named):
        if fault == "edit":
            await node.host.change(await node.host.own(100), lambda one: one.set("hostname", "new"), reason="test")
        else:
            node.store.is_quorate = False
            if step == "shutdown":
                asyncio.get_running_loop().call_later(1, setattr, node.store, "is_quorate", True)
        return await original(*given, **named)

    monkeypatch.setattr(owner, name, interfere)
    with pytest.raises(KvorumError):
        await node.run(update_image, 100, TEMPLATE)
    assert (await node.driver.observe(100)).state is RunState.running
    assert node.config()["entrypoint"] == "old" and not node.handle.is_committed
