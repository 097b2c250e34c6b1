"""HaGroupService: lists and edits the HA groups that tools made for Proxmox VE 8 use."""

# ruff: noqa: N802 - the methods are named by the proto

from typing import Any

from agent.ha import groups
from agent.services.forwarding import Forwarding
from agent.services.registry import Registry
from agent.store.edit import load
from ha.rules import GROUPS_CFG
from kvorum.config import SectionConfig
from kvorum.v1 import ha_group_pb2 as pb
from kvorum.v1 import ha_group_pb2_grpc


def register(registry: Registry) -> None:
    ha_group_pb2_grpc.add_HaGroupServiceServicer_to_server(HaGroupService(registry), registry.server)


class HaGroupService(ha_group_pb2_grpc.HaGroupServiceServicer):
    def __init__(self, registry: Registry) -> None:
        self._store = registry.context.store
        self._nodes = Forwarding(registry.context).nodes

    async def ListHaGroups(self, request: pb.ListHaGroupsRequest, context: Any) -> pb.ListHaGroupsResponse:
        content, version = await load(self._store, GROUPS_CFG)
        sections = sorted(SectionConfig.load(content).of_type("group"), key=lambda section: section.id)
        return pb.ListHaGroupsResponse(
            groups=[pb.HaGroup(id=section.id, options=dict(section)) for section in sections], version=version
        )

    async def CreateHaGroup(self, request: pb.CreateHaGroupRequest, context: Any) -> pb.CreateHaGroupResponse:
        nodes = await self._nodes()
        edit = groups.added(request.id, request.options, nodes)
        await groups.change(self._store, edit, nodes, reason=f"HA: add group {request.id}")
        return pb.CreateHaGroupResponse()

    async def UpdateHaGroup(self, request: pb.UpdateHaGroupRequest, context: Any) -> pb.UpdateHaGroupResponse:
        nodes, reason = await self._nodes(), f"HA: change group {request.id}"
        edit = groups.updated(request.id, request.options, nodes)
        await groups.change(self._store, edit, nodes, reason=reason, expected_version=request.expected_version)
        return pb.UpdateHaGroupResponse()

    async def DeleteHaGroup(self, request: pb.DeleteHaGroupRequest, context: Any) -> pb.DeleteHaGroupResponse:
        await groups.remove(self._store, request.id)
        return pb.DeleteHaGroupResponse()
