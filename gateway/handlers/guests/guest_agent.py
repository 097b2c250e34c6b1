"""`/nodes/{node}/qemu/{vmid}/agent`: QEMU guest agent queries and commands. Also lists container interfaces."""

import base64
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

import msgspec

from gateway.call import Call
from gateway.handlers.guests.guests import operation
from gateway.operation import Operation
from gateway.rpc_operation import ask_guest
from gateway.schema import ANYTHING, Schema, Value, flag, integer, many, record, text
from kvorum.errors import InvalidInput
from kvorum.v1 import guest_agent_pb2 as pb
from kvorum.v1 import guest_pb2

# Longer than the node agent's own timeout for the guest agent.
RPC_TIMEOUT_S = 20.0
SLOW_TIMEOUT_S = 115.0
INPUT_MAX = 64 * 1024
READ_MAX = 16 * 1024 * 1024
WRITE_MAX = 60 * 1024

# Maps each REST path to its query and summary. Guest agent responses are returned unchanged.
FACTS = {
    "get-fsinfo": (pb.GUEST_AGENT_FACTS_FILE_SYSTEMS, "List the guest's mounted file systems"),
    "get-host-name": (pb.GUEST_AGENT_FACTS_HOST_NAME, "Get the guest's hostname"),
    "get-memory-block-info": (pb.GUEST_AGENT_FACTS_MEMORY_BLOCK_SIZE, "Get the guest's memory block size"),
    "get-memory-blocks": (pb.GUEST_AGENT_FACTS_MEMORY_BLOCKS, "List the guest's memory blocks"),
    "get-osinfo": (pb.GUEST_AGENT_FACTS_OS, "Get the guest's operating system details"),
    "get-time": (pb.GUEST_AGENT_FACTS_TIME, "Get the guest's Unix time in nanoseconds"),
    "get-timezone": (pb.GUEST_AGENT_FACTS_TIME_ZONE, "Get the guest's time zone"),
    "get-users": (pb.GUEST_AGENT_FACTS_USERS, "List users logged in to the guest"),
    "get-vcpus": (pb.GUEST_AGENT_FACTS_VCPUS, "List the guest's virtual CPUs"),
    "info": (pb.GUEST_AGENT_FACTS_AGENT, "Get the guest agent's version and supported commands"),
    "network-get-interfaces": (pb.GUEST_AGENT_FACTS_NETWORK_INTERFACES, "List the guest's interfaces and addresses"),
}


async def show(facts: "pb.GuestAgentFacts.ValueType", call: Call, kind: str) -> Value:
    request = pb.GetGuestAgentFactsRequest(facts=facts)
    answer = await ask_guest(call, kind, request)
    return {"result": msgspec.json.decode(answer.json or "{}")}


async def show_freeze_status(call: Call, kind: str) -> Value:
    answer = await ask_guest(call, kind, pb.GetGuestFreezeStatusRequest())
    return {"result": "frozen" if answer.frozen else "thawed"}


async def manage_file_systems(action: "pb.GuestFileSystemAction.ValueType", call: Call, kind: str) -> Value:
    request = pb.ManageGuestFileSystemsRequest(action=action)
    answer = await ask_guest(call, kind, request, timeout_s=SLOW_TIMEOUT_S)
    return {"result": msgspec.json.decode(answer.json or "{}")}


async def change_power(change: "pb.GuestPowerChange.ValueType", call: Call, kind: str) -> Value:
    await ask_guest(call, kind, pb.RequestGuestPowerChangeRequest(change=change))
    return {"result": {}}


async def run_named(call: Call, kind: str) -> Value:
    await call.require(f"/vms/{call.integer('vmid')}", "VM.GuestAgent.Unrestricted")
    return await _COMMANDS[call.text("command")].handler(call, kind)


async def read_file(call: Call, kind: str) -> Value:
    request = pb.GetGuestFileRequest(path=call.text("file"), offset=call.integer("offset"), count=call.integer("count"))
    answer = await ask_guest(call, kind, request, timeout_s=SLOW_TIMEOUT_S)
    data = answer.content if call.flag("decode") else base64.b64encode(answer.content)
    try:
        content = data.decode()
    except UnicodeDecodeError:
        # One character for each byte loses nothing.
        content = data.decode("latin-1")
    return {"content": content, "bytes-read": len(answer.content)} | ({"truncated": 1} if answer.truncated else {})


async def write_file(call: Call, kind: str) -> Value:
    content = call.text("content").encode()
    if not call.flag("encode"):
        try:
            content = base64.b64decode(b"".join(content.split()), validate=True)
        except ValueError:
            raise InvalidInput("the content is not valid base64", field="content", remedy="omit encode=0") from None
    request = pb.WriteGuestFileRequest(path=call.text("file"), content=content)
    await ask_guest(call, kind, request, timeout_s=SLOW_TIMEOUT_S)
    return None


async def set_password(call: Call, kind: str) -> Value:
    request = pb.SetGuestPasswordRequest(
        username=call.text("username"), password=call.text("password"), crypted=call.flag("crypted")
    )
    await ask_guest(call, kind, request)
    return {"result": {}}


async def execute(call: Call, kind: str) -> Value:
    request = pb.ExecuteInGuestRequest(command=call.texts("command"), input=call.text("input-data").encode())
    answer = await ask_guest(call, kind, request)
    return {"pid": answer.pid}


async def show_execution(call: Call, kind: str) -> Value:
    request = pb.GetGuestExecutionRequest(pid=call.integer("pid"))
    answer = await ask_guest(call, kind, request)
    row: dict[str, Value] = {"exited": int(answer.exited)}
    if answer.HasField("exit_code"):
        row["exitcode"] = answer.exit_code
    if answer.HasField("signal"):
        row["signal"] = answer.signal
    for name, output, is_cut in (
        ("out", answer.output, answer.output_truncated),
        ("err", answer.error_output, answer.error_output_truncated),
    ):
        if output:
            row[f"{name}-data"] = output.decode(errors="replace")
        if is_cut:
            row[f"{name}-truncated"] = 1
    return row


async def show_interfaces(call: Call, kind: str) -> Value:
    request = guest_pb2.ListContainerInterfacesRequest()
    answer = await ask_guest(call, kind, request)
    return [_interface(one) for one in answer.interfaces]


def _interface(one: guest_pb2.ContainerInterface) -> Value:
    """Convert an interface to its REST form. `inet` and `inet6` repeat each family's first address for older clients."""
    row: dict[str, Value] = {
        "name": one.interface,
        "hwaddr": one.hardware_address,
        "hardware-address": one.hardware_address,
    }
    addresses: list[Value] = []
    for text_ in one.addresses:
        address, _, prefix = text_.partition("/")
        family = "inet6" if ":" in address else "inet"
        row.setdefault(family, text_)
        addresses.append({"ip-address": address, "ip-address-type": family, "prefix": prefix or "0"})
    return row | {"ip-addresses": addresses}


class _Command(NamedTuple):
    method: str
    rpc: str
    handler: Callable[[Call, str], Awaitable[Value]]
    summary: str


# The commands without parameters, by path.
_COMMANDS = {
    "ping": _Command(
        "POST",
        "GetGuestAgentFacts",
        partial(show, pb.GUEST_AGENT_FACTS_UNSPECIFIED),
        "Check that the guest agent responds",
    ),
    **{
        name: _Command("GET", "GetGuestAgentFacts", partial(show, facts), summary)
        for name, (facts, summary) in FACTS.items()
    },
    "fsfreeze-status": _Command(
        "POST", "GetGuestFreezeStatus", show_freeze_status, "Check whether the guest's file systems are frozen"
    ),
    **{
        name: _Command(
            "POST", "ManageGuestFileSystems", partial(manage_file_systems, action), f"{verb} the guest's file systems"
        )
        for name, action, verb in (
            ("fsfreeze-freeze", pb.GUEST_FILE_SYSTEM_ACTION_FREEZE, "Freeze"),
            ("fsfreeze-thaw", pb.GUEST_FILE_SYSTEM_ACTION_THAW, "Thaw"),
            ("fstrim", pb.GUEST_FILE_SYSTEM_ACTION_TRIM, "Trim"),
        )
    },
    **{
        name: _Command("POST", "RequestGuestPowerChange", partial(change_power, change), f"Ask the guest to {verb}")
        for name, change, verb in (
            ("shutdown", pb.GUEST_POWER_CHANGE_SHUTDOWN, "shut down"),
            ("suspend-ram", pb.GUEST_POWER_CHANGE_SUSPEND_RAM, "suspend to RAM"),
            ("suspend-disk", pb.GUEST_POWER_CHANGE_SUSPEND_DISK, "suspend to its own disk"),
            ("suspend-hybrid", pb.GUEST_POWER_CHANGE_SUSPEND_HYBRID, "suspend to RAM and disk"),
        )
    },
}


_FILE = text("Path in the guest", max_length=4096)
_RESULT = record({"result": ANYTHING}, "`result` holds the guest agent's unmodified response")
_EXECUTION: dict[str, Schema] = {
    "exited": flag(),
    "exitcode": integer(optional=True),
    "signal": integer(optional=True),
    **{f"{name}-data": text(optional=True) for name in ("out", "err")},
    **{f"{name}-truncated": flag(optional=True) for name in ("out", "err")},
}
_INTERFACE = record(
    {
        "name": text(),
        "hwaddr": text(),
        "hardware-address": text(),
        "inet": text(optional=True),
        "inet6": text(optional=True),
        "ip-addresses": many(record({"ip-address": text(), "ip-address-type": text(), "prefix": text()})),
    }
)

OPERATIONS: tuple[Operation, ...] = (
    *(
        operation(
            one.method,
            f"/agent/{name}",
            "qemu",
            one.handler,
            one.summary,
            rpc=f"GuestAgentService/{one.rpc}",
            result=_RESULT,
        )
        for name, one in _COMMANDS.items()
    ),
    operation(
        "POST",
        "/agent",
        "qemu",
        run_named,
        "Run a guest agent command that has no parameters",
        privileges="VM.GuestAgent.Unrestricted on /vms/{vmid}",
        parameters={"command": text(choices=sorted(_COMMANDS))},
        result=_RESULT,
    ),
    operation(
        "GET",
        "/agent/file-read",
        "qemu",
        read_file,
        "Read a file in the guest",
        rpc="GuestAgentService/GetGuestFile",
        parameters={
            "file": _FILE,
            "count": integer("Maximum number of bytes", default=READ_MAX, minimum=1, maximum=READ_MAX),
            "offset": integer("First byte to read", default=0, minimum=0, maximum=2**62),
            "decode": flag("Return text. Otherwise return base64, which is exact for any content", default=True),
        },
        result=record({"content": text(), "bytes-read": integer(), "truncated": flag(optional=True)}),
    ),
    operation(
        "POST",
        "/agent/file-write",
        "qemu",
        write_file,
        "Create or replace a file in the guest",
        rpc="GuestAgentService/WriteGuestFile",
        parameters={
            "file": _FILE,
            "content": text(max_length=WRITE_MAX),
            "encode": flag("The content is text. Otherwise it is base64", default=True),
        },
    ),
    operation(
        "POST",
        "/agent/set-user-password",
        "qemu",
        set_password,
        "Set the password of a user in the guest",
        rpc="GuestAgentService/SetGuestPassword",
        parameters={
            "username": text(max_length=256),
            "password": text(max_length=1024),
            "crypted": flag("The password is a crypt(3) hash", default=False),
        },
        result=_RESULT,
    ),
    operation(
        "POST",
        "/agent/exec",
        "qemu",
        execute,
        "Start a program in the guest",
        rpc="GuestAgentService/ExecuteInGuest",
        parameters={
            "command": many(text(), "Program and arguments, one per item"),
            "input-data": text("Text for the program's standard input", optional=True, max_length=INPUT_MAX),
        },
        result=record({"pid": integer()}),
    ),
    operation(
        "GET",
        "/agent/exec-status",
        "qemu",
        show_execution,
        "Get the status and output of a program started in the guest",
        rpc="GuestAgentService/GetGuestExecution",
        parameters={"pid": integer(minimum=0, maximum=2**62)},
        result=record(_EXECUTION),
    ),
    operation(
        "GET",
        "/interfaces",
        "lxc",
        show_interfaces,
        "List a running container's network interfaces",
        rpc="GuestService/ListContainerInterfaces",
        result=many(_INTERFACE),
    ),
)
