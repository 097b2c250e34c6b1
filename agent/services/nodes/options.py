"""OptionsService: reads and edits datacenter.cfg and the nodes' configs."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
from typing import Any

from agent.access.authz.authorizer import current_authorizer
from agent.access.authz.tags import allowed_tags
from agent.acme import plugins as acme_plugins
from agent.acme.settings import account_path, read_acme_config
from agent.context import AgentContext
from agent.guests.inventory import GuestFile, Inventory, per_version
from agent.health.shell_check import ShellCheck
from agent.services.authored_store import AuthoredStore
from agent.services.forwarding import Forwarding
from agent.services.guest_messages import MAX_WARNINGS
from agent.services.registry import Registry
from agent.store import edit
from kvorum.acme import STANDALONE
from kvorum.config.options.datacenter import DATACENTER
from kvorum.config.options.files import OptionFile, Settings
from kvorum.config.options.node import NODE, node_config_path
from kvorum.errors import InvalidInput, NotFound, StaleVersion
from kvorum.ids import parse_node_resource
from kvorum.v1 import options_pb2 as pb
from kvorum.v1 import options_pb2_grpc


def register(registry: Registry) -> None:
    service = OptionsService(registry.context, registry.guests.host.inventory)
    options_pb2_grpc.add_OptionsServiceServicer_to_server(service, registry.server)
    registry.health.cluster_checks.append(ShellCheck(registry.context.store))


@per_version
def _tags(file: GuestFile) -> str:
    return file.config.get("tags", "") if "tags" in file.text else ""


class OptionsService(options_pb2_grpc.OptionsServiceServicer):
    def __init__(self, context: AgentContext, inventory: Inventory) -> None:
        self._inventory = inventory
        self._store = AuthoredStore(context.store)
        self._forwarding = Forwarding(context)

    async def GetClusterOptions(
        self, request: pb.GetClusterOptionsRequest, context: Any
    ) -> pb.GetClusterOptionsResponse:
        response = pb.GetClusterOptionsResponse()
        settings = await self._read(DATACENTER, DATACENTER.path, response)
        if request.with_allowed_tags:
            tags = {int(file.vmid): _tags(file) for file in await self._inventory.all()}
            response.allowed_tags.extend(sorted(allowed_tags(settings, await current_authorizer().principal(), tags)))
        return response

    async def UpdateClusterOptions(
        self, request: pb.UpdateClusterOptionsRequest, context: Any
    ) -> pb.UpdateClusterOptionsResponse:
        return pb.UpdateClusterOptionsResponse(warnings=await self._update(DATACENTER, DATACENTER.path, request))

    async def GetNodeOptions(self, request: pb.GetNodeOptionsRequest, context: Any) -> pb.GetNodeOptionsResponse:
        response = pb.GetNodeOptionsResponse()
        await self._read(NODE, await self._node_path(request.node), response)
        return response

    async def UpdateNodeOptions(
        self, request: pb.UpdateNodeOptionsRequest, context: Any
    ) -> pb.UpdateNodeOptionsResponse:
        path = await self._node_path(request.node)
        if any(key.startswith("acme") and value for key, value in request.settings.items()):
            content, _ = await edit.load(self._store, path, linearizable=True)
            acme = read_acme_config(NODE.edit(content, request.settings)[1])
            if acme.omitted:
                field = next(key for key in request.settings if key.startswith("acme"))
                raise InvalidInput(acme.omitted[0], field=field)
            if acme.plugin != STANDALONE:
                acme_plugins.find((await acme_plugins.load(self._store))[0], acme.plugin)
            if acme.names and not (await edit.load(self._store, account_path(acme.account), linearizable=True))[1]:
                raise NotFound(
                    f"ACME account {acme.account!r} does not exist",
                    remedy="register one: kvorum certificate register ADDRESS",
                )
        return pb.UpdateNodeOptionsResponse(warnings=await self._update(NODE, path, request))

    async def _node_path(self, resource: str) -> str:
        node = parse_node_resource(resource)
        if not self._forwarding.is_here(node) and node not in await self._forwarding.nodes():
            raise NotFound(f"node {node} does not exist", remedy="see 'kvorum node list'")
        return node_config_path(node)

    async def _read(
        self, file: OptionFile, path: str, response: pb.GetClusterOptionsResponse | pb.GetNodeOptionsResponse
    ) -> Settings:
        content, response.version = await edit.load(self._store, path)
        settings = await asyncio.to_thread(file.parse, content, path)
        response.settings.update(settings.stored)
        response.warnings.extend(map(str, settings.problems[:MAX_WARNINGS]))
        return settings

    async def _update(
        self, file: OptionFile, path: str, request: pb.UpdateClusterOptionsRequest | pb.UpdateNodeOptionsRequest
    ) -> list[str]:
        def change(content: bytes) -> tuple[list[str], bytes]:
            if content and request.HasField("expected_version") and not request.expected_version:
                raise StaleVersion(f"{path} has been created since it was read", remedy="read it again")
            return file.edit(content, request.settings)

        reason = f"change {', '.join(sorted(request.settings))}"[:200]
        return (await edit.change(self._store, path, change, reason=reason, expected_version=request.expected_version))[
            0
        ]
