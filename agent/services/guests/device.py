"""DeviceService: host devices and their cluster-wide mappings."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from agent.devices import directories, passthrough, sysfs
from agent.services.forwarding import Forwarding
from agent.services.registry import Registry
from agent.store import edit
from kvorum._internal.calls import Request, Response
from kvorum.config import mappings
from kvorum.config.limits import check_comment
from kvorum.errors import AlreadyExists, InvalidInput, NotFound, Refused
from kvorum.ids import node_resource, parse_node_resource
from kvorum.v1 import device_pb2 as pb
from kvorum.v1 import device_pb2_grpc


def register(registry: Registry) -> None:
    service = DeviceService(registry.guests.host.store, Forwarding(registry.context))
    device_pb2_grpc.add_DeviceServiceServicer_to_server(service, registry.server)


class DeviceService(device_pb2_grpc.DeviceServiceServicer):
    def __init__(self, store: edit.FileStore, forwarding: Forwarding) -> None:
        self._store = store
        self._forwarding = forwarding

    async def ListHostDevices(self, request: pb.ListHostDevicesRequest, context: Any) -> Any:
        if request.kind not in ("pci", "usb"):
            raise InvalidInput(f"invalid device type {request.kind!r}", field="kind", remedy="use pci or usb")
        if (response := await self._forward(request.node, request)) is not None:
            return response
        devices = await asyncio.to_thread(sysfs.scan, request.kind)
        return pb.ListHostDevicesResponse(devices=[pb.HostDevice(**asdict(device)) for device in devices])

    async def ListMappings(self, request: pb.ListMappingsRequest, context: Any) -> Any:
        kind, node = request.kind, request.check_node
        if node and (response := await self._forward(node_resource(node), request)) is not None:
            return response
        content, version = await edit.load(self._store, mappings.file_path(kind))
        devices = await asyncio.to_thread(sysfs.scan, kind) if node and kind != "dir" else []
        found = pb.ListMappingsResponse(version=version)
        for name, one in sorted(mappings.load(kind, content).items()):
            problems = list(map(str, one.problems))
            problems += await asyncio.to_thread(_mismatches, kind, one, node, devices) if node else []
            found.mappings.add(
                kind=kind, id=name, map=one.entries, description=one.description, problems=problems, mdev=one.mdev
            )
        return found

    async def CreateMapping(self, request: pb.CreateMappingRequest, context: Any) -> pb.CreateMappingResponse:
        def create(content: bytes) -> tuple[None, bytes]:
            if request.id in mappings.load(request.kind, content):
                raise AlreadyExists(f"{request.kind} mapping '{request.id}' already exists")
            return None, mappings.with_mapping(
                request.kind, content, request.id, request.map, request.description, mdev=request.mdev
            )

        check_comment(request.description, field="description")
        if not request.map:
            raise InvalidInput("a mapping needs at least one entry", field="map")
        await edit.change(self._store, mappings.file_path(request.kind), create, reason="create mapping")
        return pb.CreateMappingResponse()

    async def UpdateMapping(self, request: pb.UpdateMappingRequest, context: Any) -> pb.UpdateMappingResponse:
        def update(content: bytes) -> tuple[None, bytes]:
            old = _existing(request.kind, content, request.id)
            if not request.map and (old.errors or not old.entries):
                raise InvalidInput(f"mapping '{request.id}' has invalid entries", field="map", remedy="replace them")
            description = request.description if request.HasField("description") else old.description
            check_comment(description, old.description, field="description")
            mdev = request.mdev if request.HasField("mdev") else old.mdev and request.kind == "pci"
            return None, mappings.with_mapping(
                request.kind, content, request.id, request.map or old.entries, description, mdev=mdev
            )

        path = mappings.file_path(request.kind)
        await edit.change(self._store, path, update, reason="update mapping", expected_version=request.expected_version)
        return pb.UpdateMappingResponse()

    async def DeleteMapping(self, request: pb.DeleteMappingRequest, context: Any) -> pb.DeleteMappingResponse:
        def delete(content: bytes) -> tuple[None, bytes]:
            _existing(request.kind, content, request.id)
            return None, mappings.with_mapping(request.kind, content, request.id, (), "")

        await edit.change(self._store, mappings.file_path(request.kind), delete, reason="delete mapping")
        return pb.DeleteMappingResponse()

    async def _forward(self, resource: str, request: Request[Response]) -> Response | None:
        node = parse_node_resource(resource, field="node")
        if self._forwarding.is_here(node):
            return None
        self._forwarding.require_first_hop(f"node {node}")
        return await self._forwarding.call(node, request)


def _existing(kind: str, content: bytes, name: str) -> mappings.DeviceMapping:
    if (found := mappings.load(kind, content).get(name)) is None:
        raise NotFound(f"{kind} mapping '{name}' does not exist")
    return found


def _mismatches(
    kind: str, mapping: mappings.DeviceMapping, node: str, devices: Sequence[sysfs.HostDevice]
) -> list[str]:
    if kind == "dir":
        return list(filter(None, [directories.problem_on(mapping, node)]))
    found = [] if mapping.on_node(node) else [f"no device on {node}"]
    for entry in mapping.on_node(node):
        try:
            passthrough.match(kind, entry, devices, {})
        except Refused as error:
            found.append(error.message)
    return found
