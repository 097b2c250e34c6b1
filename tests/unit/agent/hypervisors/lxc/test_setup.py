"""Settings and credentials written into a container's files."""

import os
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.hypervisors.lxc.network import interfaces
from agent.hypervisors.lxc.setup import render
from agent.hypervisors.lxc.setup.credentials import RootLogin, reset_identity, set_login
from agent.hypervisors.lxc.setup.system import configure, nesting_warnings
from agent.hypervisors.lxc.setup.tree import RootTree
from kvorum.config import GuestConfig
from kvorum.config.pending import effective
from kvorum.errors import InvalidInput

CONFIG = GuestConfig.parse(
    "hostname: web.example.org\nnameserver: 10.0.0.53 10.0.0.54\nsearchdomain: example.org\nostype: debian\n"
    "net0: name=eth0,bridge=vmbr0,ip=10.0.0.5/24,gw=10.0.0.1\nnet1: name=eth1,bridge=vmbr0,ip=dhcp,ip6=auto\n"
)
KEY = f"ssh-ed25519 {'A' * 68} admin"


@pytest.fixture
def tree(tmp_path):
    (tmp_path / "root").mkdir()
    return RootTree(tmp_path / "root", 100_000, 100_001)


def test_name_resolvers_and_interfaces_follow_the_config(tree):
    tree.symlink("etc/resolv.conf", "/run/systemd/resolve/stub-resolv.conf")
    tree.write("etc/hosts", "127.0.0.1 localhost\n10.0.0.9 db\n")
    assert configure(tree, 101, CONFIG) == []
    assert "10.0.0.5\tweb.example.org web\n" in tree.read("etc/hosts")
    assert (
        tree.root / "etc/resolv.conf"
    ).read_text() == "search example.org\nnameserver 10.0.0.53\nnameserver 10.0.0.54\n"
    assert "iface eth0 inet static\n\taddress 10.0.0.5/24\n\tgateway 10.0.0.1\n" in tree.read("etc/network/interfaces")
    assert "iface eth1 inet dhcp\niface eth1 inet6 auto\n" in tree.read("etc/network/interfaces")
    configure(tree, 101, CONFIG.set("hostname", "other").without("net1"))
    assert tree.read("etc/hostname") == "other\n"
    assert "web" not in tree.read("etc/hosts") and "10.0.0.9 db" in tree.read("etc/hosts")
    assert "eth1" not in tree.read("etc/network/interfaces")


@given(st.permutations([
    "auto lo eth0\niface lo inet loopback\n",
    "iface eth0 inet static\n  address 192.0.2.1\n  netmask 255.0.0.0\n  post-up /root/routes\n",
    "auto wg0\niface wg0 inet static\n  address 192.0.2.7/32\n",
    "source /etc/network/interfaces.d/*\n",
]))  # fmt: skip
def test_interfaces_keep_what_the_user_added(parts):
    nics = interfaces(101, CONFIG)
    text = render.ifupdown("".join(parts), nics)
    assert render.ifupdown(text, nics) == text
    assert "192.0.2.1" not in text and "netmask" not in text
    for line in ("post-up /root/routes", "192.0.2.7/32", "source /etc", "auto lo\n", "auto eth0\n", "iface eth0"):
        assert text.count(line) == 1


@pytest.mark.parametrize(
    ("release", "program", "path", "line"),
    [
        ("ID=ubuntu", "lib/systemd/systemd-networkd", "etc/systemd/network/05-kvorum-eth1.network", "DHCP=ipv4"),
        ("ID=fedora", "lib/systemd/systemd-networkd", "etc/systemd/network/05-kvorum-eth0.network", "Gateway=10.0.0.1"),
        (
            'ID="rocky"\nID_LIKE="rhel fedora"',
            "usr/sbin/NetworkManager",
            "etc/NetworkManager/system-connections/05-kvorum-eth0.nmconnection",
            "address1=10.0.0.5/24,10.0.0.1",
        ),
        ('ID="opensuse-leap"', "usr/sbin/wicked", "etc/sysconfig/network/ifcfg-eth1", "BOOTPROTO=dhcp4"),
        (
            'ID="opensuse-slowroll"\nID_LIKE="opensuse suse"',
            "usr/lib/systemd/systemd-networkd",
            "etc/systemd/network/05-kvorum-eth1.network",
            "DHCP=ipv4",
        ),
        (
            'ID="openEuler"',
            "usr/sbin/NetworkManager",
            "etc/NetworkManager/system-connections/05-kvorum-eth1.nmconnection",
            "method=auto",
        ),
        (
            'ID="openEuler"',
            "etc/rc.d/init.d/network",
            "etc/sysconfig/network-scripts/route-eth0",
            "default via 10.0.0.1 dev eth0",
        ),
        ("ID='gentoo'", "etc/init.d/net.lo", "etc/conf.d/net", 'config_eth1="dhcp"'),
        ("ID=nixos", "nix/store/a", "etc/systemd/network/05-kvorum-eth0.network", "DNS=10.0.0.54"),
        ("ID=alpine", "etc/inittab", "etc/inittab", "tty2::respawn:/sbin/getty 38400 tty2"),
    ],
)
def test_each_distribution_gets_its_own_files(tree, release, program, path, line):
    tree.write(program, "")
    assert configure(tree, 101, CONFIG.set("ostype", render.detect_ostype(release))) == []
    assert line in tree.read(path).splitlines()


FAR = CONFIG.set("net0", "name=eth0,bridge=vmbr0,ip=10.0.0.5/32,gw=192.0.2.1,ip6=2001:db8::5/64,gw6=fe80::1")


def variables(tree, path, *names):
    """Return shell variables as a network service reads them."""
    script = '. "$0"; printf "%s|" ' + " ".join(f'"${name}"' for name in names)
    return subprocess.run(["sh", "-c", script, tree.root / path], capture_output=True, text=True, check=True).stdout


def test_wicked_keeps_the_users_options_and_routes(tree):
    tree.write("usr/sbin/wicked", "")
    tree.write("etc/sysconfig/network/ifcfg-eth0", "BOOTPROTO='dhcp'\nIPADDR=10.9.9.9/8\nZONE=public")
    routes = "etc/sysconfig/network/ifroute-eth0"
    tree.write(routes, "# --- BEGIN PVE ---\ndefault 10.9.9.1 0.0.0.0 eth0\n# --- END PVE ---\n10.8.0.0/16 - - eth0\n")
    for config in (FAR, FAR.without("net1")):
        assert configure(tree, 101, config.set("ostype", "opensuse")) == []
        found = variables(
            tree, "etc/sysconfig/network/ifcfg-eth0", "BOOTPROTO", "IPADDR", "IPADDR_1", "IPADDR_2", "ZONE"
        )
        assert found == "static||10.0.0.5/32|2001:db8::5/64|public|"
        assert [line for line in tree.read(routes).splitlines() if line[0] != "#"] == [
            "10.8.0.0/16 - - eth0",
            "192.0.2.1/32 - - eth0",
            "default 192.0.2.1 - eth0",
            "default fe80::1 - eth0",
        ]
    assert tree.names("etc/sysconfig/network") == ["ifcfg-eth0", "ifroute-eth0"]


def test_gentoo_starts_exactly_its_nics_and_terminals(tree):
    tree.write("etc/init.d/net.lo", "")
    tree.write("etc/conf.d/hostname", 'hostname="LXC_NAME"\n')
    tree.write("etc/conf.d/net", 'config_eth0="dhcp"\nroutes_eth0="10.8.0.0/16"\n')
    tree.write("etc/inittab", "id:3:initdefault:\nc6:2345:respawn:/sbin/agetty 38400 tty6 linux\n")
    config = FAR.set("ostype", "gentoo")
    (warning,) = configure(tree, 101, config.set("net1", "name=lan-1,bridge=vmbr0,ip6=dhcp"))
    assert "DHCPv6 on lan-1" in warning and variables(tree, "etc/conf.d/net", "config_lan_1") == "null|"
    assert configure(tree, 101, config.without("net1")) == []
    assert variables(tree, "etc/conf.d/net", "config_eth0", "routes_eth0", "config_lan_1") == (
        "10.0.0.5/32\n2001:db8::5/64|10.8.0.0/16\n192.0.2.1/32\ndefault via 192.0.2.1\n-6 default via fe80::1||"
    )
    assert tree.names("etc/runlevels/default") == ["net.eth0"]
    assert variables(tree, "etc/conf.d/hostname", "hostname") == "web|"
    assert [line.split(":")[0] for line in tree.read("etc/inittab").splitlines()] == ["id", "c1", "c2"]


def test_the_nix_store_is_never_written(tree):
    for name in ("hosts", "hostname", "resolv.conf", "systemd/system/a"):
        tree.write(f"nix/store/etc/{name}", "")
        tree.symlink(f"etc/{name.removesuffix('/a')}", f"/nix/store/etc/{name.removesuffix('/a')}")
    tree.write("lib/systemd/systemd", "")
    (warning,) = configure(tree, 101, CONFIG.set("ostype", "nixos").set("timezone", "UTC"))
    assert "time.timeZone" in warning
    assert [path.read_text() for path in (tree.root / "nix").rglob("*") if not path.is_dir()] == [""] * 4


def test_an_ignored_file_is_kept_and_a_failure_is_a_warning(tree):
    tree.write("etc/hostname", "mine\n")
    tree.write("etc/.pve-ignore.hostname", "")
    (warning,) = configure(tree, 101, CONFIG.set("timezone", "Europe/Oslo"))
    assert "no time zone 'Europe/Oslo'" in warning
    assert tree.read("etc/hostname") == "mine\n"


@pytest.mark.parametrize("path", ["etc", "etc/hosts", "etc/network", "etc/shadow", "root", "etc/.hosts.kvorum"])
@pytest.mark.parametrize("prefix", ["", "../" * 12])
def test_symlinks_neither_read_nor_write_host_files(tree, tmp_path, path, prefix):
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "hosts").write_text("secret\n")
    (tree.root / path).parent.mkdir(exist_ok=True)
    (tree.root / path).symlink_to(prefix + str(outside / "hosts" if "hosts" in path or "shadow" in path else outside))
    configure(tree, 101, CONFIG)
    set_login(tree, RootLogin("hunter2", KEY))
    assert {file.name: file.read_text() for file in outside.iterdir()} == {"hosts": "secret\n"}
    assert "secret" not in tree.read("etc/hosts") + tree.read("etc/shadow")


def test_a_fifo_is_not_opened(tree):
    os.mkfifo(tree.root / "fifo")
    assert tree.read("fifo") == ""


def test_credentials_are_set_and_host_keys_replaced(tree):
    for path in ("etc/ssh/sshd_config", "etc/ssh/ssh_host_rsa_key", "etc/machine-id"):
        tree.write(path, "old")
    tree.write("etc/shadow", "root:*:1:0:99999:7:::\nbin:*:1::::::\n", mode=0o640)
    reset_identity(tree)
    set_login(tree, RootLogin("hunter2", f"\ufeff{KEY}\r\n"))
    hashed = tree.read("etc/shadow").split(":")[1]
    again = ["openssl", "passwd", "-6", "-salt", hashed.split("$")[2], "hunter2"]
    assert subprocess.check_output(again, text=True).strip() == hashed
    assert "bin:*" in tree.read("etc/shadow")
    assert tree.read("root/.ssh/authorized_keys") == f"{KEY}\n"
    key = (tree.root / "etc/ssh/ssh_host_rsa_key").stat()
    assert (key.st_uid, key.st_gid, key.st_mode & 0o777) == (100_000, 100_001, 0o600) and key.st_size > 1000
    assert len(tree.read("etc/machine-id")) == 33


@pytest.mark.parametrize("values", [("abc", ""), ("two\nlines", ""), ("", "-----BEGIN OPENSSH PRIVATE KEY-----")])
def test_invalid_credentials_are_refused(values):
    with pytest.raises(InvalidInput):
        RootLogin(*values)


def test_the_routes_that_proxmox_wrote_for_a_routed_address_are_dropped():
    routes = "".join(
        f"\t{hook} ip route {verb} 192.0.2.1 dev eth0\n" for hook, verb in (("post-up", "add"), ("pre-down", "del"))
    )
    old = f"iface eth0 inet static\n# --- BEGIN PVE ---\n{routes}# --- END PVE ---\n\tpost-up ip route add 10.9.0.0/16 dev eth0\n"
    new = render.ifupdown(old, interfaces(101, CONFIG))
    assert "192.0.2.1" not in new and "PVE" not in new and "10.9.0.0/16" in new


def test_a_short_name_gets_its_search_domain(tree):
    configure(tree, 101, CONFIG.set("hostname", "mail"))
    assert "10.0.0.5\tmail.example.org mail\n" in tree.read("etc/hosts")


def test_markers_and_drop_ins_under_proxmox_file_names_are_honoured(tree):
    directory = "etc/systemd/network"
    config = CONFIG.set("ostype", "archlinux")
    tree.write("usr/lib/systemd/systemd-networkd", "x")
    configure(tree, 101, config)
    tree.write(f"{directory}/eth0.network", "mine")
    tree.write(f"{directory}/.pve-ignore.eth0.network", "\n")
    tree.write(f"{directory}/eth1.network", "Description = Interface eth1 autoconfigured by PVE")
    tree.write(f"{directory}/eth1.network.d/route.conf", "[Route]")
    configure(tree, 101, config)
    assert [name for name in tree.names(directory) if name.endswith("network") and name[0] != "."] == [
        "eth0.network",
        "eth1.network",
    ]
    assert tree.read(f"{directory}/eth0.network") == "mine"
    assert "DHCP=ipv4" in tree.read(f"{directory}/eth1.network")
    configure(tree, 101, config.without("net1"))
    assert not tree.exists(f"{directory}/eth1.network") and tree.exists(f"{directory}/eth1.network.d/route.conf")


def test_pending_changes_from_proxmox_are_no_snapshot():
    text = "hostname: old\n\n[pve:pending]\nhostname: new\n"
    config = GuestConfig.parse(text)
    assert (config.snapshots, effective(config)["hostname"], config.render()) == ((), "new", text)


@pytest.mark.parametrize("ostype", ["archlinux", "debian"])
def test_a_container_from_an_older_release_keeps_its_files_until_it_is_marked(tree, ostype):
    config = CONFIG.set("ostype", ostype).set("hostname", "mail")
    tree.write("usr/lib/systemd/systemd-networkd", "x")
    tree.write("sbin/ifup", "x")
    tree.write("etc/hosts", f"{render.BEGIN}\n10.0.0.5\tmail\n{render.END}\n")
    route = "post-up ip route add 192.0.2.1 dev eth0"
    tree.write("etc/network/interfaces", f"iface eth0 inet static\n# --- BEGIN PVE ---\n\t{route}\n# --- END PVE ---\n")
    tree.write("etc/systemd/network/eth0.network.d/route.conf", "[Route]")

    def old_forms():
        has_file = tree.exists("etc/systemd/network/05-kvorum-eth0.network")
        has_route = route in tree.read("etc/network/interfaces")
        return "10.0.0.5\tmail\n" in tree.read("etc/hosts"), has_route if ostype == "debian" else has_file

    for _ in range(2):
        configure(tree, 101, config)
        assert old_forms() == (True, True)
    tree.write("etc/.kvorum-setup-2", "")
    configure(tree, 101, config)
    assert old_forms() == (False, False)


@pytest.mark.parametrize(
    ("systemd", "settings", "warns"),
    [(257, "", True), (241, "", False), (257, "unprivileged: 1", False), (257, "features: nesting=1", False)],
)
def test_a_privileged_container_with_a_new_systemd_needs_nesting(tree, systemd, settings, warns):
    tree.write(f"usr/lib/x86_64-linux-gnu/systemd/libsystemd-shared-{systemd}.so", "")
    tree.symlink("sbin/init", "/usr/lib/systemd/systemd")
    assert bool(nesting_warnings(tree, GuestConfig.parse(settings))) == warns
