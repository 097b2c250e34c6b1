"""GuestFactsService: guest search, IP addresses, screenshots and memory use."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import time
from collections import defaultdict
from contextlib import suppress
from typing import Any

import msgspec

from agent.access.authz.authorizer import current_authorizer
from agent.context import AgentContext
from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.search import match, parse_query, search_entry, usable_addresses
from agent.hypervisors.kvm import guest_agent
from agent.hypervisors.kvm.screenshot import take_screenshot
from agent.hypervisors.lxc import cgroups
from agent.hypervisors.lxc.config import container_cgroup
from agent.network.sdn import addresses as sdn_addresses
from agent.services.guest_rpc import GuestRpcService, on_owner
from agent.services.guest_runtime import GuestRuntime
from agent.services.registry import Registry
from kvorum.errors import ConfigError, InvalidInput, KvorumError, Unsupported
from kvorum.v1 import guest_facts_pb2 as pb
from kvorum.v1 import guest_facts_pb2_grpc

MATCHES_DEFAULT, MATCHES_MAX = 50, 1000
REPORT_CACHE_S = 60.0
# Guests that have not been asked by then are asked in the next call.
REPORT_DEADLINE_S = 5.0
_PARALLEL_REPORTS = 2
_AGENT_TIMEOUT_S = 2
# The first search parses every config, so other requests run between batches.
_BATCH = 200


class _Address(msgspec.Struct, rename="kebab"):
    ip_address: str


class _Interface(msgspec.Struct, rename="kebab"):
    ip_addresses: tuple[_Address, ...] = ()


def register(registry: Registry) -> None:
    service = GuestFactsService(registry.context, registry.guests)
    guest_facts_pb2_grpc.add_GuestFactsServiceServicer_to_server(service, registry.server)


class GuestFactsService(GuestRpcService, guest_facts_pb2_grpc.GuestFactsServiceServicer):
    def __init__(self, context: AgentContext, runtime: GuestRuntime) -> None:
        super().__init__(context, runtime)
        # By guest ID: when the guest was asked, and its answer.
        self._reports: dict[int, tuple[float, tuple[str, ...]]] = {}
        self._report_slots = asyncio.Semaphore(_PARALLEL_REPORTS)

    async def SearchGuests(self, request: pb.SearchGuestsRequest, context: Any) -> pb.SearchGuestsResponse:
        words = parse_query(request.query)
        if request.limit > MATCHES_MAX:
            raise InvalidInput(f"the limit is at most {MATCHES_MAX}", field="limit")
        may_see = (await current_authorizer().principal()).judge("VM.Audit")
        assigned, found = await self._assigned_addresses(), []
        for number, file in enumerate(await self._inventory.all()):
            if not number % _BATCH:
                await asyncio.sleep(0)
            if may_see(f"/vms/{file.vmid}") and (one := match(search_entry(file), words, assigned.get(file.vmid, ()))):
                found.append((file, one))
        found.sort(key=lambda pair: pair[1].is_partial)
        return pb.SearchGuestsResponse(
            matches=[
                pb.GuestMatch(vmid=file.vmid, name=search_entry(file).name, field=one.field, text=one.text)
                for file, one in found[: request.limit or MATCHES_DEFAULT]
            ]
        )

    async def ListGuestAddresses(self, request: pb.ListGuestAddressesRequest, context: Any) -> Any:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        principal = await current_authorizer().principal()
        may_see = principal.judge("VM.Audit")
        may_ask = principal.judge("VM.GuestAgent.Audit", "VM.GuestAgent.Unrestricted", is_any_enough=True)
        files = [file for file in await self._inventory.of_node(self._host.node()) if may_see(f"/vms/{file.vmid}")]
        asked = [file for file in files if file.kind is GuestKind.container or may_ask(f"/vms/{file.vmid}")]
        reported, assigned = await self._reported_addresses(asked), await self._assigned_addresses()
        response = pb.ListGuestAddressesResponse()
        for file in files:
            known = (*search_entry(file).ips, *assigned.get(file.vmid, ()), *reported.get(file.vmid, ()))
            if addresses := usable_addresses(known):
                response.guests.add(vmid=file.vmid, addresses=addresses)
        return response

    @on_owner
    async def GetVmScreenshot(
        self, request: pb.GetVmScreenshotRequest, context: Any, file: GuestFile
    ) -> pb.GetVmScreenshotResponse:
        if file.kind is not GuestKind.vm:
            raise Unsupported(f"container {file.vmid} has no display", remedy="open its console")
        return pb.GetVmScreenshotResponse(png=await take_screenshot(self._runtime.vms.link, file.vmid))

    @on_owner
    async def GetVmMemory(
        self, request: pb.GetVmMemoryRequest, context: Any, file: GuestFile
    ) -> pb.GetVmMemoryResponse:
        if file.kind is GuestKind.container:
            swap = cgroups.swap_bytes(cgroups.read_layout(), container_cgroup(file.vmid))
            return pb.GetVmMemoryResponse(swap_used_bytes=swap)
        if not (state := (await self._runtime.vms.balloons([file.vmid])).get(file.vmid)):
            return pb.GetVmMemoryResponse()
        used_mib = max(0, state.current_mib - state.usable_mib)
        managed, free = state.report or (None, None)
        return pb.GetVmMemoryResponse(
            total_bytes=state.current_mib << 20, used_bytes=used_mib << 20, managed_bytes=managed, free_bytes=free
        )

    async def _assigned_addresses(self) -> dict[int, list[str]]:
        """Return the addresses that SDN subnets have given to each guest."""
        found = defaultdict[int, list[str]](list)
        with suppress(ConfigError):
            for one in await sdn_addresses.read(self._host.store):
                found[one.vmid].append(one.ip)
        return found

    async def _reported_addresses(self, files: list[GuestFile]) -> dict[int, tuple[str, ...]]:
        """Return the addresses that running containers and guest agents report."""
        now, running = time.monotonic(), set[int]()
        self._reports = {vmid: report for vmid, report in self._reports.items() if now - report[0] < REPORT_CACHE_S}
        for kind in {file.kind for file in files}:
            with suppress(KvorumError):
                running.update(await self._host.drivers[kind].observe_all())

        async def refresh(file: GuestFile) -> None:
            async with self._report_slots:
                if file.vmid not in self._reports and time.monotonic() < now + REPORT_DEADLINE_S:
                    addresses = await self._ask(file)
                    self._reports[file.vmid] = (time.monotonic(), addresses)

        files = [file for file in files if file.vmid in running]
        await asyncio.gather(*(refresh(file) for file in files if file.vmid not in self._reports))
        return {file.vmid: self._reports[file.vmid][1] for file in files if file.vmid in self._reports}

    async def _ask(self, file: GuestFile) -> tuple[str, ...]:
        with suppress(KvorumError, msgspec.ValidationError):
            if file.kind is GuestKind.container:
                interfaces = await self._runtime.containers.interfaces(file.vmid)
                return usable_addresses(address for one in interfaces for address in one.addresses)
            if "agent" in file.config:
                command = guest_agent.command("guest-network-get-interfaces")
                reply = await self._runtime.vms.ask_agent(file.vmid, command, timeout_s=_AGENT_TIMEOUT_S)
                reported = msgspec.convert(guest_agent.parse_response(reply), list[_Interface])
                return usable_addresses(address.ip_address for one in reported for address in one.ip_addresses)
        return ()
