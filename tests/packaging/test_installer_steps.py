"""The installer's steps, with scripted answers and no real disk. tests/host/test_installer.py runs the image."""

import ipaddress
import re

import pytest

from kvorum.errors import InvalidInput, KvorumError
from kvorum_installer import __main__ as steps
from kvorum_installer import dialogs, machine, plan, target
from kvorum_installer.answers import Addresses
from kvorum_installer.network import Network, Nic
from kvorum_installer.plan import BOOT_LABEL, GIB

from support import manual

ANSWERS = b'[global]\nfqdn = "n1"\nroot-password = "correct horse"\n[disk-setup]\ndisk-list = ["sda"]\n'
MAC = "a0:36:9f:0a:b3:82"
NICS = [Nic("eno1", "a0:36:9f:0a:b3:81"), Nic("eno2", MAC, has_link=True)]
LEASE = Addresses(ipaddress.ip_interface("10.0.0.2/24"), ipaddress.ip_address("10.0.0.1"))
TEMPLATES = (manual.ROOT / "packaging/installer/component/kvorum-install.templates").read_text()
TYPED = {"password": "a b:c\\ d ", "password-again": "a b:c\\ d ", "disk": "sdb", "confirm": "true"}


class Script(dialogs.Debconf):
    """Keeps the values of the real templates, types the given answers, and records the questions that were shown.

    A list holds the answers for successive showings of a question.
    """

    def __init__(self, typed):
        self.typed, self.shown, self.choices = typed, [], {}
        self.values = dict(re.findall(r"Template: (\S+)\n(?:(?:Type|Choices).*\n)+(?:Default: (.*))?", TEMPLATES))

    def send(self, *words):
        match words:
            case ("SET", name, value):
                assert name in self.values
                self.values[name] = value
            case ("SUBST", name, variable, value):
                assert f"${{{variable}}}" in TEMPLATES.partition(f"Template: {name}\n")[2].partition("Template:")[0]
                self.choices[name, variable] = value
            case ("INPUT", _, name):
                self.shown.append(name)
                typed = self.typed.get(name.removeprefix("kvorum/"), self.values[name])
                self.values[name] = typed.pop(0) if isinstance(typed, list) else typed
            case ("GET", name):
                return self.values[name]
        return ""


@pytest.fixture
def host(monkeypatch, tmp_path):
    """Describe the machine, and return the plans that get carried out."""

    def describe(*, answers=ANSWERS, labels=("", ""), options=""):
        blank = dict.fromkeys(("model", "serial", "fstype", "mountpoint", "ro")) | {"size": 100 * GIB, "type": "disk"}
        blank["log-sec"] = 512
        devices = [
            blank | {"name": name, "path": f"/dev/{name}", "label": label}
            for name, label in zip(("sda", "sdb"), labels, strict=True)
        ]
        monkeypatch.setattr(machine, "block_devices", lambda: devices)
        monkeypatch.setattr(machine, "find_answers", lambda: answers)
        monkeypatch.setattr(machine, "udev_properties", lambda device: {})
        monkeypatch.setattr(machine, "time_zones", lambda: {"UTC"})
        monkeypatch.setattr(machine, "kernel_command_line", lambda: f"quiet {options} ---\n")
        monkeypatch.setattr(machine, "nics", lambda: NICS)
        monkeypatch.setattr(machine, "offered_addresses", lambda nic, *more: LEASE if nic == "eno2" else None)
        monkeypatch.setattr(machine, "STATE", tmp_path)
        monkeypatch.setattr(target, "install", lambda chosen, progress: installed.append(chosen))
        return installed

    installed = []
    return describe


def test_the_dialogs_propose_the_nic_with_a_link_and_its_lease(host):
    installed, script = host(answers=None), Script(TYPED)
    steps.install(script)
    (chosen,) = installed
    assert (chosen.network.ports, chosen.network.addresses, chosen.network.port_names) == ((NICS[1],), LEASE, ["nic1"])
    assert ([disk.name for disk in chosen.disks], chosen.password) == (["sdb"], TYPED["password"])
    assert script.choices["kvorum/nic", "CHOICES"] == f"eno1  {NICS[0].mac}  no link, eno2  {MAC}  link up"


def test_the_dialogs_offer_a_mirror_a_bond_and_a_vlan_and_repeat_a_wrong_answer(host):
    installed = host(answers=None)
    typed = {
        "nic": "eno1",
        "bond": "eno2",
        "vlan": ["x", "10"],
        "address": ["10.0.0.999/24", "10.0.0.9", "10.0.0.9/32"],
    }
    typed |= {
        "gateway": ["", "10.0.0.1"],
        "dns": "10.0.0.3, 10.0.0.4",
        "fqdn": ["n_1", "n1.example.org."],
        "mirror": "sda",
    }
    script = Script(TYPED | typed)
    steps.install(script)
    (chosen,) = installed
    assert chosen.network.summary == "10.0.0.9/32 on vmbr0.10, bond of eno1 and eno2"
    assert (chosen.network.bond_mode, len(chosen.network.addresses.dns), chosen.fqdn) == (
        "active-backup",
        2,
        "n1.example.org",
    )
    assert script.choices["kvorum/confirm", "PATH"] == "/dev/sdb and /dev/sda"
    assert script.shown.count("kvorum/error") == 5


def test_an_answer_file_without_a_lease_stops_before_the_disk_is_written(host, monkeypatch):
    installed = host()
    monkeypatch.setattr(machine, "nics", lambda: NICS[:1])
    with pytest.raises(InvalidInput, match="no DHCP server has answered on eno1"):
        steps.install(Script({}))
    assert installed == []


@pytest.mark.parametrize(("line", "code"), [("lvm.hdsize = 8", 2), ("lvm.maxroot = 2", 2), ("lvm.swapsize = 900", 0)])
def test_the_build_refuses_sizes_that_fit_no_machine(host, tmp_path, line, code):
    host()
    (tmp_path / "answer.toml").write_bytes(ANSWERS + line.encode())
    assert steps.check(tmp_path / "answer.toml") == code


@pytest.mark.parametrize("labels", [(BOOT_LABEL, ""), ("", BOOT_LABEL)])
def test_an_answer_file_asks_if_the_boot_menu_missed_an_installed_system(host, labels):
    installed = host(labels=labels)
    with pytest.raises(dialogs.WentBack):
        steps.install(Script({"confirm": "false"}))
    assert installed == []
    steps.install(Script({"confirm": "true"}))
    assert len(installed) == 1


def test_an_answer_file_asks_nothing_on_an_empty_machine_or_after_a_choice_in_the_boot_menu(host):
    menu = (manual.ROOT / "packaging/installer/grub.cfg").read_text()
    assert all("$reinstall ---" in line or "rescue" in line for line in re.findall(r"linux /install.*", menu))
    for case in ({}, {"labels": (BOOT_LABEL, ""), "options": re.search("set reinstall='(.*)'", menu)[1]}):
        installed, script = host(**case), Script({})
        steps.install(script)
        assert installed.pop() and script.shown == []


def small_plan(disks):
    return plan.Plan(
        disks=tuple(plan.Disk(f"absent{number}", 100 * GIB) for number in range(disks)),
        layout=plan.lay_out(100 * GIB, GIB, {}),
        volume_group="kvorum",
        fqdn="n1",
        network=Network((NICS[1],), LEASE),
        timezone="UTC",
        password="correct horse",
    )


@pytest.fixture
def carry_out(monkeypatch, tmp_path):
    """Install into a directory, and record the commands instead of running them."""

    def install(commands, failing=None, disks=1):
        def run(*command, stdin=""):
            commands.append(command)
            if failing in command:
                raise KvorumError("failed")
            return ""

        for name, value in {"run": run, "ROOT": tmp_path, "STATE": tmp_path, "MEDIUM": tmp_path}.items():
            monkeypatch.setattr(target, name, value)
        monkeypatch.setattr(target, "udev_properties", lambda device: {})
        monkeypatch.setattr(target, "_partition", lambda disk, size: [f"{disk.name}p{n}" for n in (2, 3, 4)])
        monkeypatch.setattr(target, "_copy_system", lambda progress: None)
        monkeypatch.setattr(target, "_register_arrays", lambda: None)
        (tmp_path / "log").touch()
        target.install(small_plan(disks), lambda *step: None)

    return install


def test_only_a_complete_system_is_offered_in_the_boot_menu(carry_out):
    commands = []
    with pytest.raises(KvorumError):
        carry_out(commands, failing="update-grub")
    assert [command for command in commands if BOOT_LABEL in command] == []
    carry_out(commands)
    assert commands[-1] == ("e2label", "absent0p3", BOOT_LABEL)


@pytest.mark.parametrize("is_efi", [False, True])
def test_both_disks_of_a_mirror_become_bootable(carry_out, monkeypatch, tmp_path, is_efi):
    monkeypatch.setattr(target, "EFI_FIRMWARE", tmp_path if is_efi else tmp_path / "absent")
    commands = []
    carry_out(commands, disks=2)
    program = "efibootmgr" if is_efi else "grub-install"
    for disk in ("/dev/absent0", "/dev/absent1"):
        assert any(program in command and disk in command for command in commands)
    assert all("--no-nvram" in command for command in commands if "--target=x86_64-efi" in command)
    assert [command[-2:] for command in commands if "--raid-devices=2" in command] == [
        (f"absent0p{n}", f"absent1p{n}") for n in (2, 3, 4)
    ]
    assert sum("--stop" in command for command in commands) == 3
    assert next(command[0] for command in commands if "of=/dev/md2" in command or "vgcreate" in command) == "dd"
