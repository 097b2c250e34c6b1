"""Pure matching of search words against a guest's name, addresses and notes."""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_interface
from typing import NamedTuple

from kvorum.config import GuestConfig
from kvorum.errors import InvalidInput

from .inventory import GuestFile, per_version

QUERY_MAX = 200
ADDRESSES_MAX = 32
_EXCERPT = 80
_NETWORK_KEY = re.compile(r"(net|ipconfig)[0-9]+")
_IP = re.compile(r"(?:^|,)ip6?=([^,]+)")
_MAC = re.compile(r"(?<==)(?:[0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}(?=,|$)")
# Windows and switches write MAC addresses as BC-24-11-00-00-01 and bc24.1100.0001.
_FOREIGN_MAC = re.compile(r"(?:[0-9a-f]{2}-){5}[0-9a-f]{2}|(?:[0-9a-f]{4}\.){2}[0-9a-f]{4}")


@dataclass(frozen=True, slots=True)
class SearchEntry:
    name: str
    # The ID, name and tags.
    identity: str
    ips: tuple[str, ...]
    macs: tuple[str, ...]
    notes: str


class Match(NamedTuple):
    is_partial: bool
    field: str
    text: str


@per_version
def search_entry(file: GuestFile) -> SearchEntry:
    # `file.config` would keep every parsed config of the cluster in memory.
    config = GuestConfig.load(file.text)
    values = [value for key, value in config.items() if _NETWORK_KEY.fullmatch(key)]
    name = config.get("name") or config.get("hostname") or ""
    return SearchEntry(
        name=name,
        identity=f"{file.vmid} {name} {config.get('tags', '').replace(';', ' ')}".strip(),
        ips=usable_addresses(found for value in values for found in _IP.findall(value)),
        macs=tuple(found for value in values for found in _MAC.findall(value)),
        notes=" ".join(config.description.split()),
    )


def usable_addresses(texts: Iterable[object]) -> tuple[str, ...]:
    """Return the addresses at which a guest can be reached, IPv4 first. Other values, such as `dhcp`, are skipped."""
    found = {}
    for text in texts:
        with suppress(ValueError):
            address = ip_interface(str(text).partition("%")[0]).ip
            if not (address.is_loopback or address.is_link_local or address.is_unspecified):
                found[str(address)] = address.version
    return tuple(sorted(found, key=found.__getitem__)[:ADDRESSES_MAX])


def parse_query(query: str) -> list[str]:
    """Return the words to match. Raises InvalidInput."""
    if len(query) > QUERY_MAX or not query.strip():
        raise InvalidInput(f"the search text must have 1 to {QUERY_MAX} characters", field="query")
    return [_normalized(word) for word in query.lower().split()]


def _normalized(word: str) -> str:
    if _FOREIGN_MAC.fullmatch(word):
        return ":".join(re.findall("[0-9a-f]{2}", word))
    with suppress(ValueError):
        return str(ip_interface(word).ip)
    return word


def match(entry: SearchEntry, words: Sequence[str], more_ips: Iterable[str] = ()) -> Match | None:
    """Return the value that best shows why the guest matches all words, or None if it does not."""
    values = [
        *(("ip", ip) for ip in (*entry.ips, *more_ips)),
        *(("mac", mac) for mac in entry.macs),
        ("notes", entry.notes),
        ("name", entry.identity),
    ]
    everything = " ".join(text for _, text in values).lower()
    if not all(word in everything for word in words):
        return None
    found = [
        Match(f" {word} " not in f" {text.lower()} ", field, _excerpt(text, word))
        for field, text in values
        for word in words
        if word in text.lower()
    ]
    return min(found, key=lambda one: (one.field == "name", one.is_partial))


def _excerpt(text: str, word: str) -> str:
    start = max(0, text.lower().index(word) - _EXCERPT // 4) if len(text) > _EXCERPT else 0
    return ("…" if start else "") + text[start : start + _EXCERPT] + ("…" if start + _EXCERPT < len(text) else "")
