"""The installer's decisions, and the manual's answer file. tests/host/test_installer.py runs the image."""

import ipaddress
import random
import re
import textwrap
from dataclasses import replace

import pytest

from agent.storage import config as storage_config
from kvorum.errors import InvalidInput
from kvorum_installer import answers, host_files, plan
from kvorum_installer.answers import Filter
from kvorum_installer.plan import GIB

from support import manual

ZONES = {"UTC", "Europe/Vienna"}
EXAMPLE = textwrap.dedent(
    re.search(r"(?m)^    \[global\]\n(?:(?:    .*)?\n)+", (manual.ROOT / "docs/operating/installer.md").read_text())[0]
)
SECRET = "correct horse"
MINIMAL = f'[global]\nfqdn = "n1"\nroot-password = "{SECRET}"\n[disk-setup]\ndisk-list = ["sda"]\n'
STATIC = '[network]\nsource = "from-answer"\n'


def parse(text):
    return answers.parse(text.encode(), ZONES)


def in_global(line):
    return MINIMAL.replace("[global]\n", f"[global]\n{line}\n")


def test_the_manuals_example_is_valid():
    given = parse(EXAMPLE)
    assert (given.fqdn, given.disk, str(given.network.cidr)) == ("n1.example.org", "nvme0n1", "192.168.1.11/24")
    assert given.cluster.arguments == ("init", "home")


def test_the_manual_names_every_key():
    spans = set(manual.inline((manual.ROOT / "docs/reference/answer-file.md").read_text()))
    keys = [*answers.KEYS, *answers.IGNORED]
    assert [key for key in keys if not {name := key.partition(".")[2], f"{name}.PROPERTY"} & spans] == []


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_from_windows_are_read(encoding):
    assert answers.parse(EXAMPLE.replace("\n", "\r\n").encode(encoding), ZONES) == parse(EXAMPLE)


def test_older_spellings_and_keys_without_effect_are_accepted():
    given = parse(in_global('country = "at"').replace("root-password", "root_password").replace("k-l", "k_l"))
    assert replace(given, warnings=()) == parse(MINIMAL)
    assert "global.country has no effect" in given.warnings[0]
    assert SECRET not in repr(given)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (in_global('timzone = "UTC"'), "unknown key global.timzone (did you mean 'global.timezone'?)"),
        (in_global('timezone = "europe/vienna"'), "did you mean 'Europe/Vienna'"),
        (in_global('root_password = "12345678"'), "global.root-password is set twice"),
        (in_global('root-password-hashed = "x"'), "exactly one of"),
        (in_global('root-ssh-keys = ["-----BEGIN OPENSSH PRIVATE KEY-----"]'), "invalid public key"),
        (in_global("reboot-on-error = true"), "not supported"),
        (MINIMAL.replace("root-password", "root-password-hashed"), "invalid hash"),
        (MINIMAL.replace(SECRET, SECRET + r"\nroot:x"), "control character"),
        (MINIMAL.replace(f'"{SECRET}"', SECRET), "line 3"),
        (MINIMAL.replace(SECRET, "short"), "at least 8"),
        (MINIMAL.replace('"n1"', '"n_1"'), "global.fqdn: "),
        (MINIMAL.replace('fqdn = "n1"', 'fqdn.source = "from-dhcp"'), "global.fqdn.source is not supported"),
        (MINIMAL.replace('"sda"', '"sda", "sdb"'), "exactly one disk"),
        (MINIMAL.replace('disk-list = ["sda"]', "filter = {}"), "exactly one disk"),
        (MINIMAL.replace('["sda"]', '"sda"'), "must be a list"),
        (MINIMAL + 'filesystem = "zfs"', "'zfs' is not supported"),
        (MINIMAL + 'zfs.raid = "raid1"', "disk-setup.zfs is not supported"),
        (MINIMAL + "lvm.maxroot = nan", "size in GiB"),
        (MINIMAL + '[first-boot]\nsource = "from-iso"', "first-boot is not supported"),
        (MINIMAL + '[network]\ncidr = "10.0.0.2/24"', "not used with DHCP"),
        (MINIMAL + STATIC + 'cidr = "10.0.0.2"', "prefix length"),
        (MINIMAL + STATIC + 'cidr = "10.0.0.0/24"', "not a host's address"),
        (MINIMAL + STATIC + 'cidr = "10.0.0.63/26"', "not a host's address"),
        (MINIMAL + STATIC + 'cidr = "10.0.0.1/24"\ngateway = "10.0.0.1"', "the host's own address"),
        (MINIMAL + STATIC + 'cidr = "10.0.0.2/24"\ngateway = "10.0.1.1"', "outside 10.0.0.0/24"),
        (MINIMAL + STATIC + 'cidr = "10.0.0.2/24"\ngateway = "fe80::1"', "outside"),
        (MINIMAL + '[cluster]\ncreate = "my cluster"', "invalid cluster name"),
        (MINIMAL + '[cluster]\njoin = "--witness"', "invalid address"),
        (MINIMAL + '[cluster]\njoin = "n1"', "cluster.token is missing"),
        (MINIMAL + f'[cluster]\njoin = "n1"\ntoken = "{SECRET}"', "malformed join token"),
        (MINIMAL + "#" * 70000, "larger than 64 KiB"),
    ],
    ids=lambda value: value[-30:],
)
def test_mistakes_are_named_without_the_secret(text, expected):
    with pytest.raises(InvalidInput) as caught:
        parse(text)
    assert expected in caught.value.message
    assert SECRET not in caught.value.message + caught.value.remedy


def device(name, gib=100, *children, **fields):
    empty = dict.fromkeys(("model", "serial", "fstype", "label", "mountpoint"))
    kind = "part" if name[-1].isdigit() else "disk"
    return {**empty, "name": name, "path": f"/dev/{name}", "type": kind, "size": gib * GIB, "ro": False} | {
        "children": children,
        **fields,
    }


DISKS = plan.list_disks(
    [
        device("sda", 100, device("sda1", fstype="vfat"), device("sda2", fstype="LVM2_member")),
        device("sdb", 100, fstype="LVM2_member"),
        device("sdc", 64, device("sdc1", mountpoint="/media")),
        device("sdd", 64, device("sdd1", label="kvorum-ais")),
        device("sde", 8),
        device("sr0", type="rom"),
    ],
    {"/dev/sda2": "kvorum", "/dev/sdb": "pve"},
)
PROPERTIES = {disk.name: {"ID_SERIAL": f"X_{disk.name}", "ID_BUS": "ata"} for disk in DISKS}


def test_media_and_small_disks_are_not_offered():
    assert {disk.name: disk.usage for disk in DISKS if not disk.obstacle} == {
        "sda": "LVM kvorum, vfat",
        "sdb": "LVM pve",
    }


@pytest.mark.parametrize(
    "wanted", ["sdc", "sdd", "sde", "sdx", Filter({"ID_SERIAL": "X_*"}), Filter({"ID_MODEL": "*"})], ids=str
)
def test_an_answer_must_select_one_usable_disk(wanted):
    with pytest.raises(InvalidInput, match="must select one"):
        plan.select_disk(DISKS, wanted, PROPERTIES)


def test_filters_select_by_all_or_any_property():
    assert plan.select_disk(DISKS, Filter({"ID_SERIAL": "*b", "ID_BUS": "ata"}, True), PROPERTIES).name == "sdb"
    assert plan.select_disk(DISKS, Filter({"ID_SERIAL": "*[ac]", "ID_BUS": "usb"}), PROPERTIES).name == "sda"
    with pytest.raises(InvalidInput, match="selects 2 NICs"):
        plan.select_nic(None, {"eno1": {}, "eno2": {}})


def test_the_volume_group_avoids_the_names_on_other_disks():
    assert [plan.name_volume_group(DISKS, disk) for disk in DISKS[:2]] == ["kvorum", "kvorum1"]


def test_every_layout_fits_its_disk():
    seeded, accepted = random.Random(1), 0
    for _ in range(3000):
        disk = int(plan.MIN_DISK_GIB * GIB * 2 ** seeded.uniform(0, 12) ** seeded.choice([0.1, 1]))
        sizes = {name: seeded.choice([0, 0.3, 7, 20, 500]) for name in answers.SIZES if seeded.random() < 0.2}
        try:
            layout = plan.lay_out(disk, seeded.randrange(1, 512) * GIB, sizes)
        except InvalidInput:
            assert sizes
            continue
        accepted += 1
        free = layout.partition - layout.root - layout.swap - layout.pool - 2 * layout.pool_metadata
        assert free >= 8 + int(sizes.get("minfree", 0) * 1024)
        assert layout.partition + plan.ESP + plan.BOOT + 4 <= min(disk / 2**20, sizes.get("hdsize", disk) * 1024)
        assert plan.MIN_ROOT_GIB * 1024 <= layout.root <= sizes.get("maxroot", 96 if layout.pool else disk) * 1024
        assert (layout.pool == 0) == (sizes.get("maxvz") == 0)
    assert accepted > 1000


def test_advertised_addresses_do_not_replace_the_given_one():
    slaac = {"family": "inet6", "local": "2001:db8::abc", "prefixlen": 64, "scope": "global", "dynamic": True}
    routes = [{"gateway": "fe80::1", "protocol": "ra"}, {"gateway": "2001:db8::1"}, {"gateway": "10.0.0.1"}]
    for family, address, gateway in (("inet", "10.0.0.2", "10.0.0.1"), ("inet6", "2001:db8::2", "2001:db8::1")):
        given = {"family": family, "local": address, "prefixlen": 24, "scope": "global"}
        network = plan.read_network("eno1", [slaac, given], routes, "search a\nnameserver 10.0.0.3\n")
        assert network == plan.Network("eno1", ipaddress.ip_interface(f"{address}/24"), gateway, ("10.0.0.3",))


def test_the_hosts_files():
    chosen = plan.Plan(
        disk=DISKS[0],
        layout=plan.lay_out(100 * GIB, GIB, {"swapsize": 0}),
        volume_group="kvorum1",
        fqdn="n1.example.org",
        network=plan.Network("eno1", ipaddress.ip_interface("2001:db8::2/64")),
        timezone="UTC",
        password=SECRET,
        kernel_options=plan.kept_kernel_options("quiet --- nomodeset console=ttyS1,57600n8 a=$(b)\n"),
    )
    files = host_files.render(chosen, boot_uuid="b", esp_uuid="e")
    assert "2001:db8::2 n1.example.org n1\n" in files["etc/hosts"]
    assert (
        "iface vmbr0 inet6 static\n\taddress 2001:db8::2/64\n\tbridge-ports eno1\n" in files["etc/network/interfaces"]
    )
    assert "swap" not in files["etc/fstab"]
    assert storage_config.check(files["var/lib/kvorum/local-storage.cfg"].encode()) == []
    assert 'nomodeset console=ttyS1,57600n8"' in files["etc/default/grub.d/installer.cfg"]
    assert "--unit=1 --speed=57600" in files["etc/default/grub.d/installer.cfg"]
    assert SECRET not in repr(chosen) + "".join(files.values())
