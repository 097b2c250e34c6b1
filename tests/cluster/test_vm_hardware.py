"""VM hardware on real libvirt and QEMU: firmware, devices, hotplug, saved memory, cloud-init drives and viewers."""

import io
import itertools
import re
import socket
import ssl
import struct
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pycdlib
import pytest
import yaml
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding

from agent.consoles.viewers import vnc_response
from kvorum.errors import KvorumError, Locked, Refused
from kvorum.v1 import guest_pb2
from lab import syscalls
from lab.images import linux

from cluster.guest_lab import MICRO, beat_after, beats, client_of, cluster_lab, micro, state, until
from cluster.shell_scripts import run_script

pytestmark = pytest.mark.cluster
IDS = itertools.count(100)
NIC = "virtio,bridge=vmbr0"


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("vm-hw", 2) as lab:
        yield lab


@pytest.fixture
def client(lab):
    with client_of(lab.node("n1")) as client:
        yield client


@pytest.fixture
def start(client):
    """Provide a function that creates and starts a VM. Deleting it afterwards must leave no volume."""
    vmid = next(IDS)

    def start(settings):
        client.tasks.wait(client.guests.create(vmid, guest_pb2.GUEST_KIND_VM, settings))
        client.tasks.wait(client.guests.start(vmid))
        return vmid

    yield start
    client.tasks.wait(client.guests.stop(vmid))
    client.tasks.wait(client.guests.delete(vmid))
    assert not [one for storage in ("local", "shared") for one in client.volumes.list(storage) if one.vmid == vmid]


def shell(lab, script, node="n1"):
    return lab.node(node).run(["sh", "-ec", script]).stdout


def monitor(lab, vmid, command):
    return shell(lab, f"virsh qemu-monitor-command --hmp kvorum-{vmid} {command}")


def content(client, vmid, key):
    return b"".join(chunk.data for chunk in client.volumes.download(client.guests.get(vmid).config[key].split(",")[0]))


@pytest.mark.parametrize(("machine", "bus"), [("pc", 0), ("q35", 6)])
def test_a_vm_with_every_device_boots_with_its_nic_in_slot_18(lab, client, start, machine, bus):
    vmid = start(
        micro(
            "local",
            machine=machine,
            memory="64",
            balloon="64",
            net0=NIC,
            net7=NIC,
            scsihw="virtio-scsi-single",
            scsi2="local:0.01,iothread=1,mbps=5,mbps_max=9,werror=stop",
            virtio7="local:0.01,iothread=1",
            sata1="local:0.01",
            vga="qxl2,memory=32",
            audio0="device=ich9-intel-hda",
            usb0="spice",
            tablet="1",
            agent="1",
            rng0="/dev/urandom",
            watchdog="i6300esb",
            numa="1",
            sockets="2",
            affinity="0-1",
            ostype="win11",
            cpu="kvm64,flags=+hv-tlbflush",
            boot="order=scsi0",
        )
    )
    beat_after(client, vmid, 0)
    assert f"Bus {bus}, device 18, function 0: Ethernet" in " ".join(monitor(lab, vmid, "info pci").split())
    assert "master vmbr0" in shell(lab, f"ip link show tap{vmid}i7")
    config = client.guests.get(vmid).config
    assert config["machine"].startswith("pc-")
    assert config["vmgenid"] in monitor(lab, vmid, "info vm-generation-id")


def test_pvscsi_takes_two_disks_and_snapshot_mode_discards_writes(lab, client, start):
    vmid = start(micro("local", scsihw="pvscsi", scsi1="local:0.001,format=raw,snapshot=1"))
    monitor(lab, vmid, """'qemu-io -d scsi0-0-1-0 "aio_write -P 7 0 4k"'""")
    until(lambda: "wr_bytes 4096" in shell(lab, f"virsh domblkstat kvorum-{vmid} sdb"), "the write")
    client.tasks.wait(client.guests.stop(vmid))
    assert set(content(client, vmid, "scsi1")) == {0}


def test_cpu_features_that_the_node_lacks_are_reported(client, start):
    # QEMU cannot emulate AVX-512.
    vmid = start(micro("local", kvm="0", cpu="Icelake-Server-v6"))
    client.tasks.wait(client.guests.stop(vmid))
    client.tasks.wait(task := client.guests.start(vmid))
    assert any("runs without" in line and "avx512ifma" in line for line in client.tasks.log(task))
    client.tasks.wait(client.guests.stop(vmid))
    for cpu, cause in (("Z80", "model Z80"), ("qemu64,flags=+warp", "feature warp")):
        client.guests.update(vmid, {"cpu": cpu})
        with pytest.raises(KvorumError, match=f"does not know the {cause}"):
            client.tasks.wait(client.guests.start(vmid))


def test_the_monitor_answers_through_any_node_and_respects_locks(lab, client, start):
    vmid = start(micro("local", memory="64", balloon="64", vga="std", net0=NIC))
    with client_of(lab.node("n2")) as other:
        run = partial(other.vms.monitor, vmid)
        answers = {
            "info block": f"vm-{vmid}-disk-0",
            "info balloon": "actual=64",
            "info network": "virtio-net-pci",
            "info qom-tree /machine/peripheral": "/net0",
            "info nothing": "unknown command",
            "xp/4096xg 0": "0000000000007ff0:",
            "sendkey no-such-key": "invalid parameter",
            "help": "sendkey keys",
        }
        for command, answer in answers.items():
            assert answer in run(command), command
        assert "device_add" not in run("help")
        for command, wanted in (("stop", "paused"), ("c", "running")):
            assert run(command) == ""
            until(lambda: state(client, vmid) == wanted, f"the VM to be {wanted}")  # noqa: B023

        shell(lab, f"echo 'lock: backup' >>/etc/kvorum/nodes/n1/qemu-server/{vmid}.conf")
        try:
            with pytest.raises(Locked):
                run("system_reset")
            assert (run("info status"), run("sendkey ret")) == ("VM status: running\r\n", "")
        finally:
            client.guests.unlock(vmid)

        for name, options, magic in (("a b.ppm", "", b"P6\n"), ("c", "-f png", b"\x89PNG")):
            assert run(f'screendump "/run/{name}" {options}') == ""
            assert lab.node("n1").path(f"/run/{name}").read_bytes().startswith(magic)
        with pytest.raises(Refused, match="not available"):
            run("set_password vnc hunter2")
    for node in ("n1", "n2"):
        records = str(client.access.audit(node=node))
        assert "info balloon" in records and "hunter2" not in records and "no-such-key" not in records


@pytest.mark.soak
def test_monitor_scripts_and_a_migration_in_progress(lab, client, start):
    shell(lab, "head -c 64M /dev/urandom >/srv/shared/noise.raw")
    disk = "local:0,import-from=/srv/shared/noise.raw,format=raw"
    vmid = start(micro("shared", memory="64", balloon="64", vga="std", scsi1=disk))
    topics = set(re.findall(r"(?m)^info (\S+)", client.vms.monitor(vmid, "info"))) - {"mem", "tlb"}
    assert len(topics) > 50
    for topic in sorted(topics):
        assert "unknown command" not in client.vms.monitor(vmid, f"info {topic}")
    script = f"""
    has "$(printf 'info usbhost\\ninfo status\\nquit\\n' | qm monitor {vmid})" "^VM status: running"
    has "$(qm monitor {vmid} <<<system_wakeup)" "Unable to wake up|not supported"
    has "$(qm monitor {vmid} <<<'device_add usb-host,vendorid=0x1a86')" "^ERROR: .*hardware settings"
    is "$(pvesh create /nodes/n1/qemu/{vmid}/monitor --command 'screendump /run/screen.ppm')" ""
    is "$(head -c2 /run/screen.ppm)" P6
    is "$(kvorum vm monitor {vmid} info status)" "VM status: running"
    has "$(kvorum vm monitor {vmid} info block -n)" libvirt-
    is "$(printf 'nmi\\nballoon 48\\nannounce_self\\nsystem_reset' | kvorum vm monitor {vmid})" ""
    fails 2 qm monitor 99999 </dev/null
    # On a terminal, the up arrow repeats a command.
    keys() {{ for line in 'info name' $'\\e[A' q; do sleep 4; echo "$line"; done; }}
    typed=$(keys | TERM=xterm script -qec "qm monitor {vmid}" /dev/null)
    has "$typed" "qm> "
    is "$(grep -c kvorum-{vmid} <<<"$typed")" 2
    """
    run_script(lab.node("n1"), script)
    task = client.guests.migrate(vmid, "n2", with_local_disks=True, bandwidth_limit=2**20)
    until(lambda: "mirror" in client.vms.monitor(vmid, "info block-jobs"), "the migration")
    assert "globals" in client.vms.monitor(vmid, "info migrate")
    with pytest.raises(Locked, match="busy"):
        client.vms.monitor(vmid, "stop")
    client.tasks.cancel(task)
    until(lambda: client.tasks.get(task).HasField("end_time"), "the migration to stop")
    assert state(client, vmid) == "running"
    client.tasks.wait(client.guests.stop(vmid))
    run_script(lab.node("n1"), f'has "$(qm monitor {vmid} <<<"info status")" "^ERROR: VM {vmid} not running$"')


def test_uefi_starts_without_an_efi_disk(client, start):
    assert state(client, start(micro("local", bios="ovmf", memory="64"))) == "running"


def test_block_jobs_and_the_nic_hook(lab):
    done = lab.node("n1").run([sys.executable, str(Path(__file__).with_name("kvm_capabilities.py"))], is_checked=False)
    assert done.returncode == 0, done.stderr


def test_a_machine_version_that_is_too_new_names_the_newest(start):
    with pytest.raises(KvorumError, match=r"newest version is pc-q35-\d"):
        start(micro("local", machine="pc-q35-99.0"))


def test_a_vm_resumes_from_disk_with_its_hotplugged_devices(lab, client, start):
    vmid = start(micro("local", scsihw="virtio-scsi-single", net0=NIC))
    boot, _ = beat_after(client, vmid, 0)
    down = client.guests.get(vmid).config["net0"] + ",link_down=1"
    client.guests.update(vmid, {"scsi2": "local:0.01,iothread=1", "net1": NIC, "net0": down})
    client.guests.update(vmid, {"scsi2": client.guests.get(vmid).config["scsi2"] + ",iops=77"})
    client.tasks.wait(client.vms.hibernate(vmid))
    assert (state(client, vmid), client.guests.get(vmid).lock) == ("stopped", "suspended")
    count = beats(client, vmid)[-1][1]
    client.tasks.wait(client.guests.start(vmid))
    assert beat_after(client, vmid, count + 1)[0] == boot
    assert "vmstate" not in client.guests.get(vmid).config
    assert "iops=77" in monitor(lab, vmid, "info block")
    assert [shell(lab, f"virsh domif-getlink kvorum-{vmid} tap{vmid}i{n}").split()[1] for n in (0, 1)] == ["down", "up"]


def test_saved_memory_can_be_discarded(client, start):
    vmid = start(micro("local"))
    boot, _ = beat_after(client, vmid, 0)
    client.tasks.wait(client.vms.hibernate(vmid))
    with pytest.raises(KvorumError, match="suspended"):
        client.guests.update(vmid, {"memory": "32"})
    guest = client.guests.update(vmid, {}, delete_keys=["vmstate"])
    assert (guest.lock, list(guest.pending), "vmstate" in guest.config) == ("", [], False)
    assert len([one for one in client.volumes.list("local") if one.vmid == vmid]) == 1
    client.tasks.wait(client.guests.start(vmid))
    until(lambda: beats(client, vmid)[-1][0] != boot, "a new boot")


def test_the_cloud_init_drive_follows_the_config(lab, client, start):
    vmid = start(micro("local", ide2="local:cloudinit", ciuser="first", cipassword="not stored"))
    client.guests.update(vmid, {"ciuser": "second"})
    client.tasks.wait(client.vms.regenerate_cloudinit(vmid))
    assert "cloudinit" in monitor(lab, vmid, "info block")
    client.tasks.wait(client.guests.stop(vmid))
    iso, data = pycdlib.PyCdlib(), io.BytesIO()
    iso.open_fp(io.BytesIO(content(client, vmid, "ide2")))
    iso.get_file_from_iso_fp(data, rr_path="/user-data")
    user = yaml.safe_load(data.getvalue())
    assert (user["user"], user["password"][:3]) == ({"name": "second"}, "$6$")
    assert "$6$" not in client.vms.cloudinit(vmid)


def test_media_change_while_the_firmware_resets_the_drive(lab, client, start):
    shell(lab, "truncate -s 1M /run/a.iso /run/b.iso")
    vmid = start(micro("local", ide2="none,media=cdrom", scsi1="none,media=cdrom"))
    for medium in ("/run/a.iso", "none", "/run/b.iso") * 2:
        shell(lab, f"virsh reset kvorum-{vmid}")
        client.guests.update(vmid, dict.fromkeys(("ide2", "scsi1"), f"{medium},media=cdrom"))
        drives = monitor(lab, vmid, "info block")
        assert re.findall(r"/run/.\.iso", drives) == ([] if medium == "none" else [medium] * 2)
        assert "tray open" not in drives


def test_scsi_disks_have_the_ids_of_proxmox_ve_unless_the_vm_is_older(lab, client, start):
    vmid = start(micro("local", scsihw="virtio-scsi-single"))
    client.guests.update(vmid, {"scsi3": "local:0.01"})
    assert sorted(re.findall(r'device_id = "(.*)"', monitor(lab, vmid, "info qtree"))) == ["drive-scsi0", "drive-scsi3"]
    client.tasks.wait(client.guests.stop(vmid))
    shell(lab, f"sed -i 's/creation-qemu=[0-9.]*,//' /etc/kvorum/nodes/n1/qemu-server/{vmid}.conf")
    client.tasks.wait(client.guests.start(vmid))
    found = sorted(re.findall(r'device_id = "(.*)"', monitor(lab, vmid, "info qtree")))
    assert found == ["drive-scsi0-0-0-0", "drive-scsi3-0-0-0"]


def test_a_full_storage_is_reported_and_fails_the_resume(lab, client, start):
    shell(lab, "mkdir /run/full; mount -t tmpfs -o size=1m full /run/full")
    # The guest's first write to the compressed image needs a new cluster.
    shell(lab, "qemu-img convert -c -O qcow2 /srv/shared/images/micro.raw /run/full/a.qcow2")
    shell(lab, "cat /dev/zero > /run/full/rest || true")
    vmid = start(micro("local", scsi0="/run/full/a.qcow2,cache=writeback"))
    until(lambda: client.guests.get(vmid).pause_reason == "io-error", "the I/O error")
    with pytest.raises(KvorumError, match="I/O error"):
        client.tasks.wait(client.guests.resume(vmid))
    shell(lab, "rm /run/full/rest")
    client.tasks.wait(client.guests.resume(vmid))
    assert state(client, vmid) == "running"


def test_a_mapping_is_checked_against_the_node(client, start):
    client.devices.create_mapping("usb", "stick", ["node=n1,id=ffff:fffe"])
    assert client.devices.mappings("usb", check_node="n2")[0].problems == ["no device on n2"]
    vmid = start(micro("local", usb0="mapping=stick"))
    assert state(client, vmid) == "running"
    logs = (line for task in client.tasks.list(vmid=vmid) for line in client.tasks.log(task.upid))
    assert any("usb0: USB device ffff:fffe is not connected" in line for line in logs)
    client.tasks.wait(client.guests.stop(vmid))
    client.guests.update(vmid, {}, delete_keys=["usb0"])
    client.devices.delete_mapping("usb", "stick")
    assert not client.devices.mappings("usb")


def test_usb_settings_change_live_if_the_vm_has_a_controller(lab, client, start):
    vmid = start(micro("local", vga="qxl", hotplug="usb"))
    client.guests.update(vmid, {"usb3": "spice"})
    assert "usb-redir" in monitor(lab, vmid, "info qtree")
    with pytest.raises(KvorumError, match="usb3: USB device ffff:fffe is not connected"):
        client.guests.update(vmid, {"usb3": "host=ffff:fffe"})
    assert "usb-redir" in monitor(lab, vmid, "info qtree")
    client.guests.update(vmid, {}, delete_keys=["usb3"])
    assert "usb-redir" not in monitor(lab, vmid, "info qtree")
    assert "usb3" not in shell(lab, f"cat /etc/kvorum/nodes/n1/qemu-server/{vmid}.conf")


@pytest.mark.soak
def test_a_vm_shrinks_and_grows_with_the_ballooning_target(lab, client, start):
    def size_mib():
        return int(monitor(lab, vmid, "info balloon").partition("actual=")[2])

    image = linux.build()
    boot = f"-kernel {image.kernel} -initrd {image.initrd} -append 'console=ttyS0 quiet'"
    vmid = start({**MICRO, "memory": "384", "balloon": "256", "args": boot})
    beat_after(client, vmid, 0)
    try:
        for target, size in ((0, 256), (100, 384)):
            shell(lab, f"echo 'ballooning-target: {target}' >/etc/kvorum/nodes/n1/config")
            until(lambda size=size: size_mib() == size, f"{size} MiB")
        client.guests.update(vmid, {"balloon": "300", "shares": "0"})
        until(lambda: size_mib() == 300, "the fixed size")
        client.guests.update(vmid, {}, delete_keys=["balloon"])
        until(lambda: size_mib() == 384, "the full size")
    finally:
        shell(lab, "rm /etc/kvorum/nodes/n1/config")


def test_a_vnc_viewer_needs_the_password(lab, client, start):
    settings = client.consoles.open_viewer(start(micro("local", vga="std")), "vnc").settings
    for password, result in (("mistaken", 1), (settings["password"], 0)):
        with connect(lab, int(settings["port"])) as connection, connection.makefile("rb") as stream:
            connection.sendall(stream.read(12) + b"\2")
            assert stream.read(2) == b"\1\2"
            connection.sendall(vnc_response(password, stream.read(16)))
            assert int.from_bytes(stream.read(4)) == result
            if not result:
                connection.sendall(b"\1")
                assert b"QEMU" in stream.read(28)


def test_a_spice_viewer_needs_the_token_and_the_password_on_any_node(lab, start):
    vmid = start(micro("local", vga="qxl"))
    for node, is_right in itertools.product(("n1", "n2"), (False, True)):
        with client_of(lab.node(node)) as client:
            settings = client.consoles.open_viewer(vmid, proxy=f"{node}.example.org").settings
        assert settings["proxy"] == f"http://{node}.example.org:3128"
        with connect(lab, 3128, node) as plain:
            plain.sendall(b"CONNECT spice-0:61000 HTTP/1.0\r\n\r\n")
            assert b" 403 " in plain.recv(100)
        context = ssl.create_default_context(cadata=settings["ca"].replace("\\n", "\n"))
        context.check_hostname = False
        with connect(lab, 3128, node) as plain:
            plain.sendall(f"CONNECT {settings['host']}:{settings['tls-port']} HTTP/1.0\r\n\r\n".encode())
            assert b" 200 " in plain.recv(100)
            with context.wrap_socket(plain) as connection, connection.makefile("rb") as stream:
                connection.sendall(b"REDQ" + struct.pack("<IIIIBBIII", 2, 2, 18, 0, 1, 0, 0, 0, 18))
                key = serialization.load_der_public_key(stream.read(struct.unpack("<12xI", stream.read(16))[0])[4:166])
                sha1 = hashes.SHA1()
                password = settings["password"] if is_right else "expired"
                connection.sendall(key.encrypt(f"{password}\0".encode(), padding.OAEP(padding.MGF1(sha1), sha1, None)))
                assert (stream.read(4) == bytes(4)) == is_right


@pytest.mark.soak
@pytest.mark.parametrize("storage", ["shared", "local"])
def test_uefi_and_tpm_state_survive_suspension_and_migration(lab, client, start, storage):
    efi, tpm = f"{storage}:1,efitype=4m,pre-enrolled-keys=1", f"{storage}:1,version=v2.0"
    if storage == "local":
        # As on LVM, the volume is larger than the variable store.
        shell(lab, "cp /usr/share/OVMF/OVMF_VARS_4M.ms.fd /srv/shared/efi.raw; truncate -s 4M /srv/shared/efi.raw")
        efi += ",import-from=/srv/shared/efi.raw"
    # The firmware writes boot entries only for the drives in the boot order.
    drives = {"efidisk0": efi, "tpmstate0": tpm, "ide2": f"{storage}:cloudinit", "boot": "order=scsi0;ide2"}
    vmid = start(micro(storage, memory="256", machine="q35", bios="ovmf", **drives))
    until(lambda: b"BdsDxe" in client.guests.console_log(vmid), "the UEFI boot manager", max_wait_s=180)
    client.tasks.wait(client.vms.hibernate(vmid))
    client.tasks.wait(client.guests.start(vmid))
    client.tasks.wait(client.guests.migrate(vmid, "n2", with_local_disks=True))
    assert (state(client, vmid), client.guests.get(vmid).node) == ("running", "nodes/n2")
    client.tasks.wait(client.guests.stop(vmid))
    with client_of(lab.node("n2")) as other:
        assert "QEMU DVD-ROM".encode("utf-16-le") in content(other, vmid, "efidisk0")
        # The issuer of the endorsement key's certificate, which only the first start creates.
        assert b"swtpm-localca" in content(other, vmid, "tpmstate0")
    until(lambda: not any("swtpm" in shell(lab, "ps -e", node) for node in ("n1", "n2")), "swtpm to exit")


def connect(lab, port, node="n1"):
    def in_node():
        syscalls.enter_namespace(Path(f"/proc/{lab.node(node).pid}/ns/net"), 0)
        return socket.create_connection(("127.0.0.1", port), timeout=30)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(in_node).result()
