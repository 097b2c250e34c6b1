"""The self-test's guests, and how their data is verified."""

import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from agent.selftest import guests, images
from agent.selftest.resources import VMIDS, is_test_guest
from kvorum.errors import TaskFailed
from kvorum.v1 import container_pb2, guest_pb2

SEED = b"seed"


def test_the_boot_sector_is_what_its_source_assembles_to(tmp_path):
    source = Path(images.__file__).with_name("boot_sector.S")
    subprocess.run(["as", "--32", "-o", "b.o", source], cwd=tmp_path, check=True)
    link = ["ld", "-m", "elf_i386", "-Ttext", "0x7c00", "--oformat", "binary", "-o", "b.bin", "b.o"]
    subprocess.run(link, cwd=tmp_path, check=True)
    assert (tmp_path / "b.bin").read_bytes().hex() == images.BOOT_SECTOR.hex()


def vm_that_prints(monkeypatch, *lines, state=guest_pb2.GUEST_STATE_RUNNING):
    """Return a VM at revision 1 whose console shows one more line at each read."""
    monkeypatch.setattr(guests, "POLL_S", 0)
    waiting, shown = list(lines), []

    async def console_log(vmid, tail_bytes):
        shown.extend([waiting.pop(0)] if waiting else [])
        return "\n".join(shown).encode()

    async def get(vmid):
        return guest_pb2.Guest(state=state)

    return guests.SampleVm(SimpleNamespace(guests=SimpleNamespace(console_log=console_log, get=get)), 7, SEED)


def line(count, memory=1, disk=1):
    return f"SELFTEST {count:08x} {images.vm_checksum(SEED, memory):08x} {images.vm_checksum(SEED, disk):08x}"


@pytest.mark.parametrize("last", [line(3, memory=2), line(3, disk=0), line(1, memory=2, disk=2)])
async def test_correct_old_lines_do_not_hide_wrong_data_or_a_restart(monkeypatch, last):
    with pytest.raises(TaskFailed, match="wrong data"):
        await vm_that_prints(monkeypatch, line(1), line(2), last).verify()


async def test_wrong_old_lines_do_not_fail_a_correct_vm(monkeypatch):
    assert "checksum" in await vm_that_prints(monkeypatch, line(9, 2, 2), line(2), line(3)).verify()


async def test_a_stopped_vm_and_a_disk_error_fail(monkeypatch):
    with pytest.raises(TaskFailed, match="not running"):
        await vm_that_prints(monkeypatch, line(1), state=guest_pb2.GUEST_STATE_STOPPED).verify()
    with pytest.raises(TaskFailed, match="cannot read or write"):
        await vm_that_prints(monkeypatch, line(1), images.DISK_ERROR.decode()).verify()


async def test_a_container_with_other_data_fails():
    async def run(vmid, command, stdin):
        yield container_pb2.RunInContainerResponse(stdout=bytes(images.DATA_BYTES), exit_code=0)

    with pytest.raises(TaskFailed, match="wrong data"):
        await guests.SampleContainer(SimpleNamespace(containers=SimpleNamespace(run=run)), 7, SEED).verify()


def test_a_test_guest_needs_both_the_id_and_the_tag():
    assert is_test_guest(VMIDS[0], "kvorum-selftest")
    assert not is_test_guest(100, "kvorum-selftest")
    assert not is_test_guest(VMIDS[0], "production")
