"""Console tickets and the WebSocket endpoints that redeem them.

A console ticket needs no login, so a page can embed a console without other credentials. It is single-use and valid for
30 seconds.
"""

import asyncio
import hmac
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from gateway.agent import BidiStream
from gateway.call import Call
from gateway.errors import ApiError, from_error
from gateway.handlers.guests.guests import operation
from gateway.handlers.shared_parameters import GUEST_PATH, NODE_PATH
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import ask_guest, rpc_operation
from gateway.schema import Schema, Value, flag, integer, record, text
from gateway.terminal_frames import FrameError, FrameParser, LoginParser, Size
from kvorum.errors import KvorumError
from kvorum.ids import guest_resource, node_resource
from kvorum.node import VNC_PORTS
from kvorum.v1 import cluster_pb2
from kvorum.v1 import console_pb2 as pb

if TYPE_CHECKING:
    from gateway.websocket import WebSocketConnection

# Timeout for the console's first message. A container shell can be slow to start on a busy node.
CONNECT_S = 30.0
LOGIN_S = 10.0
# Clients only echo this number. No port is opened.
PORT = VNC_PORTS.start


async def open_display(call: Call, kind: str) -> Value:
    return await _display_result(call, await _open_guest(call, kind, pb.CONSOLE_KIND_DISPLAY, 0))


async def _display_result(call: Call, console: pb.Console) -> Value:
    authority = await call.agent.ask(cluster_pb2.GetClusterCertificateRequest())
    found = {**_ticket_result(console), "cert": authority.ca_certificate}
    # The VNC server needs no password. This placeholder is for clients that require one.
    return found | ({"password": console.ticket[-8:]} if call.flag("generate-password") else {})


async def open_terminal(call: Call, kind: str) -> Value:
    port = int(call.text("serial").removeprefix("serial") or 0)
    return _ticket_result(await _open_guest(call, kind, pb.CONSOLE_KIND_TERMINAL, port))


async def open_node(console: "pb.ConsoleKind.ValueType", call: Call) -> Value:
    if call.has("cmd") and call.text("cmd") != "login":
        raise ApiError(501, f"shell command '{call.text('cmd')}' is not supported; log in and run it manually")
    request = pb.OpenNodeConsoleRequest(
        name=node_resource(call.text("node")),
        kind=console,
        read_only=call.flag("read-only"),
        width=call.integer("width"),
        height=call.integer("height"),
    )
    answer = await call.agent.ask(request)
    return (
        await _display_result(call, answer.console)
        if console == pb.CONSOLE_KIND_DISPLAY
        else _ticket_result(answer.console)
    )


async def verify(call: Call) -> Value:
    """Verify a console ticket for an ACL path such as `/vms/100` or `/nodes/n1`."""
    _, area, name = (*call.text("path").split("/", 2), "", "")[:3]
    names = {"vms": f"guests/{name}", "nodes": f"nodes/{name}"}
    request = pb.VerifyConsoleTicketRequest(
        ticket=call.text("vncticket"), name=names.get(area, "none"), user=call.text("authid")
    )
    await call.agent.ask(request)
    return None


async def _open_guest(call: Call, kind: str, console: "pb.ConsoleKind.ValueType", port: int) -> pb.Console:
    request = pb.OpenGuestConsoleRequest(
        kind=console,
        port=port,
        read_only=call.flag("read-only"),
        width=call.integer("width"),
        height=call.integer("height"),
    )
    return (await ask_guest(call, kind, request)).console


def _ticket_result(console: pb.Console) -> dict[str, Value]:
    return {"user": console.user, "ticket": console.ticket, "port": PORT, "upid": console.task}


def _viewer_settings(response: pb.OpenViewerResponse) -> Value:
    numbers = ("port", "tls-port", "delete-this-file")
    return {key: int(value) if key in numbers else value for key, value in response.settings.items()}


async def _needs_websocket(_call: Call) -> Value:
    raise ApiError(400, "this is a websocket endpoint: send 'Upgrade: websocket'")


# WebSocket relay


async def relay_console(call: Call, wire: "WebSocketConnection") -> None:
    """Relay data between a WebSocket and a console. Raises `ApiError` or KvorumError only before the upgrade."""
    # Some clients open guest consoles through the node's path, so that path accepts any ticket's resource.
    name = guest_resource(call.integer("vmid")) if call.has("vmid") else ""
    async with call.agent.duplex(pb.AttachConsoleRequest) as line:
        async with asyncio.timeout(CONNECT_S):
            await line.write(pb.AttachConsoleRequest(ticket=call.text("vncticket"), name=name))
            first = await line.read()
        if first is None:
            raise ApiError(500, "the console closed immediately")
        await wire.accept()
        cause = ""
        try:
            if first.kind == pb.CONSOLE_KIND_DISPLAY:
                typing = _relay_vnc_input(wire, line)
            else:
                typing = _relay_terminal_input(wire, line, await _log_in(wire, call.text("vncticket")))
            await _first_of(typing, _relay_output(wire, line))
        except FrameError as error:
            cause = str(error)
        except KvorumError as error:
            cause = from_error(error).reason
        finally:
            await wire.close(cause)


async def _first_of(*parts: Coroutine[Any, Any, None]) -> None:
    """Run the coroutines until one finishes, then cancel the others."""
    tasks = [asyncio.ensure_future(part) for part in parts]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            with suppress(ConnectionError):
                task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _relay_output(wire: "WebSocketConnection", line: BidiStream[pb.AttachConsoleResponse]) -> None:
    while (answer := await line.read()) is not None:
        await wire.send(answer.data)


async def _relay_vnc_input(wire: "WebSocketConnection", line: BidiStream[pb.AttachConsoleResponse]) -> None:
    while data := await wire.receive():
        await line.write(pb.AttachConsoleRequest(data=data))


async def _log_in(wire: "WebSocketConnection", ticket: str) -> bytes:
    """Read the terminal's `USER:TICKET` line, reply `OK` and return any bytes after the line.

    Clients display nothing until they receive `OK`. Raises FrameError.
    """
    login = LoginParser()
    fields: tuple[str, str] | None = None
    try:
        async with asyncio.timeout(LOGIN_S):
            while fields is None:
                data = await wire.receive()
                if not data:
                    raise FrameError("the client disconnected")
                fields = login.feed(data)
    except TimeoutError:
        raise FrameError("timed out waiting for the terminal login") from None
    if not hmac.compare_digest(fields[1].encode(), ticket.encode()):
        raise FrameError("the ticket does not match the one in the URL")
    await wire.send(b"OK")
    return login.rest


async def _relay_terminal_input(
    wire: "WebSocketConnection", line: BidiStream[pb.AttachConsoleResponse], data: bytes
) -> None:
    """Forward terminal input and resize events to the console, starting with the buffered `data`."""
    frames = FrameParser()
    while True:
        for one in frames.feed(data):
            if isinstance(one, Size):
                await line.write(pb.AttachConsoleRequest(columns=one.columns, rows=one.rows))
            else:
                await line.write(pb.AttachConsoleRequest(data=one))
        if not (data := await wire.receive()):
            return


_CONSOLE: dict[str, Schema] = {
    "user": text(),
    "ticket": text("Single-use ticket for `vncwebsocket`, valid for 30 seconds"),
    "port": integer("Placeholder to pass to `vncwebsocket`; no port is opened"),
    "upid": text("UPID of the task that runs while the console is open"),
}
_TERMINAL = record(_CONSOLE)
_DISPLAY = record({**_CONSOLE, "cert": text("Cluster CA certificate"), "password": text(optional=True)})
_READ_ONLY = flag("Discard keyboard and mouse input", default=False)
_WEBSOCKET: dict[str, Schema] = {
    "port": integer(optional=True, minimum=VNC_PORTS.start, maximum=VNC_PORTS.stop - 1),
    "vncticket": text("Console ticket returned by `vncproxy` or `termproxy`", max_length=512),
}
# Size of a terminal rendered over VNC.
_SIZE: dict[str, Schema] = {
    "websocket": flag(optional=True),
    "width": integer("Size in pixels", optional=True, minimum=16, maximum=4096),
    "height": integer("Size in pixels", optional=True, minimum=16, maximum=2160),
}
_LOGIN: dict[str, Schema] = {
    **NODE_PATH,
    "cmd": text(optional=True, choices=("login", "upgrade", "ceph_install")),
    "cmd-opts": text(optional=True),
    "read-only": _READ_ONLY,
}


def _websocket(path: str, names: dict[str, Schema]) -> Operation:
    return Operation(
        method="GET",
        path=f"{path}/vncwebsocket",
        summary="Attach to a console over a WebSocket",
        handler=_needs_websocket,
        talk=relay_console,
        parameters={**names, **_WEBSOCKET},
        place=HandlingNode.named,
        # The console ticket authenticates the request.
        is_public=True,
    )


OPERATIONS: tuple[Operation, ...] = (
    operation("POST", "/vncproxy", "qemu", open_display, "Create a VNC ticket for a VM's display",
              rpc="ConsoleService/OpenGuestConsole",
              parameters={"websocket": flag(optional=True), "generate-password": flag(default=False),
                          "read-only": _READ_ONLY}, result=_DISPLAY),
    operation("POST", "/vncproxy", "lxc", open_display, "Create a VNC ticket for a container's terminal",
              rpc="ConsoleService/OpenGuestConsole", parameters={**_SIZE, "read-only": _READ_ONLY}, result=_DISPLAY),
    operation("POST", "/termproxy", "qemu", open_terminal, "Create a terminal ticket for a VM's serial port",
              rpc="ConsoleService/OpenGuestConsole",
              parameters={"serial": text(optional=True, choices=[f"serial{port}" for port in range(4)]),
                          "read-only": _READ_ONLY}, result=_TERMINAL),
    operation("POST", "/termproxy", "lxc", open_terminal, "Create a terminal ticket for a container",
              rpc="ConsoleService/OpenGuestConsole",
              parameters={"read-only": _READ_ONLY}, result=_TERMINAL),
    Operation(method="POST", path="/nodes/{node}/termproxy", summary="Create a terminal ticket for a node shell",
              handler=partial(open_node, pb.CONSOLE_KIND_TERMINAL), rpc="ConsoleService/OpenNodeConsole", parameters=_LOGIN,
              result=_TERMINAL, place=HandlingNode.named),
    Operation(method="POST", path="/nodes/{node}/vncshell", summary="Create a VNC ticket for a node shell",
              handler=partial(open_node, pb.CONSOLE_KIND_DISPLAY), rpc="ConsoleService/OpenNodeConsole",
              parameters={**_LOGIN, **_SIZE},
              result=_DISPLAY, place=HandlingNode.named),
    rpc_operation("POST", "/nodes/{node}/qemu/{vmid}/spiceproxy", "ConsoleService/OpenViewer",
                  "Create the settings of a .vv file for a desktop viewer",
                  parameters={"proxy": text("The viewer's address for this node", optional=True, max_length=253),
                              "protocol": text("Default: spice", optional=True, choices=("spice", "vnc"))},
                  result=record({}, is_open=True), respond=_viewer_settings),
    _websocket("/nodes/{node}", NODE_PATH),
    _websocket("/nodes/{node}/qemu/{vmid}", GUEST_PATH),
    _websocket("/nodes/{node}/lxc/{vmid}", GUEST_PATH),
    Operation(
        method="POST",
        path="/access/vncticket",
        summary="Check a console ticket without consuming it",
        handler=verify,
        parameters={
            "authid": text("User or API token that opened the console", max_length=64),
            "vncticket": text(max_length=512),
            "path": text("ACL path of the guest or node, such as /vms/100", max_length=64),
            "privs": text("Not checked: only the ticket, user and path are", optional=True, max_length=64),
            "port": integer(optional=True, minimum=0, maximum=65535),
        },
        is_public=True,
    ),
)  # fmt: skip
