"""VolumeService: manages the volumes on a node's storages. Requests for another node are forwarded to its agent."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from agent.access.caller import current_caller
from agent.backup import verifications
from agent.backup.archives import require_protectable
from agent.backup.verifications import with_results
from agent.context import AgentContext
from agent.guests import volume_access
from agent.guests.former_guests import owner_of_backup
from agent.guests.identity import load_former
from agent.services.forwarding import Forwarding
from agent.services.guest_rpc import task_user
from agent.services.guest_runtime import GuestRuntime
from agent.services.idempotency import IdempotencyGuard, current_idempotency_key, idempotent
from agent.services.registry import Registry
from agent.storage import upload, url_download
from agent.storage.driver import FileContent, VolumeInfo
from agent.storage.file_storage import FileStorage
from agent.storage.naming import ImageFormat
from agent.storage.sources import location
from agent.storage.upload import UploadSpec, make_upload_spec
from agent.tasks import TaskHandle
from kvorum.backup_names import parse_backup_name
from kvorum.errors import InvalidInput, KvorumError, Refused, Unsupported
from kvorum.ids import Volid, parse_vmid, parse_volid
from kvorum.streaming import accept_stream
from kvorum.v1 import volume_pb2 as pb
from kvorum.v1 import volume_pb2_grpc

# Maximum idle time between upload chunks.
IDLE_TIMEOUT_S = 120.0
# Maximum duration of an upload. Anything longer is considered abandoned.
UPLOAD_S = 7 * 24 * 3600.0
DRAIN_TIMEOUT_S = 10.0
NOTES_MAX = 64 * 1024


def register(registry: Registry) -> None:
    volume_pb2_grpc.add_VolumeServiceServicer_to_server(
        VolumeService(registry.context, registry.guests), registry.server
    )
    registry.add_undo(upload.DISCARD_INCOMING, upload.discard, needs_quorum=False)


class VolumeService(volume_pb2_grpc.VolumeServiceServicer):
    def __init__(self, context: AgentContext, runtime: GuestRuntime) -> None:
        self._tasks = context.tasks
        self._runtime = runtime
        self._forwarding = Forwarding(context)
        self.once = IdempotencyGuard(context)

    async def ListVolumes(self, request: pb.ListVolumesRequest, context: Any) -> pb.ListVolumesResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        storages = await self._runtime.storages()
        found = await storages.list(request.storage, request.content or None)
        wanted = [one for one in found if not request.vmid or request.vmid == volume_message(one).vmid]
        wanted = await with_results(self._runtime.host, storages, wanted)
        messages = map(volume_message, sorted(wanted, key=lambda volume: volume.volid))
        return pb.ListVolumesResponse(volumes=await self._with_deleted_guests(messages, request.vmid))

    async def _with_deleted_guests(self, volumes: Iterable[pb.Volume], vmid: int) -> list[pb.Volume]:
        """Mark the backups of deleted guests, or leave them out if the list is that of another guest with their ID."""
        former = await load_former(self._runtime.host.store)
        is_reused = vmid in former and any(one.vmid == vmid for one in await self._runtime.host.inventory.all())
        kept = []
        for volume in volumes:
            if owner := owner_of_backup(former, parse_backup_name(volume.volid)):
                volume.deleted_guest.guest_name = owner.name
                volume.deleted_guest.pool = owner.pool
                volume.deleted_guest.delete_time.FromSeconds(owner.deleted_s)
            if not (owner and is_reused):
                kept.append(volume)
        return kept

    async def GetVolume(self, request: pb.GetVolumeRequest, context: Any) -> pb.GetVolumeResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        storages, volid = await self._runtime.storages(), Volid(request.volid)
        message = volume_message(await storages.describe(volid))
        with suppress(Unsupported):
            message.path = location(storages.locate(volid))
        return pb.GetVolumeResponse(volume=message)

    async def CreateVolume(self, request: pb.CreateVolumeRequest, context: Any) -> pb.CreateVolumeResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        vmid = parse_vmid(request.vmid)
        storages = await self._runtime.storages()
        if isinstance(storages.driver(request.storage), FileStorage):
            image_format, name = _format_and_name(request.format, request.file_name)
            name = name and f"{vmid}/{name}"
        else:
            name = request.file_name
            image_format = request.format or (ImageFormat.subvol if name.startswith("subvol-") else ImageFormat.raw)
        content = "rootdir" if image_format == ImageFormat.subvol else "images"
        volid = await storages.allocate(
            request.storage, vmid, request.size_bytes, image_format, kind=content, name=name or None
        )
        return pb.CreateVolumeResponse(volid=volid)

    async def UpdateVolume(self, request: pb.UpdateVolumeRequest, context: Any) -> pb.UpdateVolumeResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        if len(request.notes) > NOTES_MAX:
            raise InvalidInput("the notes are too long", field="notes", remedy=f"use at most {NOTES_MAX} characters")
        storages = await self._runtime.storages()
        if request.protected:
            await require_protectable(storages, Volid(request.volid))
        await storages.annotate(
            Volid(request.volid),
            notes=request.notes if request.HasField("notes") else None,
            is_protected=request.protected if request.HasField("protected") else None,
        )
        return pb.UpdateVolumeResponse()

    @idempotent
    async def DeleteVolume(self, request: pb.DeleteVolumeRequest, context: Any) -> pb.DeleteVolumeResponse:
        if not current_caller().is_node and (
            owner := await volume_access.owner_of(self._runtime.host, Volid(request.volid))
        ):
            request = pb.DeleteVolumeRequest(node=owner, volid=request.volid)
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        volid = Volid(request.volid)
        # Validate now to fail before a task exists. The task validates again once it holds its queue slot.
        await volume_access.check_removable(self._runtime.host, await self._runtime.storages(), volid)

        async def work(handle: TaskHandle) -> None:
            await volume_access.remove_volume(self._runtime.host, handle, volid)
            await verifications.forget(self._runtime.host, [volid])

        return pb.DeleteVolumeResponse(
            task=self._tasks.start("imgdel", volid, task_user(), work, idempotency_key=current_idempotency_key())
        )

    async def UploadVolume(self, request_iterator: Any, context: Any) -> pb.UploadVolumeResponse:
        first: pb.UploadVolumeRequest = await anext(request_iterator)
        if node := self._forwarding.elsewhere(first.file.node):
            return await self._forwarding.send(
                node, pb.UploadVolumeRequest, _prepend(first, request_iterator), opened=lambda: accept_stream(context)
            )
        spec = _upload_spec(first.file)
        # Validate before starting a task.
        await upload.check_destination(await self._runtime.storages(), spec)
        await accept_stream(context)
        volid, failure = Volid(""), list[KvorumError]()

        async def work(handle: TaskHandle) -> None:
            nonlocal volid
            try:
                volid = await upload.receive_file(
                    await self._runtime.storages(), handle, spec, _chunks(request_iterator)
                )
            except KvorumError as error:
                failure.append(error)
                raise

        upid = self._tasks.start("imgcopy", spec.file_name, task_user(), work)
        try:
            await self._tasks.wait(upid, timeout_s=UPLOAD_S)
        finally:
            # Either the client disconnected or the task has finished.
            self._give_up(upid)
        if failure:
            await _drain(request_iterator)
            raise failure[0]
        if not volid:
            raise Refused("the upload was cancelled", remedy=f"read its log with 'kvorum task log {upid}'")
        return pb.UploadVolumeResponse(task=upid, volid=volid)

    async def DownloadVolume(
        self, request: pb.DownloadVolumeRequest, context: Any
    ) -> AsyncIterator[pb.DownloadVolumeResponse]:
        if node := self._forwarding.elsewhere(request.node):
            async for answer in self._forwarding.stream(node, request):
                yield answer
            return
        volid = Volid(request.volid)
        size_bytes = await asyncio.to_thread(lambda path: path.stat().st_size, await self._path(volid))
        is_begun = False
        async for piece in volume_access.read_volume(self._runtime.host, volid):
            # Send the size with the first chunk, once the volume is known to be readable.
            yield pb.DownloadVolumeResponse(data=piece, size_bytes=0 if is_begun else size_bytes)
            is_begun = True
        if not is_begun:
            yield pb.DownloadVolumeResponse()

    @idempotent
    async def FetchVolume(self, request: pb.FetchVolumeRequest, context: Any) -> pb.FetchVolumeResponse:
        if node := self._forwarding.elsewhere(request.file.node):
            return await self._forwarding.call(node, request)
        return pb.FetchVolumeResponse(task=await self._fetch(request))

    @idempotent
    async def FetchCompressedVolume(self, request: pb.FetchCompressedVolumeRequest, context: Any) -> Any:
        if node := self._forwarding.elsewhere(request.file.node):
            return await self._forwarding.call(node, request)
        if not request.compression:
            raise InvalidInput("no compression specified", field="compression")
        return pb.FetchCompressedVolumeResponse(task=await self._fetch(request, request.compression))

    async def _fetch(
        self, request: pb.FetchVolumeRequest | pb.FetchCompressedVolumeRequest, compression: str = ""
    ) -> str:
        spec, url = _upload_spec(request.file, compression=compression), url_download.check_url(request.url)
        await upload.check_destination(await self._runtime.storages(), spec)

        async def work(handle: TaskHandle) -> None:
            handle.log(f"fetch {url_download.without_secrets(url)}")
            async with url_download.fetching(url, is_verified=not request.insecure) as (found, pieces):
                known = replace(spec, size_bytes=found.size_bytes or spec.size_bytes)
                await upload.receive_file(await self._runtime.storages(), handle, known, pieces)

        return self._tasks.start(
            "download", spec.file_name, task_user(), work, idempotency_key=current_idempotency_key()
        )

    async def GetUrlMetadata(self, request: pb.GetUrlMetadataRequest, context: Any) -> pb.GetUrlMetadataResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        found = await url_download.describe(request.url, is_verified=not request.insecure)
        return pb.GetUrlMetadataResponse(
            file_name=found.file_name, mime_type=found.mime_type, size_bytes=found.size_bytes
        )

    async def _path(self, volid: Volid) -> Any:
        storages = await self._runtime.storages()
        await storages.describe(volid)
        if not isinstance(storages.driver(parse_volid(volid)[0]), FileContent):
            raise Unsupported(f"{volid} is not a file", remedy="move it to a directory storage first")
        return storages.path(volid)

    def _give_up(self, upid: str) -> None:
        # A task that is already committing the file cannot be cancelled and will finish shortly.
        with suppress(Refused):
            self._tasks.cancel(upid)


def _upload_spec(file: pb.VolumeFile, *, compression: str = "") -> UploadSpec:
    return make_upload_spec(
        storage=file.storage,
        content=file.content,
        file_name=file.file_name,
        is_replacing=file.overwrite,
        algorithm=file.checksum_algorithm,
        checksum=file.checksum,
        size_bytes=file.size_bytes,
        compression=compression,
    )


async def _prepend(first: pb.UploadVolumeRequest, requests: Any) -> AsyncIterator[pb.UploadVolumeRequest]:
    yield first
    async for request in requests:
        yield request


async def _drain(requests: Any) -> None:
    """Drain the remaining requests, with a timeout. The client sees an error only after it finishes sending."""
    with suppress(TimeoutError):
        async with asyncio.timeout(DRAIN_TIMEOUT_S):
            async for _ in requests:
                pass


async def _chunks(requests: Any) -> AsyncIterator[bytes]:
    """Yield upload chunks until the end marker, which distinguishes completion from a dropped connection."""
    while True:
        try:
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                request: pb.UploadVolumeRequest = await anext(requests)
        except StopAsyncIteration:
            raise Refused("the upload ended early", remedy="retry the upload") from None
        except TimeoutError:
            raise Refused(f"no upload data received for {IDLE_TIMEOUT_S:g} s", remedy="retry the upload") from None
        if request.WhichOneof("part") == "end":
            return
        yield request.data


def _format_and_name(image_format: str, file_name: str) -> tuple[str, str]:
    """Derive the image format from the file name or vice versa. Raises InvalidInput if they conflict."""
    known = next((one.value for one in ImageFormat if file_name.endswith(f".{one}")), "")
    if known and image_format not in ("", known):
        raise InvalidInput(
            f"{file_name} is {known}, not {image_format}",
            field="format",
            remedy="omit the format or the file extension",
        )
    wanted = known or image_format or ImageFormat.raw.value
    return wanted, file_name if known or not file_name else f"{file_name}.{wanted}"


def volume_message(volume: VolumeInfo) -> pb.Volume:
    message = pb.Volume(
        volid=volume.volid,
        content=volume.content,
        format=volume.format,
        size_bytes=volume.size_bytes,
        used_bytes=volume.used_bytes,
        vmid=volume.vmid or 0,
        notes=volume.notes,
        protected=volume.is_protected,
    )
    message.change_time.FromSeconds(volume.changed_s)
    if checked := volume.verification:
        message.verification.state = checked.state
        message.verification.upid = checked.upid
    if backup := parse_backup_name(volume.volid):
        message.vmid, message.format = backup.vmid, backup.format
        message.change_time.FromSeconds(int(backup.time.timestamp()) if backup.time else volume.changed_s)
    return message
