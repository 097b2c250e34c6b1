"""NodeService: host information, diagnostics and power control. Requests for another node are forwarded to its agent."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import logging
import os
import time
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from agent.access.caller import current_caller
from agent.ceph.lookup import if_managed
from agent.context import AgentContext
from agent.doctor.checks import Check
from agent.doctor.report import diagnose
from agent.guests import bulk_power
from agent.health.node_checks import deliver_host_checks
from agent.host import facts, hardware
from agent.host.commands import run
from agent.hypervisors.counters import CounterSource
from agent.services.forwarding import Forwarding
from agent.services.guest_rpc import task_user
from agent.services.guest_runtime import GuestRuntime
from agent.services.registry import Registry
from agent.system import clock
from agent.system.systemd import SYSTEMD
from clusterfs import cluster_time
from kvorum import __version__
from kvorum.config import startup
from kvorum.errors import CommandFailed, KvorumError, Unsupported
from kvorum.ids import node_resource, parse_node_resource
from kvorum.v1 import node_pb2 as pb
from kvorum.v1 import node_pb2_grpc

log = logging.getLogger(__name__)


SYSTEMCTL_TIMEOUT_S = 20.0


def register(registry: Registry) -> None:
    node_pb2_grpc.add_NodeServiceServicer_to_server(
        NodeService(registry.context, registry.guests, on_checks=partial(deliver_host_checks, registry.health)),
        registry.server,
    )


class NodeService(node_pb2_grpc.NodeServiceServicer):
    def __init__(
        self,
        context: AgentContext,
        runtime: GuestRuntime,
        *,
        systemd: Path = SYSTEMD,
        on_checks: Callable[[str, list[Check]], None] = lambda node, checks: None,
    ) -> None:
        self._on_checks = on_checks
        self._systemd = systemd
        self._context = context
        self._diagnosing = asyncio.Lock()
        self._setting_zone = asyncio.Lock()
        self._runtime = runtime
        self._forwarding = Forwarding(context)

    async def GetNodeTime(self, request: pb.GetNodeTimeRequest, context: Any) -> pb.GetNodeTimeResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        service = await clock.time_service()
        now = int(time.time())
        # Follows a change made with timedatectl.
        time.tzset()
        zone = await asyncio.to_thread(facts.timezone)
        return pb.GetNodeTimeResponse(
            time=now,
            timezone=zone,
            utc_offset_seconds=time.localtime(now).tm_gmtoff,
            synchronized=cluster_time.is_synchronized(),
            time_service=service,
        )

    async def SetNodeTimeZone(self, request: pb.SetNodeTimeZoneRequest, context: Any) -> Any:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        try:
            async with self._setting_zone:
                await asyncio.to_thread(facts.set_timezone, request.timezone)
        except OSError as error:
            raise CommandFailed(f"cannot set the time zone: {error}") from error
        return pb.SetNodeTimeZoneResponse()

    async def GetNodeFacts(self, request: pb.GetNodeFactsRequest, context: Any) -> Any:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        return await asyncio.to_thread(_facts)

    async def GetNodeDns(self, request: pb.GetNodeDnsRequest, context: Any) -> pb.GetNodeDnsResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        try:
            text = await asyncio.to_thread(facts.RESOLV_CONF.read_text)
        except FileNotFoundError:
            text = ""
        servers, search = facts.parse_resolv_conf(text)
        return pb.GetNodeDnsResponse(servers=servers, search=search)

    async def ListNetworkInterfaces(
        self, request: pb.ListNetworkInterfacesRequest, context: Any
    ) -> pb.ListNetworkInterfacesResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        try:
            found = await asyncio.to_thread(facts.interfaces)
        except OSError as error:
            raise CommandFailed(f"cannot list network interfaces: {error}") from error
        return pb.ListNetworkInterfacesResponse(
            node=node_resource(self._forwarding.node), interfaces=[_message(one) for one in found]
        )

    async def ListGuestTraffic(self, request: pb.ListGuestTrafficRequest, context: Any) -> pb.ListGuestTrafficResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        response = pb.ListGuestTrafficResponse()
        for driver in self._runtime.host.drivers.values():
            if not isinstance(driver, CounterSource):
                continue
            try:
                traffic = await driver.traffic()
            except KvorumError:
                # Still report the guests of the other driver.
                continue
            for vmid, one in sorted(traffic.items()):
                response.guests.add(vmid=vmid, received_bytes=one.received_bytes or 0, sent_bytes=one.sent_bytes or 0)
        return response

    async def ListNodeChecks(self, request: pb.ListNodeChecksRequest, context: Any) -> pb.ListNodeChecksResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        async with self._diagnosing:
            checks = await diagnose(self._context.paths, self._context.accelerator)
        if identity := self._context.identity():
            self._on_checks(identity.name, checks)
        return pb.ListNodeChecksResponse(checks=[pb.NodeCheck(**asdict(check)) for check in checks])

    async def StartAllGuests(self, request: pb.StartAllGuestsRequest, context: Any) -> pb.StartAllGuestsResponse:
        if request.boot and not request.node and not self._runs_guests():
            return pb.StartAllGuestsResponse()
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        host, tasks = self._runtime.host, self._context.tasks
        owned = [file for file in await host.inventory.all(linearizable=True) if file.node == host.node()]
        files = bulk_power.start_candidates(bulk_power.select(owned, request.vmids), force=request.force)
        if request.boot and not files:
            return pb.StartAllGuestsResponse()
        bulk = bulk_power.BulkPower(host, tasks, task_user(), request.max_workers or bulk_power.START_WORKERS)
        work = partial(bulk.start, files=files, force=request.force, is_boot=request.boot)
        return pb.StartAllGuestsResponse(task=tasks.start("startall", "", bulk.user, work))

    async def StopAllGuests(self, request: pb.StopAllGuestsRequest, context: Any) -> pb.StopAllGuestsResponse:
        if request.shutdown and not request.node and not self._runs_guests():
            return pb.StopAllGuestsResponse()
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        host, tasks = self._runtime.host, self._context.tasks
        files = bulk_power.select(await host.inventory.of_node(host.node()), request.vmids)
        bulk = bulk_power.BulkPower(host, tasks, task_user(), request.max_workers or len(files))
        work = partial(
            bulk.stop,
            files=files,
            timeout_s=request.timeout_seconds if request.HasField("timeout_seconds") else startup.STOP_S,
            force=request.force_stop or not request.HasField("force_stop"),
            is_shutdown=request.shutdown,
        )
        return pb.StopAllGuestsResponse(task=tasks.start("stopall", "", bulk.user, work))

    def _runs_guests(self) -> bool:
        identity = self._context.identity()
        return identity is not None and not identity.witness

    async def ShutdownNode(self, request: pb.ShutdownNodeRequest, context: Any) -> pb.ShutdownNodeResponse:
        named = parse_node_resource(request.name, field="name")
        if node := self._forwarding.elsewhere(named):
            return await self._forwarding.call(node, request)
        if not await asyncio.to_thread(self._systemd.is_dir):
            raise Unsupported(f"cannot shut down {named}: it does not run systemd", remedy="shut it down manually")
        if request.reboot and (ceph := await if_managed(self._context)):
            from agent.ceph import upkeep

            await upkeep.before_reboot(ceph)
        verb = "reboot" if request.reboot else "poweroff"
        log.warning("%s requested a %s of this node", current_caller().author, verb)
        # This only starts the shutdown. kvorum-ha then has its unit's stop timeout to handle the guests.
        await run(["systemctl", "--no-block", verb], timeout_s=SYSTEMCTL_TIMEOUT_S)
        return pb.ShutdownNodeResponse()


def _facts() -> pb.GetNodeFactsResponse:
    kernel = os.uname()
    root = os.statvfs("/")
    return pb.GetNodeFactsResponse(
        version=__version__,
        kernel=pb.KernelFacts(
            sysname=kernel.sysname, release=kernel.release, version=kernel.version, machine=kernel.machine
        ),
        cpu=pb.CpuFacts(**asdict(hardware.parse_cpuinfo(hardware.CPUINFO.read_text()))),
        efi=hardware.EFI.is_dir(),
        secure_boot=hardware.has_secure_boot(),
        ksm_shared_bytes=hardware.ksm_shared_bytes(),
        root_available_bytes=root.f_bavail * root.f_frsize,
    )


def _message(one: facts.Interface) -> pb.NetworkInterface:
    return pb.NetworkInterface(
        name=one.name,
        type=one.type,
        active=one.is_up,
        ipv4_cidr=one.ipv4,
        ipv6_cidr=one.ipv6,
        ipv4_gateway=one.ipv4_gateway,
        ipv6_gateway=one.ipv6_gateway,
        ports=one.ports,
        mtu=one.mtu,
        vlan_id=one.vlan_id,
        vlan_device=one.vlan_device,
    )
