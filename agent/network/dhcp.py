"""Hands DHCP leases over to the dhclient that ifupdown2 starts.

Debian's ifupdown runs dhcpcd or `dhclient -i`, which identify the host by a DUID (RFC 4361). ifupdown2 neither stops
dhcpcd nor sends that client ID, so a DHCP server would see a new client and assign another address.
"""

import contextlib
import os
import re
import signal
from pathlib import Path

from agent.host.commands import run
from kvorum.errors import Refused
from kvorum.node import write_atomically

from . import links
from .host_config import HostConfig, lower_interfaces
from .host_files import read

# ifupdown2 runs no other client, and only from this path.
DHCLIENT = Path("/sbin/dhclient")
INSTALL = "run 'apt-get install ifupdown2 isc-dhcp-client'"
_DHCLIENT_CONF = Path("/etc/dhcp/dhclient.conf")
_RESOLV_CONF = Path("/etc/resolv.conf")
_MARK = "# added by Kvorum"


def interfaces(config: HostConfig) -> list[str]:
    """Return the interfaces that use DHCP or DHCPv6."""
    return [name for name, found in config.settings().items() if "dhcp" in (found["method"], found["method6"])]


def require_client(*configs: HostConfig) -> None:
    names = ", ".join(sorted({name for config in configs for name in interfaces(config)}))
    if names and not DHCLIENT.exists():
        raise Refused(
            f"DHCP on {names} needs {DHCLIENT}, the only client that ifupdown2 can use",
            remedy=f"{INSTALL} before the next reboot",
        )
    if names and _process(Path("/run/dhcpcd/pid"), "dhcpcd"):
        raise Refused(
            f"the dhcpcd service would compete with ifupdown2 for {names}",
            remedy="run 'systemctl disable --now dhcpcd'",
        )


def dhcpcd_client_id(conf: str, duid: str, mac: str) -> str:
    """Return the client ID that dhcpcd sends with the global options of `conf`, or an empty string for none."""
    head = re.split(r"(?m)^\s*(?:interface|ssid|profile)\s", conf)[0]
    options = {words[0]: "".join(words[1:]) for line in head.splitlines() if (words := line.partition("#")[0].split())}
    if given := options.get("clientid", "").strip('"'):
        is_hex = re.fullmatch(r"[0-9a-fA-F]{1,2}(:[0-9a-fA-F]{1,2})+", given)
        return given if is_hex else f"00:{given.encode().hex(':')}"
    if "duid" in options and re.fullmatch(r"[0-9a-fA-F:]+", duid):
        return _from_duid(duid, mac)
    return f"01:{mac}" if "clientid" in options else ""


def dhclient_client_id(leases: bytes, mac: str) -> str:
    """Return the client ID that `dhclient -i` sends with this lease file."""
    found = re.search(rb'(?m)^default-duid "(.+)";$', leases)
    return _from_duid(found[1].decode("unicode_escape").encode("latin-1").hex(":"), mac) if found else ""


def _from_duid(duid: str, mac: str) -> str:
    # Both clients use the last four bytes of the MAC address as the IAID.
    return f"ff:{mac[-11:]}:{duid}"


def with_client_id(conf: str, mac: str, client_id: str) -> str:
    """Return dhclient.conf with a client ID for a MAC address, which a NIC shares with its bridge.

    An `interface` block would not do: every dhclient that reads it also configures that interface.
    """
    start = f"on transmission {{ if hardware = 01:{mac} "
    kept = [line for line in conf.splitlines() if not line.startswith(start)]
    return "\n".join([*kept, f"{start}{{ send dhcp-client-identifier {client_id}; }} }} {_MARK}", ""])


def _text(path: Path) -> str:
    return read(path).decode(errors="surrogateescape")


def _process(pid_file: Path, program: str) -> int:
    """Return the PID in a file if it is that of `program`, else 0."""
    pid = _text(pid_file).strip()
    with contextlib.suppress(ProcessLookupError):
        if pid.isdecimal() and _text(Path("/proc", pid, "comm")).strip() == program:
            return int(pid)
    return 0


def _dhclient(name: str, suffix: str = "") -> int:
    return _process(Path(f"/run/dhclient{suffix}.{name}.pid"), "dhclient")


def has_dhcpcd(name: str) -> bool:
    return bool(_process(Path(f"/run/dhcpcd/{name}.pid"), "dhcpcd"))


def _client_id(name: str) -> str:
    """Return the client ID of an interface's lease, unless dhclient.conf already has it."""
    mac, conf = links.attribute(name, "address"), _text(_DHCLIENT_CONF)
    if has_dhcpcd(name):
        return dhcpcd_client_id(_text(Path("/etc/dhcpcd.conf")), _text(Path("/var/lib/dhcpcd/duid")).strip(), mac)
    if re.search(r"(?m)^\s*send dhcp-client-identifier", conf) or f"hardware = 01:{mac} " in conf:
        return ""
    if (pid := _dhclient(name)) and b"-i" in read(Path(f"/proc/{pid}/cmdline")).split(b"\0"):
        return dhclient_client_id(read(Path(f"/var/lib/dhcp/dhclient.{name}.leases")), mac)
    return ""


def _save_client_id(name: str) -> None:
    if _DHCLIENT_CONF.exists() and (client_id := _client_id(name)):
        conf = with_client_id(_text(_DHCLIENT_CONF), links.attribute(name, "address"), client_id)
        write_atomically(_DHCLIENT_CONF, conf.encode(errors="surrogateescape"))


def _restore_resolvers(content: bytes) -> None:
    if not _RESOLV_CONF.is_symlink() and read(_RESOLV_CONF) != content:
        _RESOLV_CONF.write_bytes(content)


def stop_dhclient(name: str) -> None:
    """Stop an interface's dhclient processes. They keep their leases, which ifupdown2 would release."""
    for suffix in ("", "6"):
        if pid := _dhclient(name, suffix):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
            Path(f"/run/dhclient{suffix}.{name}.pid").unlink(missing_ok=True)


async def _stop_dhcpcd(name: str) -> None:
    resolvers = read(_RESOLV_CONF)
    await run(["dhcpcd", "--exit", name], timeout_s=30)
    _restore_resolvers(resolvers)
    # dhcpcd had taken over IPv6 autoconfiguration from the kernel.
    for key in ("addr_gen_mode", "accept_ra", "autoconf"):
        links.set_ipv6_option(name, key, links.ipv6_option("default", key))


async def hand_over(old: HostConfig, new: HostConfig) -> None:
    """Stop the clients that would conflict with loading `new`, and let their successors renew the same leases."""
    before, after, using_dhcp = old.settings(), new.settings(), interfaces(new)
    started = new.auto()
    for name in filter(links.exists, before):
        uppers = [other for other in using_dhcp if name in lower_interfaces(after[other], ports_only=True)]
        # A VLAN has the MAC address of its parent.
        if before[name]["type"] != "vlan":
            _save_client_id(name)
        if has_dhcpcd(name) and (name in started or name not in using_dhcp):
            await _stop_dhcpcd(name)
        if uppers:
            stop_dhclient(name)
        # ifupdown2 reports a failure and releases the lease unless a new dhclient adds an address that was missing.
        if name in started and after.get(name, {}).get("method") == "dhcp" and not _dhclient(name):
            await run(["ip", "-4", "address", "flush", "dev", name], timeout_s=30)
