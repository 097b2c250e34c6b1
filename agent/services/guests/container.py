"""ContainerService: runs commands in containers and updates their images, on the node that owns them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from agent.access.authz.authorizer import current_authorizer
from agent.access.authz.guest_options import allocates, needs_of_volume
from agent.access.caller import current_caller
from agent.guests.disk_config import parse_disk
from agent.guests.image_update import require_replaceable, update_image
from agent.guests.inventory import GuestFile, GuestKind
from agent.host.piped import run_piped
from agent.hypervisors.driver import RunState
from agent.services.guest_rpc import GuestRpcService, GuestTask, guest_task
from agent.services.registry import Registry
from kvorum.errors import InvalidInput, KvorumError, Refused
from kvorum.ids import Volid, parse_volid
from kvorum.v1 import container_pb2 as pb
from kvorum.v1 import container_pb2_grpc

COMMAND_BYTES_MAX = 64 << 10
# Nodes before 0.4.0 do not say that they have accepted a command, so its input follows after this long.
ACCEPT_S = 2.0


def register(registry: Registry) -> None:
    service = ContainerService(registry.context, registry.guests)
    container_pb2_grpc.add_ContainerServiceServicer_to_server(service, registry.server)


class ContainerService(GuestRpcService, container_pb2_grpc.ContainerServiceServicer):
    async def RunInContainer(self, request_iterator: Any, context: Any) -> None:  # type: ignore[override]  # noqa: N802
        first: pb.RunInContainerRequest = await anext(request_iterator)
        joined = "".join(first.command).encode()
        if not 0 < len(joined) <= COMMAND_BYTES_MAX or b"\0" in joined:
            raise InvalidInput("the command must be 1 byte to 64 KiB long, without NUL characters", field="command")
        file = await self.find(first.name)
        if file.kind is not GuestKind.container:
            raise Refused(f"guest {file.vmid} is a VM", remedy="use its guest agent")

        async def requests() -> AsyncIterator[pb.RunInContainerRequest]:
            yield first
            async for request in request_iterator:
                yield request

        if not self._forwarding.is_here(file.node):
            self._forwarding.require_first_hop(f"guest {file.vmid}")
            await self._pass_on(file.node, requests(), context)
            return
        if (await self._host.observe(file)).state is not RunState.running:
            raise Refused(f"container {file.vmid} is not running", remedy="start or resume it")
        if current_caller().is_node:
            await context.write(pb.RunInContainerResponse())  # `_pass_on` waits for this
        exit_code = await run_piped(
            self._runtime.containers.exec_command(file.vmid, first.command),
            (request.stdin async for request in requests()),
            lambda stdout, stderr: context.write(pb.RunInContainerResponse(stdout=stdout, stderr=stderr)),
        )
        await context.write(pb.RunInContainerResponse(exit_code=exit_code))

    async def _pass_on(self, node: str, requests: AsyncIterator[pb.RunInContainerRequest], context: Any) -> None:
        """Forward a command. grpc.aio replaces the result with an internal error if the call ends during a write."""
        is_accepted = asyncio.Event()

        async def sent() -> AsyncIterator[pb.RunInContainerRequest]:
            yield await anext(requests)
            with suppress(TimeoutError):
                await asyncio.wait_for(is_accepted.wait(), ACCEPT_S)
            async for request in requests:
                yield request

        has_exited = False
        try:
            async for response in self._forwarding.duplex(node, pb.RunInContainerRequest, sent()):
                is_accepted.set()
                has_exited = response.HasField("exit_code")
                if response.ListFields():
                    await context.write(response)
        except KvorumError:
            if not has_exited:
                raise

    @guest_task
    async def UpdateContainerImage(  # noqa: N802
        self, request: pb.UpdateContainerImageRequest, context: Any, file: GuestFile
    ) -> GuestTask:
        if bool(request.template) == request.rollback:
            raise InvalidInput("give either a template or rollback", field="template")
        require_replaceable(file)
        template = Volid(request.template) if request.template else None
        needs = [("rootfs", allocates(parse_volid(parse_disk("rootfs", file.config["rootfs"]).volume)[0]))]
        if template and not parse_volid(template, field="template")[1].startswith("vztmpl/"):
            raise InvalidInput(f"{template} is not a container template", field="template")
        await current_authorizer().require(
            [*needs, *([("template", needs_of_volume(None, template))] if template else [])]
        )
        return GuestTask("vzupdateimage", lambda handle: update_image(self._host, handle, file.vmid, template))
