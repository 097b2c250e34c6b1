"""Applies a container's settings to its files, at creation and before each start."""

import contextlib
import re
import shlex
from pathlib import Path

from agent.hypervisors.lxc.identity import hostname, is_unprivileged, nameservers, terminal_count
from agent.hypervisors.lxc.network import interfaces
from kvorum.config.guest import GuestConfig
from kvorum.config.properties import parse_bool, parse_properties, split_list
from kvorum.errors import KvorumError, NotFound, Unsupported
from kvorum.ids import Vmid

from . import network, render, version
from .network import UNITS, unit_file
from .tree import RootTree
from .version import PREFIX

# These need privileges that no container has, and would show as failed.
_HOST_ONLY_UNITS = ("sys-kernel-config.mount", "sys-kernel-debug.mount", "systemd-journald-audit.socket")
# openSUSE's first boot would wait for answers on the console, and openEuler cannot mount its message queues.
_MASKED_UNITS = {"opensuse": ("systemd-firstboot.service",), "openeuler": ("dev-mqueue.mount",)}
_SYSTEMD_LIBRARIES = ("lib/systemd", "usr/lib/systemd", "usr/lib64/systemd", "usr/lib/x86_64-linux-gnu/systemd")
_SANDBOXING_SYSTEMD = 242
_INITTABS = {"alpine": render.inittab, "gentoo": render.sysv_inittab}
# The stock unit waits for /dev/pts/N, but liblxc provides /dev/ttyN.
_GETTY = f"""{render.HEADER}
[Unit]
ConditionPathExists=
ConditionPathExists=/dev/tty%I
[Service]
ExecStart=
ExecStart=-/sbin/agetty --noclear - linux
TTYPath=/dev/tty%I
"""


def configure(tree: RootTree, vmid: Vmid, config: GuestConfig) -> list[str]:
    """Apply all settings and return a warning for each one that failed.

    A failure, such as a full disk, must not prevent the start: the user needs the container running to repair it.
    """
    warnings = []
    steps = {"hostname": _hostname, "DNS": _dns, "timezone": _timezone}
    if config.get("ostype", "unmanaged") != "unmanaged":
        steps |= {"network": _network, "terminal": _terminals}
    for name, step in steps.items():
        try:
            step(tree, vmid, config)
        except (KvorumError, OSError) as error:
            warnings.append(f"{name} settings were not applied: {error}")
    return warnings


def nesting_warnings(tree: RootTree, config: GuestConfig) -> list[str]:
    """Warn about a systemd that sandboxes its services with mounts, which AppArmor denies a privileged container."""
    features = parse_properties(config.get("features", ""), field="features")
    if is_unprivileged(config) or parse_bool(features.get("nesting", "0"), field="features") or "entrypoint" in config:
        return []
    with contextlib.suppress(KvorumError, OSError):
        names = " ".join(name for directory in _SYSTEMD_LIBRARIES for name in tree.names(directory))
        found = re.search(r"libsystemd-shared-([0-9]{3})", names)
        if found and int(found[1]) >= _SANDBOXING_SYSTEMD and tree.resolve("sbin/init").endswith("/systemd"):
            return [
                f"services of systemd {found[1]} can fail in a privileged container without nesting; "
                "use an unprivileged container, or set features=nesting=1"
            ]
    return []


def _hostname(tree: RootTree, vmid: Vmid, config: GuestConfig) -> None:
    version.mark(tree)
    name = hostname(vmid, config)
    tree.write("etc/hostname", f"{name.partition('.')[0]}\n")
    if config.get("ostype") == "gentoo" and tree.exists("etc/conf.d/hostname"):
        tree.write("etc/conf.d/hostname", f"hostname={shlex.quote(name.partition('.')[0])}\n")
    domains = split_list(config.get("searchdomain", "")) if version.is_current(tree) else []
    tree.write("etc/hosts", render.hosts(tree.read("etc/hosts"), name, interfaces(vmid, config), domains))


def _resolv_conf(vmid: Vmid, config: GuestConfig) -> str:
    """Return the container's resolv.conf, or an empty string if DHCP provides it or there is no name server."""
    servers, search = nameservers(config), config.get("searchdomain", "")
    if not servers and not search and any(nic.uses_dhcp for nic in interfaces(vmid, config)):
        return ""
    return render.resolv_conf(servers, search, _host_resolv_conf())


def _dns(tree: RootTree, vmid: Vmid, config: GuestConfig) -> None:
    if text := _resolv_conf(vmid, config):
        tree.write("etc/resolv.conf", text)
        if tree.exists("usr/sbin/NetworkManager"):
            tree.write(f"etc/NetworkManager/conf.d/{PREFIX}dns.conf", f"{render.HEADER}\n[main]\ndns=none\n")
    elif config.get("searchdomain"):
        raise NotFound("the node has no name server that the container can reach; set 'nameserver'")


def _host_resolv_conf() -> str:
    # With systemd-resolved, only the first file names the real servers.
    for path in ("/run/systemd/resolve/resolv.conf", "/etc/resolv.conf"):
        with contextlib.suppress(OSError):
            return Path(path).read_text(errors="replace")
    return ""


def _timezone(tree: RootTree, _vmid: Vmid, config: GuestConfig) -> None:
    zone = config.get("timezone", "")
    if zone == "host":
        zone = str(Path("/etc/localtime").resolve()).partition("/zoneinfo/")[2] or "UTC"
    if not zone:
        return
    if config.get("ostype") == "nixos":
        raise Unsupported("NixOS manages /etc/localtime; set time.timeZone in its configuration")
    if not tree.exists(f"usr/share/zoneinfo/{zone}"):
        raise NotFound(f"the container has no time zone {zone!r}; check the name, or install tzdata in it")
    tree.symlink("etc/localtime", f"/usr/share/zoneinfo/{zone}")
    if tree.exists("etc/timezone"):
        tree.write("etc/timezone", f"{zone}\n")


def _network(tree: RootTree, vmid: Vmid, config: GuestConfig) -> None:
    """Configure the network service that the container has. NICs without addresses are left to its administrator."""
    nics = [nic for nic in interfaces(vmid, config) if nic.ipv4 or nic.ipv6 or nic.uses_dhcp or nic.ipv6_method]
    network.configure(tree, config.get("ostype", ""), nics, _resolv_conf(vmid, config))


def _terminals(tree: RootTree, _vmid: Vmid, config: GuestConfig) -> None:
    count, ostype = terminal_count(config), config.get("ostype", "")
    if ostype == "nixos":
        # Its units are in the read-only store, and its LXC module starts the gettys.
        return
    if tree.exists("lib/systemd/systemd") or tree.exists("usr/lib/systemd/systemd"):
        tree.write(f"{UNITS}/container-getty@.service.d/kvorum.conf", _GETTY)
        for number in range(1, count + 1):
            link = f"{UNITS}/getty.target.wants/container-getty@{number}.service"
            tree.symlink(link, unit_file(tree, "container-getty@.service"))
        for unit in (*_HOST_ONLY_UNITS, *_MASKED_UNITS.get(ostype, ())):
            tree.symlink(f"{UNITS}/{unit}", "/dev/null")
    elif ostype in _INITTABS and tree.exists("etc/inittab"):
        tree.write("etc/inittab", _INITTABS[ostype](tree.read("etc/inittab"), count))
