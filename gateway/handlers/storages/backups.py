"""vzdump, restore, file restore and pruning."""

import base64
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import aclosing
from typing import Any

from gateway.call import Call
from gateway.envelope import Download
from gateway.errors import invalid_parameters
from gateway.handlers.shared_parameters import NODE_PATH, TASK, TASK_OR_OK, VMID
from gateway.operation import Handler, HandlingNode, Operation
from gateway.option_schemas import option_parameters, typed_value
from gateway.parameters import as_settings
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, flag, integer, many, record, text
from kvorum.backup_names import parse_backup_name
from kvorum.config.backup import BACKUP_JOB_OPTIONS, BACKUP_OPTIONS
from kvorum.config.vzdump_conf import DEFAULTABLE
from kvorum.errors import Timeout
from kvorum.ids import VMID_MAX, VMID_MIN, node_resource
from kvorum.v1 import backup_pb2 as pb

ALLOW_DAMAGED = flag("In a restore, try a backup that has failed verification or is suspect", optional=True)


def option_values(call: Call, names: Iterable[str]) -> dict[str, str]:
    given = [name for name in names if call.has(name)]
    lists = {name: "\n".join(call.texts(name)) for name in given if isinstance(call.parameters[name], list)}
    return as_settings(call.parameters, [name for name in given if name not in lists]) | lists


def typed_options(values: Mapping[str, str]) -> dict[str, Value]:
    return {
        name: value.splitlines() if name == "exclude-path" else typed_value(BACKUP_JOB_OPTIONS.get(name), value)
        for name, value in sorted(values.items())
    }


async def create(call: Call) -> Value:
    request = pb.CreateBackupRequest(node=node_resource(call.text("node")), options=option_values(call, _OPTIONS))
    return (await call.agent.ask(request)).task or "OK"


async def restore(call: Call, kind: str, settings: Mapping[str, str]) -> Value:
    """Handle a guest creation request that names an archive."""
    call.refuse("password", "ssh-public-keys")
    if not (archive := call.text("archive") or call.text("ostemplate")):
        raise invalid_parameters({"archive" if kind == "qemu" else "ostemplate": "name the backup to restore"})
    request = pb.RestoreBackupRequest(
        node=node_resource(call.text("node")),
        archive=archive,
        vmid=call.integer("vmid"),
        type=kind,
        storage=call.text("storage"),
        force=call.flag("force"),
        unique=call.flag("unique"),
        start=call.flag("start"),
        pool=call.text("pool"),
        bytes_per_second=int(1024 * call.number("bwlimit")),
        config=settings,
        ignore_unpack_errors=call.flag("ignore-unpack-errors"),
        live=call.flag("live-restore"),
        allow_damaged=call.flag("allow-damaged"),
    )
    return (await call.agent.ask(request)).task


async def restore_disk(call: Call) -> Value:
    request = pb.RestoreBackupDiskRequest(
        archive=call.text("archive"),
        disk=call.text("disk"),
        vmid=call.integer("vmid"),
        storage=call.text("storage"),
        bytes_per_second=1024 * call.integer("bwlimit"),
        allow_damaged=call.flag("allow-damaged"),
    )
    return (await call.agent.ask(request)).task


def _file_request(call: Call) -> dict[str, Any]:
    storage, path = call.text("storage"), call.text("filepath")
    try:
        decoded = b"/" if path == "/" else base64.b64decode(path, validate=True)
    except ValueError:
        raise invalid_parameters({"filepath": "use / or a base64-encoded path"}) from None
    archive = f"{storage}:{call.text('volume').removeprefix(f'{storage}:')}"
    return {"node": node_resource(call.text("node")), "archive": archive, "path": decoded}


def _base_name(path: bytes) -> str:
    return path.rpartition(b"/")[2].decode(errors="replace") or "root"


async def list_files(call: Call) -> Value:
    request = pb.ListBackupFilesRequest(**_file_request(call))
    is_vm = (name := parse_backup_name(request.archive)) is not None and name.type == "qemu"
    try:
        # A VM's backup goes on opening. Say so before the web UI or a proxy gives up, after a minute.
        response = await call.agent.ask(request, timeout_s=50 if is_vm else 110)
    except Timeout as error:
        if is_vm:
            raise Timeout("the backup is still being opened", remedy="try again") from error
        raise
    return [
        {
            "filepath": base64.b64encode(one.path).decode(),
            "text": _base_name(one.path),
            "type": one.type,
            "leaf": int(one.type not in ("d", "v")),
            "size": one.size_bytes,
            "mtime": one.change_time,
            **({"target": one.link_target.decode(errors="replace")} if one.link_target else {}),
        }
        for one in response.files
    ]


async def download_file(call: Call) -> Value:
    request = pb.DownloadBackupFileRequest(**_file_request(call))
    responses = call.agent.stream(request, timeout_s=None)
    # An error in the first message can still set the HTTP status.
    first = await anext(responses, pb.DownloadBackupFileResponse())

    async def chunks() -> AsyncIterator[bytes]:
        async with aclosing(responses):
            yield first.data
            async for response in responses:
                yield response.data

    return Download(_base_name(request.path) + (".tar" if call.flag("tar") else ""), None, chunks())


def _marks(response: pb.PlanPruneResponse) -> Value:
    return [
        {
            "volid": volid,
            "mark": mark,
            "type": name.type,
            "vmid": name.vmid,
            "ctime": int(name.time.timestamp()) if name.time else 0,
        }
        for volid, mark in sorted(response.marks.items())
        if (name := parse_backup_name(volid))
    ]


def _operation(method: str, path: str, rpc: str, summary: str, handler: Handler, **more: Any) -> Operation:
    return Operation(
        method=method,
        path=path,
        summary=summary,
        handler=handler,
        rpc=f"BackupService/{rpc}",
        place=HandlingNode.named,
        **more,
    )


_VZDUMP, _STORAGE = "/nodes/{node}/vzdump", "/nodes/{node}/storage/{storage}"
_OPTIONS = option_parameters(BACKUP_OPTIONS.values()) | {
    "dumpdir": text("Directory of the node to use instead of a storage", optional=True)
}
_VOLUME = text("Volume ID of the backup", max_length=600)
_FILE = {**NODE_PATH, "storage": text(), "volume": _VOLUME, "filepath": text("Base64-encoded path, or /")}
_PRUNE: dict[str, Any] = {
    "parameters": {
        "storage": text(),
        "prune-backups": _OPTIONS["prune-backups"],
        "type": text(optional=True, choices=("qemu", "lxc", "config")),
        "vmid": integer(optional=True, minimum=VMID_MIN, maximum=VMID_MAX),
    },
    "fields": {"prune-backups": "retention"},
}
OPERATIONS = (
    _operation(
        "POST",
        _VZDUMP,
        "CreateBackup",
        "Back up guests",
        create,
        parameters={**NODE_PATH, **_OPTIONS},
        result=TASK_OR_OK,
    ),
    rpc_operation(
        "GET",
        f"{_VZDUMP}/defaults",
        "BackupService/GetBackupDefaults",
        "Get the default backup options",
        parameters={"storage": text("Storage whose retention applies", optional=True)},
        result=record({name: _OPTIONS[name] for name in DEFAULTABLE}, is_open=True),
        respond=lambda response: typed_options(response.options),
    ),
    rpc_operation(
        "GET",
        f"{_VZDUMP}/extractconfig",
        "BackupService/GetBackupConfig",
        "Get the guest config in a backup",
        parameters={"volume": _VOLUME},
        fields={"volume": "archive"},
        result=text().source("config"),
    ),
    rpc_operation(
        "POST",
        f"{_VZDUMP}/restore-test",
        "BackupService/TestBackup",
        "Restore and boot an isolated copy",
        parameters={
            "volume": _VOLUME,
            **{key: _OPTIONS[f"restore-test-{key}"] for key in ("storage", "command", "timeout")},
        },
        fields={"volume": "archive", "timeout": "timeout_seconds"},
        result=TASK,
    ),
    Operation(
        method="POST",
        path="/nodes/{node}/qemu/{vmid}/restore-disk",
        summary="Add a disk from a backup, as an unused disk",
        handler=restore_disk,
        rpc="BackupService/RestoreBackupDisk",
        parameters={
            **NODE_PATH,
            "vmid": VMID,
            "archive": _VOLUME,
            "disk": text("The disk's key in the backup, such as scsi1", max_length=40),
            "storage": text("Storage for the new volume"),
            "bwlimit": integer("Limit in KiB/s", optional=True, minimum=0, maximum=2**40),
            "allow-damaged": ALLOW_DAMAGED,
        },
        result=TASK,
    ),
    rpc_operation(
        "POST",
        f"{_STORAGE}/verify",
        "BackupService/VerifyBackups",
        "Verify one or all backups",
        parameters={"storage": text(), "volume": _VOLUME.as_optional()},
        fields={"volume": "archive"},
        result=TASK,
    ),
    rpc_operation(
        "GET",
        f"{_STORAGE}/prunebackups",
        "BackupService/PlanPrune",
        "Preview pruning",
        result=many(record({"volid": text(), "mark": text(), "type": text(), "vmid": integer(), "ctime": integer()})),
        respond=_marks,
        **_PRUNE,
    ),
    rpc_operation(
        "DELETE", f"{_STORAGE}/prunebackups", "BackupService/PruneBackups", "Prune backups", result=TASK, **_PRUNE
    ),
    _operation(
        "GET",
        f"{_STORAGE}/file-restore/list",
        "ListBackupFiles",
        "List a directory in a backup",
        list_files,
        parameters=_FILE,
        result=many(
            record(
                {
                    "filepath": text(),
                    "text": text(),
                    "type": text(),
                    "leaf": flag(),
                    "size": integer(),
                    "mtime": integer(),
                    "target": text("What a link points to", optional=True),
                }
            )
        ),
    ),
    _operation(
        "GET",
        f"{_STORAGE}/file-restore/download",
        "DownloadBackupFile",
        "Download a file, or a directory as tar",
        download_file,
        parameters={**_FILE, "tar": flag("Add .tar to the file name", optional=True)},
        returns_file=True,
    ),
)
