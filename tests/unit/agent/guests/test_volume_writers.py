"""A volume has one writer in the cluster, unless it is raw and all its guests say `shared=1`."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from agent.backup.dump import GuestBackup
from agent.guests import volume_writers
from agent.guests.create import check_create, create_guest, plan_create
from agent.guests.inventory import GuestKind
from agent.guests.power import start_guest
from agent.guests.update import update_guest
from agent.storage import Storages
from kvorum.errors import InvalidInput, Refused, Unreachable

from support.guest_fakes import FakeHandle, FakeStore, fake_host
from support.guest_node import LiveDriver

RAW, QCOW2, LOCAL = "nas:100/vm-100-disk-0.raw", "nas:100/vm-100-disk-1.qcow2", "local:100/vm-100-disk-0.raw"


class Cluster:
    """Guest 100 is on n1 and 101 on n2."""

    def __init__(self, root):
        self.root = root
        self.store = FakeStore()
        self.hosts = {}
        self.down = set()
        self.running = set()

    async def set_up(self, first, second):
        for node, vmid, text in (("n1", 100, first), ("n2", 101, second)):
            config = f"dir: local\n\tpath {self.root}/{node}\n\n"
            config += "".join(f"dir: {name}\n\tpath {self.root}/nas\n\tshared 1\n\n" for name in ("nas", "alias"))
            storages = Storages.parse(config, node)
            host = fake_host(self.store, node=node, driver=LiveDriver(), storages=storages)
            host.remote_activity = self.ask
            self.hosts[vmid] = host
            await storages.allocate("local", 100, 1 << 20, "raw")
            directory = "lxc" if "mp0" in text else "qemu-server"
            await self.store.write(f"nodes/{node}/{directory}/{vmid}.conf", f"{text}\n".format(root=self.root).encode())
        await storages.allocate("nas", 100, 1 << 20, "raw")
        await storages.allocate("nas", 100, 1 << 20, "qcow2")

    async def ask(self, file):
        await asyncio.sleep(0.01)
        if file.node in self.down:
            raise Unreachable("no answer")
        return await volume_writers.activity(self.hosts[file.vmid], file)

    async def start(self, vmid):
        await start_guest(self.hosts[vmid], FakeHandle(), vmid)
        self.running.add(vmid)


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path)


@pytest.mark.parametrize("order", [(100, 101), (101, 100)])
@pytest.mark.parametrize(
    ("first", "second"),
    [
        (f"mp0: {RAW},mp=/data", f"scsi1: {RAW}"),
        (f"scsi0: {RAW},shared=1", f"scsi1: {RAW}"),
        (f"scsi0: {QCOW2},shared=1", f"scsi1: {QCOW2},shared=1"),
        (f"scsi0: {RAW}", "scsi1: alias:100/vm-100-disk-0.raw"),
        (f"scsi0: {RAW}", "scsi1: {root}/nas/images/100/vm-100-disk-0.raw"),
    ],
)
async def test_a_second_writer_does_not_start(cluster, first, second, order):
    await cluster.set_up(first, second)
    await cluster.start(order[0])
    with pytest.raises(Refused, match=f"guest {order[0]} also writes to .* running on n"):
        await cluster.start(order[1])
    await cluster.hosts[order[0]].drivers["vm"].stop(order[0])
    await cluster.start(order[1])


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (f"scsi0: {RAW},shared=1", f"scsi1: {RAW},shared=1"),
        (f"scsi0: {RAW}", f"scsi1: {RAW},ro=1"),
        (f"scsi0: {RAW}", f"unused0: {RAW}\n\n[old]\nscsi1: {RAW}"),
        (f"scsi0: {LOCAL}", f"scsi1: {LOCAL}"),
    ],
)
async def test_guests_that_do_not_conflict_start_without_asking(cluster, first, second):
    await cluster.set_up(first, second)
    cluster.down = {"n1", "n2"}
    await asyncio.gather(cluster.start(100), cluster.start(101))
    assert cluster.running == {100, 101}


async def test_of_two_simultaneous_starts_exactly_one_succeeds(cluster):
    await cluster.set_up(f"scsi0: {RAW}", f"scsi1: {RAW}")
    gate = asyncio.Barrier(2)
    asked = set()

    async def ask_together(file):
        if file.vmid not in asked:
            asked.add(file.vmid)
            await gate.wait()
        return await cluster.ask(file)

    for host in cluster.hosts.values():
        host.remote_activity = ask_together
    results = await asyncio.gather(cluster.start(100), cluster.start(101), return_exceptions=True)
    assert cluster.running == {100} and isinstance(results[1], Refused)
    assert [host.opening_volumes for host in cluster.hosts.values()] == [set(), set()]


async def test_a_guest_on_a_silent_node_may_be_writing(cluster):
    await cluster.set_up(f"scsi0: {RAW}", f"scsi1: {RAW}")
    cluster.down = {"n1"}
    with pytest.raises(Refused, match="n1, which does not answer"):
        await cluster.start(101)


async def test_attaching_warns_and_a_hotplug_is_refused(cluster):
    await cluster.set_up(f"scsi0: {RAW}", "name: b")
    host = cluster.hosts[101]
    handle = FakeHandle()
    await update_guest(host, handle, 101, {"scsi1": RAW}, [])
    assert any("guest 100 also writes" in line for line in handle.lines)
    await update_guest(host, handle, 101, {}, ["scsi1"])
    await cluster.start(100)
    await cluster.start(101)
    with pytest.raises(Refused, match="running on n1"):
        await update_guest(host, handle, 101, {"scsi1": RAW}, [])
    assert "live scsi1" not in host.drivers["vm"].calls
    # The refused change is pending, which does not hold the volume.
    await cluster.hosts[100].drivers["vm"].stop(100)
    await cluster.start(100)


@pytest.mark.parametrize("key", ["scsi1", "unused0"])
async def test_a_volume_in_the_trash_cannot_be_attached(cluster, key):
    await cluster.set_up("name: a", "name: b")
    name = "100/vm-100-trash-1f2e3d4c-0.raw"
    (cluster.root / "nas/images" / name).write_bytes(bytes(4096))
    with pytest.raises(InvalidInput, match="in the trash"):
        await update_guest(cluster.hosts[100], FakeHandle(), 100, {key: f"nas:{name}"}, [])


async def test_the_backup_of_a_stopped_guest_warns_while_another_writes_to_its_disk(cluster):
    await cluster.set_up(f"scsi0: {RAW}", f"scsi1: {RAW}")
    host = cluster.hosts[100]
    space = SimpleNamespace(handle=FakeHandle())
    backup = GuestBackup(host, await host.storages(), space, await host.own(100), options=None, hook=None)
    await backup._check()
    assert space.handle.lines == [f"including scsi0 ({RAW})"]
    await cluster.start(101)
    await backup._check()
    assert space.handle.lines[-1] == (
        f"scsi0: guest 101 also writes to {RAW} (scsi1), and it is running on n2, so the backup may be inconsistent"
    )


async def test_a_creation_names_the_other_writer(cluster):
    await cluster.set_up(f"scsi0: {RAW}", "name: other")
    host = cluster.hosts[101]
    handle = FakeHandle()
    plan = plan_create(102, GuestKind.vm, {"scsi1": RAW}, rng=random.Random(0))
    await create_guest(host, handle, await check_create(host, plan, start=False))
    assert any(f"scsi1: guest 100 also writes to {RAW}" in line for line in handle.lines)
