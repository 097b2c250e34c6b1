"""Conversion of volume sources to libvirt's <source> element, and the secrets that it refers to."""

import base64
import uuid
from collections.abc import Iterable
from typing import Any
from xml.etree.ElementTree import tostring

from agent.hypervisors.driver import Volume
from agent.storage.sources import BlockSource, NetworkSource, Source

from .elements import Element, element


def disk_type(source: Source) -> str:
    """Return the `type` attribute of the <disk> element."""
    if isinstance(source, NetworkSource):
        return "network"
    return "block" if isinstance(source, BlockSource) else "file"


def source_element(volume: Volume) -> Element:
    source = volume.source
    if isinstance(source, BlockSource):
        return element("source", {"dev": str(source.path)})
    if not isinstance(source, NetworkSource):
        found = element("source", {"file": str(source.path)})
        if volume.is_shared and not volume.read_only:
            # libvirt would return the file to root when this VM stops, even if another node now runs the guest.
            found.append(element("seclabel", {"model": "dac", "relabel": "no"}))
        return found
    found = element("source", {"protocol": source.protocol, "name": source.name})
    found.extend(element("host", {"name": name} | ({"port": port} if port else {})) for name, port in source.hosts)
    if source.key_file is not None:
        secret = element("secret", {"type": "ceph", "uuid": _secret_uuid(source)})
        found.append(element("auth", {"username": source.user}, secret))
    return found


def backing_elements(source: Source) -> list[Element]:
    """Describe a device's backing chain. libvirt finds that of a file, but its AppArmor helper may not read devices."""
    if not isinstance(source, BlockSource) or not source.backing:
        return []
    below = element("backingStore")
    for path in reversed(source.backing):
        parts = element("format", {"type": "qcow2"}), element("source", {"dev": str(path)})
        below = element("backingStore", {"type": "block"}, *parts, below)
    return [below]


def define_secrets(connection: Any, sources: Iterable[Source]) -> None:
    """Give libvirt the keys of activated network sources. It keeps them in memory only. Blocks."""
    for source in sources:
        if isinstance(source, NetworkSource) and source.key_file is not None:
            usage = element("usage", {"type": "ceph"}, element("name", text=f"kvorum-{source.key_file.name}"))
            secret = element(
                "secret", {"ephemeral": "yes", "private": "yes"}, element("uuid", text=_secret_uuid(source)), usage
            )
            connection.secretDefineXML(tostring(secret, encoding="unicode")).setValue(
                base64.b64decode(source.key_file.read_bytes())
            )


def _secret_uuid(source: NetworkSource) -> str:
    """Derive an ID that is the same on every node, as migration requires."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, f"kvorum:{source.key_file}"))
