"""The installer's decisions, and the manual's answer file. tests/host/test_installer.py runs the image."""

import ipaddress
import random
import re
import subprocess
import textwrap
from dataclasses import replace

import pytest

from agent.network import pinned_names
from agent.network.host_config import HostConfig
from agent.network.interfaces_file import InterfacesFile
from agent.storage import config as storage_config
from kvorum.errors import InvalidInput
from kvorum_installer import answers, host_files, network, plan
from kvorum_installer.answers import Addresses, Filter
from kvorum_installer.network import Network, Nic
from kvorum_installer.plan import GIB

from support import manual

ZONES = {"UTC", "Europe/Vienna"}
EXAMPLE = textwrap.dedent(
    re.search(r"(?m)^    \[global\]\n(?:(?:    .*)?\n)+", (manual.ROOT / "docs/operating/installer.md").read_text())[0]
)
SECRET = "correct horse"
MINIMAL = f'[global]\nfqdn = "n1"\nroot-password = "{SECRET}"\n[disk-setup]\ndisk-list = ["sda"]\n'
PINS = "[network.interface-name-pinning.mapping]\n"
MAC = "a0:36:9f:0a:b3:82"
STATIC = '[network]\nsource = "from-answer"\n'


def parse(text):
    return answers.parse(text.encode(), ZONES)


def in_global(line):
    return MINIMAL.replace("[global]\n", f"[global]\n{line}\n")


def test_the_manuals_example_is_valid():
    given = parse(EXAMPLE)
    assert (given.fqdn, given.disks, str(given.network.cidr)) == ("n1.example.org", ("nvme0n1",), "192.168.1.11/24")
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
        *(
            (MINIMAL.replace("sda", name), f"{name!r} is not the name of a whole disk")
            for name in ("sda1", "nvme0n1p2", "sd*", "sda, sdb", "disk/by-id/ata-X")
        ),
        (MINIMAL.replace(SECRET, "ü" * 256), "at most 511 bytes"),
        (MINIMAL + STATIC + 'cidr = "fd00::5%eno1/64"', "names an interface"),
        (MINIMAL + STATIC + 'cidr = "fd00::5/64"\ngateway = "fe80::1%eno1"', "names an interface"),
        (MINIMAL + PINS + f'"{MAC}" = "default"', "invalid name"),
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
        (MINIMAL + STATIC + 'cidr = "10.0.0.2/24"\ngateway = "10.0.0.255"', "not a router's address"),
        (MINIMAL + STATIC + 'cidr = "10.0.0.2/32"', "without a gateway"),
        (MINIMAL + STATIC + 'cidr = "10.0.0.2/32"\ngateway = "fe80::1"', "outside"),
        (MINIMAL + "[network]\nvlan = 4095", "invalid VLAN"),
        (MINIMAL + '[network]\nbond-mode = "balance-rr"', "not supported"),
        (MINIMAL + f'[network]\nfilter.ID_NET_NAME_MAC = "*{MAC}"', "matches no NIC"),
        (MINIMAL + '[network]\nfilter.ID_NET_NAME_MAC = "*A0369F0AB382"', "matches no NIC"),
        (MINIMAL + '[network]\nfilter.ID_NET_NAME_MAC = "a0369f0ab382"', "matches no NIC"),
        (MINIMAL + '[network]\nbond-mode = "802.3ad"\nfilter.ID_NET_NAME = "eno1"', "a bond needs two"),
        (MINIMAL + '[network]\nsource = "from-answer"\ncidr = "fe80::5/64"', "not a host's address"),
        (MINIMAL + STATIC + 'cidr = "10.0.0.2/32"\ngateway = "255.255.255.255"', "gateway"),
        (MINIMAL + STATIC + 'cidr = "10.0.0.2/24"\ndns = "0.0.0.0"', "not a name server's address"),
        (MINIMAL + f"lvm.hdsize = {'9' * 400}", "must be a number"),
        (MINIMAL + PINS + 'a0369f = "lan0"', "invalid MAC address"),
        (MINIMAL + PINS + f'"{MAC}" = "vmbr0"', "invalid name"),
        (MINIMAL + PINS + f'"{MAC}" = "lan0"\n"{MAC.upper()}" = "lan1"', "twice"),
        (MINIMAL + 'mdadm.raid = "raid1"', "exactly two disks"),
        (MINIMAL.replace('"sda"', '"sda", "/dev/sda"') + 'mdadm.raid = "raid1"', "exactly two disks"),
        (MINIMAL + 'mdadm.raid = "raid5"', "not supported"),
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


def test_credentials_are_accepted_only_whole(tmp_path):
    def output(*command):
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    hashes = [output("openssl", "passwd", option, SECRET) for option in ("-5", "-6")]
    for whole in (*hashes, f"$y$j9T${'a' * 22}${'b' * 43}", f"$2b$12${'c' * 53}", f"$6$rounds=9000$salt${'d' * 86}"):
        text = MINIMAL.replace("root-password", "root-password-hashed")
        assert parse(text.replace(SECRET, whole)).password == whole
        with pytest.raises(InvalidInput, match="invalid hash"):
            parse(text.replace(SECRET, whole[:-1]))
    for kind in ("ed25519", "ecdsa", "rsa"):
        output("ssh-keygen", "-t", kind, *["-b", "1024"] * (kind == "rsa"), "-N", "", "-f", tmp_path / kind)
        name, key, _ = (tmp_path / f"{kind}.pub").read_text().split()
        assert parse(in_global(f'root-ssh-keys = ["{name} {key} me"]')).ssh_keys
        for end in range(len(key)):
            with pytest.raises(InvalidInput, match="invalid public key"):
                parse(in_global(f'root-ssh-keys = ["{name} {key[:end]}"]'))


def test_a_rented_servers_address_is_accepted():
    given = parse(MINIMAL + STATIC + 'cidr = "203.0.113.7/32"\ngateway = "203.0.113.1"')
    assert (str(given.network.cidr), str(given.network.gateway)) == ("203.0.113.7/32", "203.0.113.1")


def test_names_are_pinned_unless_the_file_says_otherwise():
    assert parse(MINIMAL).nic_names == {}
    assert parse(MINIMAL + "[network.interface-name-pinning]\nenabled = false").nic_names is None
    wanted = parse(MINIMAL + PINS + f'"{MAC.upper()}" = "nic0"').nic_names
    shared = "02:00:00:00:00:02"
    macs = {"eno1": "02:00:00:00:00:01", "eno2": MAC, "eth0": shared, "eth1": shared, "ib0": "80:00:" * 9 + "00:01"}
    assert pinned_names.assign(macs, wanted) == {"eno1": "nic1", "eno2": "nic0"}


def device(name, gib=100, *children, **fields):
    empty = dict.fromkeys(("model", "serial", "fstype", "label", "mountpoint"))
    kind = "part" if name[-1].isdigit() else "disk"
    return {
        **empty,
        "name": name,
        "path": f"/dev/{name}",
        "type": kind,
        "size": gib * GIB,
        "ro": False,
        "log-sec": 512,
    } | {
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
    "wanted", [("sdc",), ("sdd",), ("sde",), ("sdx",), Filter({"ID_SERIAL": "X_*"}), Filter({"ID_MODEL": "*"})], ids=str
)
def test_an_answer_must_select_one_usable_disk(wanted):
    with pytest.raises(InvalidInput, match="must select one"):
        plan.select_disks(DISKS, wanted, PROPERTIES, 1)


def test_filters_select_by_all_or_any_property():
    assert plan.select_disks(DISKS, Filter({"ID_SERIAL": "*b", "ID_BUS": "ata"}, True), PROPERTIES, 1) == (DISKS[1],)
    assert plan.select_disks(DISKS, Filter({"ID_SERIAL": "*[ac]", "ID_BUS": "usb"}), PROPERTIES, 1) == (DISKS[0],)
    nics = (Nic("eno1", MAC), Nic("eno2", MAC))
    assert network.select_nics(nics, None, is_bond=True) == nics
    with pytest.raises(InvalidInput, match="selects 2 NICs"):
        network.select_nics(nics, None, is_bond=False)
    spare, cabled = (Nic("eno1", MAC, has_link, properties={"ID_NET_NAME": "eno1"}) for has_link in (False, True))
    assert network.select_nics((spare, cabled), Filter({"ID_NET_NAME": "*"}), is_bond=False) == (cabled,)
    with pytest.raises(InvalidInput, match="selects 2 NICs"):
        network.select_nics((cabled, cabled), Filter({"ID_NET_NAME": "*"}), is_bond=False)


def test_a_mirror_needs_two_usable_disks_with_equal_sectors():
    assert plan.select_disks(DISKS, Filter({"ID_BUS": "ata"}), PROPERTIES, 2) == tuple(DISKS[:2])
    with pytest.raises(InvalidInput, match="must select two"):
        plan.select_disks(DISKS, ("sda", "sdc"), PROPERTIES, 2)
    with pytest.raises(InvalidInput, match="different sizes"):
        plan.select_disks([DISKS[0], replace(DISKS[1], sector_size=4096)], ("sda", "sdb"), PROPERTIES, 2)


def test_an_installed_mirror_is_recognized():
    member = device("sda3", fstype="linux_raid_member", label=f"{plan.HOMEHOST}:{plan.BOOT_LABEL}")
    assert plan.list_disks([device("sda", 100, member)], {})[0].has_kvorum


def test_the_volume_group_avoids_the_names_on_other_disks():
    assert [plan.name_volume_group(DISKS, [disk]) for disk in DISKS[:2]] == ["kvorum", "kvorum1"]


def test_every_layout_fits_its_disk():
    seeded, accepted = random.Random(1), 0
    for _ in range(3000):
        disk = int(plan.MIN_DISK_GIB * GIB * 2 ** seeded.uniform(0, 12) ** seeded.choice([0.1, 1]))
        sizes = {name: seeded.choice([0, 0.3, 7, 20, 500]) for name in answers.SIZES if seeded.random() < 0.2}
        is_mirrored = seeded.random() < 0.5
        try:
            layout = plan.lay_out(disk, seeded.randrange(1, 512) * GIB, sizes, is_mirrored=is_mirrored)
        except InvalidInput:
            assert sizes
            continue
        accepted += 1
        free = layout.partition - layout.root - layout.swap - layout.pool - 2 * layout.pool_metadata
        # mdadm puts the data at most 129 MiB into a partition.
        assert free >= 8 + 129 * is_mirrored + int(sizes.get("minfree", 0) * 1024)
        assert layout.partition + plan.ESP + plan.BOOT + 4 <= min(disk / 2**20, sizes.get("hdsize", disk) * 1024)
        assert plan.MIN_ROOT_GIB * 1024 <= layout.root <= sizes.get("maxroot", 96 if layout.pool else disk) * 1024
        assert (layout.pool == 0) == (sizes.get("maxvz") == 0)
    assert accepted > 1000


def test_what_the_network_offers_is_read():
    lease = "lease {\n  fixed-address %s;\n  option subnet-mask 255.255.255.0;\n%s  renew 1 2030/01/01 00:00:00;\n}\n"
    options = "  option routers 10.0.0.1;\n  option domain-name-servers 10.0.0.3,10.0.0.4;\n"
    found = network.read_lease(lease % ("10.0.0.9", "") + lease % ("10.0.0.2", options))
    assert [*map(str, (found.cidr, found.gateway, *found.dns))] == ["10.0.0.2/24", "10.0.0.1", "10.0.0.3", "10.0.0.4"]
    assert network.read_lease("") is None
    addresses = [{"local": "fe80::2", "scope": "link"}, {"local": "2001:db8::2", "prefixlen": 64, "scope": "global"}]
    found = network.read_advertised(addresses, [{"gateway": "fe80::1"}])
    assert (str(found.cidr), str(found.gateway)) == ("2001:db8::2/64", "fe80::1")


def test_the_agent_reads_a_bond_with_a_vlan_and_pinned_names():
    macs = {"eno1": MAC, "eno2": "02:00:00:00:00:01"}
    ports = tuple(Nic(name, mac) for name, mac in macs.items())
    addresses = Addresses(ipaddress.ip_interface("10.0.0.2/24"), ipaddress.ip_address("10.0.0.1"))
    bonded = Network(ports, addresses, "802.3ad", 10, pinned_names.assign(macs, {}), macs)
    settings = {"volume_group": "kvorum", "fqdn": "n1", "timezone": "UTC", "password": SECRET}
    chosen = plan.Plan(disks=(DISKS[0],), layout=plan.lay_out(100 * GIB, GIB, {}), network=bonded, **settings)
    files = host_files.render(chosen, boot_uuid="b", esp_uuid="e")
    found = HostConfig(InterfacesFile(files["etc/network/interfaces"].encode())).settings()
    assert (found["bond0"]["slaves"], found["vmbr0"]["bridge_ports"]) == ("nic0 nic1", "bond0")
    assert (found["vmbr0.10"]["cidr"], found["vmbr0.10"]["gateway"]) == ("10.0.0.2/24", "10.0.0.1")
    assert f"PermanentMACAddress={MAC}\n" in files["etc/systemd/network/50-kvorum-nic0.link"]
    assert r"\4{vmbr0.10}" in files["etc/issue.d/kvorum.issue"]


def test_the_hosts_files():
    chosen = plan.Plan(
        disks=(DISKS[0],),
        layout=plan.lay_out(100 * GIB, GIB, {"swapsize": 0}),
        volume_group="kvorum1",
        fqdn="n1.example.org",
        network=Network((Nic("eno1", MAC),), Addresses(ipaddress.ip_interface("2001:db8::2/64"))),
        timezone="UTC",
        password=SECRET,
        kernel_options=plan.kept_kernel_options("quiet --- nomodeset console=ttyS1,57600n8 a=$(b)\n"),
    )
    files = host_files.render(chosen, boot_uuid="b", esp_uuid="e")
    assert "2001:db8::2 n1.example.org n1\n" in files["etc/hosts"]
    assert (
        "iface vmbr0 inet6 static\n\taddress 2001:db8::2/64\n\tbridge-ports eno1\n" in files["etc/network/interfaces"]
    )
    assert f"\thwaddress {MAC}\n" in files["etc/network/interfaces"]
    assert "\ttrash-days 1\n" in files["var/lib/kvorum/local-storage.cfg"]
    assert "swap" not in files["etc/fstab"]
    assert storage_config.check(files["var/lib/kvorum/local-storage.cfg"].encode()) == []
    assert 'nomodeset console=ttyS1,57600n8"' in files["etc/default/grub.d/installer.cfg"]
    assert "--unit=1 --speed=57600" in files["etc/default/grub.d/installer.cfg"]
    assert SECRET not in repr(chosen) + "".join(files.values())
