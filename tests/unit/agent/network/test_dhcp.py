"""The client ID that keeps a DHCP lease."""

import random

import pytest

from agent.network import dhcp
from agent.network.host_config import HostConfig
from agent.network.interfaces_file import InterfacesFile
from kvorum.errors import Refused

MAC, DUID = "8a:18:44:eb:2c:93", "00:01:00:01:32:c1:f9:58:8a:18:44:eb:2c:93"


@pytest.mark.parametrize(
    ("conf", "expected"),
    [
        ("#clientid\nduid\npersistent\n", f"ff:44:eb:2c:93:{DUID}"),
        ("clientid\n#duid\n", f"01:{MAC}"),
        ("clientid 01:02:03\n", "01:02:03"),
        ("hostname\ninterface wlan0\nclientid\n", ""),
    ],
)
def test_the_client_id_of_dhcpcd(conf, expected):
    assert dhcp.dhcpcd_client_id(conf, DUID, MAC) == expected


def test_any_duid_is_read_from_a_dhclient_lease_file():
    def escaped(byte):
        return f"\\{byte:03o}" if not 32 <= byte < 127 else "\\" * (chr(byte) in '"\\') + chr(byte)

    rng = random.Random(1)
    for duid in (rng.randbytes(14) for _ in range(200)):
        leases = f'default-duid "{"".join(map(escaped, duid))}";\nlease {{\n}}\n'.encode()
        assert dhcp.dhclient_client_id(leases, MAC) == f"ff:44:eb:2c:93:{duid.hex(':')}"


def test_a_client_id_replaces_the_earlier_one():
    conf = dhcp.with_client_id(dhcp.with_client_id("timeout 5;", MAC, "01:02"), MAC, "01:03")
    assert conf.startswith("timeout 5;\n") and " 01:03;" in conf and " 01:02;" not in conf


def test_dhcp_is_refused_without_dhclient(tmp_path, monkeypatch):
    monkeypatch.setattr(dhcp, "DHCLIENT", tmp_path / "dhclient")
    static, dynamic = (HostConfig(InterfacesFile(b"iface eno1 inet " + method)) for method in (b"manual", b"dhcp"))
    dhcp.require_client(static, static)
    with pytest.raises(Refused, match="DHCP on eno1") as caught:
        dhcp.require_client(dynamic, static)
    assert "isc-dhcp-client" in caught.value.remedy
