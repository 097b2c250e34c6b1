"""VolumeCopyService: copies a volume on its node, or streams it to another node's storage."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, aclosing, suppress
from functools import partial
from typing import Any

from agent.access.caller import current_caller
from agent.guests import volume_copy
from agent.guests.volume_access import free_if_unreferenced
from agent.services.idempotency import idempotent
from agent.services.node_rpc import NodeRpcService
from agent.services.registry import Registry
from agent.storage import transfer
from agent.storage.naming import ImageFormat
from agent.storage.nbd_server import raw_content
from agent.storage.volume_stream import Chunk, ImageReader, length, write_image
from agent.tasks import TaskHandle
from kvorum.errors import CommandFailed, InvalidInput, KvorumError, Refused, Unsupported
from kvorum.ids import Volid, node_resource, parse_node_resource, parse_volid
from kvorum.streaming import accept_stream
from kvorum.v1 import volume_copy_pb2 as pb
from kvorum.v1 import volume_copy_pb2_grpc

Part = pb.ReceiveVolumeCopyRequest
# A receiver gives up when the sender has been silent for this long.
IDLE_TIMEOUT_S = 300.0
COPY_S = 7 * 24 * 3600.0


def register(registry: Registry) -> None:
    volume_copy_pb2_grpc.add_VolumeCopyServiceServicer_to_server(VolumeCopyService(registry), registry.server)


class VolumeCopyService(NodeRpcService, volume_copy_pb2_grpc.VolumeCopyServiceServicer):
    @idempotent
    async def CopyVolume(self, request: pb.CopyVolumeRequest, context: Any) -> Any:
        source = Volid(request.volid)
        target = Volid(request.target)
        request.target_node = request.target_node or request.node or node_resource(self.forwarding.node)
        if not current_caller().is_node:
            request.node = await self._node_of_user(source) or request.node
        if node := self.forwarding.elsewhere(request.node):
            return await self.forwarding.call(node, request)
        storages = await self._host.storages()
        target_node = parse_node_resource(request.target_node)
        volume_copy.guest_volume(storages, source, "volume")
        await storages.describe(source)
        storage = parse_volid(target, field="target")[0]
        storages.require_usable(storage, target_node)
        await volume_copy.find_writer(self._host, source)
        is_tree = storages.format(source) == ImageFormat.subvol
        if self.forwarding.is_here(target_node) or (storages.options(storage).is_shared and storage in storages.ids()):
            await volume_copy.check_target(storages, target)
            if is_tree != (storages.format(target) == ImageFormat.subvol):
                raise InvalidInput("cannot convert between a subvolume and a disk image", field="target")
            work = partial(volume_copy.copy_here, self._host, source=source, target=target)
        elif is_tree:
            raise Unsupported(f"cannot copy the subvolume {source} to another node", remedy="clone its container")
        else:
            work = partial(self._send, source=source, target=target, node=target_node)
        return pb.CopyVolumeResponse(task=self.start_task("imgcopy", "", work))

    async def _node_of_user(self, source: Volid) -> str:
        """Return the node of the guest that has a shared volume attached, or an empty string."""
        # This node may not have the storage.
        with suppress(KvorumError):
            storages = await self._host.storages()
            if storages.is_shared(source):
                uses = (await storages.users(source)).guests
                return next((node_resource(use.node) for use in uses if use.is_attached), "")
        return ""

    async def _send(self, handle: TaskHandle, *, source: Volid, target: Volid, node: str) -> None:
        host = self._host
        storages = await self._host.storages()
        async with AsyncExitStack() as stack:
            live = await stack.enter_async_context(volume_copy.holding(host, source))
            size_bytes = await storages.size(source)
            still = source
            if live:
                # Only QEMU can read the disk consistently, so it first makes a temporary copy on this node.
                vmid = live.file.vmid
                storage = parse_volid(source)[0]
                name = storages.volume_name(storage, vmid, f"copy-{handle.upid.split(':')[3]}", storages.format(source))
                still = await volume_copy.allocate_for(host, handle, Volid(f"{storage}:{name}"), size_bytes)
                await volume_copy.fill(host, handle, source, live, still)
            handle.progress(0.0, f"send {source} to {target} on {node}")
            path = await stack.enter_async_context(raw_content(storages, still))
            chunks = await stack.enter_async_context(aclosing(ImageReader().read(path)))
            header = Part.Header(volid=target, size_bytes=await storages.size(still))
            try:
                response = await self.forwarding.send(node, Part, _parts(header, chunks, handle), opened=_nothing)
            except OSError as error:
                raise CommandFailed(f"cannot read {source}: {error.strerror or error}") from error
            transfer.require_size(size_bytes, response.size_bytes, source)
        if live:
            await free_if_unreferenced(host, still)
        handle.commit()
        handle.log(f"created {target} on {node}")

    async def ReceiveVolumeCopy(self, request_iterator: Any, context: Any) -> pb.ReceiveVolumeCopyResponse:
        header = (await anext(request_iterator)).header
        storages = await self._host.storages()
        target = Volid(header.volid)
        await volume_copy.check_target(storages, target)
        if storages.format(target) == ImageFormat.subvol:
            raise InvalidInput("cannot convert between a subvolume and a disk image", field="target")
        await accept_stream(context)
        failures = list[KvorumError]()
        sizes = list[int]()

        async def work(handle: TaskHandle) -> None:
            try:
                staged = await volume_copy.allocate_for(self._host, handle, target, header.size_bytes)
                async with raw_content(storages, staged, is_writable=True) as path:
                    await write_image(path, _chunks(request_iterator, header.size_bytes))
                size_bytes = await storages.size(staged)
                transfer.require_size(header.size_bytes, size_bytes, target)
                await volume_copy.publish(storages, handle, staged, target)
                sizes.append(size_bytes)
            except OSError as error:
                failures.append(CommandFailed(f"cannot write {target}: {error.strerror or error}"))
                raise failures[0] from error
            except KvorumError as error:
                failures.append(error)
                raise

        upid = self.start_task("imgcopy", "", work)
        try:
            await self._context.tasks.wait(upid, timeout_s=COPY_S)
        finally:
            with suppress(Refused):
                self._context.tasks.cancel(upid)
        if not sizes:
            raise failures[0] if failures else Refused(f"the receiving task {upid} was cancelled")
        return pb.ReceiveVolumeCopyResponse(size_bytes=sizes[0])


async def _nothing() -> None:
    pass


async def _parts(header: Part.Header, chunks: AsyncGenerator[Chunk, None], handle: TaskHandle) -> AsyncIterator[Part]:
    yield Part(header=header)
    done = 0
    async for chunk in chunks:
        yield Part(data=chunk) if isinstance(chunk, bytes) else Part(zeros=length(chunk))
        before = done
        done = done + length(chunk)
        if 100 * before // header.size_bytes != 100 * done // header.size_bytes:
            handle.progress(done / header.size_bytes)
    yield Part(end=Part.End())


async def _chunks(parts: Any, size_bytes: int) -> AsyncIterator[Chunk]:
    """Yield the content, and raise unless it has exactly `size_bytes` and an end marker."""
    left = size_bytes
    while left >= 0:
        try:
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                part: Part = await anext(parts)
        except (StopAsyncIteration, TimeoutError):
            raise Refused("the sending node stopped before the end of the volume", remedy="try again") from None
        if part.HasField("end"):
            break
        chunk = part.data or part.zeros
        left -= length(chunk)
        if left >= 0:
            yield chunk
    if left:
        raise CommandFailed(f"the sending node did not send the announced {size_bytes} bytes")
