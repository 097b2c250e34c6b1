"""Block layouts that Proxmox VE users have: volume groups in guest disks, multipath iSCSI, shared LVM and qcow2 on it."""

import pytest

from kvorum.config.sizes import MIB
from kvorum.errors import KvorumError

from host import guests
from host.agent_tunnel import site_of
from host.machine import wait_for
from support import volume_chains

TARGET = "iqn.2024-01.test:layouts"
SERVE = f"""
systemctl start tgt
tgtadm -m target -o show | grep -q {TARGET} && exit 0
truncate -s 256M /srv/layouts
tgtadm -m target -o new -t 2 -T {TARGET}
tgtadm -m logicalunit -o new -t 2 -l 1 -b /srv/layouts
for network in 127.0.0.0/8 10.78.0.0/24; do tgtadm -m target -o bind -t 2 -I $network; done
"""
# The hosts are copies of one image, and a target drops the older of two sessions with one name.
INITIATOR = """
name=InitiatorName=iqn.2024-01.test:$(hostname)
grep -qsx $name /etc/iscsi/initiatorname.iscsi || { echo $name >/etc/iscsi/initiatorname.iscsi; systemctl restart iscsid; }
systemctl start iscsid
"""
# tgt ends a WWID with the numbers of the target and the LUN.
MULTIPATH = """
defaults {
    find_multipaths no
}
blacklist {
    wwid .*
}
blacklist_exceptions {
    wwid 020001$
}
"""
NODE = f"iscsiadm -m node -T {TARGET}"
GUEST_GROUP = """
truncate -s 32M /srv/inner; loop=$(losetup --find --show /srv/inner)
vgcreate inner $loop; lvcreate -an -Zn -L 4M -n root inner; vgchange -an inner; losetup -d $loop
modprobe nbd; qemu-nbd --fork -f raw -c /dev/nbd0 /srv/inner >/dev/null 2>&1; udevadm settle
"""


def device_of(lun):
    return f"/dev/disk/by-id/{lun.split('.', 3)[3]}"


def test_the_host_ignores_a_volume_group_in_a_guest_disk(host):
    try:
        host.run(GUEST_GROUP)
        assert "inner" not in host.run("vgs -o vg_name; dmsetup ls")
        assert "inner" in host.run("""vgs -o vg_name --config 'devices { global_filter = ["a|.*|"] hints = "none" }'""")
        assert host.run("/usr/lib/kvorum/bin/python -I -m agent.storage.lvm_filter install 2>&1") == ""
    finally:
        host.attempt("qemu-nbd -d /dev/nbd0; rm /srv/inner")


def test_a_lost_iscsi_path_is_logged_in_again(host):
    host.run(SERVE)
    host.run(INITIATOR)
    host.run("cat >/etc/multipath.conf; modprobe dm-multipath; systemctl restart multipathd", MULTIPATH)
    # tgt announces only the portal that it is asked on, so the second one comes from a record.
    host.run(f"{NODE} -p 127.0.0.2:3260 -o new")
    try:
        host.api.storage.post(storage="paths", type="iscsi", portal="127.0.0.1", target=TARGET)
        (lun,) = (row["volid"] for row in wait_for(host.node.storage("paths").content.get, "the LUN"))

        def paths():
            return len(host.attempt(f"ls /sys/block/$(basename $(realpath {device_of(lun)}))/slaves").stdout.split())

        wait_for(lambda: paths() == 2, "both paths")
        host.run(f"dd if=/srv/micro.raw of={device_of(lun)} conv=fsync")
        with guests.vm(host, 410, virtio0=lun):
            boot = guests.boot_id(host, 410)
            host.run(f"{NODE} -p 127.0.0.1:3260 --logout")
            assert guests.boot_id(host, 410) == boot
            wait_for(lambda: host.run("iscsiadm -m session").count(TARGET) == 2 == paths(), "the login")
            wait_for(lambda: "warnings" not in host.node.storage("paths").status.get(), "a clean status")
    finally:
        host.attempt("kvorum storage remove paths")
        host.attempt(f"multipath -F; {NODE} --logout; {NODE} -o delete")
        host.run("systemctl stop multipathd.socket multipathd; rm /etc/multipath.conf")


@pytest.fixture(scope="module")
def site(hosts, tmp_path_factory):
    """Provide the first node, with the storage `san`: a volume group on a LUN of the witness."""
    n1, n2, n3 = hosts
    n3.run(SERVE)
    for host in (n1, n2):
        host.run(INITIATOR)
    n1.api.storage.post(storage="luns", type="iscsi", portal=n3.address, target=TARGET, nodes="n1,n2")
    try:
        (lun,) = (row["volid"] for row in wait_for(n1.node.storage("luns").content.get, "the LUN"))
        n1.run(f"vgs chains || vgcreate chains {device_of(lun)}")
        options = {"vgname": "chains", "base": lun, "shared": 1, "nodes": "n1,n2", "snapshot-as-volume-chain": 1}
        n1.api.storage.post(storage="san", type="lvm", **options)
        wait_for(lambda: n2.node.storage("san").status.get()["active"], "the storage on n2")
        with site_of(n1, tmp_path_factory.mktemp("agent") / "socket") as site:
            yield site
    finally:
        n1.attempt("kvorum storage remove san; kvorum storage remove luns")
        for host in (n1, n2):
            host.attempt(f"vgchange -an chains; {NODE} --logout")


def active(host):
    return host.attempt("ls /dev/chains").stdout.split()


def migrate(site, source, target, boot):
    site.finish(site.client.guests.migrate(site.original, target.name))
    assert guests.boot_id(target, site.original) == boot
    guests.assert_confined(target, site.original)
    wait_for(lambda: not active(source), f"{source.name} to deactivate the volume")


def test_two_nodes_allocate_and_grow_volumes_in_one_group(hosts, site):
    n1, n2, _ = hosts
    client, vmid = site.client, site.original
    with site.guests("san"):
        boot, _ = site.start_vm("san")
        assert (active(n1), active(n2)) == ([f"vm-{vmid}-disk-0"], [])
        migrate(site, n1, n2, boot)
        creating = n1.node.qemu.post(vmid=site.copy, virtio0="san:0.02", virtio1="san:0.02")
        site.finish(client.disks.resize(vmid, "virtio0", 32 * MIB))
        n1.finish(creating)
        migrate(site, n2, n1, boot)
        assert int(n1.run(f"blockdev --getsize64 /dev/chains/vm-{vmid}-disk-0")) == 32 * MIB
        layouts = [host.run("vgck chains; lvs --noheadings -o lv_name,seg_pe_ranges chains") for host in (n1, n2)]
        assert layouts[0] == layouts[1] and len(set(layouts[0].split()[::2])) == 3
        assert site.stamp(vmid)[0] == boot


def test_a_confined_vm_runs_on_a_qcow2_chain_on_lvm(hosts, site):
    n1, n2, _ = hosts
    name = f"vm-{site.original}-disk-0"
    volumes = [f"snap_{name}_one.qcow2", f"snap_{name}_two.qcow2", f"{name}.qcow2"]
    with site.guests("san"):
        n1.run("; ".join(f"lvcreate -y -L 8M --setautoactivation n -n {volume} chains" for volume in volumes))
        volume_chains.build(site, "/dev/chains", f"san:{name}.qcow2", volumes)
        n1.run("udevadm settle; vgchange -an chains")
        boot = volume_chains.check_running(site, "san")
        with pytest.raises(KvorumError, match="cannot take snapshots"):
            site.finish(site.client.snapshots.create(site.original, "new"))
        migrate(site, n1, n2, boot)
        migrate(site, n2, n1, boot)
        volume_chains.check_snapshots(site, boot)
    assert n1.run("lvs --noheadings chains") == ""
