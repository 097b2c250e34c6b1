"""Ends a migration job that hangs because it was aborted just at the switch-over. Further aborts have no effect.

- QEMU 7.2 can miss the abort as it begins to wait for `migrate-continue`. It stays `cancelling`, with the VM paused.
- libvirt waits until the VM is paused, although QEMU has resumed it. The VM runs, but libvirt refuses to change it.
"""

import logging
import time
from typing import Any

import libvirt

from agent.hypervisors.kvm import nbd

log = logging.getLogger(__name__)

# The job gets this many polls to end by itself.
_POLLS = 20
_POLL_S = 0.05


def release(domain: Any) -> None:
    """Give an aborted job the event that it waits for, if any. Blocks. Raises CommandFailed."""
    if (status := _pending_status(domain)) is None:
        return
    for _ in range(_POLLS):
        time.sleep(_POLL_S)
        if _pending_status(domain) != status:
            return
    log.warning("%s: releasing an aborted migration that hangs in state %s", domain.name(), status)
    if status == "cancelling":
        # QEMU refuses this in any other state, so it cannot complete the migration.
        nbd.execute(domain, "migrate-continue", state=status)
        return
    # libvirt's own resume would wait for the end of the job, which an unreachable target can delay.
    try:
        nbd.execute(domain, "stop")
        time.sleep(_POLL_S)
    finally:
        nbd.execute(domain, "cont")


def _pending_status(domain: Any) -> str | None:
    """Return QEMU's migration status if the job is in one of the two situations."""
    stats = domain.jobStats()
    if stats.get("operation") != libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT:
        return None
    status = str(nbd.execute(domain, "query-migrate").get("status"))
    if domain.state()[0] != libvirt.VIR_DOMAIN_RUNNING:
        # A job that has lost its target counts as failed, but still waits for QEMU.
        return status if status == "cancelling" else None
    is_active = stats["type"] == libvirt.VIR_DOMAIN_JOB_UNBOUNDED
    return status if is_active and status in ("cancelled", "failed") else None
