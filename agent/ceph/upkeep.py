"""What the rest of the agent needs from Ceph: monitor addresses, noout, recovery, and the effect of losing nodes."""

import asyncio
import time
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from agent.datacenter import storage_config
from agent.guests.context import OperationContext
from agent.tasks import TaskHandle
from kvorum.config import Section
from kvorum.errors import KvorumError, Refused, Timeout, Unreachable
from kvorum.node import write_atomically

from . import conf, host, reports, rules
from .cluster import POLL_S, Ceph, wait_for

STALL_S = 900.0
# Less than a client waits for the request.
REBOOT_CHECK_S = 13.0
# After this long, a requested reboot is taken to have failed.
REBOOT_S = 3600.0
# OSDs report their placement groups every five seconds.
SETTLE_S = 12.0
# Ceph marks an OSD out after this long by default. A node's OSDs get as long to start after a boot.
DOWN_OUT_S = 600.0
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def storages_on(ceph: Ceph, sections: Iterable[Section]) -> list[Section]:
    """Return the storages that name one of this cluster's monitors."""
    known = set(conf.endpoints(conf.get(ceph.config, "mon_host")))
    return [one for one in sections if known.intersection(conf.endpoints(one.get("monhost", "")))]


async def follow_monitors(ceph: Ceph, guests: OperationContext, monmap: rules.Json | None = None) -> None:
    """Write the present monitors to the storages and to ceph.conf. Another cluster manager may have changed them."""
    monitors = conf.monitors_of(monmap or await ceph.ask("mon dump"))
    if sorted(conf.endpoints(conf.get(ceph.config, "mon_host"))) != monitors:
        await _set_monitors(ceph, guests, monitors)


async def _set_monitors(ceph: Ceph, guests: OperationContext, monitors: Sequence[str]) -> None:
    text = " ".join(monitors)
    # ceph.conf comes last, because its old value identifies the storages.
    for section in storages_on(ceph, (await storage_config.load(guests))[0]):
        await storage_config.update_storage(guests, section.id, {"monhost": text})
    await ceph.change_config(lambda old: conf.with_values(old, "global", {"mon_host": text}), "update the monitors")


async def remove_monitor(ceph: Ceph, guests: OperationContext, name: str) -> None:
    await follow_monitors(ceph, guests)
    # The answer is lost if the monitor that got the command is the one that leaves.
    with suppress(Unreachable):
        await ceph.ask("mon rm", name=name)

    async def is_gone() -> bool:
        return all(one["name"] != name for one in (await ceph.ask("mon dump"))["mons"])

    await wait_for(is_gone, f"the removal of mon.{name}")
    await follow_monitors(ceph, guests)


async def wait_for_recovery(ceph: Ceph, handle: TaskHandle) -> None:
    """Wait until all data has all its copies, for as long as that makes progress. Raises Timeout."""
    last = "-"
    since = time.monotonic()
    while True:
        try:
            problem = rules.recovery_problem(await ceph.ask("status"), is_data_only=True)
        except Unreachable as error:
            problem = error.message
        if problem != last:
            last = problem
            since = time.monotonic()
            handle.progress(-1.0, f"waiting: {problem}" if problem else "all placement groups are clean")
        elif not problem and time.monotonic() - since > SETTLE_S:
            return
        elif time.monotonic() - since > STALL_S:
            raise Timeout(f"Ceph's recovery makes no progress: {problem}", remedy="see 'kvorum ceph status'")
        await asyncio.sleep(min(30.0, POLL_S * 2 + (time.monotonic() - since) / 10))


async def daemons_on(ceph: Ceph, nodes: Collection[str]) -> list[str]:
    """Return the daemons that Ceph has on these nodes, running or not."""
    found = await ceph.ask("node ls")
    return [f"{kind}.{name}" for kind in host.TYPES for node in nodes for name in found.get(kind, {}).get(node, ())]


async def stop_refusal(ceph: Ceph, daemons: Sequence[str]) -> str:
    """Return Ceph's reasons why stopping these daemons together would block guests, or ""."""
    return await reports.refusal(ceph, "stop", *daemons) if daemons else ""


async def obstacles(ceph: Ceph) -> tuple[str, str]:
    """Return what Ceph has yet to recover from, and why it cannot do without this node. Both are "" without daemons."""
    if not (daemons := host.daemons()):
        return "", ""
    try:
        return rules.recovery_problem(await ceph.ask("status")), await stop_refusal(ceph, daemons)
    except Unreachable as error:
        return error.message, ""


async def before_reboot(ceph: Ceph) -> None:
    """Set noout. Raises Refused if the reboot would block guests only because Ceph is still recovering."""
    recovery = refusal = ""
    # A reboot may be the repair, so a Ceph that does not respond must not prevent it.
    with suppress(KvorumError, TimeoutError):
        async with asyncio.timeout(REBOOT_CHECK_S):
            recovery, refusal = await obstacles(ceph)
            if not (recovery and refusal):
                await _set_noout(ceph, _BOOT_ID.read_text())  # noqa: ASYNC240
    if recovery and refusal:
        raise Refused(
            f"rebooting {ceph.node} now would block Ceph: {refusal} ({recovery})",
            remedy="wait until Ceph has recovered, or run 'reboot' on the node",
        )


def _marker(ceph: Ceph) -> Path:
    """Return the file that shows that Kvorum set this node's noout. For a reboot it holds the boot ID."""
    return ceph.context.paths.tasks.with_name("ceph-noout")


async def _set_noout(ceph: Ceph, boot_id: str) -> None:
    if not any(one.startswith("osd.") for one in host.daemons()):
        return
    is_set = "noout" in (await ceph.ask("osd dump"))["crush_node_flags"].get(ceph.node, ())
    # An operator's own flag is left alone.
    if not is_set or (boot_id and _marker(ceph).exists()):
        write_atomically(_marker(ceph), boot_id.encode())
        await ceph.ask("osd set-group", flags="noout", who=[ceph.node])


async def keep_noout(ceph: Ceph, *, in_maintenance: bool) -> None:
    """Keep noout on this node's OSDs during maintenance or a reboot, and until they run again."""
    marker = _marker(ceph)
    if in_maintenance:
        await _set_noout(ceph, "")
    elif marker.exists():
        if marker.read_text() == _BOOT_ID.read_text() and time.time() - marker.stat().st_mtime < REBOOT_S:  # noqa: ASYNC240
            return
        own = {one for one in await daemons_on(ceph, [ceph.node]) if one.startswith("osd.")}
        if own <= await reports.running(ceph, {"osd"}) or time.clock_gettime(time.CLOCK_BOOTTIME) > DOWN_OUT_S:
            await ceph.send(("osd unset-group", {"flags": "noout", "who": [ceph.node]}))
            marker.unlink()


async def require_no_daemons(ceph: Ceph, node: str, verb: str) -> None:
    if conf.get(ceph.config, "mon_host") and (daemons := await daemons_on(ceph, [node])):
        raise Refused(
            f"cannot {verb} node {node}, which has the Ceph daemons {', '.join(daemons)}",
            remedy="destroy them first with 'kvorum ceph'" + (", or add --force" if verb == "remove" else ""),
        )


async def if_lost(ceph: Ceph, nodes: Collection[str]) -> list[str]:
    """Return whether Ceph's data stays available and fits if these nodes fail."""
    if not (daemons := await daemons_on(ceph, nodes)):
        return []
    refusal = await stop_refusal(ceph, daemons)
    notes = [f"Ceph blocks guests: {refusal}" if refusal else "Ceph's data stays available"]
    if any(one.startswith("osd.") for one in daemons):
        usage, osdmap = await ceph.ask_all(reports.USAGE, "osd dump")
        notes.append(rules.capacity_note(usage, osdmap, nodes))
    return notes
