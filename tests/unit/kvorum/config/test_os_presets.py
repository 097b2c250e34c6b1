"""The hardware that `kvorum vm create --os` chooses."""

import random

import pytest

from agent.guests.create import plan_create
from agent.guests.inventory import GuestKind
from kvorum.config.os_presets import PRESETS, apply_preset
from kvorum.errors import InvalidInput


@pytest.mark.parametrize("name", PRESETS)
def test_every_preset_is_a_valid_config(name):
    preset = PRESETS[name]
    settings = apply_preset(preset, {f"{preset.bus}0": "local:4", "net0": "bridge=vmbr0"})
    plan = plan_create(100, GuestKind.vm, settings, rng=random.Random(1))
    assert not plan.warnings
    assert plan.settings["net0"].startswith(f"{preset.nic}=")


def test_linux_gets_the_controller_that_cloud_kernels_support():
    settings = apply_preset(PRESETS["linux"], {"scsi0": "local:4"})
    assert (settings["scsihw"], settings["cpu"], settings["agent"]) == ("virtio-scsi-single", "x86-64-v2-AES", "1")
    assert not {"efidisk0", "tpmstate0"} & settings.keys()


def test_windows_11_gets_secure_boot_and_a_tpm_beside_its_disk():
    settings = apply_preset(PRESETS["windows11"], {"ide2": "isos:iso/w.iso,media=cdrom", "sata0": "fast:64"})
    assert (settings["bios"], settings["machine"]) == ("ovmf", "q35")
    assert settings["efidisk0"] == "fast:1,efitype=4m,pre-enrolled-keys=1"
    assert settings["tpmstate0"] == "fast:1,version=v2.0"


def test_explicit_settings_win():
    explicit = {
        "cpu": "host",
        "memory": "64",
        "net0": "virtio=BC:24:11:00:00:01,bridge=vmbr0",
        "net1": "rtl8139",
        "efidisk0": "local:1,efitype=4m,pre-enrolled-keys=0",
        "tpmstate0": "local:100/vm-100-disk-1.raw",
    }
    assert explicit.items() <= apply_preset(PRESETS["windows11"], explicit).items()


def test_a_new_volume_gets_only_its_missing_options():
    settings = apply_preset(PRESETS["windows11"], {"sata0": "a:1", "tpmstate0": "b:1"})
    assert settings["tpmstate0"] == "b:1,version=v2.0"


def test_firmware_volumes_follow_the_chosen_firmware_and_can_be_omitted():
    assert "efidisk0" in apply_preset(PRESETS["linux"], {"bios": "ovmf", "scsi0": "local:4"})
    settings = apply_preset(PRESETS["windows11"], {"bios": "seabios", "tpmstate0": "", "agent": ""})
    assert not {"efidisk0", "tpmstate0", "agent"} & settings.keys()


def test_uefi_without_a_disk_asks_for_a_storage():
    with pytest.raises(InvalidInput, match="efidisk0 needs a storage"):
        apply_preset(PRESETS["windows11"], {})
