"""Guests from Proxmox VE on real QEMU and LXC: what the checks predict, and what then starts."""

import io
import json
import shlex

import pycdlib
import pytest

from agent.cloudinit import image
from kvorum.errors import KvorumError
from kvorum.v1 import guest_pb2

from cluster.guest_lab import beat_after, client_of, cluster_lab, micro, state, until

pytestmark = [pytest.mark.cluster, pytest.mark.soak]


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("imported", 1) as lab:
        yield lab


@pytest.fixture
def client(lab):
    with client_of(lab.node("n1")) as client:
        yield client
        for guest in client.guests.list().guests:
            client.tasks.wait(client.guests.stop(guest.vmid))


def shell(lab, script):
    return lab.node("n1").run(["sh", "-ec", script]).stdout


def start_vm(client, vmid, **settings):
    client.tasks.wait(client.guests.create(vmid, guest_pb2.GUEST_KIND_VM, micro("local", **settings)))
    client.tasks.wait(client.guests.start(vmid))
    beat_after(client, vmid, 0)


def import_guests(client, directory, files):
    for path, text in files.items():
        (file := directory / "nodes/n1" / path).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    return {item.path.removeprefix("nodes/n1/"): item for item in client.imports.pve(directory).items}


@pytest.mark.parametrize(("vmid", "machine"), [(100, "pc"), (101, "q35")])
def test_devices_in_args_an_iso_disk_and_usb_2_start(lab, client, vmid, machine):
    shell(lab, "mkdir -p /var/lib/vz/template/iso; truncate -s 1M /var/lib/vz/template/iso/a.iso")
    args = (
        "-device virtio-rng-pci,max-bytes=9 -device usb-kbd,bus=ehci.0,port=2 -device pvpanic-pci,bus=pci.1,addr=0x1c"
    )
    more = {"sata0": "local:iso/a.iso,media=disk", "ostype": "win7", "usb0": "host=1a86:7523", "memory": "64"}
    start_vm(client, vmid, machine=machine, vga="std", args=args, **more)
    assert "Keyboard" in shell(lab, f"virsh qemu-monitor-command --hmp kvorum-{vmid} info usb")
    client.tasks.wait(client.guests.stop(vmid))
    assert shell(lab, "ls /var/lib/kvorum/overlays") == ""


def test_the_report_config_check_and_the_start_agree(lab, client, tmp_path):
    shell(lab, "mkdir -p /var/lib/vz/images/112/subvol-112-disk-0.subvol")
    files = {
        "qemu-server/110.conf": ("args: -device nonsense\n", "no device 'nonsense'"),
        "qemu-server/111.conf": ("machine: pc-q35-99.0\n", "does not support pc-q35-99.0"),
        "lxc/112.conf": (
            "rootfs: local:112/subvol-112-disk-0.subvol\nlxc.nonsense: 1\nlxc.cgroup.devices.allow: a\n",
            "does not know this setting",
        ),
    }
    report = import_guests(client, tmp_path, {path: text for path, (text, _) in files.items()})
    for path, (_, cause) in files.items():
        assert cause in report[path].errors[0]
        problem = client.config.check(f"nodes/n1/{path}").problems[0]
        assert cause in problem.cause and problem.line and not problem.warning
        with pytest.raises(KvorumError, match=cause):
            client.tasks.wait(client.guests.start(int(path[-8:-5])))
    assert "has no effect" in client.config.check("nodes/n1/lxc/112.conf").problems[1].cause


def test_the_report_names_what_the_node_lacks(lab, client, tmp_path):
    shell(lab, "mkdir -p /var/lib/vz/images/250/subvol-250-disk-0.subvol; touch /var/lib/vz/boot.img")
    root = "rootfs: local:250/subvol-250-disk-0.subvol\n"
    files = {
        "qemu-server/240.conf": ("hostpci0: ffff:ff:1f\n", "PCI device ffff:ff:1f does not exist"),
        "qemu-server/241.conf": ("scsi0: /dev/disk/by-id/absent\n", "'/dev/disk/by-id/absent' does not exist"),
        "qemu-server/242.conf": ("net0: virtio,bridge=vmbr9\n", "bridge 'vmbr9' does not exist"),
        "qemu-server/243.conf": ("ide2: local:iso/absent.iso,media=cdrom\n", "absent.iso' does not exist"),
        "qemu-server/244.conf": ("hostpci0: mapping=gpu\n", "mapping 'pci/gpu' does not exist"),
        "qemu-server/245.conf": ("args: -drive if=none,file=/var/lib/vz/boot.img\n", "cannot write it"),
        "qemu-server/246.conf": ("args: -machine pc-q35-99.0\n", "does not support pc-q35-99.0"),
        "qemu-server/247.conf": ("kvm: 0\nargs: -cpu host\n", "needs KVM"),
        "qemu-server/248.conf": ("affinity: 8000-8001\n", "none of the CPUs"),
        "lxc/250.conf": (root + "lxc.idmap: u 0 100000 65536\nlxc.idmap: g 0 7 1\n", "root:7:1 to /etc/subgid"),
        "lxc/251.conf": (root + "lxc.include: /absent.conf\n", "'/absent.conf' does not exist"),
        "lxc/252.conf": (root + "dev0: /dev/absent\n", "'/dev/absent' does not exist"),
    }
    fine = {"qemu-server/249.conf": "usb0: host=ffff:ffff\nusb1: spice\nnet0: virtio,bridge=vmbr0\n"}
    report = import_guests(client, tmp_path, {path: text for path, (text, _) in files.items()} | fine)
    for path, (_, cause) in files.items():
        assert [cause in error for error in report[path].errors] == [True], report[path]
    assert not report["qemu-server/249.conf"].errors
    ignored, absent = report["qemu-server/249.conf"].warnings
    assert "usb1: ignored without a SPICE display" in ignored and "is not connected" in absent


def test_a_vm_keeps_its_instance_id_and_dns(lab, client, tmp_path):
    network = b"version: 1\nconfig:\n- type: nameserver\n  address: ['192.0.2.53']\n"
    old = {"user": b"", "vendor": b"", "meta": b"instance-id: abc123\n", "network": network}
    shell(lab, "mkdir -p /srv/shared/images/120")
    with lab.node("n1").path("/srv/shared/images/120/vm-120-cloudinit.raw").open("wb") as drive:
        drive.write(image.build(old, is_config_drive=False))
    config = "memory: 16\nvga: none\nide2: shared:120/vm-120-cloudinit.raw,media=cdrom\n"
    import_guests(client, tmp_path, {"qemu-server/120.conf": config})

    def meta_data_after_a_start():
        client.tasks.wait(client.guests.start(120))
        client.tasks.wait(client.guests.stop(120))
        iso, found = pycdlib.PyCdlib(), io.BytesIO()
        iso.open_fp(
            io.BytesIO(b"".join(one.data for one in client.volumes.download("shared:120/vm-120-cloudinit.raw")))
        )
        iso.get_file_from_iso_fp(found, rr_path="/meta-data")
        return found.getvalue()

    assert b"abc123" in meta_data_after_a_start()
    assert b"abc123" in meta_data_after_a_start()
    assert client.guests.get(120).config["nameserver"] == "192.0.2.53"
    client.guests.update(120, {"ciuser": "admin"})
    assert b"abc123" not in meta_data_after_a_start()


def test_a_container_runs_its_entrypoint_as_its_user(lab, client):
    script = "trap 'exit 0' TERM; echo \"pid $$ of $(id -u):$(id -g) in $PWD has $A, $B.\"; while sleep 0.1; do :; done"
    settings = {
        "rootfs": "local:0.1",
        "unprivileged": "1",
        "entrypoint": shlex.join(["sh", "-c", script]),
        "env": "B='x y'",
    }
    template = "shared:vztmpl/busybox.tar.gz"
    client.tasks.wait(client.guests.create(130, guest_pb2.GUEST_KIND_CONTAINER, settings, template=template))
    raw = "lxc.environment.runtime: A=1\nlxc.environment.runtime: B=2\nlxc.init.uid: 33\nlxc.init.gid: 34\nlxc.init.cwd: /etc"
    shell(lab, f"echo '{raw}' >> /etc/kvorum/nodes/n1/lxc/130.conf")
    client.tasks.wait(client.guests.start(130))
    until(lambda: b"pid 1 of 33:34 in /etc has 1, x y." in client.guests.console_log(130), "the program's output")
    assert shell(lab, "kvorum ct config 130").count("lxc.environment.runtime") == 2
    client.tasks.wait(client.guests.shutdown(130, timeout_s=10))


def test_a_shared_directory_needs_its_mapping_and_rules_out_saved_memory(lab, client):
    client.devices.create_mapping("dir", "media", ["node=n1,path=/srv/shared/media"])
    with pytest.raises(KvorumError, match="/srv/shared/media is not a directory on n1"):
        start_vm(client, 140, memory="64", virtiofs0="media,cache=never,expose-xattr=1")
    shell(lab, "mkdir /srv/shared/media")
    client.tasks.wait(client.guests.start(140))
    beat_after(client, 140, 0)
    assert 'tag = "media"' in shell(lab, "virsh qemu-monitor-command --hmp kvorum-140 info qtree")
    with pytest.raises(KvorumError, match="it has a virtiofs share"):
        client.tasks.wait(client.vms.hibernate(140))
    assert state(client, 140) == "running"
    assert len(client.config.used_by("dir-mapping", "media").references) == 1
    client.tasks.wait(client.guests.stop(140))
    until(lambda: "virtiofsd" not in shell(lab, "ps -e"), "virtiofsd to exit")


def test_a_rehearsal_boots_copies_of_running_guests_and_leaves_nothing(lab, client):
    start_vm(client, 150, vga="std", net0="virtio,bridge=vmbr0", scsi1="shared:0.01,format=qcow2")
    for vmid, root in ((151, "local:0.05"), (152, "local:0")):
        settings = {
            "rootfs": root,
            "unprivileged": "1",
            "entrypoint": "sh -c 'echo once >>/starts; cat /starts; sleep 999'",
        }
        template = "shared:vztmpl/busybox.tar.gz"
        client.tasks.wait(
            client.guests.create(vmid, guest_pb2.GUEST_KIND_CONTAINER, settings, template=template, start=True)
        )
    shell(lab, "sync -f /proc/$(lxc-info -n 151 -pH)/root/starts")
    client.tasks.wait(client.guests.suspend(150))
    shell(
        lab,
        """mkdir -p /run/pve/nodes/n1/lxc /run/pve/nodes/n1/qemu-server; cd /run/pve/nodes/n1
        cp /etc/kvorum/nodes/n1/lxc/15?.conf lxc; cp /etc/kvorum/nodes/n1/qemu-server/150.conf qemu-server
        echo 'scsi0: shared:153/vm-153-disk-0.raw' >qemu-server/153.conf
        sed 's/^entrypoint.*/entrypoint: nonsense/' lxc/152.conf >lxc/154.conf""",
    )
    volumes = "stat -c '%n %U %y %z' /var/lib/vz/images/150/* /srv/shared/images/150/*"
    leftovers = (
        "ls /var/tmp /var/lib/lxc /run/kvorum/backup | grep -E 'kvorum-staging|^998|rehearsal' || pgrep qemu-nbd || :"
    )
    before = shell(lab, volumes)
    output = shell(lab, "cd /run/pve; kvorum import pve . --rehearse --seconds 3 -o json || :")
    found = {one["vmid"]: one for one in json.loads(output)}
    outcomes = {vmid: one["outcome"] for vmid, one in found.items()}
    assert outcomes == {150: "started", 151: "started", 152: "started", 153: "skipped", 154: "failed"}, output
    assert "BOOT" in found[150]["console"] and found[150]["left_out"] == ["net0"]
    assert lab.node("n1").path("/run/pve/rehearsal-150.png").read_bytes().startswith(b"\x89PNG")
    assert "no program nonsense" in found[154]["console"]
    for vmid in (151, 152):
        assert found[vmid]["console"].split() == ["once", "once"]
        assert shell(lab, f"kvorum ct exec {vmid} -- cat /starts") == "once\n"
    assert (shell(lab, volumes), shell(lab, leftovers)) == (before, "")

    def is_copy_running():
        return "kvorum-998" in shell(lab, "virsh list --state-running")

    for interrupt in (lambda pid: shell(lab, f"kill {pid}"), lambda _: lab.node("n1").kill_unit("agent")):
        command = (
            "cd /run/pve; rm -rf nodes/n1/lxc; kvorum import pve . --rehearse --seconds 600 >/dev/null 2>&1 & echo $!"
        )
        pid = shell(lab, command).strip()
        until(is_copy_running, "the copy to start")
        interrupt(pid)
        until(lambda: not is_copy_running() and not shell(lab, leftovers), "the copy to be removed")
