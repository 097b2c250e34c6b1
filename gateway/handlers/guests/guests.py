"""`/nodes/{node}/qemu` and `/nodes/{node}/lxc`: create, update and delete guests.

Power operations are in `gateway.handlers.guests.power`.
"""

import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from gateway.call import Call
from gateway.errors import ApiError, invalid_parameters
from gateway.handlers.guests.guest_options import (
    CONFIGS,
    NEW_SETTINGS,
    SETTINGS,
    config_response,
    request_settings,
    typed_value,
    with_separated_env,
)
from gateway.handlers.shared_parameters import (
    DIGEST,
    GUEST_PATH,
    KINDS,
    NODE_PATH,
    TASK,
    VMID,
    digest_of,
    version_of,
)
from gateway.handlers.storages import backups
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import ask_guest
from gateway.schema import NULL, Schema, Value, flag, integer, many, number, record, text, words
from kvorum.client.guests import current_settings
from kvorum.config.guest import CONTAINER_VOLUME_KEY, VM_DISK_KEY
from kvorum.config.options import is_enabled
from kvorum.errors import AlreadyExists
from kvorum.ids import node_resource
from kvorum.v1 import guest_pb2 as pb
from kvorum.v1.snapshot_pb2 import GetSnapshotRequest
from kvorum.v1.task_pb2 import WaitTaskRequest

# Root volume size for a container created without `rootfs`, as in Proxmox VE.
DEFAULT_ROOT_GIB = "4"
_BARE_SIZE = re.compile(r"((?:^|,)(?:volume=|file=)?)([0-9]+(?:\.[0-9]+)?)(?=,|$)")

GuestHandler = Callable[[Call, str], Awaitable[Value]]


async def find(call: Call, kind: str, *, view: pb.GuestView.ValueType = pb.GUEST_VIEW_FULL) -> pb.Guest:
    """Fetch the guest named in the request path. The basic `view` is much cheaper. Raises `ApiError`."""
    return (await ask_guest(call, kind, pb.GetGuestRequest(view=view))).guest


async def snapshot_config(call: Call, kind: str, name: str) -> Value:
    found = await ask_guest(call, kind, GetSnapshotRequest(snapshot=name))
    return {
        **config_response(found.config, kind),
        "description": found.snapshot.description,
        "digest": digest_of(found.version),
    }


async def show_config(call: Call, kind: str) -> Value:
    if call.has("snapshot"):
        return await snapshot_config(call, kind, call.text("snapshot"))
    guest = await find(call, kind, view=pb.GUEST_VIEW_BASIC)
    config = current_settings(guest) if call.flag("current") else guest.config
    raw = {"lxc": [line.split(": ", 1) for line in guest.lxc_settings]} if guest.lxc_settings else {}
    return {**config_response(with_separated_env(config), kind), **raw, "digest": digest_of(guest.version)}


async def show_pending(call: Call, kind: str) -> Value:
    """List each key with its current value, and its new value or `delete` if a change is pending."""
    guest = await find(call, kind, view=pb.GUEST_VIEW_BASIC)
    current = {**config_response(current_settings(guest), kind), "digest": digest_of(guest.version)}
    rows: dict[str, dict[str, Value]] = {key: {"value": value} for key, value in current.items()}
    for one in guest.pending:
        row = rows.setdefault(one.key, {})
        row.update({"pending": typed_value(kind, one.key, one.value)} if one.HasField("value") else {"delete": 1})
    return [{"key": key, **rows[key]} for key in sorted(rows)]


def already_exists(kind: str, vmid: int, error: AlreadyExists) -> ApiError:
    word = "VM" if kind == "qemu" else "CT"
    return ApiError(500, f"unable to create {word} {vmid}: it already exists\n{error.message}")


async def create(call: Call, kind: str) -> Value:
    vmid, node = call.integer("vmid"), call.text("node")
    if call.flag("restore") or call.has("archive"):
        try:
            return await backups.restore(call, kind, request_settings(call, kind))
        except AlreadyExists as error:
            raise already_exists(kind, vmid, error) from error
    for name in filter(call.flag, ("live-restore", "ignore-unpack-errors", "allow-damaged")):
        raise invalid_parameters({name: "applies only to a restore"})
    if call.flag("force"):
        raise invalid_parameters({"force": "overwriting an existing guest is not supported; delete it first"})
    settings = request_settings(call, kind)
    if storage := call.text("storage") or ("local" if call.has("ostemplate") else ""):
        settings = _with_storage({"rootfs": DEFAULT_ROOT_GIB, **settings} if kind == "lxc" else settings, storage)
    request = pb.CreateGuestRequest(
        vmid=vmid,
        kind=KINDS[kind],
        node=node_resource(node),
        config=settings,
        template=call.text("ostemplate"),
        password=call.text("password"),
        ssh_public_keys=call.text("ssh-public-keys"),
        start=call.flag("start"),
        pool=call.text("pool"),
    )
    try:
        answer = await call.agent.ask(request)
    except AlreadyExists as error:
        raise already_exists(kind, vmid, error) from error
    return answer.task


def _with_storage(settings: dict[str, str], storage: str) -> dict[str, str]:
    """Name the storage in each disk that gives only a size."""
    return {
        key: _BARE_SIZE.sub(lambda match: f"{match[1]}{storage}:{match[2]}", value, count=1)
        if VM_DISK_KEY.fullmatch(key) or CONTAINER_VOLUME_KEY.fullmatch(key)
        else value
        for key, value in settings.items()
    }


async def change(call: Call, kind: str) -> Value:
    return await _change(call, kind, in_background=False)


async def change_in_background(call: Call, kind: str) -> Value:
    return await _change(call, kind, in_background=True)


async def _change(call: Call, kind: str, *, in_background: bool) -> Value:
    deleted = ["ide2" if key == "cdrom" else key for key in call.words("delete")]
    if call.flag("skiplock") and "lock" in deleted:
        await ask_guest(call, kind, pb.UnlockGuestRequest())
        deleted.remove("lock")
    request = pb.UpdateGuestRequest(
        config=request_settings(call, kind),
        delete_keys=deleted,
        revert_keys=call.words("revert"),
        erase=call.flag("force"),
        expected_version=version_of(call.text("digest")),
        as_task=in_background,
    )
    answer = await ask_guest(call, kind, request)
    return answer.task if in_background else None


async def _stop_for_deletion(call: Call, kind: str) -> None:
    """Stop a running container, unless its deletion is going to be refused for another reason."""
    await call.require(f"/vms/{call.integer('vmid')}", "VM.Allocate")
    guest = await find(call, kind)
    is_kept = guest.lock or is_enabled(guest.config, "protection") or (guest.ha_managed and not call.flag("purge"))
    if not is_kept and guest.state in (pb.GUEST_STATE_RUNNING, pb.GUEST_STATE_PAUSED):
        upid = (await ask_guest(call, kind, pb.StopGuestRequest())).task
        if error := (await call.agent.ask(WaitTaskRequest(upid=upid))).task.error:
            raise ApiError(500, error)


async def delete(call: Call, kind: str) -> Value:
    if kind == "lxc" and call.flag("force"):
        await _stop_for_deletion(call, kind)
    request = pb.DeleteGuestRequest(purge=call.flag("purge"), free_unreferenced=call.flag("destroy-unreferenced-disks"))
    return (await ask_guest(call, kind, request)).task


_CDROM = {"cdrom": text("An ISO volume or `none`; short for ide2 with media=cdrom", optional=True)}
_COMMON_CREATE_PARAMETERS: dict[str, Schema] = {
    "pool": text(optional=True),
    "storage": text(optional=True),
    "bwlimit": number(optional=True, minimum=0, maximum=2**40),
    "unique": flag(optional=True),
    "force": flag(optional=True),
    "allow-damaged": backups.ALLOW_DAMAGED,
    "start": flag(default=False),
}
_CREATE_PARAMETERS: dict[str, dict[str, Schema]] = {
    "qemu": {
        **_COMMON_CREATE_PARAMETERS,
        **_CDROM,
        "archive": text(optional=True),
        "live-restore": flag("Start the VM at once and restore its disks while it runs", optional=True),
    },
    "lxc": {
        **_COMMON_CREATE_PARAMETERS,
        "ostemplate": text("Volume ID of the container template", optional=True),
        "restore": flag(optional=True),
        "ignore-unpack-errors": flag("In a restore, skip files that cannot be created", optional=True),
        "password": text("Password of root in the container", optional=True),
        "ssh-public-keys": text("Authorized keys of root, one per line", optional=True),
    },
}
_UPDATE_PARAMETERS: dict[str, Schema] = {
    "delete": words("Config keys to remove", optional=True),
    "revert": words("Keys whose pending changes are discarded", optional=True),
    "digest": DIGEST,
    "force": flag("Erase deleted disks instead of keeping them as unused", optional=True),
    "skiplock": flag("With delete=lock, remove a stale lock. A locked guest refuses all other changes", optional=True),
    "background_delay": integer(optional=True, minimum=0, maximum=3600),
}
_KIND_NAMES = {"qemu": "virtual machine", "lxc": "container"}
_ANY_PENDING = many(record({"key": text()}, is_open=True))


def operation(method: str, path: str, kind: str, answering: GuestHandler, summary: str, **more: Any) -> Operation:
    """Define a VM or container operation. `path` is relative to the guest's path."""
    parameters = {**GUEST_PATH, **more.pop("parameters", {})}
    return Operation(
        method=method,
        path=f"/nodes/{{node}}/{kind}/{{vmid}}{path}",
        summary=summary,
        handler=partial(_bound, answering, kind),
        parameters=parameters,
        place=HandlingNode.owner,
        **more,
    )


async def _bound(answering: GuestHandler, kind: str, call: Call) -> Value:
    return await answering(call, kind)


def _rows(kind: str) -> tuple[Operation, ...]:
    word = _KIND_NAMES[kind]
    making = Operation(
        method="POST",
        path=f"/nodes/{{node}}/{kind}",
        summary=f"Create a {word}",
        handler=partial(_bound, create, kind),
        rpc="GuestService/CreateGuest",
        parameters={**NODE_PATH, "vmid": VMID, **NEW_SETTINGS[kind], **_CREATE_PARAMETERS[kind]},
        result=TASK,
        place=HandlingNode.named,
    )
    changing = {**SETTINGS[kind], **_UPDATE_PARAMETERS, **(_CDROM if kind == "qemu" else {})}
    rows = [
        making,
        operation("GET", "/config", kind, show_config, f"Get a {word}'s config",
                  rpc="GuestService/GetGuest", result=CONFIGS[kind],
                  parameters={"current": flag(default=False), "snapshot": text(optional=True)}),
        operation("PUT", "/config", kind, change, f"Update a {word}'s config", rpc="GuestService/UpdateGuest", result=NULL,
                  parameters=changing),
        operation("DELETE", "", kind, delete, f"Delete a {word} and its volumes",
                  rpc="GuestService/DeleteGuest", result=TASK,
                  parameters={"purge": flag("Also remove the guest from HA", default=False), "skiplock": flag(optional=True),
                              "force": flag("Stop a running container first", optional=True),
                              "destroy-unreferenced-disks": flag(optional=True)}),
        operation("GET", "/pending", kind, show_pending, f"List a {word}'s current and pending settings",
                  rpc="GuestService/GetGuest", result=_ANY_PENDING),
    ]  # fmt: skip
    if kind == "qemu":
        rows.append(
            operation("POST", "/config", kind, change_in_background, f"Update a {word}'s config in a background task",
                      rpc="GuestService/UpdateGuest", result=TASK, parameters=changing)
        )  # fmt: skip
    return tuple(rows)


OPERATIONS = (*_rows("qemu"), *_rows("lxc"))
