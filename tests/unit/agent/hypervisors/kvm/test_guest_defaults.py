"""The CPU flags, timers, disk identities and I/O modes that a VM gets without asking for them."""

from dataclasses import replace
from pathlib import Path

import pytest
from lxml import etree

from agent.guests.inventory import GuestKind
from agent.guests.volume_allocation import plan_volumes
from agent.hypervisors.driver import Guest, Volume
from agent.hypervisors.kvm import domain_firmware, host_support
from agent.hypervisors.kvm.domain_disks import target_names
from agent.hypervisors.kvm.domain_xml import KvmHost, domain_xml
from agent.hypervisors.kvm.hotplug import with_medium
from agent.storage.sources import BlockSource, FileSource
from kvorum.config.guest import GuestConfig
from kvorum.config.start_timeout import start_timeout_s
from kvorum.errors import ConfigError, NotFound

SCHEMA = etree.RelaxNG(etree.parse("/usr/share/libvirt/schemas/domain.rng"))
KVM = KvmHost("kvm", nested_flag="vmx")
NEW = "meta: creation-qemu=7.2.0,ctime=1\n"
ON, OFF = "cpu/feature[@policy='require']/@name", "cpu/feature[@policy='disable']/@name"


def domain(text, host=KVM, storage_type="dir"):
    config = GuestConfig.parse(text)
    source = (FileSource if storage_type in ("dir", "cifs") else BlockSource)(Path("/image"))
    keys = [key for key in target_names(config) if not config[key].startswith("none")]
    volumes = tuple(Volume(key, source, "raw", storage_type=storage_type) for key in keys)
    root = etree.fromstring(domain_xml(Guest(100, config, volumes, "n1", 1), host))
    SCHEMA.assertValid(root)
    return root


@pytest.mark.parametrize(
    ("text", "path", "values"),
    [
        ("", ON, ["lahf_lm", "sep"]),
        ("cpu: kvm64,flags=-sep", f"{ON} | {OFF}", ["lahf_lm", "sep"]),
        ("cpu: kvm64,flags=-sep", OFF, ["sep"]),
        ("cpu: host", ON, []),
        ("cpu: host\nostype: solaris", OFF, ["x2apic"]),
        ("cpu: Opteron_G3", OFF, ["rdtscp"]),
        ("cpu: Icelake-Client-noTSX", "cpu/model/text()", ["Icelake-Server-noTSX"]),
        ("cpu: host,flags=+nested-virt", ON, ["vmx"]),
        ("cpu: host,flags=-nested-virt", OFF, ["vmx"]),
        ("cpu: host,flags=+nested-virt\nkvm: 0", ON, ["svm"]),
        ("", "features/apic/@eoi | features/pvspinlock/@state", ["on", "on"]),
        ("kvm: 0", "features/apic/@eoi | features/pvspinlock", []),
        ("ostype: win10", "clock/timer[@name='pit']/@tickpolicy", ["discard"]),
        ("ostype: wxp", "clock/timer/@name", ["rtc"]),
        ("ostype: wxp\nacpi: 0", "clock/timer/@name", []),
        ("ostype: win7\nbios: ovmf", "features/hyperv | clock/timer[@name='hypervclock']", []),
        ("ostype: w2k8", "features/hyperv/relaxed", []),
        (NEW + "ostype: l26\nmachine: pc-q35-10.1", "clock/timer[@present='no']/@name", ["hpet"]),
        (NEW + "machine: pc-q35-9.2", "pm", []),
        (NEW + "machine: pc-q35-9.2+pve1", "pm/*/@enabled", ["no", "no"]),
        (NEW + "machine: q35,enable-s3=1", "pm/*[@enabled='no'][self::suspend-to-disk]/@enabled | pm/*[2]", ["no"]),
        ("scsi0: a:b", "//disk/driver/@detect_zeroes", ["on"]),
        ("scsi0: a:b,discard=on", "//disk/driver/@detect_zeroes", ["unmap"]),
        ("scsi0: a:b,detect_zeroes=0", "//disk/driver/@detect_zeroes", []),
        ("ide2: a:b,media=cdrom", "//disk/driver/@detect_zeroes | //disk/driver/@io", []),
        (NEW + "scsi0: a:b,serial=my%20disk", "//disk/serial/text()", ["my disk"]),
        ("hugepages: 1024", "memoryBacking/source/@type", ["memfd"]),
    ],
)
def test_default(text, path, values):
    assert domain(text).xpath(path) == values


@pytest.mark.parametrize(
    ("text", "path", "new", "old"),
    [
        ("scsi2: a:b", "//disk/serial/text()", ["drive-scsi2"], []),
        ("scsi2: a:b\nscsihw: virtio-scsi-single", "//disk/address/@unit", ["2"], ["0"]),
        ("machine: q35\nide1: a:b\nide2: a:b", "//disk/address/@unit", ["2", "1"], ["1", "2"]),
        ("cpu: EPYC-Rome-v2", "cpu/model/@vendor_id", ["AuthenticAMD"], []),
        ("cpu: Haswell", "cpu/model/@vendor_id", ["GenuineIntel"], []),
        ("cpu: x86-64-v3", "cpu/model/@vendor_id", [], []),
        ("", "pm/*/@enabled", ["no", "no"], []),
        ("net0: virtio\nnet1: e1000", "//interface/driver/@rx_queue_size", ["1024"], []),
        ("net0: virtio\nmachine: pc-q35-7.0", "//interface/driver", [], []),
        ("net0: virtio,queues=2", "//interface/driver[@queues='2']/@packed", ["on"], []),
    ],
)
def test_vms_of_earlier_releases_keep_their_identities(text, path, new, old):
    assert domain(NEW + text).xpath(path) == new
    assert domain("meta: ctime=1\n" + text).xpath(path) == domain(text).xpath(path) == old


@pytest.mark.parametrize(
    ("storage_type", "options", "mode"),
    [
        ("dir", "", "io_uring"),
        ("lvmthin", ",cache=writeback", "io_uring"),
        ("lvm", "", "native"),
        ("lvm", ",cache=writeback", "threads"),
        ("lvm", ",aio=io_uring", "io_uring"),
        ("cifs", "", "native"),
        ("rbd", "", "io_uring"),
        ("rbd", ",cache=writethrough", "threads"),
    ],
)
def test_io_uring_is_avoided_where_it_hangs(storage_type, options, mode):
    assert domain(f"scsi0: a:b{options}", storage_type=storage_type).xpath("//disk/driver/@io") == [mode]


def test_io_uring_is_avoided_where_the_kernel_forbids_it(tmp_path):
    (tmp_path / "sysctl").write_text("1\n")
    host = replace(KVM, has_io_uring=host_support.has_io_uring(tmp_path / "sysctl"))
    assert domain("scsi0: a:b", host).xpath("//disk/driver/@io") == ["native"]


@pytest.mark.parametrize(
    ("meta", "machine", "is_off"),
    [("creation-qemu=5.1.0", "q35", True), ("creation-qemu=6.1.0", "q35", False), ("creation-qemu=10.0.2", "q35", False),
     ("creation-qemu=5.1.0", "pc", False), ("creation-qemu=5.1.0", "pc-q35-7.2", False), ("ctime=0", "q35", False)],
)  # fmt: skip
def test_old_linux_guests_on_q35_keep_their_nic_names(meta, machine, is_off):
    arguments = domain(f"meta: {meta}\nmachine: {machine}\nostype: l26").xpath("*/*[local-name()='arg']/@value")
    assert arguments == ["-global", "ICH9-LPC.acpi-pci-hotplug-with-bridge-support=off"] * is_off


@pytest.mark.parametrize(
    ("value", "efitype", "kib"),
    [("local:1", "4m", 528), ("local:1,efitype=2m", "2m", 128), ("local:0,import-from=/vars.fd", None, 128)],
)
def test_a_new_efi_disk_is_for_the_4_mb_firmware(value, efitype, kib):
    (spec,) = plan_volumes({"efidisk0": value}, GuestKind.vm)
    assert (spec.disk.properties.get("efitype"), spec.size_bytes) == (efitype, kib * 1024)


def test_an_unusable_serial_number_names_its_disk():
    with pytest.raises(ConfigError, match="scsi0: serial"):
        domain("scsi0: a:b,serial=a%00b")


@pytest.mark.parametrize(("flags", "name"), [("fpu vmx sse", "vmx"), ("fpu svm sse", "svm")])
def test_the_nested_flag_follows_the_node(tmp_path, flags, name):
    (tmp_path / "cpuinfo").write_text(f"model\t: 1\nflags\t\t: {flags}\n")
    assert host_support.nested_flag(tmp_path / "cpuinfo") == name


def test_a_media_change_keeps_the_properties_of_the_running_drive():
    running = domain("scsi1: none,media=cdrom").find("devices/disk")
    drive = with_medium(running, domain(NEW + "scsi1: a:b,media=cdrom", storage_type="lvm").find("devices/disk"))
    assert (drive.get("type"), drive.xpath("source/@dev"), drive.find("serial")) == ("block", ["/image"], None)


def test_a_node_without_the_2_mb_firmware_explains_the_conversion(tmp_path, monkeypatch):
    monkeypatch.setattr(domain_firmware, "_OVMF", tmp_path)
    with pytest.raises(NotFound, match=r"OVMF_CODE_4M\.fd is missing"):
        host_support.require_firmware({"bios": "ovmf", "efidisk0": "a:b,efitype=4m"})
    (tmp_path / "OVMF_CODE_4M.fd").touch()
    host_support.require_firmware({"bios": "ovmf", "efidisk0": "a:b,efitype=4m"})
    host_support.require_firmware({"efidisk0": "a:b"})
    with pytest.raises(NotFound, match=r"Debian 13.*efidisk0=STORAGE:1,efitype=4m"):
        host_support.require_firmware({"bios": "ovmf", "efidisk0": "a:b"})


def test_large_vms_get_more_time_to_start():
    assert start_timeout_s({}) == start_timeout_s({"memory": "bad"}) == 120
    assert start_timeout_s({"memory": "current=262144"}) > 256
    assert start_timeout_s({"memory": "262144", "hostpci0": "01:00"}) > 17 * 60
