"""Reports a cluster in which `qm` and `pct` reach further than scripts expect, without anyone having chosen that."""

import re
from collections.abc import Sequence

from agent.store.edit import load
from agent.store.reader import GuestStore
from ha.config.options import DATACENTER_CFG

from .check import Check, Result
from .model import CLUSTER, Finding, Notify, Severity


class ShellCheck(Check):
    name = "shell"

    def __init__(self, store: GuestStore) -> None:
        super().__init__()
        self._store = store

    def on_path(self, path: str) -> None:
        if path == DATACENTER_CFG:
            self.wake.set()

    async def run(self, previous: Sequence[Finding]) -> Result:
        if re.search(rb"(?m)^\s*qm-scope\s*:", (await load(self._store, DATACENTER_CFG))[0]):
            return Result([])
        cause = "qm and pct reach guests on other nodes, so a script for Proxmox VE can destroy the wrong guest."
        remedy = "Set the datacenter option qm-scope to node, or to cluster to keep this."
        return Result([Finding("qm-scope", "", Severity.notice, CLUSTER, cause, remedy, notify=Notify.never)])
