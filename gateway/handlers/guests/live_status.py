"""The status fields that only a guest's node knows: process, pause state, balloon and swap."""

from contextlib import suppress

from gateway.call import Call
from gateway.schema import Schema, Value, integer, record, text
from kvorum.client.guests import current_settings
from kvorum.errors import KvorumError
from kvorum.ids import guest_resource
from kvorum.v1 import guest_pb2 as pb
from kvorum.v1.guest_facts_pb2 import GetVmMemoryRequest, GetVmMemoryResponse

_QMP = {pb.GUEST_STATE_RUNNING: "running", pb.GUEST_STATE_PAUSED: "paused", pb.GUEST_STATE_STOPPED: "stopped"}
_MEMORY_TIMEOUT_S = 2.0

LIVE_FIELDS: dict[str, Schema] = {
    **{name: integer(optional=True) for name in ("pid", "swap", "maxswap", "balloon", "freemem")},
    "qmpstatus": text(optional=True),
    "ballooninfo": record(dict.fromkeys(("actual", "max_mem", "total_mem", "free_mem"), integer())).as_optional(),
}


async def ask_memory(call: Call, vmid: int) -> GetVmMemoryResponse:
    """Return a guest's memory use, or no values on an error. The power state must not depend on a busy monitor."""
    with suppress(KvorumError):
        return await call.agent.ask(GetVmMemoryRequest(name=guest_resource(vmid)), timeout_s=_MEMORY_TIMEOUT_S)
    return GetVmMemoryResponse()


async def live_status(call: Call, guest: pb.Guest, memory: GetVmMemoryResponse | None = None) -> dict[str, Value]:
    """Return a guest's `LIVE_FIELDS`, and `mem` if its balloon driver reports."""
    if guest.state not in (pb.GUEST_STATE_RUNNING, pb.GUEST_STATE_PAUSED):
        memory = GetVmMemoryResponse()
    elif memory is None:
        memory = await ask_memory(call, guest.vmid)
    row: dict[str, Value] = {"pid": guest.pid} if guest.pid else {}
    if guest.kind == pb.GUEST_KIND_CONTAINER:
        swap_mib = current_settings(guest).get("swap", "")
        is_valid = swap_mib.isascii() and swap_mib.isdecimal() and len(swap_mib) < 13
        return row | {"swap": memory.swap_used_bytes, "maxswap": int(swap_mib) << 20 if is_valid else 0}
    row["qmpstatus"] = guest.pause_reason or _QMP.get(guest.state, "unknown")
    if memory.HasField("total_bytes"):
        row["balloon"] = memory.total_bytes
    if memory.HasField("managed_bytes"):
        row["mem"] = memory.managed_bytes - memory.free_bytes
        row["freemem"] = memory.free_bytes
        row["ballooninfo"] = {
            "actual": memory.total_bytes,
            "max_mem": guest.memory_bytes,
            "total_mem": memory.managed_bytes,
            "free_mem": memory.free_bytes,
        }
    return row
