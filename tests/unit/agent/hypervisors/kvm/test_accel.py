"""The accelerator probe, against real and fake emulators."""

import asyncio
import os
from functools import partial
from pathlib import Path

import pytest

from agent.hypervisors.kvm import accel
from kvorum.errors import InvalidInput


def pretended(path: Path, script: str) -> Path:
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


async def test_boot_sector_completes_under_tcg() -> None:
    assert len(accel.BOOT_SECTOR) == 512
    assert await accel.boots(accel.EMULATOR, "tcg")


async def test_no_kvm_device_means_emulation(tmp_path: Path) -> None:
    assert await accel.probe(device=tmp_path / "kvm") == "tcg"


@pytest.mark.parametrize(
    ("script", "verdict"), [(f"exit {accel.EXIT_CODE}", "kvm"), ("exit 0", "tcg"), ("exit 1", "tcg")]
)
async def test_only_the_guests_own_exit_code_is_success(tmp_path: Path, script: str, verdict: str) -> None:
    device = tmp_path / "kvm"
    device.touch()
    assert await accel.probe(emulator=pretended(tmp_path / "qemu", script), device=device) == verdict


async def test_probe_fails_at_cpu_time_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accel, "CPU_LIMIT_S", 1)
    assert not await accel.boots(pretended(tmp_path / "qemu", "while :; do :; done"), "kvm")


async def test_a_missing_emulator_means_emulation_without_an_error(tmp_path: Path) -> None:
    assert not await accel.boots(tmp_path / "nothing", "kvm")


@pytest.fixture
def has_device(monkeypatch):
    monkeypatch.setattr(accel, "probe", partial(accel.probe, device=Path(os.devnull)))


def scripted(path: Path, *codes: int) -> Path:
    """Return an emulator that exits with each code in turn, and then with 1."""
    path.with_suffix(".codes").write_text("".join(f"{code}\n" for code in codes))
    return pretended(path, 'code=$(head -n 1 "$0.codes"); sed -i 1d "$0.codes"; exit "${code:-1}"')


async def test_only_a_success_is_cached_per_emulator_and_kernel(tmp_path: Path, has_device) -> None:
    cache = tmp_path / "run" / "accel.json"
    emulator = scripted(tmp_path / "qemu", 1, accel.EXIT_CODE)
    assert [await accel.choose("auto", cache=cache, emulator=emulator) for _ in range(3)] == ["tcg", "kvm", "kvm"]
    pretended(tmp_path / "qemu", "exit 1 # another one")
    assert await accel.choose("auto", cache=cache, emulator=emulator) == "tcg"
    cache.write_text("{")
    assert await accel.choose("auto", cache=cache, emulator=emulator) == "tcg"


async def test_a_fallback_ends_with_the_next_successful_probe(tmp_path: Path, has_device) -> None:
    node = accel.Accelerator(cache=tmp_path / "cache", emulator=scripted(tmp_path / "qemu", 1, accel.EXIT_CODE))
    assert await asyncio.gather(node.detect(), node.detect()) == ["tcg", "tcg"]
    assert node.is_fallback
    assert await node.detect() == "kvm"
    assert not node.is_fallback


async def test_explicit_accelerator(tmp_path: Path) -> None:
    assert await accel.choose("kvm", cache=tmp_path / "x") == "kvm"
    assert await accel.choose("tcg", cache=tmp_path / "x") == "tcg"
    with pytest.raises(InvalidInput):
        await accel.choose("xen", cache=tmp_path / "x")
