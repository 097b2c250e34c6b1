"""The Balloon protocol for VMs."""

import contextlib
import time
from collections.abc import Collection

import libvirt

from agent.hypervisors.capabilities import BalloonState
from agent.hypervisors.counters import balloon_report
from kvorum.ids import Vmid

from .connection import Connection
from .domain_xml import vmid_of
from .live import LiveDomains


class KvmBalloon(LiveDomains):
    async def balloons(self, vmids: Collection[Vmid]) -> dict[Vmid, BalloonState]:
        def query(connection: Connection) -> dict[Vmid, BalloonState]:
            found = {}
            flags = libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT
            for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_RUNNING):
                if (vmid := vmid_of(domain.name())) is None or vmid not in vmids:
                    continue
                # The domain may have disappeared since it was listed.
                with contextlib.suppress(libvirt.libvirtError):
                    for _, stats in connection.domainListGetStats([domain], libvirt.VIR_DOMAIN_STATS_BALLOON, flags):
                        # Only a guest driver reports these. Older ones lack `usable`, which includes caches.
                        usable_kib = stats.get("balloon.usable", stats.get("balloon.unused"))
                        if usable_kib is not None:
                            report = balloon_report(stats, now_s=time.time())
                            found[vmid] = BalloonState(stats["balloon.current"] >> 10, usable_kib >> 10, report)
            return found

        return await self.link.call(query, subject="guests", is_idempotent=True)

    async def set_balloon(self, vmid: Vmid, size_mib: int) -> None:
        await self._domain(vmid, lambda domain: domain.setMemoryFlags(size_mib << 10, libvirt.VIR_DOMAIN_AFFECT_LIVE))
