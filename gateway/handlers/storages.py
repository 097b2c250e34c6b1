"""`/storage`: the cluster's storage definitions in storage.cfg."""

from typing import Any

from gateway.call import Call
from gateway.handlers.shared_parameters import DIGEST, STORAGE, digest_of, version_of
from gateway.operation import Operation
from gateway.parameters import as_settings
from gateway.schema import NULL, Schema, Value, flag, integer, many, record, text, words
from kvorum.v1 import storage_pb2 as pb
from kvorum.v1.storage_pb2_grpc import StorageServiceStub

_FLAGS = frozenset(
    {
        "disable",
        "shared",
        "mkdir",
        "create-base-path",
        "krbd",
        "sparse",
        "nocow",
        "saferemove",
        "tagged_only",
        "fuse",
        "mmp",
    }
)
# All types that the API recognizes. The agent decides which of them are supported.
_TYPES = ("btrfs", "cephfs", "cifs", "dir", "esxi", "iscsi", "iscsidirect", "lvm", "lvmthin", "nfs", "pbs", "rbd", "zfs",
          "zfspool")  # fmt: skip


async def show_all(call: Call) -> Value:
    answer: pb.ListStoragesResponse = await _ask(call, "ListStorages", pb.ListStoragesRequest(type=call.text("type")))
    return [_row(storage, answer.version) for storage in answer.storages]


async def show(call: Call) -> Value:
    answer: pb.GetStorageResponse = await _ask(call, "GetStorage", pb.GetStorageRequest(storage=call.text("storage")))
    return _row(answer.storage, answer.version)


async def create(call: Call) -> Value:
    request = pb.CreateStorageRequest(storage=call.text("storage"), type=call.text("type"), options=_options(call))
    answer: pb.CreateStorageResponse = await _ask(call, "CreateStorage", request)
    caution: dict[str, Value] = {"caution": answer.storage.caution} if answer.storage.caution else {}
    return {"storage": answer.storage.storage, "type": answer.storage.type, **caution}


async def change(call: Call) -> Value:
    request = pb.UpdateStorageRequest(
        storage=call.text("storage"),
        options=_options(call),
        delete_keys=call.words("delete"),
        expected_version=version_of(call.text("digest")),
    )
    answer: pb.UpdateStorageResponse = await _ask(call, "UpdateStorage", request)
    return {"storage": answer.storage.storage, "type": answer.storage.type}


async def delete(call: Call) -> Value:
    await _ask(call, "DeleteStorage", pb.DeleteStorageRequest(storage=call.text("storage")))
    return None


async def _ask(call: Call, method: str, request: Any) -> Any:
    return await call.agent.ask(StorageServiceStub, method, request)


def _options(call: Call) -> dict[str, str]:
    own = {"storage", "type", "delete", "digest"}
    return as_settings(call.parameters, [name for name in call.parameters if name not in own])


def _row(storage: pb.Storage, version: int) -> dict[str, Value]:
    row: dict[str, Value] = dict(storage.options)
    # A key without a value means true.
    row |= {key: int(row[key] in ("", "1", "yes", "on", "true")) for key in _FLAGS & row.keys()}
    if storage.shared:
        row["shared"] = 1
    if storage.problems:
        row["problems"] = list(storage.problems)
    return row | {"storage": storage.storage, "type": storage.type, "digest": digest_of(version)}


_ROW = record({"storage": text(), "type": text(), "digest": text()}, is_open=True)
_CHANGED = record({"storage": text(), "type": text(), "caution": text(optional=True)})
# The agent validates these for each type, and names those that it does not implement.
_TYPE_OPTIONS: dict[str, Schema] = {
    **{
        name: text(optional=True)
        for name in (
            "base", "blocksize", "bwlimit", "content-dirs", "datastore", "domain", "export", "fingerprint", "format", "fs-name",
            "monhost", "namespace", "options", "password", "pool", "portal", "preallocation", "prune-backups", "server", "share",
            "smbversion", "subdir", "target", "thinpool", "username", "vgname", "data-pool", "mountpoint",
            "repository", "access-key", "secret-key", "encryption-key", "master-pubkey", "repository-id",
        )
    },
    **{
        name: flag(optional=True)
        for name in (
            "create-base-path", "create-subdirs", "krbd", "nocow", "saferemove", "snapshot-as-volume-chain", "sparse",
            "tagged_only", "fuse", "mmp",
        )
    },
    "max-protected-backups": integer(optional=True, minimum=-1, maximum=2**31 - 1),
    "trash-days": integer("Days to keep deleted guest volumes; 0 disables the trash", optional=True, minimum=0, maximum=3650),
    "keyring": text("Ceph keyring or key", optional=True, max_length=8192),
    "port": integer(optional=True, minimum=1, maximum=65535),
}  # fmt: skip
_SETTINGS: dict[str, Schema] = {
    **_TYPE_OPTIONS,
    "content": words("Content types to allow: images, rootdir, iso, vztmpl, import, backup, snippets", optional=True),
    "nodes": words("Nodes that can use the storage (default: all)", optional=True),
    "disable": flag("Disable the storage", optional=True),
    "shared": flag("Set if all nodes see the same volumes", optional=True),
    "path": text("Directory path, the same on every node", optional=True, max_length=1000),
    "mkdir": flag("Create the directory if it is missing", optional=True),
    "is_mountpoint": text(
        "Require a mounted file system: yes for `path`, or another mount point", optional=True, max_length=1000
    ),
}

OPERATIONS = (
    Operation(
        method="GET",
        path="/storage",
        summary="List the cluster's storages",
        handler=show_all,
        privileges="Datastore.Audit or Datastore.AllocateSpace on each storage",
        parameters={"type": text(optional=True, choices=_TYPES)},
        result=many(_ROW),
    ),
    Operation(
        method="POST",
        path="/storage",
        summary="Add a storage",
        handler=create,
        rpc="StorageService/CreateStorage",
        parameters={"storage": STORAGE, "type": text(choices=_TYPES), **_SETTINGS},
        result=_CHANGED,
    ),
    Operation(
        method="GET",
        path="/storage/{storage}",
        summary="Get a storage's settings",
        handler=show,
        rpc="StorageService/GetStorage",
        parameters={"storage": STORAGE},
        result=_ROW,
    ),
    Operation(
        method="PUT",
        path="/storage/{storage}",
        summary="Update a storage's settings",
        handler=change,
        rpc="StorageService/UpdateStorage",
        parameters={"storage": STORAGE, **_SETTINGS, "delete": words("Options to remove", optional=True),
                    "digest": DIGEST},
        result=_CHANGED,
    ),
    Operation(
        method="DELETE",
        path="/storage/{storage}",
        summary="Remove a storage from the configuration, keeping its data",
        handler=delete,
        rpc="StorageService/DeleteStorage",
        parameters={"storage": STORAGE},
        result=NULL,
    ),
)  # fmt: skip
