"""The accelerator probe, against real and fake emulators."""

import asyncio
import os
from pathlib import Path

import pytest

from agent.hypervisors.kvm import accel
from kvorum.errors import Busy, InvalidInput

from support.probe_emulator import BUSY, FAILS, SPINS, WORKS, under_kvm, write_emulator


@pytest.fixture(autouse=True)
def _has_device(monkeypatch):
    monkeypatch.setattr(accel, "DEVICE", Path(os.devnull))


def node(directory, script):
    return accel.Accelerator(cache=directory / "run" / "cache", emulator=write_emulator(directory / "qemu", script))


async def test_boot_sector_completes_under_tcg():
    assert len(accel.BOOT_SECTOR) == 512
    assert await accel.boot(accel.EMULATOR, "tcg", 60, accel.CONTROL_CPU_LIMIT_S) == "passed"


async def test_no_kvm_device_means_emulation(tmp_path, monkeypatch):
    monkeypatch.setattr(accel, "DEVICE", tmp_path / "kvm")
    assert await accel.probe() == "tcg"


@pytest.mark.parametrize(("script", "answer"), [(WORKS, "kvm"), ("exit 0", "tcg"), (FAILS, "tcg")])
async def test_only_the_guests_own_exit_code_is_success(tmp_path, script, answer):
    assert await node(tmp_path, script).detect() == answer


async def test_a_boot_is_slow_at_the_cpu_time_limit(tmp_path):
    assert await accel.boot(write_emulator(tmp_path / "qemu", SPINS), "kvm", 600, 1) == "slow"


async def test_a_missing_emulator_means_emulation_without_an_error(tmp_path):
    assert await accel.Accelerator(cache=None, emulator=tmp_path / "nothing").detect() == "tcg"


async def test_kvm_that_hangs_on_a_responsive_host_means_emulation(tmp_path, monkeypatch):
    monkeypatch.setattr(accel, "WALL_LIMIT_S", 0.3)
    assert await node(tmp_path, under_kvm(BUSY)).detect() == "tcg"


@pytest.mark.parametrize(
    ("boots", "answer"),
    [
        ("kvm:slow tcg:slow kvm:passed", "kvm"),
        ("kvm:slow tcg:passed kvm:passed", "kvm"),
        ("kvm:slow tcg:passed kvm:slow tcg:slow kvm:passed", "kvm"),
        ("kvm:slow tcg:passed kvm:slow tcg:passed", "tcg"),
        ("kvm:slow tcg:slow kvm:slow tcg:passed kvm:slow tcg:passed", "tcg"),
    ],
)
async def test_slow_kvm_is_blamed_only_after_two_quick_controls(monkeypatch, boots, answer):
    remaining = [one.split(":") for one in boots.split()]

    async def boot(emulator, used, *limits):
        expected, outcome = remaining.pop(0)
        assert used == expected
        return outcome

    monkeypatch.setattr(accel, "boot", boot)
    assert (await accel.probe(), remaining) == (answer, [])


async def test_a_host_that_stays_slow_gets_more_time(tmp_path, monkeypatch):
    monkeypatch.setattr(accel, "WALL_LIMIT_S", 0.1)
    assert await node(tmp_path, f"sleep 0.5; {WORKS}").detect() == "kvm"


async def test_a_busy_host_has_no_answer_until_the_background_probe_finishes(tmp_path, monkeypatch):
    monkeypatch.setattr(accel, "WALL_LIMIT_S", 0.2)
    monkeypatch.setattr(accel, "RETRY_S", 0.1)
    accelerator = node(tmp_path, BUSY)
    background = asyncio.create_task(accelerator.run())
    with pytest.raises(Busy):
        await accelerator.detect(1)
    assert accelerator.current == ""
    write_emulator(tmp_path / "qemu", WORKS)
    await asyncio.wait_for(background, 60)
    assert accelerator.current == "kvm"


async def test_no_probe_outlives_its_caller(tmp_path):
    """asyncio can hang if it closes a loop while a process is starting."""
    before = asyncio.all_tasks()
    with pytest.raises(Busy):
        await node(tmp_path, BUSY).detect(0.2)
    assert asyncio.all_tasks() == before


async def test_only_a_success_is_cached_per_emulator_and_kernel(tmp_path):
    emulator = write_emulator(tmp_path / "qemu", f'rm "$0.works" || {FAILS}; {WORKS}')
    cache = tmp_path / "run" / "accel.json"

    async def after_restart():
        return await accel.Accelerator(cache=cache, emulator=emulator).detect()

    assert await after_restart() == "tcg"
    (tmp_path / "qemu.works").touch()
    assert [await after_restart(), await after_restart()] == ["kvm", "kvm"]
    write_emulator(emulator, FAILS)
    assert await after_restart() == "tcg"
    cache.write_text("{")
    assert await after_restart() == "tcg"


async def test_concurrent_callers_share_a_probe_and_later_ones_repeat_it(tmp_path):
    accelerator = node(tmp_path, f'mkdir "$0.ran" && {FAILS}; {WORKS}')
    assert await asyncio.gather(accelerator.detect(), accelerator.detect()) == ["tcg", "tcg"]
    assert await accelerator.detect() == "kvm"


async def test_explicit_accelerator(tmp_path):
    for setting in ("kvm", "tcg"):
        accelerator = accel.Accelerator(setting, emulator=tmp_path / "nothing")
        await accelerator.run()
        assert await accelerator.detect() == setting
    with pytest.raises(InvalidInput):
        accel.Accelerator("xen")
