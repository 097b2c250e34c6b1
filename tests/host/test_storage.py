"""The storage types that need kernel modules, against servers on the host itself and a Ceph cluster outside it."""

import pytest
from proxmoxer import ResourceException

from kvorum.errors import KvorumError
from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from host import guests
from host.agent_tunnel import site_of
from host.machine import wait_for
from support import storage_contract, storage_guests
from support.ceph import ADDRESS, ceph_cluster

TARGET, PASSWORD = "iqn.2024-01.test:disks", "pass, word"
SERVE = f"""
test ! -e /srv/served || exit 0
mkdir -p /srv/nfs /srv/smb /etc/exports.d /etc/nfs.conf.d
echo '/srv/nfs 127.0.0.1(rw,no_root_squash,no_subtree_check)' >/etc/exports.d/storage.exports
printf '[nfsd]\\ngrace-time=10\\n' >/etc/nfs.conf.d/storage.conf
printf '[disks]\\npath = /srv/smb\\nread only = no\\n' >/etc/samba/smb.conf
printf '{PASSWORD}\\n{PASSWORD}\\n' | smbpasswd -s -a root
test -e /etc/iscsi/initiatorname.iscsi || echo InitiatorName=iqn.2024-01.test:n1 >/etc/iscsi/initiatorname.iscsi
systemctl start rpcbind nfs-server smbd tgt iscsid
truncate -s 16M /srv/lun1; truncate -s 256M /srv/lun2
tgtadm -m target -o new -t 1 -T {TARGET}
for lun in 1 2; do tgtadm -m logicalunit -o new -t 1 -l $lun -b /srv/lun$lun; done
tgtadm -m target -o bind -t 1 -I 127.0.0.1
touch /srv/served
"""
CEPH_PORTS, CEPH_MAC = (3300, 6789, 6800, 6801, 6900, 6901), "52:54:00:79:00:01"
TYPES = ["lvmthin", "cifs", "nfs", "lvm", "rbd", "cephfs"]
SMB = {"server": "127.0.0.1", "share": "disks", "username": "root"}


def plug_ceph_nic(host):
    if "relays:" not in host.monitor("info network"):
        # The human monitor would keep only the last of several forwards.
        forwards = [{"str": f"tcp:{ADDRESS}:{port}-cmd:{host.directory / str(port)}"} for port in CEPH_PORTS]
        netdev = {"type": "user", "id": "relays", "restrict": True, "net": "10.79.0.0/24", "guestfwd": forwards}
        host.qmp("netdev_add", netdev)
        host.qmp("device_add", {"driver": "virtio-net-pci", "netdev": "relays", "romfile": "", "mac": CEPH_MAC})
    nic = wait_for(lambda: host.attempt(f"ip -br link | grep {CEPH_MAC}").stdout, "the NIC").split()[0]
    host.run(f"ip address replace 10.79.0.15/24 dev {nic}; ip link set {nic} up")


@pytest.fixture(scope="module")
def ceph(host, tmp_path_factory):
    """Connect the host to a Ceph cluster that runs at native speed, through a NIC that reaches nothing else."""
    with ceph_cluster(tmp_path_factory.mktemp("ceph")) as cluster:
        for port in CEPH_PORTS:
            relay = host.directory / str(port)
            relay.write_text(f"#!/bin/sh\nexec {' '.join(cluster.enter)} busybox nc {ADDRESS} {port}\n")
            relay.chmod(0o755)
        plug_ceph_nic(host)
        yield cluster.options


@pytest.fixture(scope="module")
def site(host, tmp_path_factory):
    with site_of(host, tmp_path_factory.mktemp("agent") / "socket") as site:
        yield site


def configured(host):
    return {row["storage"] for row in host.api.storage.get()}


@pytest.fixture(scope="module")
def provide(host, request):
    """Return a function that adds the storage of a type, named after it, as a user would."""
    host.run(SERVE)
    host.upload(storage_contract.__file__, "/srv/storage_contract.py")

    def add(name):
        if name in configured(host):
            return name
        if name == "lvmthin":
            if not host.attempt("vgs thin").stdout:
                host.finish(host.node.disks.lvmthin.post(name="thin", device="/dev/vdb"))
            options = {"vgname": "thin", "thinpool": host.node.scan.lvmthin.get(vg="thin")[0]["lv"]}
        elif name == "nfs":
            options = {"server": "127.0.0.1", "export": host.node.scan.nfs.get(server="127.0.0.1")[0]["path"]}
        elif name == "cifs":
            options = {**SMB, "password": PASSWORD}
        elif name == "iscsi":
            (options,) = host.node.scan.iscsi.get(portal="127.0.0.1")
        elif name == "lvm":
            lun = host.node.storage(add("iscsi")).content.get()[1]["volid"]
            if {"vg": "san"} not in host.node.scan.lvm.get():
                host.finish(host.node.disks.lvm.post(name="san", device=f"/dev/disk/by-id/{lun.split('.', 3)[3]}"))
            options = {"vgname": "san", "base": lun, "shared": 1, "saferemove": 1}
        else:
            options = request.getfixturevalue("ceph") | ({"pool": "vms"} if name == "rbd" else {})
        if name in ("nfs", "cifs", "cephfs"):
            options["content"] = "images,rootdir,backup"
        host.api.storage.post(storage=name, type=name, **options)
        return name

    return add


@pytest.fixture(autouse=True)
def remove_storages(host):
    """Status checks of unused storages are expensive under emulation."""
    yield
    for name in configured(host) & {*TYPES, "iscsi", "new-disk"}:
        host.api.storage(name).delete()


@pytest.mark.parametrize("name", [*TYPES, "iscsi"])
def test_contract(host, provide, name):
    # The VM part of RBD needs no kernel module and runs in the soak tests.
    parts = {"iscsi": "vm", "rbd": "container"}.get(name, "vm container")
    host.run(f"/usr/lib/kvorum/bin/python /srv/storage_contract.py /etc/kvorum {provide(name)} {parts}")


@pytest.mark.parametrize("name", TYPES)
def test_vm(host, site, provide, name):
    provide(name)
    if name == "rbd":
        host.api.storage(name).put(krbd=1)
    storage_guests.check_vm(site, name)


@pytest.mark.parametrize("name", TYPES)
def test_container(site, provide, name):
    storage_guests.check_container(site, provide(name))


def test_a_running_vm_is_cloned_to_whole_extents(site, provide):
    storage_guests.check_live_clone(site, provide("lvmthin"))


def test_a_confined_vm_runs_on_qemus_ceph_client(host, site, provide):
    with site.guests(provide("rbd")):
        boot, _ = site.start_vm("rbd")
        guests.assert_confined(host, site.original)
        assert host.attempt("ls /sys/bus/rbd/devices").stdout == "" and site.stamp(site.original)[0] == boot


def test_a_shared_volume_is_active_only_while_its_guest_runs(host, site, provide):
    with site.guests(provide("lvm")):
        site.start_vm("lvm")
        assert host.run("ls /dev/san") == f"vm-{site.original}-disk-0"
        site.finish(site.client.guests.stop(site.original))
        assert host.attempt("ls /dev/san").stdout == ""


def test_a_vm_boots_from_a_lun(host, site, provide):
    lun = host.node.storage(provide("iscsi")).content.get()[0]["volid"]
    host.run(f"dd if=/srv/micro.raw of=/dev/disk/by-id/{lun.split('.', 3)[3]} conv=fsync")
    with site.guests("local"):
        boot, _ = site.start_vm("iscsi", virtio0=lun)
        assert site.stamp(site.original)[0] == boot
        site.finish(site.client.backups.restore(site.back_up(site.original, "iscsi"), site.copy, storage="local"))
        assert site.stamp(site.copy)[0] == boot


STOCK_VOLUMES = """
truncate -s 512M /srv/pve; vgcreate pve $(losetup --find --show /srv/pve); lvcreate -L 400M -T pve/data
lvcreate -V 4M -T pve/data -n vm-400-disk-0; dd if=/srv/micro.raw of=/dev/pve/vm-400-disk-0 conv=fsync
lvcreate -s -pr -n snap_vm-400-disk-0_old pve/vm-400-disk-0
lvcreate -V 32M -T pve/data -n vm-401-disk-0
tree=$(mktemp -d); chmod 755 $tree; tar -C $tree -xf /var/lib/vz/template/cache/busybox.tar.gz; chown -hR 100000:100000 $tree
mkfs.ext4 -q -O mmp -E root_owner=100000:100000 -d $tree /dev/pve/vm-401-disk-0; rm -r $tree
vgchange -an pve
"""
STOCK_VM = """boot: order=scsi0;ide2;net0
cores: 1
ide2: none,media=cdrom
memory: 32
net0: virtio=BC:24:11:00:04:00,bridge=vmbr0,firewall=1
numa: 0
ostype: l26
scsi0: local-lvm:vm-400-disk-0,iothread=1,size=4M
scsihw: virtio-scsi-single
serial0: socket
"""
STOCK_FILES = {
    "storage.cfg": "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup\n\n"
    "lvmthin: local-lvm\n\tthinpool data\n\tvgname pve\n\tcontent rootdir,images\n",
    "nodes/n1/qemu-server/400.conf": f"{STOCK_VM}parent: old\n\n[old]\n{STOCK_VM}snaptime: 1700000000\n",
    "nodes/n1/lxc/401.conf": "arch: amd64\ncores: 1\nhostname: stock\nmemory: 64\nostype: unmanaged\n"
    "rootfs: local-lvm:vm-401-disk-0,size=32M\nswap: 64\nunprivileged: 1\n",
}


def test_a_stock_proxmox_host_runs_its_guests(host, site):
    before = host.attempt("cat /etc/kvorum/storage.cfg").stdout
    try:
        host.run(STOCK_VOLUMES)
        with site.guests("local-lvm"):
            for path, content in STOCK_FILES.items():
                host.run(f"cat >/etc/kvorum/{path}", content)
            assert site.client.storages.problems() == []
            site.finish(site.client.snapshots.rollback(400, "old", start=True))
            site.beat(400)
            site.finish(site.client.guests.start(401))
            assert site.inside(401, "echo data >/data; cat /data") == "data"
            for path, content in STOCK_FILES.items():
                assert host.run(f"sort /etc/kvorum/{path}") == host.run("sort", content)
    finally:
        host.run("cat >/etc/kvorum/storage.cfg", before)
        host.run("vgremove -f pve; losetup -d $(losetup -nO NAME -j /srv/pve); rm /srv/pve")


def test_a_full_thin_pool_affects_only_its_storage(host, site, provide):
    provide("lvmthin")
    host.run("lvcreate -L 8M --errorwhenfull y -T thin/small")
    try:
        site.client.storages.add("small", "lvmthin", {"vgname": "thin", "thinpool": "small"})
        host.node.storage("small").content.post(vmid=499, filename="vm-499-disk-0", size="16M")
        assert host.attempt("dd if=/dev/zero of=/dev/thin/vm-499-disk-0 bs=1M count=9 oflag=direct").returncode
        wait_for(lambda: "100% full" in str(host.node.storage("small").status.get().get("warnings")), "the warning")
        with pytest.raises(KvorumError, match="storage small is full"), site.guests("small"):
            site.start_vm("small")
        pools = {row["lv"]: row for row in host.node.disks.lvmthin.get() if row["vg"] == "thin"}
        assert pools["small"]["used"] == pools["small"]["lv_size"] == 8 << 20 and pools["thin"]["metadata_size"]
        (group,) = (row for row in host.node.disks.lvm.get()["children"] if row["name"] == "thin")
        assert [row["name"] for row in group["children"]] == ["/dev/vdb"] and 0 < group["free"] < group["size"]
        assert "warnings" not in host.node.storage("lvmthin").status.get()
    finally:
        host.run("lvremove -f thin/small")
        host.api.storage("small").delete()


def test_a_wrong_password_is_reported(host, provide):
    with pytest.raises(ResourceException, match="Permission denied"):
        host.api.storage.post(storage="wrong", type="cifs", password="wrong", **SMB)
    assert "password" not in host.api.storage(provide("cifs")).get()


def test_a_hung_nfs_server_affects_only_its_storage(host, provide):
    status = host.node.storage(provide("nfs")).status
    assert "local_lock=all" in host.run("grep /mnt/pve/nfs /proc/mounts")
    host.run("systemctl stop nfs-server")
    try:
        assert "storage nfs" in wait_for(lambda: status.get().get("error"), "the error")
        assert host.node.storage("local").status.get()["active"]
        assert host.node.storage("local").content.get()
    finally:
        host.run("systemctl start nfs-server")
    wait_for(lambda: status.get()["active"], "the storage to recover")


def test_a_directory_is_created_only_on_an_empty_disk(host):
    host.run("echo data >/dev/vdc")
    for device in ("/dev/vda", "/dev/vdc"):
        with pytest.raises(ResourceException, match="not empty"):
            host.node.disks.directory.post(name="new-disk", device=device)
    host.run("blkdiscard -f --zeroout --length 1M /dev/vdc")
    host.finish(host.node.disks.directory.post(name="new-disk", device="/dev/vdc", add_storage=1))
    try:
        assert {row["devpath"]: row.get("used") for row in host.node.disks.list.get()}["/dev/vdc"] == "ext4"
        assert [(row["path"], row["type"]) for row in host.node.disks.directory.get()] == [
            ("/mnt/pve/new-disk", "ext4")
        ]
        assert "smartctl" in host.node.disks.smart.get(disk="/dev/vdc")["text"]
        volid = host.node.storage("new-disk").content.post(vmid=499, filename="vm-499-disk-0.raw", size="1M")
        assert [row["volid"] for row in host.node.storage("new-disk").orphans.get()] == [volid]
    finally:
        host.run("umount /dev/vdc; find /etc/systemd/system -name 'mnt-pve-*' -delete")
        host.run("blkdiscard -fz --length 1M /dev/vdc; udevadm trigger --settle /dev/vdc")


def test_a_copy_to_a_thin_pool_without_zeroing_exposes_no_old_data(host, site, provide):
    provide("lvmthin")
    host.run("lvcreate -L 16M -Zn -c 1M -T thin/dirty; lvcreate -V 8M -T thin/dirty -n old")
    try:
        host.run("tr '\\0' x </dev/zero | dd of=/dev/thin/old bs=1M count=8 iflag=fullblock conv=fsync")
        host.run("lvchange -an thin/old; lvremove -f thin/old")
        site.client.storages.add("dirty", "lvmthin", {"vgname": "thin", "thinpool": "dirty"})
        with site.guests("dirty"):
            disk = {"virtio0": f"dirty:0,import-from={site.micro}"}
            site.finish(site.client.guests.create(site.original, GUEST_KIND_VM, disk))
            host.run(f"cmp -n $(stat -c %s {site.micro}) {site.micro} /dev/thin/vm-{site.original}-disk-0")
    finally:
        host.run("lvremove -f thin/dirty")
        host.api.storage("dirty").delete()
