"""The zfspool driver and replication against OpenZFS, on hosts of their own: two nodes and a witness."""

from contextlib import contextmanager

import pytest
from proxmoxer import ResourceException

from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from host import guests
from host.agent_tunnel import site_of
from host.group import IMAGE, ROOT, SUITE, Group, managed, output
from host.machine import wait_for
from support import storage_contract, storage_guests, trash_guests


class ZfsGroup(Group):
    def create(self, write_disk):
        def with_zfs(disk):
            modules = output(ROOT / "tests/host/build-zfs", SUITE).decode().strip().rpartition("/")[2]
            write_disk(disk)
            output(IMAGE, "satisfy", disk, "zfsutils-linux")
            install = f"tar -C /lib/modules -xf /mnt/cache/{modules} && depmod $(ls /lib/modules)"
            output(IMAGE, "run", disk, "sh", "-c", install)

        super().create(with_zfs)


@pytest.fixture(scope="module")
def nodes():
    """n1 and n2, each with the pool and storage `tank`."""
    with managed(ZfsGroup("zfs", 3)) as group:
        group.up()
        n1, n2, _ = group.hosts
        if "tank" not in {row["storage"] for row in n1.api.storage.get()}:
            tasks = [one.node.disks.zfs.post(name="tank", devices="/dev/vdb", raidlevel="single") for one in (n1, n2)]
            for task in tasks:
                n1.finish(task)
            n1.api.storage.post(storage="tank", type="zfspool", pool="tank", nodes="n1,n2")
        yield n1, n2


def datasets(host, vmid, types="filesystem,volume"):
    names = host.run(f"zfs list -H -o name -s createtxg -t {types}").split()
    return [name.removeprefix("tank/") for name in names if f"-{vmid}-" in name]


def write(host, volume, byte):
    host.run(f"head -c 64k /dev/zero | tr '\\0' {byte} | dd of=/dev/zvol/tank/{volume} bs=64k seek=8 conv=fsync")


def read(host, volume):
    return host.run(f"udevadm settle; dd if=/dev/zvol/tank/{volume} bs=4k skip=128 count=1 iflag=direct")[:1]


def replicate(host, job):
    host.finish(host.node.replication(job).schedule_now.post())
    return status(host, job)


def status(host, job):
    return host.node.replication(job).status.get()


def add_job(host, vmid, target):
    """Add a job that runs only on request, once an earlier one has been removed."""
    wait_for(lambda: not host.api.cluster.replication.get(guest=vmid), "the removal of old jobs")
    host.api.cluster.replication.post(id=f"{vmid}-0", type="local", target=target.name, disable=1)
    return f"{vmid}-0"


def test_contract(nodes):
    n1, _ = nodes
    n1.upload(storage_contract.__file__, "/srv/storage_contract.py")
    n1.run("! zfs list tank/contract || zfs destroy -R tank/contract; zfs create tank/contract; mkdir -p /srv/contract")
    n1.run("cat >/srv/contract/storage.cfg", "zfspool: contract\n\tpool tank/contract\n\tsparse\n")
    n1.run("/usr/lib/kvorum/bin/python /srv/storage_contract.py /srv/contract contract vm container")
    assert n1.run("zfs list -H -r -t all -o name tank/contract") == "tank/contract"


def test_a_replicated_vm_migrates_live(nodes):
    n1, n2 = nodes
    data = "vm-500-disk-1"
    with guests.vm(n1, 500, "tank", virtio1="tank:0.015625") as vm:
        n1.run(f"dd if=/dev/urandom of=/dev/zvol/tank/{data} bs=1M count=8 conv=fsync")
        job = add_job(n1, 500, n2)
        assert replicate(n1, job)["sent"] > 8 << 20
        write(n1, data, "a")
        boot = guests.boot_id(n1, 500)

        n1.finish(upid := vm.migrate.post(target="n2", online=1))
        log = "\n".join(line["t"] for line in n1.node.tasks(upid).log.get())
        print(log)
        assert "in full" not in log and log.count("is complete") == 2
        assert guests.boot_id(n2, 500) == boot and read(n2, data) == "a"
        # The last snapshot has everything that the VM wrote on n1, and n2 continues from it.
        assert n1.run("zfs get -Hpo value written tank/vm-500-disk-0") == "0"
        newest = "zfs list -Ho guid -t snapshot -s createtxg tank/vm-500-disk-0 | tail -1"
        assert n1.run(newest) == n2.run(newest)
        assert n2.api.cluster.replication(job).get()["target"] == "n1"
        write(n2, data, "b")
        replica = replicate(n2, job)
        assert replica["sent"] < 1 << 20 and read(n1, data) == "b"
        assert len(datasets(n1, 500)) == 2 == len(datasets(n1, 500, "snapshot")) == len(datasets(n2, 500, "snapshot"))
    wait_for(lambda: not n1.api.cluster.replication.get(guest=500), "the removal of the job")
    assert datasets(n1, 500, "all") == [] == datasets(n2, 500, "all")


def test_ha_recovers_a_vm_from_its_replica_and_the_failed_node_keeps_its_data(nodes):
    n1, n2 = nodes
    data = "vm-504-disk-1"
    with guests.vm(n2, 504, "tank", virtio1="tank:0.015625"):
        n2.run(f"dd if=/dev/urandom of=/dev/zvol/tank/{data} bs=1M count=2 conv=fsync")
        write(n2, data, "b")
        replica = replicate(n2, job := add_job(n2, 504, n1))
        boot = guests.boot_id(n2, 504)
        # `guests.add_to_ha` uses a profile whose takeover needs five minutes on the hosts' slow clocks.
        n2.run("kvorum --timeout 120 ha profile normal")
        n2.api.cluster.ha.resources.post(sid="vm:504")
        wait_for(lambda: n1.attempt("grep -l vm:504 /etc/kvorum/nodes/n[12]/lrm_status").stdout.count("\n") == 2, "HA")
        write(n2, data, "c")
        n2.run("zpool sync; sync")
        n2.cut_power()
        try:
            assert status(n1, job)["last_sync"] == replica["last_sync"]
            assert guests.boot_id(n1, 504) != boot and read(n1, data) == "b"
            write(n1, data, "d")
        finally:
            n2.power_on()
            n2.wait_until_booted()
            wait_for(lambda: n2.api.cluster.status.get()[0]["quorate"], "n2 to rejoin")
        wait_for(lambda: all(row.get("online", 1) for row in n1.api.cluster.status.get()), "n1 to see n2")
        task = n1.node.tasks(n1.node.replication(job).schedule_now.post())
        assert wait_for(lambda: task.status.get().get("exitstatus"), "the run").startswith("WARNINGS"), task.log.get()
        (kept,) = (name for name in datasets(n2, 504) if name.startswith(f"{data}-diverged-"))
        assert (read(n1, data), read(n2, data), read(n2, kept)) == ("d", "d", "c")
        assert status(n1, job)["sent"] < 1 << 20
        assert f"tank:{kept}" in {row["volid"] for row in n2.node.storage("tank").orphans.get()}
    wait_for(lambda: not n1.api.cluster.replication.get(guest=504), "the removal of the job")
    assert datasets(n1, 504) == [] and all("-diverged-" in name for name in datasets(n2, 504))
    assert read(n2, kept) == "c"
    for name in datasets(n2, 504):
        n2.finish(n2.node.storage("tank").content(f"tank:{name}").delete())
    assert datasets(n2, 504, "all") == []


def test_a_replicated_container_rolls_back_and_migrates(nodes):
    n1, n2 = nodes
    root = "/tank/subvol-501-disk-0"
    with guests.container(n1, 501, rootfs="tank:0.03125") as container:
        n1.run(f"echo old >{root}/file")
        n1.finish(container.snapshot.post(snapname="first"))
        n1.run(f"echo new >{root}/file")
        replicate(n1, job := add_job(n1, 501, n2))
        with pytest.raises(ResourceException, match="as the replica of guest 501"):
            n2.node.storage("tank").content("tank:subvol-501-disk-0").delete()
        n1.finish(container.snapshot("first").rollback.post(start=1))
        n1.finish(container.resize.put(disk="rootfs", size="48M"))
        n1.run(f"echo more >>{root}/file")

        n1.finish(container.migrate.post(target="n2", restart=1))
        assert guests.boot_id(n2, 501)
        assert n2.run(f"cat {root}/file").split() == ["old", "more"]
        values = n2.run("zfs get -Hpo value -s local refquota,acltype,xattr tank/subvol-501-disk-0").split()
        # OpenZFS 2.3 prints `sa` as `on`. That is also its default, which `-s local` leaves out.
        assert values in ([str(48 << 20), "posix", xattr] for xattr in ("sa", "on"))
        replicate(n2, job)
        assert datasets(n1, 501) == datasets(n2, 501) == ["subvol-501-disk-0"]

        n2.api.cluster.replication(job).delete()
        wait_for(lambda: not n2.api.cluster.replication.get(guest=501), "the removal of the job")
        assert (datasets(n1, 501, "all"), datasets(n2, 501, "snapshot")) == ([], ["subvol-501-disk-0@first"])


def restored(host, vmid, kind, copy):
    """Back up a running guest, and restore it to the pool as `copy`."""
    host.finish(host.node.vzdump.post(vmid=vmid, storage="local", mode="snapshot"))
    archive = host.node.storage("local").content.get(content="backup", vmid=vmid)[-1]["volid"]
    source = {"archive": archive, "unique": 1} if kind == "qemu" else {"ostemplate": archive, "restore": 1}
    host.finish(host.node(kind).post(vmid=copy, storage="tank", **source))
    return host.node(kind)(copy)


@contextmanager
def spare_ids(host, *vmids):
    try:
        yield vmids
    finally:
        for vmid in vmids:
            guests.delete(host, vmid)
    assert [name for vmid in vmids for name in datasets(host, vmid, "all")] == []


def test_vm_operations(nodes):
    n1, _ = nodes
    disk = "vm-502-disk-0"
    with guests.vm(n1, 502, "tank") as vm, spare_ids(n1, 510, 511) as copies:
        guests.assert_confined(n1, 502)
        n1.finish(vm.resize.put(disk="virtio0", size="9M"))
        write(n1, disk, "a")
        n1.finish(vm.snapshot.post(snapname="first"))
        write(n1, disk, "b")
        n1.finish(vm.clone.post(newid=copies[0], snapname="first", full=1))
        restored(n1, 502, "qemu", copies[1])
        assert [read(n1, f"vm-{vmid}-disk-0") for vmid in copies] == ["a", "b"]
        n1.finish(vm.snapshot("first").rollback.post(start=1))
        n1.finish(vm.snapshot("first").delete())
        boot = guests.boot_id(n1, 502)
        for storage in ("local", "tank"):
            n1.finish(vm.move_disk.post(disk="virtio0", storage=storage, delete=1))
        assert guests.boot_id(n1, 502) == boot and read(n1, disk) == "a"
        assert n1.run(f"zfs get -Hpo value volsize tank/{disk}") == str(9 << 20)
    assert datasets(n1, 502, "all") == []


def test_container_operations(nodes):
    n1, _ = nodes
    with guests.container(n1, 503, rootfs="tank:0.03125") as container, spare_ids(n1, 512, 513) as copies:
        n1.run("echo old >/tank/subvol-503-disk-0/file")
        n1.finish(container.snapshot.post(snapname="first"))
        n1.run("echo new >/tank/subvol-503-disk-0/file")
        n1.finish(container.clone.post(newid=copies[0], snapname="first", full=1))
        copy = restored(n1, 503, "lxc", copies[1])
        assert [n1.run(f"cat /tank/subvol-{vmid}-disk-0/file") for vmid in copies] == ["old", "new"]
        for storage in ("local", "tank"):
            n1.finish(copy.move_volume.post(volume="rootfs", storage=storage, delete=1))
        n1.finish(copy.status.start.post())
        assert guests.boot_id(n1, copies[1]) and n1.run(f"cat /tank/subvol-{copies[1]}-disk-0/file") == "new"
    assert datasets(n1, 503, "all") == []


@pytest.fixture(scope="module")
def site(nodes, tmp_path_factory):
    """n1's agent. Both nodes also have the LVM-thin storage `thin`."""
    n1, _ = nodes
    if "thin" not in {row["storage"] for row in n1.api.storage.get()}:
        for task in [one.node.disks.lvmthin.post(name="thin", device="/dev/vdc") for one in nodes]:
            n1.finish(task)
        n1.api.storage.post(storage="thin", type="lvmthin", vgname="thin", thinpool="thin", nodes="n1,n2")
        n1.api.storage("tank").put(sparse=1)
    with site_of(n1, tmp_path_factory.mktemp("agent") / "socket") as site:
        yield site


def test_a_vm_migrates_live_between_storage_types(site):
    storage_guests.check_vm_migrations(site, [("n2", "thin"), ("n1", "thin"), ("n2", "tank"), ("n1", "local")])


def test_a_container_migrates_between_storage_types(site):
    storage_guests.check_container_migrations(site, [("n2", "thin"), ("n1", "tank")])


@pytest.mark.parametrize("storage", ["thin", "tank"])
def test_a_deleted_vm_comes_back_from_the_trash(site, storage):
    # A thick zvol gives up its reservation in the trash.
    site.shell("kvorum storage set tank sparse=0")
    try:
        trash_guests.check_trash(site, storage)
    finally:
        site.shell("kvorum storage set tank sparse=1")


def test_a_confined_vm_is_backed_up_incrementally_and_restored_live(nodes, site):
    (n1, _), client = nodes, site.client

    def qemu_io(vmid, command):
        return n1.run(f"virsh -q qemu-monitor-command --hmp kvorum-{vmid} 'qemu-io -d scsi0-0-0-0 \"{command}\"'")

    def back_up():
        client.tasks.wait(upid := client.backups.create({"vmid": "680", "storage": "vault"}), timeout_s=600)
        return "\n".join(client.tasks.log(upid))

    client.storages.add("vault", "restic", {"repository": "/srv/vault", "password": "password", "nodes": "n1"})
    config = {"memory": "16", "vga": "none", "scsihw": "virtio-scsi-single", "scsi0": "tank:0.015625"}
    client.tasks.wait(client.guests.create(680, GUEST_KIND_VM, config, node="n1", start=True), timeout_s=600)
    back_up()
    assert not qemu_io(680, "write -q -P 0x61 5M 64k").strip()
    assert "scsi0: 1 of 4 segments changed" in back_up()
    archive = max(one.volid for one in client.volumes.list("vault"))
    client.tasks.wait(client.backups.restore(archive, 681, storage="thin", unique=True, live=True), timeout_s=600)
    assert client.guests.get(681).pid
    assert n1.run("dd if=/dev/thin/vm-681-disk-0 bs=4k skip=1280 count=1 iflag=direct")[:4] == "aaaa"
    for vmid in (680, 681):
        client.tasks.wait(client.guests.stop(vmid), timeout_s=600)
        client.tasks.wait(client.guests.delete(vmid), timeout_s=600)
    client.storages.remove("vault")


def test_a_device_is_replaced_and_the_pool_removed(nodes):
    n1, _ = nodes
    disks = n1.node.disks

    def problems():
        return [one["cause"] for one in n1.api.cluster.health.get()["problems"] if one["kind"] == "array-degraded"]

    n1.run("! zpool list pair || zpool destroy pair")
    for disk in ("/dev/vdd", "/dev/vde"):
        n1.finish(disks.wipedisk.put(disk=disk))
    n1.finish(disks.zfs.post(name="pair", devices="/dev/vdd,/dev/vde", raidlevel="mirror", add_storage=1))
    with pytest.raises(ResourceException, match="in use"):
        disks.wipedisk.put(disk="/dev/vdd")
    n1.run("echo kept >/pair/file; zpool offline pair vdd")
    assert "serial n1-vdd" in wait_for(problems, "the degraded pool")[0].partition("Still working")[0]
    n1.finish(disks.wipedisk.put(disk="/dev/vdd"))
    n1.finish(disks.replace.post(pool="pair", disk="/dev/vdd"))
    assert (disks.zfs("pair").get()["state"], n1.run("cat /pair/file")) == ("ONLINE", "kept")
    wait_for(lambda: not problems(), "the end of the problem")
    n1.finish(disks.zfs("pair").delete(**{"cleanup-config": 1, "cleanup-disks": 1}))
    assert {"/dev/vdd", "/dev/vde"} <= {row["devpath"] for row in disks.list.get(type="unused")}
    assert "pair" not in {row["storage"] for row in n1.api.storage.get()}
