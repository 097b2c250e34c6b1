"""Missing ports, unstable names and overlapping subnets are reported, and names can be pinned."""

import pytest

from agent.doctor.features.interfaces import of_ports, of_subnets
from agent.host.facts import Interface
from agent.network.host_files import HostFiles
from agent.network.pin import pin
from kvorum.errors import Refused

MAC = "a0:36:9f:0a:b3:82"
CONFIG = """\
iface enp3s0 inet manual
iface enp3s0f1 inet manual
auto vmbr0
iface vmbr0 inet manual
\tbridge-ports enp3s0.5
\tpost-up sysctl net.ipv4.conf.enp3s0.forwarding=1
auto vmbr1
iface vmbr1 inet manual
\tbridge-ports none
"""


@pytest.fixture
def files(tmp_path):
    files = HostFiles(tmp_path / "etc", tmp_path / "state")
    files.write(files.current, CONFIG.encode())
    return files


def load(files, *present):
    config = files.load()
    config.present = dict.fromkeys(present, "")
    return config


def test_a_missing_port_is_named(files):
    (check,) = of_ports(load(files, "vmbr0", "enp4s0"))
    assert (check.name, "enp3s0.5" in check.message) == ("bridge-ports", True)


def test_a_missing_nic_with_an_address_of_its_own_is_named(files):
    files.write(files.current, b"auto eno2\niface eno2 inet static\n\taddress 10.9.0.1/24\niface eno3 inet manual\n")
    (check,) = of_ports(load(files))
    assert "eno2" in check.message
    assert list(of_ports(load(files, "eno2"))) == []


def test_pinning_ends_the_warning_about_names(files, tmp_path):
    before = load(files, "enp3s0", "enp3s0.5", "nic0")
    assert [check.name for check in of_ports(before)] == ["nic-names"]
    files.staged.touch()
    with pytest.raises(Refused, match="pending"):
        pin(files, before, {"enp3s0": MAC})
    files.staged.unlink()
    assert pin(files, before, {"enp3s0": MAC}) == {"enp3s0": "nic1"}
    assert files.current.read_text() == CONFIG.replace("enp3s0 ", "nic1 ").replace("enp3s0.", "nic1.")
    assert f"={MAC}\n" in (tmp_path / "etc/systemd/network/50-kvorum-nic1.link").read_text()
    assert (files.state / "before-pinning/interfaces").read_text() == CONFIG
    assert list(of_ports(load(files, "nic1", "nic1.5"))) == []


def test_overlapping_subnets_are_named():
    addresses = {"lxcbr0": "10.0.3.1/24", "vmbr0": "10.0.3.11/24", "vmbr1": "10.0.3.11/32", "vmbr2": "10.0.4.1/24"}
    (check,) = of_subnets([Interface(name, "bridge", True, 1500, ipv4) for name, ipv4 in addresses.items()])
    assert "lxcbr0" in check.message and "USE_LXC_BRIDGE" in check.fix
