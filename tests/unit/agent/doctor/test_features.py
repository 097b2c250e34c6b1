"""Checks of individual features."""

from datetime import UTC, datetime

import pytest

from agent.doctor.facts import Facts
from agent.doctor.features import dhcp, efi_disks
from agent.host.paths import Paths
from agent.membership.view import MembershipView
from agent.network.host_files import HostFiles
from kvorum.node import Identity

FACTS = Facts(
    now=datetime(2030, 1, 1, tzinfo=UTC),
    identity=Identity(uid="u", name="n1", address="192.0.2.1", cluster_name="c"),
    view=MembershipView(is_active=True),
)


@pytest.mark.parametrize(("firmware", "status"), [("OVMF_CODE.fd", "warning"), ("OVMF_CODE_4M.fd", "failure")])
async def test_vms_with_old_efi_disks_are_listed(tmp_path, monkeypatch, firmware, status):
    monkeypatch.setattr("agent.hypervisors.kvm.domain_firmware._OVMF", tmp_path)
    (tmp_path / firmware).touch()
    (directory := tmp_path / "nodes/n1/qemu-server").mkdir(parents=True)
    for vmid, option in ((100, ""), (101, ",efitype=4m")):
        (directory / f"{vmid}.conf").write_text(f"bios: ovmf\nefidisk0: local:{vmid}/vm-{vmid}-disk-0.raw{option}\n")
    (check,) = await efi_disks.check(FACTS, Paths(mount=tmp_path))
    assert check.status == status and check.message.startswith("VM 100 cannot") and "efitype=4m" in check.fix


async def test_ifupdown2_without_dhclient_fails_on_a_dhcp_host(tmp_path, monkeypatch):
    files = HostFiles.of(paths := Paths(tasks=tmp_path / "tasks"))
    files.write(files.current, b"iface eno1 inet dhcp\n")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("agent.network.dhcp.DHCLIENT", tmp_path / "dhclient")
    assert await dhcp.check(FACTS, paths) == []
    (tmp_path / "ifreload").touch(mode=0o755)
    (check,) = await dhcp.check(FACTS, paths)
    assert check.status == "failure" and "isc-dhcp-client" in check.fix
