"""The time that a guest may take to start, shared by the agent and HA."""

import re
from collections.abc import Mapping

BASE_S = 120.0


def start_timeout_s(config: Mapping[str, str]) -> float:
    """Return the limit for a start. QEMU clears or pins all memory up front for huge pages and PCI passthrough."""
    memory = re.search(r"[0-9]{1,9}", config.get("memory", ""))
    gib = int(memory[0]) // 1024 if memory else 0
    has_passthrough = any(re.fullmatch(r"hostpci[0-9]+", key) for key in config)
    nics = sum(1 for key in config if re.fullmatch(r"net[0-9]+", key))
    return BASE_S + gib * (4 if has_passthrough else 1) + 30 * ("hugepages" in config) + 5 * nics
