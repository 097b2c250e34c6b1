"""StorageService: edits storage.cfg from any node. `agent.services.storages.volume` serves the storages' contents."""

# ruff: noqa: N802 - the methods are named by the proto

from typing import Any

from agent.ceph.lookup import managed
from agent.context import AgentContext
from agent.datacenter import storage_config
from agent.guests.volume_cleanup import run_cleanup
from agent.services.guest_runtime import GuestRuntime
from agent.services.registry import Registry
from agent.storage.config import PATH, load_entry
from agent.storage.environment import Environment
from kvorum.config import Section
from kvorum.config.options.storage import STORAGE_SCHEMAS, STORAGE_SECRETS
from kvorum.ids import parse_storage_id
from kvorum.v1 import storage_pb2 as pb
from kvorum.v1 import storage_pb2_grpc


def register(registry: Registry) -> None:
    storage_pb2_grpc.add_StorageServiceServicer_to_server(
        StorageService(registry.guests, registry.context), registry.server
    )
    registry.add_loop("storage cleanup", lambda: run_cleanup(registry.guests.host, Environment()))


class StorageService(storage_pb2_grpc.StorageServiceServicer):
    def __init__(self, runtime: GuestRuntime, context: AgentContext) -> None:
        self._host = runtime.host
        self._context = context

    async def ListStorages(self, request: pb.ListStoragesRequest, context: Any) -> pb.ListStoragesResponse:
        config, version = await storage_config.load(self._host)
        found = [_message(section) for section in config if request.type in ("", section.type)]
        # Every user may list storages, so the text of these lines is left to `config check`.
        problems = [f"{PATH}:{line.number}: invalid or duplicate section header" for line in config.stray_lines]
        return pb.ListStoragesResponse(storages=found, problems=problems, version=version)

    async def GetStorage(self, request: pb.GetStorageRequest, context: Any) -> pb.GetStorageResponse:
        config, version = await storage_config.load(self._host)
        return pb.GetStorageResponse(storage=_message(storage_config.find(config, request.storage)), version=version)

    async def CreateStorage(self, request: pb.CreateStorageRequest, context: Any) -> pb.CreateStorageResponse:
        name = parse_storage_id(request.storage)
        options = sorted_options(request.options)
        is_local_ceph = request.type in ("rbd", "cephfs") and not options.keys() & {"monhost", "username", "keyring"}
        if is_local_ceph and (ceph := await managed(self._context)):
            from agent.ceph import pools

            options = await pools.with_login(ceph, name, request.type, options)
        section = await storage_config.add_storage(self._host, name, request.type, options)
        return pb.CreateStorageResponse(storage=_message(section))

    async def UpdateStorage(self, request: pb.UpdateStorageRequest, context: Any) -> pb.UpdateStorageResponse:
        section = await storage_config.update_storage(
            self._host,
            request.storage,
            sorted_options(request.options),
            list(request.delete_keys),
            expected_version=request.expected_version,
        )
        return pb.UpdateStorageResponse(storage=_message(section))

    async def DeleteStorage(self, request: pb.DeleteStorageRequest, context: Any) -> pb.DeleteStorageResponse:
        section = await storage_config.remove_storage(self._host, request.storage, is_forced=request.force)
        # After a forced removal, running guests may still need the key.
        if section.type in ("rbd", "cephfs") and not request.force and (ceph := await managed(self._context)):
            from agent.ceph import pools

            await pools.revoke_login(ceph, section, (await storage_config.load(self._host))[0])
        return pb.DeleteStorageResponse()


def sorted_options(options: Any) -> dict[str, str]:
    """Sort options, `path` first. Protobuf maps are unordered, but the file output must be stable."""
    return {key: options[key] for key in sorted(options, key=lambda key: (key != "path", key))}


def _message(section: Section) -> pb.Storage:
    entry = load_entry(section, Environment())
    return pb.Storage(
        storage=section.id,
        type=section.type,
        options={key: value for key, value in section.items() if key not in STORAGE_SECRETS},
        problems=[str(problem) for problem in entry.problems],
        shared=entry.options.is_shared,
        caution=STORAGE_SCHEMAS[section.type].caution if section.type in STORAGE_SCHEMAS else "",
    )
