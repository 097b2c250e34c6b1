"""Firewall settings that were stored for a guest ID before it was in use."""

from agent.store.edit import load
from kvorum.config.lines import read_lines
from kvorum.ids import Vmid

from .context import OperationStore


async def exist(store: OperationStore, vmid: Vmid) -> bool:
    content, _ = await load(store, f"firewall/{vmid}.fw", linearizable=True)
    return has_settings(content)


def has_settings(content: bytes) -> bool:
    """False for a file whose entries were all removed. An empty IP set counts, because it can filter."""
    lines = {line.text.partition("#")[0].strip().upper() for line in read_lines(content)}
    return bool(lines - {"", "[OPTIONS]", "[RULES]", "[ALIASES]"})
