"""Pure parsing of answer.toml, which uses the keys of Proxmox VE's answer file. No message repeats a secret."""

import base64
import codecs
import fnmatch
import ipaddress
import re
import tomllib
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar

from agent.network.pinned_names import MAC
from kvorum.config.problems import did_you_mean
from kvorum.errors import InvalidInput
from kvorum.ids import parse_node_name

T = TypeVar("T")
Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface

MAX_BYTES = 65536
MIN_PASSWORD = 8
# The limit of crypt(3).
MAX_PASSWORD_BYTES = 511
BOND_MODES = ("active-backup", "802.3ad")
PINNING = "network.interface-name-pinning"
SIZES = ("hdsize", "swapsize", "maxroot", "maxvz", "minfree")
# The XKB layout and variant for each value of `keyboard`.
KEYBOARDS = {
    **{name: (name, "") for name in "de dk es fi fr hu is it jp lt mk nl no pl pt se si tr".split()},  # noqa: SIM905
    "en-us": ("us", ""),
    "en-gb": ("gb", ""),
    "pt-br": ("br", ""),
    "fr-be": ("be", ""),
    "fr-ca": ("ca", ""),
    "de-ch": ("ch", ""),
    "fr-ch": ("ch", "fr"),
}
_KEYS = {
    "global": "keyboard fqdn timezone root-password root-password-hashed root-ssh-keys reboot-mode reboot-on-error",
    "network": "source cidr gateway dns filter vlan bond-mode "
    "interface-name-pinning.enabled interface-name-pinning.mapping",
    "disk-setup": "filesystem disk-list filter filter-match mdadm.raid " + " ".join(f"lvm.{size}" for size in SIZES),
    "cluster": "create join token",
}
KEYS = [f"{section}.{key}" for section, keys in _KEYS.items() for key in keys.split()]
# Proxmox VE requires these, so refusing them would refuse all of its files.
IGNORED = {
    "global.country": "apt uses deb.debian.org",
    "global.mailto": "set up notifications after the installation",
}
_USE_EXT4 = 'install on ext4, with mdadm.raid = "raid1" for a mirror'
UNSUPPORTED = {
    "global.fqdn.source": 'write the name, as in fqdn = "n1.example.org"',
    "global.fqdn.domain": 'write the name, as in fqdn = "n1.example.org"',
    "disk-setup.zfs": f"{_USE_EXT4}, and add a ZFS pool afterwards",
    "disk-setup.btrfs": f"{_USE_EXT4}, and add a Btrfs storage afterwards",
    "first-boot": "remove it, and run the script over SSH",
    "post-installation-webhook": "remove it, and wait for port 8006 instead",
}
_HASH = re.compile(
    r"\$(g?y\$[\w./]+|7)\$[\w./]*\$[\w./]{43}|\$2[aby]\$\d\d\$[\w./]{53}"
    r"|\$5\$(rounds=\d+\$)?[^$:\s]{0,16}\$[\w./]{43}|\$6\$(rounds=\d+\$)?[^$:\s]{0,16}\$[\w./]{86}",
    re.ASCII,
)
_SSH_KEY = re.compile(r"(?:.* )?(?:ssh|ecdsa|sk)-\S+ (AAAA[\w+/=]+)(?: .*)?")
# The number of fields in a public key, by the start of its type.
_KEY_FIELDS = {b"ssh-ed25519": 2, b"ssh-rsa": 3, b"ecdsa-": 3, b"sk-ssh-": 3, b"sk-ecdsa-": 4}
_NIC_NAME = re.compile(r"(?!(lo|all|default)$|(eth|vmbr|bond)\d+$)[a-zA-Z]\w{1,14}", re.ASCII)
# The patterns that can match udev's `enxa0369f0ab382`. Those with brackets are not checked.
_MAC_PATTERN = re.compile(r"[a-z]{2}x[0-9a-f]{12}|[a-z0-9]*[*?][a-z0-9*?]*|[^\[]*\[.*")
_DISK_NAME = re.compile(r"(?!(sd|vd|xvd)[a-z]+\d+$|(nvme\d+n|mmcblk)\d+p\d+$)[\w!-]+", re.ASCII)
_BROADCAST = ipaddress.IPv4Address("255.255.255.255")
_DOMAIN = re.compile(r"[a-zA-Z0-9-]{1,63}(\.[a-zA-Z0-9-]{1,63})*")


@dataclass(frozen=True)
class Filter:
    """Selects devices by shell patterns for their udev properties."""

    patterns: Mapping[str, str]
    needs_all: bool = False

    def matches(self, properties: Mapping[str, str]) -> bool:
        found = (
            key in properties and fnmatch.fnmatchcase(properties[key], text) for key, text in self.patterns.items()
        )
        return all(found) if self.needs_all else any(found)


@dataclass(frozen=True)
class Addresses:
    cidr: Interface
    gateway: Address | None = None
    dns: tuple[Address, ...] = ()


@dataclass(frozen=True)
class Cluster:
    """The words after `kvorum cluster`, and that command's standard input."""

    arguments: tuple[str, ...]
    token: str = field(default="", repr=False)


@dataclass(frozen=True, kw_only=True)
class Answers:
    fqdn: str
    timezone: str
    keyboard: tuple[str, str]
    password: str = field(repr=False)
    is_hashed: bool
    ssh_keys: tuple[str, ...]
    powers_off: bool
    # None stands for DHCP.
    network: Addresses | None
    nic: Filter | None
    # Empty without a bond, and 0 without a VLAN.
    bond_mode: str
    vlan: int
    # Names by MAC address. None if names are not pinned.
    nic_names: Mapping[str, str] | None
    disks: Filter | tuple[str, ...]
    is_mirrored: bool
    # In GiB, by the names in SIZES.
    sizes: Mapping[str, float]
    cluster: Cluster | None
    warnings: tuple[str, ...]


class _Values:
    """The file's values by dotted key."""

    def __init__(self, document: Mapping[str, Any]) -> None:
        self.values: dict[str, Any] = {}
        for key, value in _flatten(document):
            if key in self.values:
                raise InvalidInput(f"{key} is set twice", field=key, remedy="remove one spelling")
            self.values[key] = value

    def get(self, key: str, kind: type[T], default: T | None = None) -> T:
        value = self.values.get(key, default)
        if value is None:
            raise InvalidInput(f"{key} is missing", field=key)
        if kind is float and type(value) is int and abs(value) < 2**63:
            value = float(value)
        if not isinstance(value, kind):
            names = {str: "text in quotes", list: "a list in brackets", float: "a number", bool: "true or false"}
            raise InvalidInput(f"{key} must be {names.get(kind, 'a table')}", field=key)
        return value

    def parsed(self, key: str, parse: Callable[[str], T], default: str | None = None) -> T:
        text = self.get(key, str, default).strip()
        try:
            return parse(text)
        except InvalidInput as error:
            raise InvalidInput(f"{key}: {error.message}", field=key, remedy=error.remedy) from error
        except ValueError as error:
            raise InvalidInput(f"{key}: {error}", field=key) from error

    def choice(self, key: str, choices: Collection[str], default: str | None = None) -> str:
        value = self.get(key, str, default).strip().lower()
        if value not in choices:
            raise InvalidInput(f"{key}: {value!r} is not supported", field=key, remedy=f"use {', '.join(choices)}")
        return value

    def texts(self, key: str) -> list[str]:
        items = self.get(key, list, [])
        if not all(isinstance(item, str) for item in items):
            raise InvalidInput(f"{key} must be a list of texts in quotes", field=key)
        return [item.strip() for item in items]

    def filter(self, key: str, *, needs_all: bool) -> Filter | None:
        patterns = self.get(key, dict, {})
        if not all(isinstance(pattern, str) for pattern in patterns.values()):
            raise InvalidInput(f"{key} needs patterns in quotes", field=key)
        return Filter(patterns, needs_all) if patterns else None

    def one_of(self, first: str, second: str) -> str:
        if (first in self.values) == (second in self.values):
            raise InvalidInput(f"set exactly one of {first} and {second}", field=first)
        return first if first in self.values else second


def _flatten(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for name, value in table.items():
        # Proxmox VE 8 spelled keys with underscores.
        key = prefix + name.replace("_", "-")
        if key in UNSUPPORTED:
            raise InvalidInput(f"{key} is not supported", field=key, remedy=UNSUPPORTED[key])
        if isinstance(value, dict) and not key.endswith((".filter", ".mapping")):
            yield from _flatten(value, f"{key}.")
        elif key in KEYS or key in IGNORED:
            yield key, value
        else:
            raise InvalidInput(f"unknown key {key}{did_you_mean(key, KEYS)}", field=key)


def parse(content: bytes, zones: Collection[str]) -> Answers:
    """Parse an answer file. `zones` holds the valid time zones. Raises InvalidInput."""
    values = _Values(_load(content))
    values.choice("disk-setup.filesystem", ["ext4"], "ext4")
    if values.get("global.reboot-on-error", bool, False):
        raise InvalidInput("global.reboot-on-error is not supported", remedy="remove it; errors stay on the screen")
    timezone = values.get("global.timezone", str, "UTC").strip()
    if timezone not in zones:
        raise InvalidInput(f"global.timezone: unknown time zone {timezone!r}{did_you_mean(timezone, zones)}")
    ssh_keys = values.texts("global.root-ssh-keys")
    if not all(map(_is_whole_key, ssh_keys)):
        raise InvalidInput("global.root-ssh-keys: invalid public key", remedy="copy the whole line of the .pub file")
    password, is_hashed = _password(values)
    is_mirrored = "disk-setup.mdadm.raid" in values.values
    if is_mirrored:
        values.choice("disk-setup.mdadm.raid", ["raid1"])
    return Answers(
        fqdn=values.parsed("global.fqdn", parse_fqdn),
        timezone=timezone,
        keyboard=KEYBOARDS[values.choice("global.keyboard", sorted(KEYBOARDS), "en-us")],
        password=password,
        is_hashed=is_hashed,
        ssh_keys=tuple(ssh_keys),
        powers_off=values.choice("global.reboot-mode", ["reboot", "power-off"], "reboot") == "power-off",
        network=_network(values),
        nic=_nic_filter(values),
        bond_mode=values.choice("network.bond-mode", BOND_MODES) if "network.bond-mode" in values.values else "",
        vlan=_vlan(values),
        nic_names=_nic_names(values),
        disks=_disks(values, is_mirrored=is_mirrored),
        is_mirrored=is_mirrored,
        sizes=_sizes(values),
        cluster=_cluster(values),
        warnings=tuple(f"{key} has no effect: {why}" for key, why in IGNORED.items() if key in values.values),
    )


def _load(content: bytes) -> dict[str, Any]:
    if len(content) > MAX_BYTES:
        raise InvalidInput(f"the file is larger than {MAX_BYTES // 1024} KiB")
    is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return tomllib.loads(content.decode("utf-16" if is_utf16 else "utf-8-sig"))
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        raise InvalidInput(f"line {line} is not valid UTF-8", remedy="save the file as UTF-8") from None
    except tomllib.TOMLDecodeError as error:
        is_pasted = any(character.encode() in content for character in "\xa0“”")
        remedy = "replace the no-break spaces and curly quotes" if is_pasted else ""
        raise InvalidInput(f"invalid TOML: {error}", remedy=remedy) from None


def parse_fqdn(text: str) -> str:
    name, _, domain = text.removesuffix(".").partition(".")
    parse_node_name(name, field="fqdn")
    if name.isdigit() or name == "localhost" or (domain and not _DOMAIN.fullmatch(domain)):
        raise InvalidInput(f"invalid host name {text!r}", remedy="use a name such as n1.example.org")
    return text.removesuffix(".")


def check_password(password: str) -> None:
    if len(password) < MIN_PASSWORD:
        raise InvalidInput(f"the root password needs at least {MIN_PASSWORD} characters")
    if not password.isprintable():
        raise InvalidInput("the root password contains a control character")
    if len(password.encode()) > MAX_PASSWORD_BYTES:
        raise InvalidInput(f"the root password may have at most {MAX_PASSWORD_BYTES} bytes")


def _is_whole_key(line: str) -> bool:
    """Return whether a line holds a public key: a sequence of fields that each start with their length."""
    match = _SSH_KEY.fullmatch(line)
    try:
        rest = base64.b64decode(match[1] if match else "", validate=True)
    except ValueError:
        return False
    fields = []
    while rest:
        end = 4 + int.from_bytes(rest[:4])
        if end > len(rest):
            return False
        fields.append(rest[4:end])
        rest = rest[end:]
    return bool(fields) and all(len(fields) >= n for kind, n in _KEY_FIELDS.items() if fields[0].startswith(kind))


def _password(values: _Values) -> tuple[str, bool]:
    key = values.one_of("global.root-password", "global.root-password-hashed")
    password = values.get(key, str)
    if key == "global.root-password":
        check_password(password)
        return password, False
    if not _HASH.fullmatch(password.strip()):
        raise InvalidInput(
            f"{key}: invalid hash, or part of one", field=key, remedy="make one with 'openssl passwd -6'"
        )
    return password.strip(), True


def _without_zone(text: str) -> str:
    if "%" in text:
        raise InvalidInput(f"{text!r} names an interface", remedy="remove the % and the name; the host uses its bridge")
    return text


def parse_cidr(text: str) -> Interface:
    remedy = "write it as 192.168.1.11/24"
    if "/" not in text:
        raise InvalidInput("the address needs the prefix length of the LAN", remedy=remedy)
    cidr = ipaddress.ip_interface(_without_zone(text))
    if not _is_host(cidr.ip, cidr) or (cidr.version == 6 and cidr.ip.is_link_local):
        raise InvalidInput(f"{cidr} is not a host's address", remedy=remedy)
    return cidr


def parse_gateway(text: str, cidr: Interface) -> Address | None:
    """Parse a gateway, or an empty text. A single-address prefix needs one, which is taken to be on the link."""
    is_single = cidr.network.num_addresses == 1
    if not text:
        if is_single:
            raise InvalidInput(f"{cidr} is unreachable without a gateway", remedy="add one, or use the LAN's prefix")
        return None
    gateway = ipaddress.ip_address(_without_zone(text))
    is_on_link = is_single or gateway in cidr.network or (gateway.version == 6 and gateway.is_link_local)
    if gateway.version != cidr.version or not is_on_link:
        raise InvalidInput(f"{gateway} is outside {cidr.network}")
    if gateway == cidr.ip:
        raise InvalidInput(f"{gateway} is the host's own address")
    if not _is_host(gateway, cidr):
        raise InvalidInput(f"{gateway} is not a router's address in {cidr.network}")
    return gateway


def parse_name_servers(text: str) -> tuple[Address, ...]:
    servers = tuple(map(ipaddress.ip_address, text.replace(",", " ").split()))
    for server in servers:
        if server.is_unspecified or server.is_multicast or server == _BROADCAST:
            raise InvalidInput(f"{server} is not a name server's address")
    return servers


def parse_vlan(text: str) -> int:
    """Parse a VLAN's number. An empty text means none, which is 0."""
    if text and not (re.fullmatch(r"[0-9]{1,4}", text) and 2 <= int(text) <= 4094):
        raise InvalidInput(f"invalid VLAN {text!r}", remedy="use a number from 2 to 4094, or none for untagged traffic")
    return int(text or 0)


def _is_host(address: Address, cidr: Interface) -> bool:
    lan = cidr.network
    is_edge = lan.version == 4 and lan.num_addresses > 2 and address in (lan.network_address, lan.broadcast_address)
    is_special = address.is_multicast or address.is_loopback or address.is_unspecified or address == _BROADCAST
    return not (is_edge or is_special)


def _network(values: _Values) -> Addresses | None:
    given = [key for key in ("network.cidr", "network.gateway", "network.dns") if key in values.values]
    if values.choice("network.source", ["from-dhcp", "from-answer"], "from-dhcp") == "from-dhcp":
        if given:
            raise InvalidInput(f"{given[0]} is not used with DHCP", remedy='set network.source = "from-answer"')
        return None
    cidr = values.parsed("network.cidr", parse_cidr)
    gateway = values.parsed("network.gateway", lambda text: parse_gateway(text, cidr), "")
    return Addresses(cidr, gateway, values.parsed("network.dns", parse_name_servers, ""))


def _nic_filter(values: _Values) -> Filter | None:
    key = "network.filter"
    found = values.filter(key, needs_all=True)
    for name, pattern in found.patterns.items() if found else ():
        if name == "ID_NET_NAME_MAC" and not _MAC_PATTERN.fullmatch(pattern):
            remedy = 'write the MAC address after a *, in lower case and without colons, as in "*a0369f0ab382"'
            raise InvalidInput(f"{key}.{name}: {pattern!r} matches no NIC", field=key, remedy=remedy)
        if name.startswith("ID_NET_NAME") and "network.bond-mode" in values.values and not set(pattern) & set("*?["):
            remedy = 'write a pattern such as "eno[12]"'
            raise InvalidInput(f"{key}.{name} selects one NIC, but a bond needs two", field=key, remedy=remedy)
    return found


def _vlan(values: _Values) -> int:
    if type(number := values.values.get("network.vlan")) is int:
        values.values["network.vlan"] = str(number)
    return values.parsed("network.vlan", parse_vlan, "")


def _nic_names(values: _Values) -> dict[str, str] | None:
    key = f"{PINNING}.mapping"
    given = values.get(key, dict, {})
    if not values.get(f"{PINNING}.enabled", bool, True):
        if given:
            raise InvalidInput(f"{key} is not used without pinning", field=key, remedy="set enabled = true")
        return None
    names = {mac.strip().lower().replace("-", ":"): name for mac, name in given.items()}
    for mac, name in names.items():
        if not MAC.fullmatch(mac):
            raise InvalidInput(
                f"{key}: invalid MAC address {mac!r}", field=key, remedy='write "a0:36:9f:0a:b3:82" = "lan0"'
            )
        if not isinstance(name, str) or not _NIC_NAME.fullmatch(name):
            remedy = "use 2 to 15 letters, digits and underscores, but not lo, all, default, ethN, bondN or vmbrN"
            raise InvalidInput(f"{key}: invalid name {name!r}", field=key, remedy=remedy)
    if len(set(names.values())) != len(given):
        raise InvalidInput(f"{key} has a name or a MAC address twice", field=key)
    return names


def _disks(values: _Values, *, is_mirrored: bool) -> Filter | tuple[str, ...]:
    needs_all = values.choice("disk-setup.filter-match", ["any", "all"], "any") == "all"
    key = values.one_of("disk-setup.disk-list", "disk-setup.filter")
    if key == "disk-setup.filter" and (found := values.filter(key, needs_all=needs_all)):
        return found
    names = tuple(name.removeprefix("/dev/") for name in values.texts("disk-setup.disk-list"))
    if len(names) != 1 + is_mirrored or len(set(names)) != len(names) or not all(names):
        raise InvalidInput(
            f"{key} must select exactly {'two disks for a mirror' if is_mirrored else 'one disk'}",
            field=key,
            remedy='write disk-list = ["sda"], or disk-list = ["sda", "sdb"] with mdadm.raid = "raid1"',
        )
    for name in names:
        if not _DISK_NAME.fullmatch(name):
            remedy = 'write a name such as "sda", or select the disk with filter.ID_SERIAL'
            raise InvalidInput(f"{key}: {name!r} is not the name of a whole disk", field=key, remedy=remedy)
    return names


def _sizes(values: _Values) -> dict[str, float]:
    keys = {name: f"disk-setup.lvm.{name}" for name in SIZES}
    sizes = {name: values.get(key, float) for name, key in keys.items() if key in values.values}
    for name, size in sizes.items():
        if not 0 <= size < 2**30:
            raise InvalidInput(f"{keys[name]} must be a size in GiB, 0 or more", field=keys[name])
    return sizes


def _cluster(values: _Values) -> Cluster | None:
    if not any(key.startswith("cluster.") for key in values.values):
        return None
    # These imports take seconds on a slow machine.
    from agent.membership.core import parse_cluster_name
    from agent.pki.join_token import parse_token

    if values.one_of("cluster.create", "cluster.join") == "cluster.create":
        if "cluster.token" in values.values:
            raise InvalidInput("cluster.token is only used with cluster.join", field="cluster.token")
        return Cluster(("init", values.parsed("cluster.create", parse_cluster_name)))
    address = values.get("cluster.join", str).strip()
    if not re.fullmatch(r"[\w\[:][\w.:\]-]*", address, re.ASCII):
        raise InvalidInput(f"cluster.join: invalid address {address!r}", remedy="write a node's IP address or name")
    values.parsed("cluster.token", parse_token)
    return Cluster(("join", address, "-"), values.get("cluster.token", str).strip())
