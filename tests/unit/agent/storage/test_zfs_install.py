"""The commands that install ZFS, with and without Secure Boot."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from agent.storage import host_disks, zfs_upkeep
from agent.tasks.inline import InlineHandle
from kvorum.errors import CommandFailed, InvalidInput


@pytest.fixture
def host(tmp_path, monkeypatch):
    """A host that records its commands with their input, and fails the program `broken`."""
    host = SimpleNamespace(commands=[], broken="", key="is not enrolled", secure_boot=tmp_path / "SecureBoot")

    async def run(command, **options):
        host.commands.append((" ".join(command), options.get("input", b"")))
        if host.broken in command:
            raise CommandFailed(f"{host.broken} failed")
        return SimpleNamespace(text=host.key)

    for module in (zfs_upkeep, host_disks):
        monkeypatch.setattr(module, "run", run)
    monkeypatch.setattr(zfs_upkeep, "_SECURE_BOOT", host.secure_boot)
    monkeypatch.setattr(zfs_upkeep.shutil, "which", lambda name: name)
    monkeypatch.setattr(zfs_upkeep.systemd, "is_booted", lambda: True)
    monkeypatch.setattr(zfs_upkeep.repositories, "add", AsyncMock())
    monkeypatch.setattr(zfs_upkeep.apt, "refresh", AsyncMock())
    return host


@pytest.mark.parametrize(
    ("release", "flavour"),
    [
        ("6.1.0-28-amd64", "amd64"),
        ("6.1.0-28-cloud-amd64", "cloud-amd64"),
        ("6.5.0-0.deb12.4-amd64", "amd64"),
        ("6.12.48+deb13-amd64", "amd64"),
        ("6.12.43+deb12-rt-arm64", "rt-arm64"),
    ],
)
def test_the_headers_follow_the_kind_of_kernel(monkeypatch, release, flavour):
    monkeypatch.setattr(zfs_upkeep.os, "uname", lambda: SimpleNamespace(release=release))
    assert zfs_upkeep.headers_package() == f"linux-headers-{flavour}"


@pytest.mark.parametrize(("variable", "key"), [(b"\0", "is not enrolled"), (b"\1", "is already enrolled")])
async def test_the_module_is_built_and_loaded(host, variable, key):
    host.secure_boot.write_bytes(b"\6\0\0\0" + variable)
    host.key = key
    await zfs_upkeep.check_installation("")
    await zfs_upkeep.install(InlineHandle(), "")
    zfs_upkeep.repositories.add.assert_awaited_once_with("contrib")
    apt, load = (line for line, _ in host.commands if "--test-key" not in line)
    assert {zfs_upkeep.headers_package(), "zfs-dkms", "zfsutils-linux", "--no-remove"} <= set(apt.split())
    assert load == "modprobe zfs"


async def test_secure_boot_enrols_the_key_with_a_password_that_is_in_no_command_line(host):
    host.secure_boot.write_bytes(b"\6\0\0\0\1")
    for password in ("", "pässword", "x" * 17):
        with pytest.raises(InvalidInput, match="must be enrolled"):
            await zfs_upkeep.check_installation(password)
    await zfs_upkeep.install(handle := InlineHandle(), "once1234")
    assert host.commands[-1] == (f"mokutil --import {zfs_upkeep.DKMS_KEY}", b"once1234\nonce1234\n")
    assert not any("once1234" in line for line, _ in host.commands)
    assert "Enroll MOK" in handle.warnings[0]


async def test_a_failed_build_is_an_error_and_a_module_for_a_newer_kernel_a_warning(host):
    host.broken = "apt-get"
    with pytest.raises(CommandFailed, match="apt cannot install ZFS"):
        await zfs_upkeep.install(InlineHandle(), "")
    host.broken = "modprobe"
    await zfs_upkeep.install(handle := InlineHandle(), "")
    assert "reboot into the newest" in handle.warnings[0]
