"""NodeStorageService: scans, physical disks, pools and orphaned volumes."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import uuid
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from agent.ceph.lookup import managed
from agent.datacenter import disk_upkeep
from agent.datacenter.disk_storage import check_setup, set_up
from agent.guests.volume_access import orphaned_volumes
from agent.services.idempotency import idempotent
from agent.services.node_rpc import NodeRpcService, on_node
from agent.services.registry import Registry
from agent.services.storages.volume import volume_message
from agent.storage import host_disks, system_mirror, zfs_upkeep
from agent.storage.disk_setup import plan_setup
from agent.storage.host_pools import list_pools
from agent.storage.mirror_plan import disk_states
from agent.storage.scan import scan
from agent.storage.zpool_status import read_status
from kvorum.errors import KvorumError
from kvorum.upid import subject_of
from kvorum.v1 import node_storage_pb2 as pb
from kvorum.v1 import node_storage_pb2_grpc as rpc


def register(registry: Registry) -> None:
    rpc.add_NodeStorageServiceServicer_to_server(NodeStorageService(registry), registry.server)


class NodeStorageService(NodeRpcService, rpc.NodeStorageServiceServicer):
    @on_node
    async def ListStorageSources(
        self, request: pb.ListStorageSourcesRequest, context: Any
    ) -> pb.ListStorageSourcesResponse:
        found = await scan(
            request.type, request.location, username=request.username, password=request.password, domain=request.domain
        )
        return pb.ListStorageSourcesResponse(
            sources=[pb.StorageSource(name=name, detail=detail) for name, detail in found]
        )

    @on_node
    async def ListHostDisks(self, request: pb.ListHostDisksRequest, context: Any) -> pb.ListHostDisksResponse:
        mirror = disk_states(await asyncio.to_thread(system_mirror.read))

        async def message(disk: host_disks.HostDisk) -> pb.HostDisk:
            smart = host_disks.Smart()
            if not request.skip_smart and not disk.parent:
                # GetSmartReport gives the reason.
                with suppress(KvorumError):
                    smart = await host_disks.smart_report(disk)
            return pb.HostDisk(
                **asdict(disk), health=smart.health, wear_percent=smart.wear_percent, mirror=mirror.get(disk.path, "")
            )

        disks = [disk for disk in await host_disks.list_disks() if request.include_partitions or not disk.parent]
        return pb.ListHostDisksResponse(disks=await asyncio.gather(*map(message, disks)))

    @on_node
    async def ListHostPools(self, request: pb.ListHostPoolsRequest, context: Any) -> pb.ListHostPoolsResponse:
        return pb.ListHostPoolsResponse(pools=[pb.HostPool(**asdict(pool)) for pool in await list_pools(request.type)])

    @on_node
    async def GetZfsPool(self, request: pb.GetZfsPoolRequest, context: Any) -> pb.GetZfsPoolResponse:
        fields, devices = await read_status(request.name)
        return pb.GetZfsPoolResponse(fields=fields, devices=[pb.ZfsDevice(**asdict(device)) for device in devices])

    @on_node
    async def GetSmartReport(self, request: pb.GetSmartReportRequest, context: Any) -> pb.GetSmartReportResponse:
        smart = await host_disks.smart_report(await host_disks.find_disk(request.disk))
        return pb.GetSmartReportResponse(health=smart.health, text="" if request.health_only else smart.text)

    @idempotent
    @on_node
    async def InitializeDisks(self, request: pb.InitializeDisksRequest, context: Any) -> pb.InitializeDisksResponse:
        disks = [await host_disks.find_disk(device) for device in request.devices]
        plan = plan_setup(
            request.type, request.storage, [disk.path for disk in disks], request.options, str(uuid.uuid4())
        )
        added = request.storage if request.add_storage else ""
        await check_setup(self._host, plan, disks, added)
        kind = "dircreate" if request.type == "directory" else f"{request.type}create"
        return pb.InitializeDisksResponse(
            task=self.start_task(kind, request.storage, lambda handle: set_up(self._host, handle, plan, disks, added))
        )

    @idempotent
    @on_node
    async def WipeDisk(self, request: pb.WipeDiskRequest, context: Any) -> pb.WipeDiskResponse:
        disk = await host_disks.find_disk(request.disk)
        await self._require_no_osd(disk.path)
        await disk_upkeep.check_wipe(self._host, disk)
        task = self.start_task(
            "wipedisk", Path(disk.path).name, lambda handle: disk_upkeep.wipe(self._host, handle, disk)
        )
        return pb.WipeDiskResponse(task=task)

    async def _require_no_osd(self, name: str) -> None:
        if ceph := await managed(self._context):
            from agent.ceph import host

            await host.require_no_osd(ceph, name)

    @idempotent
    @on_node
    async def DeleteHostPool(self, request: pb.DeleteHostPoolRequest, context: Any) -> pb.DeleteHostPoolResponse:
        removal = disk_upkeep.Removal(
            request.type, request.name, request.volume_group, request.cleanup_config, request.cleanup_disks
        )
        await disk_upkeep.check_removal(self._host, removal)
        if request.type == "lvm":
            await self._require_no_osd(request.name)
        kind = "dirremove" if request.type == "directory" else f"{request.type}remove"
        subject = subject_of("-".join(filter(None, (request.volume_group, request.name))))
        task = self.start_task(kind, subject, lambda handle: disk_upkeep.remove_pool(self._host, handle, removal))
        return pb.DeleteHostPoolResponse(task=task)

    @idempotent
    @on_node
    async def ReplaceDisk(self, request: pb.ReplaceDiskRequest, context: Any) -> pb.ReplaceDiskResponse:
        disk = await host_disks.find_disk(request.disk)
        if request.pool:
            await disk_upkeep.check_zfs_replacement(self._host, request.pool, disk, request.old)
            work = partial(disk_upkeep.replace_in_zfs, self._host, pool=request.pool, disk=disk, old=request.old)
        else:
            await disk_upkeep.check_mirror_replacement(self._host, disk, request.old)
            work = partial(disk_upkeep.replace_in_mirror, self._host, disk=disk, old=request.old)
        return pb.ReplaceDiskResponse(task=self.start_task("diskreplace", Path(disk.path).name, work))

    @idempotent
    @on_node
    async def InstallZfs(self, request: pb.InstallZfsRequest, context: Any) -> pb.InstallZfsResponse:
        await zfs_upkeep.check_installation(request.password)
        task = self.start_task("zfsinstall", "", lambda handle: zfs_upkeep.install(handle, request.password))
        return pb.InstallZfsResponse(task=task)

    @on_node
    async def ListOrphanedVolumes(
        self, request: pb.ListOrphanedVolumesRequest, context: Any
    ) -> pb.ListOrphanedVolumesResponse:
        return pb.ListOrphanedVolumesResponse(
            volumes=map(volume_message, await orphaned_volumes(self._host, request.storage))
        )
