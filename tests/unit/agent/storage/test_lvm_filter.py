"""The LVM device filter, read back by the real lvmconfig from a private configuration directory."""

import subprocess

import pytest

from agent.storage import lvm_filter

STOCK = 'devices {\n\t# global_filter = [ "a|.*|" ]\n\tscan_lvs = 0\n}\n'


@pytest.fixture
def config(tmp_path, monkeypatch):
    async def host_devices():
        return ["/dev/sda3"]

    monkeypatch.setenv("LVM_SYSTEM_DIR", str(tmp_path))
    monkeypatch.setattr(lvm_filter, "CONFIG", tmp_path / "lvm.conf")
    monkeypatch.setattr(lvm_filter, "_host_devices", host_devices)
    lvm_filter.CONFIG.write_text(STOCK)
    return lvm_filter.CONFIG


async def test_the_filter_is_added_once_and_removed(config):
    assert len(await lvm_filter.problems()) == 2
    await lvm_filter.install()
    await lvm_filter.install()
    read = subprocess.run(["lvmconfig", "devices/global_filter"], capture_output=True, text=True, check=True)
    assert read.stdout == 'global_filter=["r|^/dev/zd[0-9]|","r|^/dev/rbd[0-9]|","r|^/dev/nbd[0-9]|"]\n'
    assert "WARNING" not in read.stderr and await lvm_filter.problems() == []
    lvm_filter.remove()
    assert config.read_text() == STOCK


@pytest.mark.parametrize("file", ["lvm.conf", "lvmlocal.conf"])
@pytest.mark.parametrize(
    ("own", "warnings"),
    [('"r|/dev/zd.*|","r|/dev/rbd.*|"', 0), ('"a|/dev/sd|", "r|.*|"', 0), ('"r|/dev/zd.*|", "a|.*|"', 2)],
)
async def test_an_administrators_filter_is_kept_and_checked(config, capsys, file, own, warnings):
    config.with_name(file).write_text(f"devices {{\n\tglobal_filter = [ {own} ]\n}}\n")
    before = config.read_text()
    await lvm_filter.install()
    assert config.read_text() == before
    assert capsys.readouterr().err.count("warning: LVM scans") == warnings


async def test_scanning_logical_volumes_is_reported(config):
    config.write_text(STOCK.replace("= 0", "= 1"))
    assert "scan_lvs = 0" in (await lvm_filter.problems())[-1]


def test_the_hosts_own_volume_group_stays_visible():
    rules = lvm_filter.rules(["/dev/rbd0", "/dev/nbd1p2"])
    assert not lvm_filter.rejects(rules, ["/dev/rbd0", "/dev/rbd/pool/host-data"])
    assert not lvm_filter.rejects(rules, ["/dev/nbd1p2"])
    assert lvm_filter.rejects(rules, ["/dev/rbd1p1", "/dev/rbd/pool/vm-100-disk-0-part1"])
    assert lvm_filter.rejects(rules, ["/dev/zd16"])
