"""Exercises the KVM driver's block jobs and NIC hook. Runs on a lab node, and fails by raising."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from agent.host import qemu_user
from agent.host.commands import run
from agent.hypervisors.driver import Guest, Permit, Volume
from agent.hypervisors.kvm.domain_xml import KvmHost
from agent.hypervisors.kvm.driver import KvmDriver
from agent.storage.sources import FileSource
from kvorum.config import GuestConfig
from kvorum.errors import Refused

SOCKET = Path("/run/kvorum/backup/900.nbd")
NIC = "virtio=BC:24:11:00:09:00,bridge=vmbr0"


class Hook:
    options = frozenset({"tag"})

    def __init__(self, driver):
        self.driver, self.calls = driver, []

    async def plug(self, nic):
        if nic.options["tag"] == "13":
            raise Refused("no such VLAN")
        link = await run(["virsh", "domif-getlink", "kvorum-900", nic.interface], timeout_s=60)
        self.calls.append((nic.options["tag"], (await self.driver.observe(900)).state, link.stdout.split()[1]))

    async def unplug(self, vmid, key):
        self.calls.append("unplug")


async def check_block_jobs(driver, guest, target):
    qemu_user.make_socket_directory(SOCKET.parent)
    await driver.begin_backup(guest, {"virtio0": Path("/srv/shared/scratch")}, SOCKET)
    await run(["qemu-io", "-r", "-c", "read -P 7 0 1M", f"nbd+unix:///virtio0?socket={SOCKET}"], timeout_s=60)
    await driver.abort_block_jobs(900)
    for switch in (False, True):
        target.path.write_bytes(bytes(1024**2))
        await driver.mirror_disks(guest, {"virtio0": target}, switch=switch, progress=lambda done: None)
        assert set(target.path.read_bytes()) == {7}
        assert await driver.uses_volume(guest, target) == switch
    await driver.grow_disk(guest, "virtio0", 2 * 1024**2)
    assert target.path.stat().st_size == 2 * 1024**2


async def main():
    driver = KvmDriver(KvmHost("tcg"))
    driver.set_nic_hook(hook := Hook(driver))
    source, target = (Volume("virtio0", FileSource(Path(f"/srv/shared/{name}.raw")), "raw") for name in "ab")
    source.path.write_bytes(b"\7" * 1024**2)
    base = Guest(900, GuestConfig.parse("memory: 16\nvirtio0: a:b\nmeta: ctime=0\n"), (source,), "n1", 1)
    first, second, refused = (replace(base, config=base.config.set("net0", f"{NIC},tag={n}")) for n in (1, 2, 13))
    permit = Permit(lambda: asyncio.sleep(0), lambda: None)
    with pytest.raises(Refused, match="no such VLAN"):
        await driver.start(refused, permit)
    await driver.start(first, permit)
    try:
        assert await driver.apply_live(first, second, "net0")
        await check_block_jobs(driver, second, target)
    finally:
        await driver.stop(900)
    assert hook.calls == ["unplug", ("1", "paused", b"up"), "unplug", ("2", "running", b"down"), "unplug"], hook.calls


if __name__ == "__main__":
    asyncio.run(main())
