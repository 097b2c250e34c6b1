"""Mapping files, device selection and the privileges for passthrough."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.devices.passthrough import select
from agent.devices.sysfs import HostDevice
from kvorum.config import GuestConfig, mappings
from kvorum.errors import InvalidInput, Refused

GPU = b"gpu\n\tmap id=10de:2231,node=n1,path=0000:01:00\n\tmap id=10de:2231,node=n1,path=02:00.0\n"
FILE = GPU + b"\nmoved\n\tmap id=8086:1521,node=n1,path=0000:02:00.0\n"
DEVICES = {
    "pci": [
        HostDevice("0000:01:00.0", "10de:2231", iommu_group=1, driver="nouveau"),
        HostDevice("0000:01:00.1", "10de:1aef", iommu_group=1, driver="snd_hda_intel"),
        HostDevice("0000:02:00.0", "10de:2231", iommu_group=2),
        HostDevice("0000:03:00.0", "8086:1521"),
    ],
    "usb": [HostDevice("1-2", "1a86:7523", usb_address="1:4"), HostDevice("1-3.1", "1a86:7523", usb_address="1:5")],
}


def chosen(text, used=None):
    return select(GuestConfig.parse(text), "n1", {"pci": mappings.load("pci", FILE), "usb": {}}, DEVICES, used or {})


def test_the_first_free_device_is_chosen():
    assert chosen("hostpci0: mapping=gpu") == {"hostpci0": ("0000:01:00.0", "0000:01:00.1")}
    assert chosen("hostpci0: mapping=gpu", {"0000:01:00.1": "other"}) == {"hostpci0": ("0000:02:00.0",)}
    assert chosen("usb0: 1-2\nusb1: host=0x1A86:7523\nusb2: spice") == {"usb0": ("1:4",), "usb1": ("1:5",)}


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("hostpci0: 01:00.0", "shares IOMMU group 1 with 0000:01:00.1"),
        ("hostpci0: 03:00", "no IOMMU group"),
        ("hostpci0: 04:00", "does not exist"),
        ("hostpci0: mapping=moved", "expects 8086:1521"),
        ("hostpci0: 02:00\nhostpci1: 02:00", "in use by hostpci0"),
        ("usb0: mapping=gpu", "no device on n1"),
    ],
)
def test_an_unusable_device_is_refused(text, cause):
    with pytest.raises(Refused, match=cause):
        chosen(text)


@given(st.binary(max_size=40))
def test_a_corrupt_mapping_leaves_the_others_working_and_is_preserved(noise):
    broken = b"other\n" + noise + b"\n"
    content = mappings.with_mapping("pci", broken + GPU, "new", ["node=n2,path=01:00,id=10de:2231"], "100%\nnew")
    found = mappings.load("pci", content)
    assert content.startswith(broken)
    assert (len(found["gpu"].on_node("n1")), found["gpu"].errors, found["new"].description) == (2, [], "100%\nnew")


def test_entries_below_a_bad_header_join_no_other_mapping():
    content = FILE.replace(b"moved", b"mo ved")
    assert len(mappings.load("pci", content)["gpu"].entries) == 2
    assert str(mappings.check(content, "/mapping/pci.cfg")[0]).endswith("pci.cfg:5: invalid mapping name")


def test_a_mapping_may_name_a_function_that_no_device_has():
    content = mappings.with_mapping("pci", b"", "odd", ["node=n1,path=6a4f:74:43.f,id=10de:2231"], "")
    assert mappings.load("pci", content)["odd"].errors == []


def test_a_directory_mapping_has_one_entry_for_each_node():
    with pytest.raises(InvalidInput, match="n1 has more than one directory"):
        mappings.with_mapping("dir", b"", "media", ["node=n1,path=/a", "node=n2,path=/a", "path=/b,node=n1"], "")


def test_a_mapping_may_declare_mediated_devices_but_no_vm_starts_with_it():
    content = mappings.with_mapping("pci", b"", "gpu", ["node=n1,path=01:00,id=10de:2231"], "", mdev=True)
    known = mappings.load("pci", content)
    assert known["gpu"].mdev and not known["gpu"].errors and known["gpu"].problems
    with pytest.raises(Refused, match="hostpci0: mapping 'gpu' is for mediated devices"):
        select(GuestConfig.parse("hostpci0: mapping=gpu"), "n1", {"pci": known, "usb": {}}, DEVICES, {})
