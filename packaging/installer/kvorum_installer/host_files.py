"""Pure rendering of the files that make the prepared system one particular host."""

from agent.network.links import GUEST_PORT
from agent.network.pinned_names import link_files

from .network import Network
from .plan import BOOT_LABEL, POOL, Plan


def render(plan: Plan, *, boot_uuid: str, esp_uuid: str) -> dict[str, str]:
    """Return the content of each file, by its path below the root."""
    name, _, domain = plan.fqdn.partition(".")
    network = plan.network
    cidr = network.addresses.cidr
    resolver = [f"search {domain}"] * bool(domain) + [f"nameserver {address}" for address in network.addresses.dns]
    files = {
        "etc/hostname": f"{name}\n",
        "etc/hosts": _lines(
            "127.0.0.1 localhost",
            f"{cidr.ip} {' '.join(dict.fromkeys([plan.fqdn, name]))}",
            "",
            "::1 localhost ip6-localhost ip6-loopback",
            "ff02::1 ip6-allnodes",
            "ff02::2 ip6-allrouters",
        ),
        "etc/resolv.conf": _lines(*resolver),
        "etc/network/interfaces": _interfaces(network),
        **link_files(network.macs, network.names),
        "etc/fstab": _lines(
            f"/dev/mapper/{plan.volume_group}-root / ext4 errors=remount-ro 0 1",
            f"# Keep the label {BOOT_LABEL}: the installer image recognizes this host by it.",
            f"UUID={boot_uuid} /boot ext4 defaults 0 2",
            f"UUID={esp_uuid} /boot/efi vfat umask=0077 0 2",
            *[f"/dev/mapper/{plan.volume_group}-swap none swap sw 0 0"] * bool(plan.layout.swap),
        ),
        # agetty fills in the bridge's current address.
        "etc/issue.d/kvorum.issue": _lines(
            "Kvorum: open "
            + (r"https://[\6{%s}]:8006/" if cidr.version == 6 else r"https://\4{%s}:8006/") % network.interface
            + " in a browser and log in as root.",
            "",
        ),
        "etc/ssh/sshd_config.d/kvorum.conf": "# root is the only account after the installation.\nPermitRootLogin yes\n",
    }
    if plan.layout.pool:
        files["var/lib/kvorum/local-storage.cfg"] = _lines(
            "lvmthin: local-lvm",
            f"\tthinpool {POOL}",
            f"\tvgname {plan.volume_group}",
            "\tcontent images,rootdir",
            "\ttrash-days 1",
        )
    if plan.keyboard:
        files["etc/default/keyboard"] = plan.keyboard
    if plan.kernel_options:
        files["etc/default/grub.d/installer.cfg"] = _grub_defaults(plan.kernel_options)
    return files


def keyboard(layout: str, variant: str) -> str:
    return _lines('XKBMODEL="pc105"', f'XKBLAYOUT="{layout}"', f'XKBVARIANT="{variant}"', 'XKBOPTIONS=""')


def _interfaces(network: Network) -> str:
    addresses, ports = network.addresses, network.port_names
    static = [
        f"auto {network.interface}",
        f"iface {network.interface} {'inet6' if addresses.cidr.version == 6 else 'inet'} static",
        f"\taddress {addresses.cidr}",
        # ifupdown2 takes a gateway to be on the link, also outside the prefix.
        *[f"\tgateway {addresses.gateway}"] * bool(addresses.gateway),
    ]
    bond = [
        "auto bond0",
        "iface bond0 inet manual",
        f"\tbond-slaves {' '.join(ports)}",
        f"\tbond-mode {network.bond_mode}",
        "\tbond-miimon 100",
        "",
    ]
    return _lines(
        "auto lo",
        "iface lo inet loopback",
        "",
        *(f"iface {port} inet manual\n" for port in ports),
        *bond * bool(network.bond_mode),
        *(["auto vmbr0", "iface vmbr0 inet manual"] if network.vlan else static),
        f"\tbridge-ports {'bond0' if network.bond_mode else ports[0]}",
        # systemd would make up an address, which DHCP reservations and providers' MAC filters do not know.
        f"\thwaddress {network.ports[0].mac}",
        "\tbridge-stp off",
        "\tbridge-fd 0",
        f"\tbridge-ports-condone-regex {GUEST_PORT}",
        *["\tbridge-vlan-aware yes", "\tbridge-vids 2-4094", "", *static] * bool(network.vlan),
        "",
        "source /etc/network/interfaces.d/*",
    )


def _grub_defaults(options: tuple[str, ...]) -> str:
    lines = [f'GRUB_CMDLINE_LINUX="$GRUB_CMDLINE_LINUX {" ".join(options)}"']
    for option in options:
        if option.startswith("console=ttyS"):
            unit, _, mode = option.removeprefix("console=ttyS").partition(",")
            speed = mode.partition("n")[0] or "9600"
            lines += ['GRUB_TERMINAL="console serial"', f'GRUB_SERIAL_COMMAND="serial --unit={unit} --speed={speed}"']
    return _lines(*lines)


def _lines(*lines: str) -> str:
    return "".join(f"{line}\n" for line in lines)
