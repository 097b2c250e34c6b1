"""Disk sources, as libvirt's own parser reads them."""

from pathlib import Path
from xml.etree.ElementTree import tostring

import libvirt
from lxml import etree

from agent.hypervisors.driver import Guest, Volume
from agent.hypervisors.kvm.domain_disks import disks
from agent.storage.sources import BlockSource
from kvorum.config import GuestConfig


def test_a_devices_backing_chain_is_listed_and_closed():
    volume = Volume("virtio0", BlockSource(Path("/dev/san/top"), (Path("/dev/san/two"), Path("/dev/san/one"))), "qcow2")
    guest = Guest(100, GuestConfig.load(b"virtio0: san:vm-100-disk-0.qcow2\n"), (volume,), "n1", 0)
    disk = tostring(disks(guest, is_q35=False, has_io_uring=False, order=[], notes=[])[0], encoding="unicode")
    xml = f"<domain type='test'><name>a</name><memory>1</memory><os><type>hvm</type></os><devices>{disk}</devices></domain>"
    domain = libvirt.open("test:///default").defineXMLFlags(xml, libvirt.VIR_DOMAIN_DEFINE_VALIDATE)
    layers = list(etree.fromstring(domain.XMLDesc()).iter("backingStore"))
    domain.undefine()
    found = [(one.xpath("format/@type"), one.xpath("source/@dev")) for one in layers]
    assert found == [(["qcow2"], ["/dev/san/two"]), (["qcow2"], ["/dev/san/one"]), ([], [])]
