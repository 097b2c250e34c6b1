"""GuestAgentService: queries a VM's QEMU guest agent through libvirt on the VM's node."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping
from functools import partial
from typing import Any

import msgspec

from agent.context import AgentContext
from agent.guests.inventory import GuestFile, GuestKind
from agent.hypervisors.kvm import guest_agent, guest_files
from agent.services.guest_runtime import GuestRuntime
from agent.services.owner_routing import OwnerRouter
from agent.services.registry import Registry
from kvorum.errors import InvalidInput, Refused, Timeout, Unsupported
from kvorum.v1 import guest_agent_pb2 as pb
from kvorum.v1 import guest_agent_pb2_grpc

COMMANDS = {
    pb.GUEST_AGENT_FACTS_UNSPECIFIED: "guest-ping",
    pb.GUEST_AGENT_FACTS_NETWORK_INTERFACES: "guest-network-get-interfaces",
    pb.GUEST_AGENT_FACTS_OS: "guest-get-osinfo",
    pb.GUEST_AGENT_FACTS_FILE_SYSTEMS: "guest-get-fsinfo",
    pb.GUEST_AGENT_FACTS_HOST_NAME: "guest-get-host-name",
    pb.GUEST_AGENT_FACTS_TIME: "guest-get-time",
    pb.GUEST_AGENT_FACTS_TIME_ZONE: "guest-get-timezone",
    pb.GUEST_AGENT_FACTS_USERS: "guest-get-users",
    pb.GUEST_AGENT_FACTS_VCPUS: "guest-get-vcpus",
    pb.GUEST_AGENT_FACTS_MEMORY_BLOCKS: "guest-get-memory-blocks",
    pb.GUEST_AGENT_FACTS_MEMORY_BLOCK_SIZE: "guest-get-memory-block-info",
    pb.GUEST_AGENT_FACTS_AGENT: "guest-info",
}
FILE_SYSTEM_COMMANDS = {
    pb.GUEST_FILE_SYSTEM_ACTION_FREEZE: "guest-fsfreeze-freeze",
    pb.GUEST_FILE_SYSTEM_ACTION_THAW: "guest-fsfreeze-thaw",
    pb.GUEST_FILE_SYSTEM_ACTION_TRIM: "guest-fstrim",
}
POWER_COMMANDS = {
    pb.GUEST_POWER_CHANGE_SHUTDOWN: "guest-shutdown",
    pb.GUEST_POWER_CHANGE_SUSPEND_RAM: "guest-suspend-ram",
    pb.GUEST_POWER_CHANGE_SUSPEND_DISK: "guest-suspend-disk",
    pb.GUEST_POWER_CHANGE_SUSPEND_HYBRID: "guest-suspend-hybrid",
}
QUERY_S = 10
# For file transfers, freezes and trims. With forwarding, it stays below the gateway's limit of two minutes.
SLOW_S = 100
FORWARD_SLOW_S = SLOW_S + 10.0
# The driver runs four guest agent commands at a time. Slow ones must leave some free, so that a backup can thaw.
SLOW_COMMANDS_MAX = 2
# How long to wait for an error from a power command, which sends no reply if it succeeds.
POWER_S = 3


def register(registry: Registry) -> None:
    service = GuestAgentService(registry.context, registry.guests)
    guest_agent_pb2_grpc.add_GuestAgentServiceServicer_to_server(service, registry.server)


class GuestAgentService(guest_agent_pb2_grpc.GuestAgentServiceServicer):
    def __init__(self, context: AgentContext, runtime: GuestRuntime) -> None:
        self._runtime = runtime
        self._owners = OwnerRouter(context, runtime)
        self._slow_slots = asyncio.Semaphore(SLOW_COMMANDS_MAX)

    async def GetGuestAgentFacts(
        self, request: pb.GetGuestAgentFactsRequest, context: Any
    ) -> pb.GetGuestAgentFactsResponse:
        name = COMMANDS.get(request.facts)
        if name is None:
            raise InvalidInput(
                "this node does not support the requested guest agent query",
                field="facts",
                remedy="send the request to a node with a newer version",
            )
        file, answered = await self._owners.ask(request)
        if answered is not None:
            return answered
        reply = await self._ask(file, guest_agent.command(name))
        return pb.GetGuestAgentFactsResponse(json=msgspec.json.encode(reply).decode())

    async def ExecuteInGuest(self, request: pb.ExecuteInGuestRequest, context: Any) -> pb.ExecuteInGuestResponse:
        order = guest_agent.execute(request.command, request.input)
        file, answered = await self._owners.ask(request)
        if answered is not None:
            return answered
        return pb.ExecuteInGuestResponse(pid=guest_agent.parse_exec_pid(await self._ask(file, order)))

    async def GetGuestExecution(
        self, request: pb.GetGuestExecutionRequest, context: Any
    ) -> pb.GetGuestExecutionResponse:
        file, answered = await self._owners.ask(request)
        if answered is not None:
            return answered
        found = guest_agent.parse_exec_status(
            await self._ask(file, guest_agent.command("guest-exec-status", pid=request.pid))
        )
        return pb.GetGuestExecutionResponse(
            exited=found.has_exited,
            exit_code=found.exit_code,
            signal=found.signal,
            output=found.output,
            error_output=found.error_output,
            output_truncated=found.is_output_cut,
            error_output_truncated=found.is_error_output_cut,
        )

    async def GetGuestFile(self, request: pb.GetGuestFileRequest, context: Any) -> Any:
        file, answered = await self._owners.ask(request, timeout_s=FORWARD_SLOW_S)
        if answered is not None:
            return answered
        async with _time_limit(file):
            content, is_truncated = await guest_files.read(
                partial(self._ask, file),
                request.path,
                offset=request.offset,
                count=request.count or guest_files.READ_MAX,
            )
        return pb.GetGuestFileResponse(content=content, truncated=is_truncated)

    async def WriteGuestFile(self, request: pb.WriteGuestFileRequest, context: Any) -> Any:
        file, answered = await self._owners.ask(request, timeout_s=FORWARD_SLOW_S)
        if answered is None:
            await guest_files.write(partial(self._ask, file), request.path, request.content)
        return pb.WriteGuestFileResponse()

    async def SetGuestPassword(self, request: pb.SetGuestPasswordRequest, context: Any) -> Any:
        order = guest_agent.set_password(request.username, request.password, is_crypted=request.crypted)
        file, answered = await self._owners.ask(request)
        if answered is None:
            await self._ask(file, order)
        return pb.SetGuestPasswordResponse()

    async def GetGuestFreezeStatus(self, request: pb.GetGuestFreezeStatusRequest, context: Any) -> Any:
        file, answered = await self._owners.ask(request)
        if answered is not None:
            return answered
        status = await self._ask(file, guest_agent.command("guest-fsfreeze-status"))
        return pb.GetGuestFreezeStatusResponse(frozen=status == "frozen")

    async def ManageGuestFileSystems(self, request: pb.ManageGuestFileSystemsRequest, context: Any) -> Any:
        order = _command(FILE_SYSTEM_COMMANDS, request.action, "action")
        file, answered = await self._owners.ask(request, timeout_s=FORWARD_SLOW_S)
        if answered is not None:
            return answered
        # A thaw must not wait for other guests' trims.
        is_thaw = request.action == pb.GUEST_FILE_SYSTEM_ACTION_THAW
        async with _time_limit(file), contextlib.nullcontext() if is_thaw else self._slow_slots:
            reply = await self._ask(file, order, timeout_s=SLOW_S)
        return pb.ManageGuestFileSystemsResponse(json=msgspec.json.encode(reply).decode())

    async def RequestGuestPowerChange(self, request: pb.RequestGuestPowerChangeRequest, context: Any) -> Any:
        order = _command(POWER_COMMANDS, request.change, "change")
        file, answered = await self._owners.ask(request)
        if answered is None:
            # Success looks like a guest agent that does not run, so first check that it does.
            await self._ask(file, guest_agent.command("guest-ping"))
            with contextlib.suppress(Refused):
                await self._runtime.vms.ask_agent(file.vmid, order, timeout_s=POWER_S)
        return pb.RequestGuestPowerChangeResponse()

    async def _ask(self, file: GuestFile, order: str, *, timeout_s: int = QUERY_S) -> Any:
        if file.kind is not GuestKind.vm:
            raise Unsupported(
                f"{file.vmid} is a container and has no guest agent", remedy="list the container's interfaces instead"
            )
        return guest_agent.parse_response(await self._runtime.vms.ask_agent(file.vmid, order, timeout_s=timeout_s))


def _command(names: Mapping[Any, str], value: int, field: str) -> str:
    if value not in names:
        raise InvalidInput(f"missing or unknown {field}", field=field)
    return guest_agent.command(names[value])


@contextlib.asynccontextmanager
async def _time_limit(file: GuestFile) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(SLOW_S):
            yield
    except TimeoutError:
        raise Timeout(
            f"the guest agent of VM {file.vmid} did not finish within {SLOW_S} s",
            remedy="a freeze or trim may still complete; check the guest before retrying",
        ) from None
