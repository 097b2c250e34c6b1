"""The fabrics' file, and the configuration of FRR that follows from it."""

import random
import subprocess
from contextlib import suppress

import pytest

from agent.network.sdn import fabric_plan
from kvorum._internal import fabrics
from kvorum._internal.fabrics import Name
from kvorum.errors import KvorumError

FILE = b"""# The storage network
openfabric_fabric: mesh
\thello_interval 4
\tip_prefix 10.15.0.0/24
\tip6_prefix fd15::/64

openfabric_node: mesh_n1
\tinterfaces name=nic1,hello_multiplier=5
\tinterfaces name=nic2,
\tip 10.15.0.1
\tip6 fd15::1

ospf_fabric: core
\tarea 0
\tip_prefix 10.16.0.9/24

ospf_node: core_n1
\tinterfaces name=nic3,ip=192.0.2.0/31
\tip 10.16.0.1
"""


@pytest.mark.parametrize(
    ("name", "changes", "is_new", "message"),
    [
        ("wg", {"protocol": "wireguard"}, True, "unsupported protocol"),
        ("two", {"protocol": "ospf", "ip_prefix": "10.1.0.0/24"}, True, "needs area"),
        ("two", {"protocol": "openfabric", "ip_prefix": "10.15.0.0/16"}, True, "overlap"),
        ("two", {"protocol": "openfabric", "ip_prefix": "10.1.0.0"}, True, "prefix length"),
        ("two", {"protocol": "openfabric", "ip_prefix": "224.1.0.0/24"}, True, "multicast or loopback"),
        ("core", {"ip6_prefix": "fd00::/64"}, False, "does not support"),
        ("core", {"protocol": "openfabric"}, False, "cannot change"),
        ("core", {"area": "0\nrouter bgp 1"}, False, "invalid area"),
        ("core", None, False, "still contains n1"),
        ("core/n2", {"ip": "10.16.0.1"}, True, "both use 10.16.0.1"),
        ("core/n2", {"ip": "10.17.0.1"}, True, "outside"),
        ("core/n1", {"interfaces": "nic1"}, False, "both use nic1"),
        ("core/n1", {"interfaces": "nic4,hello_multiplier=3"}, False, "does not support"),
        ("core/n1", {"interfaces": "lo"}, False, "invalid name"),
        ("mesh/n1", {"ip6": "fd15::1%x\nexit"}, False, "invalid ip6"),
        ("mesh/n2", {"ip": "10.15.0.2"}, True, "needs ip6"),
        ("gone/n1", {"ip": "10.15.0.2"}, True, "does not exist"),
    ],
)
def test_mistakes_are_refused(name, changes, is_new, message):
    with pytest.raises(KvorumError, match=message):
        fabrics.edited(FILE, Name.parse(name), changes, is_new=is_new)


def test_a_node_of_an_invalid_fabric_reports_the_mistake():
    with pytest.raises(KvorumError, match=r"fabrics.cfg:4: .*did you mean 'ip_prefix'"):
        fabrics.edited(FILE.replace(b"ip_prefix", b"ip_prefx", 1), Name("mesh", "n1"), {"ip": "10.15.0.7"})


def test_a_fabric_is_renumbered_one_object_at_a_time():
    moved = fabrics.edited(FILE, Name("core"), {"ip_prefix": "10.20.0.0/24"})
    assert "outside" in str(*fabrics.check_file(moved, fabrics.PATH))
    moved = fabrics.edited(moved, Name("core", "n1"), {"ip": "10.20.0.1"})
    assert not fabrics.check_file(moved, fabrics.PATH) and moved.startswith(b"# The storage network\n")


def test_frr_accepts_the_configuration(tmp_path):
    config = fabric_plan.frr_config(
        fabric_plan.members(fabrics.parse(FILE)[0], "n1"), "interface x\n ip address 1.1.1.1/8\n"
    )
    (tmp_path / "frr.conf").write_text(config)
    done = subprocess.run(
        ["vtysh", "--dryrun", "--inputfile", tmp_path / "frr.conf"], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert " net 49.0001.0100.1500.0001.00\n" in config
    assert fabric_plan.addresses(config) == {
        *(("lo", cidr) for cidr in ("10.15.0.1/32", "fd15::1/128", "10.16.0.1/32")),
        *(("nic1", "10.15.0.1/32"), ("nic2", "10.15.0.1/32"), ("nic3", "192.0.2.0/31")),
    }


@pytest.mark.parametrize(
    ("other", "clashes"), [("10.16.0.7/32", True), ("192.0.2.77/24", True), ("192.0.2.1", True), ("192.0.2.2", False)]
)
def test_the_prefix_and_the_links_networks_cannot_overlap_an_address_in_use(other, clashes):
    core, _ = fabric_plan.members(fabrics.parse(FILE)[0], "n1")
    assert (other in fabric_plan.clash(core, [other, "fe80::1/64"])) == clashes


def test_any_file_is_planned_or_has_a_problem():
    generator = random.Random(1)
    for _ in range(500):
        content = bytearray(FILE)
        for _ in range(generator.randint(1, 4)):
            at = generator.randrange(len(content))
            content[at : at + generator.randint(0, 8)] = generator.choice(
                [b"", b"\n", b" ", b",", b"=", b'"', b"\xff", b"_", b"/"]
            )
        with suppress(KvorumError):
            fabrics.edited(bytes(content), Name("mesh", "n1"), {"ip": "10.15.0.7"})
        if not fabrics.check_file(bytes(content), fabrics.PATH):
            assert fabric_plan.frr_config(fabric_plan.members(fabrics.parse(bytes(content))[0], "n1")).isascii()
