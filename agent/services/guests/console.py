"""ConsoleService: console tickets and streams. The ticket is the only credential needed to attach.

The node that hosts the console issues and validates its tickets. Other nodes proxy the stream.
"""

import asyncio
import logging
import re
import secrets
from collections.abc import AsyncIterator
from contextlib import ExitStack
from typing import Any
from urllib.parse import urlsplit

import grpc

from agent.access.authn.login import Authenticator
from agent.access.authz.policy import need_of, require
from agent.access.caller import current_caller, forwarded
from agent.consoles import session, viewers
from agent.consoles.streams import ConsoleStream, PtyStream, SocketStream
from agent.consoles.tickets import TICKET_S, Console, ConsoleRegistry, ConsoleTarget, Kind, invalid_ticket, node_of
from agent.context import AgentContext
from agent.guests.inventory import GuestFile, GuestKind
from agent.hypervisors.driver import RunState
from agent.rpc.errors import unreachable
from agent.services.forwarding import Forwarding
from agent.services.guest_rpc import task_user
from agent.services.guest_runtime import GuestRuntime
from agent.services.owner_routing import OwnerRouter
from agent.services.registry import Registry
from agent.tasks import TaskHandle
from kvorum.errors import InvalidInput, KvorumError, NotFound, PermissionDenied, Refused, Unsupported
from kvorum.ids import guest_resource, node_resource, parse_guest_resource, parse_node_resource
from kvorum.privileges import ROOT_USER
from kvorum.v1 import console_pb2 as pb
from kvorum.v1 import console_pb2_grpc

log = logging.getLogger(__name__)

Stub = console_pb2_grpc.ConsoleServiceStub

FIRST_MESSAGE_S = 10.0
CHUNK_BYTES = 1024 * 1024
KINDS = {
    pb.CONSOLE_KIND_UNSPECIFIED: Kind.terminal,
    pb.CONSOLE_KIND_DISPLAY: Kind.display,
    pb.CONSOLE_KIND_TERMINAL: Kind.terminal,
    pb.CONSOLE_KIND_SHELL: Kind.shell,
}
_PROTO_KINDS = {
    Kind.display: pb.CONSOLE_KIND_DISPLAY,
    Kind.terminal: pb.CONSOLE_KIND_TERMINAL,
    Kind.shell: pb.CONSOLE_KIND_SHELL,
}
# root gets a shell directly. Other users get the host's login prompt.
LOGIN = ("login",)
ROOT_LOGIN = ("login", "-f", "root")


def register(registry: Registry) -> None:
    service = ConsoleService(registry.context, registry.guests, registry.access)
    console_pb2_grpc.add_ConsoleServiceServicer_to_server(service, registry.server)


class ConsoleService(console_pb2_grpc.ConsoleServiceServicer):
    def __init__(self, context: AgentContext, runtime: GuestRuntime, access: Authenticator) -> None:
        self._access = access
        self._context = context
        self._runtime = runtime
        self._forwarding = Forwarding(context)
        self._owners = OwnerRouter(context, runtime)
        self._consoles = ConsoleRegistry(lambda: context.require_identity().node_name)
        self._spice = viewers.SpiceProxy()

    async def OpenGuestConsole(  # noqa: N802
        self, request: pb.OpenGuestConsoleRequest, context: Any
    ) -> pb.OpenGuestConsoleResponse:
        file, answered = await self._owners.ask(request)
        if answered is not None:
            return answered
        kind = KINDS.get(request.kind, Kind.terminal)
        place = ConsoleTarget(guest_resource(file.vmid), kind, request.port, request.width, request.height)
        if (await self._runtime.host.observe(file)).state is RunState.stopped:
            raise Refused(f"guest {file.vmid} is not running", remedy="start it")
        check_console(file, place)
        return pb.OpenGuestConsoleResponse(console=self._open("OpenGuestConsole", str(file.vmid), place, request))

    async def OpenViewer(self, request: pb.OpenViewerRequest, context: Any) -> pb.OpenViewerResponse:  # noqa: N802
        file, answered = await self._owners.ask(request)
        if answered is not None:
            if request.proxy and answered.settings["type"] == "spice":
                owner = urlsplit(answered.settings["proxy"]).hostname or ""
                await self._spice.add_remote(answered.settings["host"], owner, valid_s=TICKET_S)
                answered.settings["proxy"] = viewers.proxy_url(request.proxy)
            return answered
        protocol = request.protocol or "spice"
        if protocol not in ("spice", "vnc"):
            raise InvalidInput(f"invalid protocol {protocol!r}", field="protocol", remedy="use spice or vnc")
        if not re.fullmatch(r"[A-Za-z0-9.:-]{0,253}", request.proxy):
            raise InvalidInput("invalid host name or address", field="proxy")
        if file.kind is not GuestKind.vm or (await self._runtime.host.observe(file)).state is RunState.stopped:
            raise Refused(f"guest {file.vmid} is not a running VM")
        place = ConsoleTarget(guest_resource(file.vmid), Kind.display)
        check_console(file, place)
        address = ("" if current_caller().via else request.proxy) or self._context.require_identity().address
        console = self._register("OpenViewer", place, request, is_read_only=False)
        with ExitStack() as stack:
            stack.callback(self._consoles.discard, console)
            settings = await self._listen(protocol, file, console, address, stack)
            cleanup = stack.pop_all()

        async def work(handle: TaskHandle) -> None:
            with cleanup:
                await self._consoles.last(console, handle)

        upid = self._context.tasks.start(f"{protocol}proxy", str(file.vmid), console.user, work)
        settings |= {"type": protocol, "title": f"VM {file.vmid}", "delete-this-file": "1"}
        return pb.OpenViewerResponse(settings=settings, task=upid)

    async def _listen(
        self, protocol: str, file: GuestFile, console: Console, address: str, cleanup: ExitStack
    ) -> dict[str, str]:
        """Accept a viewer until `cleanup` is closed, and return the viewer's settings."""
        if protocol == "vnc":
            listener = viewers.VncListener(console, self._runtime.vms.display(file.vmid))
            server, port = await listener.listen()
            cleanup.callback(server.close)
            return {"host": address, "port": str(port), "password": listener.password}
        password = secrets.token_hex(20)
        display = await self._runtime.vms.open_spice(file.vmid, password, valid_s=TICKET_S)
        tls, settings = await asyncio.to_thread(viewers.spice_tls, self._context.paths.pki)
        token = await self._spice.add(console, display, tls)
        cleanup.callback(self._spice.remove, token)
        return settings | {"host": token, "password": password, "proxy": viewers.proxy_url(address)}

    async def OpenNodeConsole(  # noqa: N802
        self, request: pb.OpenNodeConsoleRequest, context: Any
    ) -> pb.OpenNodeConsoleResponse:
        node = parse_node_resource(request.name, field="name")
        if not self._forwarding.is_here(node):
            self._forwarding.require_first_hop(f"node {node}")
            return await self._forwarding.call(node, request)
        kind = Kind.shell if current_caller().is_root else Kind.terminal
        if request.kind == pb.CONSOLE_KIND_DISPLAY:
            kind = Kind.display
        place = ConsoleTarget(node_resource(node), kind, 0, request.width, request.height)
        return pb.OpenNodeConsoleResponse(console=self._open("OpenNodeConsole", "", place, request))

    async def VerifyConsoleTicket(  # noqa: N802
        self, request: pb.VerifyConsoleTicketRequest, context: Any
    ) -> pb.VerifyConsoleTicketResponse:
        node = node_of(request.ticket)
        if self._forwarding.is_here(node):
            self._consoles.look(request.ticket, name=request.name, user=request.user)
            return pb.VerifyConsoleTicketResponse()
        self._channel(node)
        return await self._forwarding.call(node, request)

    # Write to the context instead of yielding, because closing either direction must close both.
    async def AttachConsole(self, request_iterator: Any, context: Any) -> None:  # type: ignore[override]  # noqa: N802
        requests = aiter(request_iterator)
        try:
            async with asyncio.timeout(FIRST_MESSAGE_S):
                first: pb.AttachConsoleRequest = await anext(requests)
        except (StopAsyncIteration, TimeoutError):
            raise invalid_ticket() from None
        node = node_of(first.ticket)
        if not self._forwarding.is_here(node):
            await self._pass_on(node, first, requests, context)
            return
        console = self._consoles.enter(first.ticket, name=first.name)
        try:
            line = await self._connect(console)
            try:
                await context.write(pb.AttachConsoleResponse(kind=_PROTO_KINDS[console.place.kind], user=console.user))
                await session.run_session(console, line, _inputs(first, requests), lambda data: _write(context, data))
            finally:
                await asyncio.shield(line.close())
        except KvorumError as error:
            # Record the error in the console's task log.
            console.end(error.message)
            raise
        finally:
            console.is_over.set()

    def _open(self, method: str, subject: str, place: ConsoleTarget, request: Any) -> pb.Console:
        console = self._register(method, place, request, is_read_only=request.read_only)
        task_type = "vncproxy" if subject else "vncshell"
        upid = self._context.tasks.start(
            task_type, subject, console.user, lambda handle: self._consoles.last(console, handle)
        )
        return pb.Console(ticket=console.ticket, task=upid, user=console.user)

    def _register(self, method: str, place: ConsoleTarget, request: Any, *, is_read_only: bool) -> Console:
        user, caller = task_user(), current_caller()

        async def is_allowed() -> bool:
            """Repeat the permission check of the original call."""
            try:
                # Check root too: it needs no privileges, but its session may have been revoked.
                principal = await self._access.principal(caller)
                need = need_of(caller, f"/kvorum.v1.ConsoleService/{method}")
                if need is not None:
                    require(need, request, principal)
            except PermissionDenied:
                return False
            except KvorumError as error:
                log.info("cannot recheck console access for %s: %s", user, error.message)
            return True

        return self._consoles.open(place, user, is_read_only=is_read_only, is_allowed=is_allowed)

    async def _connect(self, console: Console) -> ConsoleStream:
        """Open the console's byte stream. Raises Refused, NotFound, CommandFailed."""
        place = console.place
        if place.name.startswith("nodes/"):
            return _with_display(place, await PtyStream.open(ROOT_LOGIN if console.user == ROOT_USER else LOGIN))
        # Read the local replica so that consoles remain available for troubleshooting without quorum.
        file = await self._runtime.host.inventory.find(parse_guest_resource(place.name))
        if file.kind is GuestKind.container:
            mode = "shell" if place.kind is Kind.shell else file.config.get("cmode", "tty")
            return _with_display(place, await PtyStream.open(self._runtime.containers.console_command(file.vmid, mode)))
        if place.kind is Kind.display:
            return await SocketStream.open(self._runtime.vms.display(file.vmid))
        # QEMU serves one serial client at a time and silently blocks a second one.
        await self._consoles.take_over(console)
        return await SocketStream.open(self._runtime.vms.serial(file.vmid, place.port))

    def _channel(self, node: str) -> grpc.aio.Channel:
        """Return a channel to the node named in a ticket. The ticket is not yet verified, so the name is untrusted."""
        if current_caller().is_node:
            raise invalid_ticket()
        try:
            return self._context.peers.agent(node)
        except NotFound:
            raise invalid_ticket() from None

    async def _pass_on(
        self, node: str, first: pb.AttachConsoleRequest, requests: AsyncIterator[pb.AttachConsoleRequest], context: Any
    ) -> None:
        async def sent() -> AsyncIterator[pb.AttachConsoleRequest]:
            yield first
            async for request in requests:
                yield request

        call = Stub(self._channel(node)).AttachConsole(sent(), metadata=forwarded())
        try:
            async for answer in call:
                await context.write(answer)
        except grpc.aio.AioRpcError as error:
            raise unreachable(error, node) from error
        finally:
            call.cancel()


def _with_display(place: ConsoleTarget, line: ConsoleStream) -> ConsoleStream:
    """Wrap a terminal stream in a VNC renderer if the client requested a display."""
    if place.kind is not Kind.display:
        return line
    # Import lazily: fonts and imaging are slow to load and rarely needed.
    from agent.consoles.vnc_terminal import VncTerminal

    return VncTerminal(line, name=place.name, width=place.width, height=place.height)


def check_console(file: GuestFile, place: ConsoleTarget) -> None:
    """Check that the guest's config provides the requested console. Raises Refused, Unsupported."""
    if file.kind is GuestKind.container:
        return
    vga = file.config.get("vga", "std")
    if place.kind is Kind.shell:
        raise Unsupported(
            f"guest {file.vmid} is a VM; only containers offer a shell without login", remedy="open its terminal"
        )
    if place.kind is Kind.display and vga.removeprefix("type=").startswith(("none", "serial")):
        raise Refused(f"guest {file.vmid} has no display (vga: {vga})", remedy="open its terminal (termproxy)")
    if place.kind is Kind.terminal and file.config.get(f"serial{place.port}") != "socket":
        raise Refused(
            f"guest {file.vmid} has no serial port {place.port} of type socket",
            remedy=f"set 'serial{place.port}: socket', then shut down and start the guest",
        )


async def _inputs(
    first: pb.AttachConsoleRequest, requests: AsyncIterator[pb.AttachConsoleRequest]
) -> AsyncIterator[session.Input]:
    yield session.Input(first.data, first.columns, first.rows)
    async for request in requests:
        yield session.Input(request.data, request.columns, request.rows)


async def _write(context: Any, data: bytes) -> None:
    """Send console output in chunks, because a large framebuffer update exceeds the message size limit."""
    for begin in range(0, len(data), CHUNK_BYTES):
        await context.write(pb.AttachConsoleResponse(data=data[begin : begin + CHUNK_BYTES]))
