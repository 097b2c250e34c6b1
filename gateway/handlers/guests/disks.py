"""Routes that resize, move and detach guest disks."""

from contextlib import suppress
from typing import Any

from gateway.call import Call
from gateway.errors import ApiError, invalid_parameters
from gateway.handlers.guests.guests import find, operation
from gateway.handlers.shared_parameters import DIGEST, STORAGE, TASK, version_of
from gateway.operation import Operation
from gateway.rpc_operation import ask_guest
from gateway.schema import NULL, Schema, Value, flag, integer, number, text, words
from kvorum.config.sizes import parse_size
from kvorum.errors import PermissionDenied
from kvorum.v1 import disk_pb2 as pb
from kvorum.v1 import guest_pb2


async def resize(call: Call, kind: str) -> Value:
    size = call.text("size")
    size_bytes = parse_size(size.removeprefix("+"), field="size")
    if size_bytes >= 2**63:
        raise invalid_parameters({"size": "disk size is too large"})
    request = pb.ResizeDiskRequest(
        disk=call.text("disk"),
        size_bytes=size_bytes,
        grow=size.startswith("+"),
        expected_version=version_of(call.text("digest")),
    )
    return (await ask_guest(call, kind, request)).task


async def move(call: Call, kind: str) -> Value:
    is_reassigning = call.has("target-vmid")
    others = ("storage", "format", "bwlimit") if is_reassigning else ("target-disk", "target-volume", "target-digest")
    if wrong := [name for name in others if call.has(name)]:
        raise invalid_parameters({wrong[0]: f"cannot be used {'with' if is_reassigning else 'without'} 'target-vmid'"})
    if is_reassigning:
        return await _reassign(call, kind)
    if not call.has("storage"):
        raise invalid_parameters({"storage": "a target storage or 'target-vmid' is required"})
    request = pb.MoveDiskRequest(
        disk=call.text("disk" if kind == "qemu" else "volume"),
        storage=call.text("storage"),
        format=call.text("format"),
        bytes_per_second=int(float(str(call.parameters.get("bwlimit", 0))) * 1024),
        delete_source=call.flag("delete"),
        expected_version=version_of(call.text("digest")),
    )
    return (await ask_guest(call, kind, request)).task


async def _reassign(call: Call, kind: str) -> Value:
    noun = "disk" if kind == "qemu" else "volume"
    request = pb.ReassignDiskRequest(
        disk=call.text(noun),
        target_vmid=int(call.number("target-vmid")),
        target_disk=call.text(f"target-{noun}"),
        expected_version=version_of(call.text("digest")),
        expected_target_version=version_of(call.text("target-digest")),
    )
    return (await ask_guest(call, kind, request)).task


async def unlink(call: Call, kind: str) -> Value:
    """Turn attached disks into unused disks, and delete the volumes of disks that are already unused.

    With `force`, delete the volumes of all listed disks. This requires a stopped guest.
    """
    await call.require(f"/vms/{call.integer('vmid')}", "VM.Config.Disk")
    request = guest_pb2.UpdateGuestRequest(delete_keys=call.words("idlist"), erase=call.flag("force"))
    # Without VM.Audit these checks are skipped. The agent never erases a disk that is still attached.
    with suppress(PermissionDenied):
        guest = await find(call, kind)
        if missing := [key for key in request.delete_keys if key not in guest.config]:
            raise invalid_parameters({"idlist": f"disk '{missing[0]}' does not exist"})
        if request.erase and guest.state != guest_pb2.GUEST_STATE_STOPPED:
            message = f"VM {guest.vmid} is running and may be using its disks\nstop it first, or omit 'force'"
            raise ApiError(500, message)
        request.expected_version = guest.version
    await ask_guest(call, kind, request)
    return None


_DISK = text("Config key of the disk, such as scsi0 or rootfs", pattern=r"[a-z]{2,10}[0-9]{0,3}")
_MOVE_PARAMETERS: dict[str, Schema] = {
    "storage": STORAGE.as_optional(),
    "delete": flag("Delete the source volume instead of keeping it as an unused disk", default=False),
    "digest": DIGEST,
    "bwlimit": number("Rate limit in KiB/s", optional=True, minimum=0, maximum=2**40),
    "target-vmid": integer("Reassign the disk to this guest", optional=True, minimum=100, maximum=999_999_999),
    "target-digest": DIGEST,
}


def _rows(kind: str) -> tuple[Operation, ...]:
    row: Any = operation
    sizing = {
        "disk": _DISK,
        "size": text(
            "New size, such as 20G, or +SIZE to grow by that amount", pattern=r"\+?[0-9]{1,15}(?:\.[0-9]{1,9})?[KMGT]?"
        ),
        "digest": DIGEST,
        "skiplock": flag(optional=True),
    }
    moving = {**_MOVE_PARAMETERS, **({"disk": _DISK, "format": text(optional=True, choices=("raw", "qcow2", "vmdk")),
                             "target-disk": text(optional=True), "skiplock": flag(optional=True)}
                            if kind == "qemu" else {"volume": _DISK, "target-volume": text(optional=True)})}  # fmt: skip
    return (
        row("PUT", "/resize", kind, resize, "Grow a disk", rpc="DiskService/ResizeDisk", result=TASK, parameters=sizing),
        row("POST", "/move_disk" if kind == "qemu" else "/move_volume", kind, move, "Move a disk to another storage or guest",
            rpc="DiskService/MoveDisk", result=TASK, parameters=moving),
    )  # fmt: skip


OPERATIONS = (
    *_rows("qemu"),
    *_rows("lxc"),
    operation(
        "PUT", "/unlink", "qemu", unlink, "Detach disks from a virtual machine", rpc="GuestService/UpdateGuest", result=NULL,
        parameters={"idlist": words("Disk keys, such as scsi1,unused0"), "force": flag("Also delete the volumes", default=False)},
    ),
)  # fmt: skip
