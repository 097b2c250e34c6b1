"""`/nodes/{node}/storage/{storage}`: volumes, uploads and downloads."""

import re
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress

from gateway.call import Call
from gateway.envelope import Download
from gateway.errors import ApiError, invalid_parameters
from gateway.handlers.shared_parameters import NODE_PATH, OPTIONAL_TASK, STORAGE, TASK, VMID
from gateway.operation import HandlingNode, Operation
from gateway.schema import NULL, Schema, Value, flag, integer, many, record, text
from kvorum.errors import KvorumError, NotFound, PermissionDenied, Timeout
from kvorum.ids import node_resource
from kvorum.v1 import task_pb2
from kvorum.v1 import volume_pb2 as pb

# A size without a unit is in KiB.
_UNITS = {"": 1024, "M": 1024**2, "G": 1024**3}
_ALGORITHMS = ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")


async def show_all(call: Call) -> Value:
    request = pb.ListVolumesRequest(
        node=_node(call), storage=call.text("storage"), content=call.text("content"), vmid=call.integer("vmid")
    )
    try:
        answer = await call.agent.ask(request)
    except NotFound:
        raise ApiError(500, f"storage '{call.text('storage')}' does not exist") from None
    return [_row(volume) | {"volid": volume.volid, "content": volume.content} for volume in answer.volumes]


async def show(call: Call) -> Value:
    request = pb.GetVolumeRequest(node=_node(call), volid=_volid(call))
    answer = await call.agent.ask(request)
    row = _row(answer.volume)
    row.pop("vmid", None)
    row.pop("ctime", None)
    return row | {"path": answer.volume.path}


async def create(call: Call) -> Value:
    size = call.text("size")
    unit = size.lstrip("0123456789")
    size_bytes = int(size.removesuffix(unit)) * _UNITS[unit]
    if size_bytes >= 2**63:
        raise invalid_parameters({"size": "disk size is too large"})
    request = pb.CreateVolumeRequest(
        node=_node(call),
        storage=call.text("storage"),
        vmid=call.integer("vmid"),
        size_bytes=size_bytes,
        format=call.text("format"),
        file_name=call.text("filename"),
    )
    return (await call.agent.ask(request)).volid


async def change(call: Call) -> Value:
    request = pb.UpdateVolumeRequest(node=_node(call), volid=_volid(call))
    if call.has("notes"):
        request.notes = call.text("notes")
    if call.has("protected"):
        request.protected = call.flag("protected")
    await call.agent.ask(request)
    return None


_PLAIN_FILE = re.compile(r"[^:]+:(iso|vztmpl|snippets|import)/")


async def delete(call: Call) -> Value:
    """Delete a volume and return the UPID, or None if the task succeeds within `delay`, as clients expect."""
    request = pb.DeleteVolumeRequest(node=_node(call), volid=_volid(call))
    try:
        answer = await call.agent.ask(request)
    except NotFound as error:
        # As in Proxmox VE, deleting a file that is already gone succeeds. A wrong storage or disk remains an error.
        if _PLAIN_FILE.match(request.volid) and error.message.startswith(f"volume {request.volid} does not exist"):
            return None
        raise
    if not call.has("delay"):
        if _PLAIN_FILE.match(request.volid):
            # The bpg provider downloads the replacement without waiting for the task.
            with suppress(KvorumError):
                await call.agent.ask(task_pb2.WaitTaskRequest(upid=answer.task, timeout_seconds=5))
        return answer.task
    delay_s = call.integer("delay")
    waiting = task_pb2.WaitTaskRequest(upid=answer.task, timeout_seconds=delay_s)
    try:
        waited = await call.agent.ask(waiting, timeout_s=delay_s + 10)
    except Timeout:
        return answer.task
    return None if waited.task.state == task_pb2.TASK_STATE_OK else answer.task


async def upload(call: Call) -> Value:
    """Stream an upload to the agent and return the UPID of the already finished task."""
    assert call.file is not None
    file = _file(call, size_bytes=call.file_size)
    if not call.has("overwrite"):
        # Proxmox VE always replaces the file, and its clients rely on that. Here it takes the right to delete one.
        with suppress(PermissionDenied):
            await call.require(f"/storage/{file.storage}", "Datastore.Allocate")
            file.overwrite = True
    return (await call.agent.send(pb.UploadVolumeRequest, _parts(file, call.file))).task


async def fetch(call: Call) -> Value:
    file, url, insecure = _file(call), call.text("url"), not call.flag("verify-certificates")
    if compression := call.text("compression"):
        packed = pb.FetchCompressedVolumeRequest(file=file, url=url, insecure=insecure, compression=compression)
        return (await call.agent.ask(packed)).task
    request = pb.FetchVolumeRequest(file=file, url=url, insecure=insecure)
    return (await call.agent.ask(request)).task


async def show_url(call: Call) -> Value:
    request = pb.GetUrlMetadataRequest(
        node=_node(call), url=call.text("url"), insecure=not call.flag("verify-certificates")
    )
    answer = await call.agent.ask(request)
    fields = {"filename": answer.file_name, "mimetype": answer.mime_type, "size": answer.size_bytes}
    return {name: value for name, value in fields.items() if value}


async def download(call: Call) -> Value:
    volid = _volid(call, "volume")
    request = pb.DownloadVolumeRequest(node=_node(call), volid=volid)
    answers = call.agent.stream(request, timeout_s=None)
    # Read the first message before sending headers, so that an error can still set the HTTP status.
    first: pb.DownloadVolumeResponse = await anext(answers)

    async def pieces() -> AsyncIterator[bytes]:
        async with aclosing(answers):
            yield first.data
            async for answer in answers:
                yield answer.data

    return Download(volid.rpartition("/")[2], first.size_bytes, pieces())


async def _parts(file: pb.VolumeFile, pieces: AsyncIterator[bytes]) -> AsyncIterator[pb.UploadVolumeRequest]:
    yield pb.UploadVolumeRequest(file=file)
    async for piece in pieces:
        yield pb.UploadVolumeRequest(data=piece)
    yield pb.UploadVolumeRequest(end=pb.UploadVolumeRequest.End())


def _file(call: Call, *, size_bytes: int = 0) -> pb.VolumeFile:
    return pb.VolumeFile(
        node=_node(call),
        storage=call.text("storage"),
        content=call.text("content"),
        file_name=call.text("filename"),
        overwrite=call.flag("overwrite"),
        checksum_algorithm=call.text("checksum-algorithm"),
        checksum=call.text("checksum"),
        size_bytes=size_bytes,
    )


def _node(call: Call) -> str:
    return node_resource(call.text("node"))


def _volid(call: Call, name: str = "volume") -> str:
    """Return the full volume ID. Clients send either `local:iso/x.iso` or `iso/x.iso`."""
    storage, volume = call.text("storage"), call.text(name)
    if volume.startswith(f"{storage}:"):
        return volume
    if ":" in volume.partition("/")[0]:
        raise invalid_parameters({name: f"the volume is not on storage '{storage}'"})
    return f"{storage}:{volume}"


def _row(volume: pb.Volume) -> dict[str, Value]:
    image_format = volume.format or ("snippet" if ":snippets/" in volume.volid else "")
    row: dict[str, Value] = {"format": image_format, "size": volume.size_bytes, "used": volume.used_bytes}
    if volume.change_time.seconds:
        row["ctime"] = volume.change_time.seconds
    if volume.vmid:
        row["vmid"] = volume.vmid
    if volume.notes:
        row["notes"] = volume.notes
    if volume.protected:
        row["protected"] = 1
    if volume.HasField("verification"):
        row["verification"] = {"state": volume.verification.state, "upid": volume.verification.upid}
    if volume.HasField("deleted_guest"):
        guest = volume.deleted_guest
        row["deleted-guest"] = {"name": guest.guest_name, "pool": guest.pool, "deleted": guest.delete_time.seconds}
    return row


_PATH: dict[str, Schema] = {**NODE_PATH, "storage": STORAGE}
_VOLUME: dict[str, Schema] = {**_PATH, "volume": text("Volume ID, with or without the storage prefix", max_length=600)}
_VOLUME_FIELDS: dict[str, Schema] = {
    "format": text(),
    "size": integer("Virtual size in bytes; 0 for a directory"),
    "used": integer("Bytes allocated on the storage"),
    "notes": text(optional=True),
    "protected": flag(optional=True),
    "deleted-guest": record({"name": text(), "pool": text(), "deleted": integer("Unix time in seconds")}).as_optional(),
}
_INCOMING: dict[str, Schema] = {
    **_PATH,
    "content": text("Kind of file to store", choices=("iso", "vztmpl", "import", "snippets")),
    "filename": text("File name on the storage", max_length=255),
    "checksum": text(optional=True, max_length=128),
    "checksum-algorithm": text(optional=True, choices=_ALGORITHMS),
    "overwrite": flag(
        "Replace a file of the same name. Default: 1 for an upload with Datastore.Allocate", optional=True
    ),
}
_URL_PARAMETERS: dict[str, Schema] = {
    "url": text("HTTP or HTTPS URL of the file", max_length=8192),
    "verify-certificates": flag(default=True),
}
_CONTENT = "/nodes/{node}/storage/{storage}/content"

OPERATIONS = (
    Operation(
        method="GET", path=_CONTENT, summary="List the volumes on a storage", handler=show_all, rpc="VolumeService/ListVolumes",
        parameters={**_PATH, "content": text(optional=True), "vmid": VMID.as_optional()},
        result=many(record({**_VOLUME_FIELDS, "volid": text(), "content": text(), "vmid": integer(optional=True),
                            "verification": record(
                                {"state": text(choices=("ok", "failed", "suspect")), "upid": text()}, optional=True
                            ),
                            "ctime": integer("Last change as Unix time in seconds", optional=True)})),
        place=HandlingNode.named,
    ),
    Operation(
        method="POST", path=_CONTENT, summary="Create an empty volume for a guest", handler=create,
        rpc="VolumeService/CreateVolume",
        parameters={
            **_PATH, "vmid": VMID, "filename": text("Volume name, such as vm-100-disk-1.qcow2", max_length=255),
            "size": text("Size in KiB, or with suffix M (MiB) or G (GiB)", pattern=r"[0-9]{1,15}[MG]?"),
            "format": text(optional=True, choices=("raw", "qcow2", "vmdk", "subvol")),
        },
        result=text("ID of the new volume"), place=HandlingNode.named,
    ),
    Operation(
        method="GET", path=f"{_CONTENT}/{{volume...}}", summary="Get a volume", handler=show, rpc="VolumeService/GetVolume",
        parameters=_VOLUME, result=record({**_VOLUME_FIELDS, "path": text()}), place=HandlingNode.named,
    ),
    Operation(
        method="PUT", path=f"{_CONTENT}/{{volume...}}", summary="Update a backup's notes and protection", handler=change,
        rpc="VolumeService/UpdateVolume", result=NULL, place=HandlingNode.named,
        parameters={**_VOLUME, "notes": text(optional=True, max_length=64 * 1024), "protected": flag(optional=True)},
    ),
    Operation(
        method="DELETE", path=f"{_CONTENT}/{{volume...}}", summary="Delete a volume that no guest uses", handler=delete,
        rpc="VolumeService/DeleteVolume", place=HandlingNode.named,
        parameters={**_VOLUME, "delay": integer("Seconds to wait for the deletion", optional=True, minimum=1, maximum=30)},
        result=OPTIONAL_TASK,
    ),
    Operation(
        method="POST", path="/nodes/{node}/storage/{storage}/upload", summary="Upload a file to a storage", handler=upload,
        rpc="VolumeService/UploadVolume", parameters={**_INCOMING, "tmpfilename": text(optional=True)}, result=TASK,
        place=HandlingNode.named,
        takes_file=True,
    ),
    Operation(
        method="POST", path="/nodes/{node}/storage/{storage}/download-url", summary="Download a file from a URL to a storage",
        handler=fetch, rpc="VolumeService/FetchVolume", result=TASK, place=HandlingNode.named,
        parameters={**_INCOMING, **_URL_PARAMETERS,
                    "compression": text("Decompress the file: gz, zst, xz, bz2 or lzo", optional=True)},
    ),
    Operation(
        method="GET", path="/nodes/{node}/storage/{storage}/download", summary="Download a volume", handler=download,
        rpc="VolumeService/DownloadVolume",
        parameters=_VOLUME,
        place=HandlingNode.named, returns_file=True,
    ),
    Operation(
        method="GET", path="/nodes/{node}/query-url-metadata", summary="Get the metadata of a remote file", handler=show_url,
        rpc="VolumeService/GetUrlMetadata", parameters={**NODE_PATH, **_URL_PARAMETERS}, place=HandlingNode.named,
        result=record({"filename": text(optional=True), "mimetype": text(optional=True), "size": integer(optional=True)}),
    ),
)  # fmt: skip
