"""Power operations for guests and nodes, and current guest status."""

import asyncio
from typing import Any

from gateway.call import Call
from gateway.handlers.guests.guests import find, operation
from gateway.handlers.guests.live_status import LIVE_FIELDS, ask_memory, live_status
from gateway.handlers.shared_parameters import NODE_PATH, STATES, TASK
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import ask_guest, rpc_operation
from gateway.schema import Schema, Value, flag, integer, many, number, record, text
from kvorum.config.properties import parse_bool, parse_properties
from kvorum.errors import KvorumError
from kvorum.ids import node_resource
from kvorum.v1 import guest_pb2 as pb
from kvorum.v1 import node_pb2, overview_pb2
from kvorum.v1.vm_pb2 import HibernateVmRequest


async def show_current(call: Call, kind: str) -> Value:
    """Return a guest's status. The power state is queried live; usage comes from the node's last report."""
    request = overview_pb2.ListResourcesRequest(node=node_resource(call.text("node")), vmid=call.integer("vmid"))
    guest, found, memory = await asyncio.gather(
        find(call, kind), call.agent.ask(request), ask_memory(call, request.vmid), return_exceptions=True
    )
    # In this order, because clients match the first one's message.
    if isinstance(guest, BaseException):
        raise guest
    if isinstance(found, BaseException):
        raise found
    live = await live_status(call, guest, None if isinstance(memory, BaseException) else memory)
    load = next((one for one in found.guests if one.vmid == guest.vmid), overview_pb2.GuestOverview())
    is_running = guest.state in (pb.GUEST_STATE_RUNNING, pb.GUEST_STATE_PAUSED)
    row: dict[str, Value] = {
        "vmid": guest.vmid,
        "name": guest.display_name or f"{'VM' if kind == 'qemu' else 'CT'}{guest.vmid}",
        "status": STATES[guest.state],
        "cpus": load.cpus,
        "cpu": load.cpu if is_running else 0.0,
        "maxmem": guest.memory_bytes,
        "mem": load.memory_used_bytes if is_running else 0,
        "maxdisk": load.root_bytes or load.disk_bytes,
        "disk": load.root_used_bytes if is_running else 0,
        "uptime": guest.uptime_seconds if is_running else 0,
        "netin": load.received_bytes,
        "netout": load.sent_bytes,
        "diskread": load.read_bytes,
        "diskwrite": load.written_bytes,
        "ha": {"managed": int(guest.ha_managed)} | ({"state": load.ha_state} if load.ha_state else {}),
    }
    if guest.warnings:
        row["warnings"] = list(guest.warnings)
    if guest.lock:
        row["lock"] = guest.lock
    if guest.config.get("tags"):
        row["tags"] = guest.config["tags"]
    if guest.config.get("template") == "1":
        row["template"] = 1
    if kind == "lxc":
        row["type"] = "lxc"
    else:
        row["memhost"] = load.memory_host_bytes if is_running else 0
    if kind == "qemu" and _has_agent(guest):
        row["agent"] = 1
    return row | live


def _has_agent(guest: pb.Guest) -> bool:
    try:
        options = parse_properties(guest.config.get("agent", "0"), default_key="enabled")
        return parse_bool(options.get("enabled", "0"))
    except KvorumError:
        return False


async def start(call: Call, kind: str) -> Value:
    call.refuse("machine")
    return (await ask_guest(call, kind, pb.StartGuestRequest())).task


async def stop(call: Call, kind: str) -> Value:
    return (await ask_guest(call, kind, pb.StopGuestRequest())).task


async def shut_down(call: Call, kind: str) -> Value:
    request = pb.ShutdownGuestRequest(timeout_seconds=call.integer("timeout"), force_stop=call.flag("forceStop"))
    return (await ask_guest(call, kind, request)).task


async def reset(call: Call, kind: str) -> Value:
    return (await ask_guest(call, kind, pb.ResetGuestRequest())).task


async def suspend(call: Call, kind: str) -> Value:
    if call.flag("todisk"):
        request = HibernateVmRequest(storage=call.text("statestorage"))
        return (await ask_guest(call, kind, request)).task
    return (await ask_guest(call, kind, pb.SuspendGuestRequest())).task


async def resume(call: Call, kind: str) -> Value:
    return (await ask_guest(call, kind, pb.ResumeGuestRequest())).task


async def send_key(call: Call, kind: str) -> Value:
    await ask_guest(call, kind, pb.SendGuestKeysRequest(keys=call.text("key").split("-")))
    return None


async def shut_node_down(call: Call) -> Value:
    request = node_pb2.ShutdownNodeRequest(
        name=node_resource(call.text("node")), reboot=call.text("command") == "reboot"
    )
    await call.agent.ask(request)
    return None


_COUNTS: dict[str, Schema] = {
    name: integer()
    for name in ("maxmem", "mem", "maxdisk", "disk", "uptime", "netin", "netout", "diskread", "diskwrite", "vmid")
}
_CURRENT = record(
    {
        **_COUNTS,
        "name": text(),
        "status": text(choices=("running", "stopped", "unknown")),
        "cpus": number(),
        "cpu": number(),
        "ha": record({"managed": flag(), "state": text(optional=True)}),
        "warnings": many(text(), "Invalid, unknown and unsupported settings", optional=True),
        "lock": text(optional=True),
        "tags": text(optional=True),
        "template": flag(optional=True),
        "type": text(optional=True),
        "memhost": integer("Host memory that a VM's process uses", optional=True),
        "agent": flag("The guest agent is enabled", optional=True),
        **LIVE_FIELDS,
    }
)
# Accepted for Proxmox VE compatibility and ignored, except `timeout` on shutdown and reboot.
_COMMON_PARAMETERS: dict[str, Schema] = {
    "skiplock": flag("Locks are never bypassed: a locked guest must be unlocked first", optional=True),
    "timeout": integer(optional=True, minimum=0, maximum=2**31 - 1),
}


_SUSPEND_PARAMETERS: dict[str, Schema] = {
    "todisk": flag("Save memory to disk and stop the VM", default=False),
    "statestorage": text(optional=True),
    "skiplock": flag(optional=True),
}


def _rows(kind: str) -> tuple[Operation, ...]:
    word = "virtual machine" if kind == "qemu" else "container"
    row: Any = operation
    return (
        row("GET", "/status/current", kind, show_current, f"Get a {word}'s status", rpc="GuestService/GetGuest",
            result=_CURRENT),
        row("POST", "/status/start", kind, start, f"Start a {word}", rpc="GuestService/StartGuest", result=TASK,
            parameters={**_COMMON_PARAMETERS, "debug": flag(optional=True), "machine": text(optional=True)}),
        row("POST", "/status/stop", kind, stop, f"Stop a {word} immediately", rpc="GuestService/StopGuest", result=TASK,
            parameters={**_COMMON_PARAMETERS, "keepActive": flag(optional=True), "overrule-shutdown": flag(optional=True)}),
        row("POST", "/status/shutdown", kind, shut_down, f"Shut down a {word} gracefully",
            rpc="GuestService/ShutdownGuest", result=TASK,
            parameters={**_COMMON_PARAMETERS, "forceStop": flag("Force a stop if the shutdown times out", default=False),
                        "keepActive": flag(optional=True)}),
        rpc_operation("POST", f"/nodes/{{node}}/{kind}/{{vmid}}/status/reboot", "GuestService/RebootGuest", f"Reboot a {word}",
            parameters={"timeout": _COMMON_PARAMETERS["timeout"]}, fields={"timeout": "timeout_seconds"}, result=TASK),
        row("POST", "/status/suspend", kind, suspend, f"Pause a {word}", rpc="GuestService/SuspendGuest", result=TASK,
            parameters=_SUSPEND_PARAMETERS if kind == "qemu" else {}),
        row("POST", "/status/resume", kind, resume, f"Resume a paused {word}", rpc="GuestService/ResumeGuest", result=TASK,
            parameters={"nocheck": flag(optional=True), "skiplock": flag(optional=True)} if kind == "qemu" else {}),
    )  # fmt: skip


_VM_OPERATION: Any = operation
OPERATIONS = (
    *_rows("qemu"),
    *_rows("lxc"),
    _VM_OPERATION("POST", "/status/reset", "qemu", reset, "Hard-reset a virtual machine",
                 rpc="GuestService/ResetGuest", result=TASK, parameters={"skiplock": flag(optional=True)}),
    _VM_OPERATION("PUT", "/sendkey", "qemu", send_key, "Send a key combination to a virtual machine",
                 rpc="GuestService/SendGuestKeys",
                 parameters={"key": text("Keys, such as ctrl-alt-delete", max_length=256), "skiplock": flag(optional=True)}),
    Operation(
        method="POST",
        path="/nodes/{node}/status",
        summary="Power off or reboot a node",
        handler=shut_node_down,
        rpc="NodeService/ShutdownNode",
        parameters={**NODE_PATH, "command": text(choices=("reboot", "shutdown"))},
        place=HandlingNode.named,
    ),
)  # fmt: skip
