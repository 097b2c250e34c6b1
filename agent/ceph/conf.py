"""Reads and edits ceph.conf, keeping all other lines. Pure."""

import ipaddress
import re
from collections.abc import Iterator, Mapping
from typing import Any

from kvorum.errors import InvalidInput
from kvorum.node import MOUNT

_SECTION = re.compile(r"\s*\[([^\]]*)\]")
_SETTING = re.compile(r"\s*([^=#;\[\s][^=#;]*)=([^#;]*)")
_KEYRINGS = {"client": f"{MOUNT}/priv/$cluster.$name.keyring", "client.crash": "/etc/ceph/$cluster.$name.keyring"}


def normal(key: str) -> str:
    """Return an option's name with underscores, which Ceph treats like spaces and dashes."""
    return re.sub(r"[\s_-]+", "_", key.strip())


def _lines(text: str) -> Iterator[tuple[str, str, str, str]]:
    """Yield each line with its section, key and value. The key is empty unless the line is a setting."""
    section = ""
    for line in re.findall(r"(?:\\\r?\n|[^\n])*\n", text.removeprefix("\ufeff").removesuffix("\n") + "\n"):
        if header := _SECTION.match(line):
            section = header[1].strip()
        setting = _SETTING.match(re.sub(r"\\\r?\n", "", line))
        yield line, section, *((normal(setting[1]), setting[2].strip().strip("\"'")) if setting else ("", ""))


def settings(text: str) -> dict[tuple[str, str], str]:
    """Return the values by section and key."""
    return {(section, key): value for _, section, key, value in _lines(text) if key}


def get(text: str, key: str, section: str = "global") -> str:
    return settings(text).get((section, key), "")


def with_values(text: str, section: str, values: Mapping[str, str]) -> str:
    """Set options of a section. An empty value removes the option."""
    for name, new in values.items():
        if get(text, name, section) == new:
            continue
        kept = [one for one in _lines(text) if one[1:3] != (section, name)]
        lines = [one[0] for one in kept]
        own = [number for number, one in enumerate(kept) if one[1] == section and one[0].strip()]
        if new and own:
            lines.insert(own[-1] + 1, f"\t{name} = {new}\n")
        elif new:
            lines.append(f"\n[{section}]\n\t{name} = {new}\n")
        text = "".join(lines).lstrip("\n")
    return text


def without_section(text: str, section: str) -> str:
    return "".join(line for line, own, _, _ in _lines(text) if own != section)


def initial(fsid: str, size: int, min_size: int, *, is_single_host: bool) -> str:
    values = {
        "fsid": fsid,
        **{f"auth_{kind}_required": "cephx" for kind in ("client", "cluster", "service")},
        "auth_allow_insecure_global_id_reclaim": "false",
        # `restful`, which is on by default, cannot load on Debian 13. Each attempt would be reported as a crash.
        "mgr_initial_modules": "iostat",
        "mgr_disabled_modules": "restful",
        "mon_allow_pool_delete": "true",
        "osd_pool_default_size": str(size),
        "osd_pool_default_min_size": str(min_size),
        "osd_crush_chooseleaf_type": "0" if is_single_host else "",
    }
    return with_own_keyrings(with_values("", "global", values))


def default_copies(text: str, size: int = 0) -> tuple[int, int]:
    """Return the size and min_size of a new pool. A `size` replaces the configured one."""
    values = (get(text, f"osd_pool_default_{key}") for key in ("size", "min_size"))
    own_size, own_min_size = (int(one) if one.isdecimal() else 0 for one in values)
    size = size or own_size or 3
    return size, min(size, own_min_size or 2)


def with_own_keyrings(text: str) -> str:
    """Replace the paths of keyrings in Proxmox VE's file system with Kvorum's."""
    for (section, key), value in settings(text).items():
        if key == "keyring" and value.startswith("/etc/pve/"):
            text = with_values(text, section, {key: ""})
    for section, path in _KEYRINGS.items():
        text = with_values(text, section, {"keyring": path})
    return text


def with_networks(text: str, public: str, cluster: str) -> str:
    """Set those networks that are not empty."""
    values = {"public_network": public, "cluster_network": cluster}
    if ":" in public:
        values |= {"ms_bind_ipv4": "false", "ms_bind_ipv6": "true"}
    return with_values(text, "global", {key: value for key, value in values.items() if value})


def check_new_networks(text: str, public: str, cluster: str, addresses: list[str]) -> None:
    """Raise InvalidInput if a running cluster would get a network in which this node has none of its `addresses`."""
    for field, key, new in (("network", "public_network", public), ("cluster_network", "cluster_network", cluster)):
        is_changed = new and new != get(text, key)
        if get(text, "mon_host") and is_changed and not address_in(new, addresses):
            raise InvalidInput(
                f"this node has no address in {new}, so its OSDs could not start again",
                field=field,
                remedy="give every Ceph node an address there first",
            )


def parse_network(text: str, field: str) -> str:
    """Return a network in its normal form, or "" for "". Raises InvalidInput."""
    try:
        return text and str(ipaddress.ip_network(text if "/" in text and "%" not in text else "", strict=False))
    except ValueError:
        raise InvalidInput(f"invalid network {text[:80]!r}", field=field, remedy="use one like 10.0.0.0/24") from None


def address_in(networks: str, addresses: list[str]) -> str:
    """Return the first of the `ADDRESS/PREFIX` values that is in one of the networks, without its prefix, or ""."""
    wanted = [ipaddress.ip_network(parse_network(one, "network")) for one in re.findall(r"[^\s,]+", networks)]
    found = (ipaddress.ip_interface(one).ip for one in addresses)
    return next((str(one) for one in found if any(one in network for network in wanted)), "")


def endpoints(text: str) -> list[str]:
    """Return the monitors in a `mon_host` or `monhost` value, each once and without a default port."""
    found = []
    for word in re.findall(r"(?:\[[0-9a-fA-F:]+\]|[^\s,;\[\]])+", re.sub(r"\bv[12]:|/[0-9]+", "", text)):
        if match := re.fullmatch(r"(?:\[(.+)\]|([^:]+))(?::3300|:6789)?", word):
            word = match[1] or match[2]  # noqa: PLW2901
        found.append(word)
    return list(dict.fromkeys(found))


def monitors_of(monmap: Mapping[str, Any]) -> list[str]:
    return sorted(endpoints(" ".join(one["public_addrs"]["addrvec"][0]["addr"] for one in monmap["mons"])))
