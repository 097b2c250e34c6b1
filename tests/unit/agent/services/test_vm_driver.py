"""How the agent's VM driver follows the accelerator probe."""

from types import SimpleNamespace

import pytest

from agent.hypervisors.driver import Guest
from agent.hypervisors.kvm import accel
from agent.services.guest_runtime import VmDriver
from kvorum.config import GuestConfig


@pytest.fixture
def driver_with(tmp_path, monkeypatch):
    """Provide a function that returns a driver and its accelerator, whose probes give these results."""

    def driver_with(setting, *results):
        remaining = iter(results)

        async def probe(**_):
            return next(remaining)

        monkeypatch.setattr(accel, "probe", probe)
        monkeypatch.setattr(VmDriver, "_make_directories", lambda _: None)
        accelerator = accel.Accelerator(setting, cache=tmp_path / "cache")
        context = SimpleNamespace(accelerator=accelerator, require_identity=lambda: SimpleNamespace(cluster_name="c"))
        return VmDriver(context), accelerator

    return driver_with


def guest(text=""):
    return Guest(987_654_320, GuestConfig.parse(text), (), "n1", 1)


async def test_a_node_offers_kvm_to_migrations_before_it_has_started_a_vm(driver_with):
    driver, accelerator = driver_with("auto", "kvm")
    await accelerator.detect()
    assert driver.host.accel == "kvm"


async def test_every_start_warns_until_kvm_works(driver_with, caplog):
    driver, _ = driver_with("auto", "tcg", "tcg", "kvm")
    kinds = ['type="kvm"' in await driver._prepare_start(guest()) for _ in range(4)]
    assert kinds == [False, False, True, True]
    assert caplog.messages == [accel.FALLBACK_WARNING] * 2


@pytest.mark.parametrize(("setting", "text"), [("auto", "kvm: 0"), ("tcg", "")])
async def test_requested_emulation_is_no_warning(driver_with, caplog, setting, text):
    driver, _ = driver_with(setting, "tcg")
    assert 'type="qemu"' in await driver._prepare_start(guest(text))
    assert not caplog.messages
