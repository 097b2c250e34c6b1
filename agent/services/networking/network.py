"""NetworkService: a node's interfaces, DNS and hosts file."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
from typing import Any

from agent.ha.profile import profiles
from agent.membership.view import view_of
from agent.network import interface_details, links, published, resolver
from agent.network.host_files import HostFiles, read
from agent.network.host_network import HostNetwork
from agent.network.reload import Plan
from agent.services.node_rpc import NodeRpcService, on_node
from agent.services.registry import Registry
from agent.store.edit import load
from agent.tasks import TaskHandle
from kvorum.errors import InvalidInput
from kvorum.ids import node_resource
from kvorum.v1 import network_pb2 as pb
from kvorum.v1 import network_pb2_grpc

ROLLBACK_MAX_S = 3600
# Without HA there is time for DHCP and LACP negotiation.
GRACE_S = 15.0
# The part of HA's tolerated stall that may pass before a rollback. The rest is for the reload and reconnection.
GRACE_SHARE = 0.25


def register(registry: Registry) -> None:
    network = HostNetwork(HostFiles.of(registry.context.paths))
    service = NetworkService(registry, network)
    network_pb2_grpc.add_NetworkServiceServicer_to_server(service, registry.server)
    registry.add_loop("network recovery", service.run)


class NetworkService(NodeRpcService, network_pb2_grpc.NetworkServiceServicer):
    def __init__(self, registry: Registry, network: HostNetwork) -> None:
        super().__init__(registry)
        self._network, self._files = network, network.files
        self._publisher = published.Publisher(network.files, registry.context.store)

    async def run(self) -> None:
        await self._network.recover()
        await self._publisher.run()

    async def ListNetworkRollbacks(self, request: pb.ListNetworkRollbacksRequest, context: Any) -> Any:
        response = pb.ListNetworkRollbacksResponse()
        for node, status in (await published.read(self._context.store)).items():
            one = response.rollbacks.add(node=node_resource(node), messages=status.messages)
            if status.phase == "failed":
                one.time = status.time
            else:
                one.remaining_seconds = max(0, published.remaining_s(status))
        return response

    @on_node
    async def GetNetwork(self, request: pb.GetNetworkRequest, context: Any) -> Any:
        return await asyncio.to_thread(self._describe)

    def _describe(self) -> pb.GetNetworkResponse:
        config, status = self._files.load(), self._files.status()
        known, details = config.settings(), interface_details.describe([config.main, *config.included])
        physical = {name for name in config.present if links.attribute(name, "device/uevent")}
        interfaces = [
            pb.HostInterface(
                name=name.encode(errors="replace").decode(),
                settings=known.get(name),
                active=name in config.present and bool(links.attribute(name, "carrier")),
                locked=config.why_locked(name),
                details=extra.values,
                options=extra.options,
                options6=extra.options6,
            )
            for name in sorted({*known, *physical})
            for extra in [details.get(name, interface_details.Details())]
        ]
        return pb.GetNetworkResponse(
            interfaces=interfaces, diff=self._files.diff(), phase=status.phase, messages=status.messages
        )

    @on_node
    async def CreateInterface(self, request: pb.CreateInterfaceRequest, context: Any) -> Any:
        await self._network.edit(lambda config: config.create(request.iface, request.settings))
        return pb.CreateInterfaceResponse()

    @on_node
    async def UpdateInterface(self, request: pb.UpdateInterfaceRequest, context: Any) -> Any:
        await self._network.edit(lambda config: config.update(request.iface, request.settings))
        return pb.UpdateInterfaceResponse()

    @on_node
    async def DeleteInterface(self, request: pb.DeleteInterfaceRequest, context: Any) -> Any:
        await self._network.edit(lambda config: config.delete(request.iface))
        return pb.DeleteInterfaceResponse()

    @on_node
    async def BridgeInterface(self, request: pb.BridgeInterfaceRequest, context: Any) -> Any:
        await self._network.bridge_nic(request.iface, request.bridge or "vmbr0")
        return pb.BridgeInterfaceResponse()

    @on_node
    async def ApplyNetwork(self, request: pb.ApplyNetworkRequest, context: Any) -> Any:
        if request.rollback_seconds > ROLLBACK_MAX_S:
            raise InvalidInput(f"the rollback time is at most {ROLLBACK_MAX_S} s", field="rollback_seconds")

        async def work(handle: TaskHandle) -> None:
            try:
                await self._network.apply(handle, await self._plan(request.rollback_seconds))
            finally:
                await self._publisher.publish()
            if request.rollback_seconds:
                handle.log(f"the change is rolled back unless it is confirmed within {request.rollback_seconds} s")

        return pb.ApplyNetworkResponse(task=self.start_task("srvreload", "networking", work))

    async def _plan(self, confirm_s: int) -> Plan:
        address, store = self._context.require_identity().address, self._host.store
        view = view_of(await self._context.store.status())
        others = [one for one in view.members if one.uid != view.self_uid]
        own = view.by_uid(view.self_uid)
        extra = {
            link.address: [theirs.address for one in others if (theirs := one.link(link.number))]
            for link in (own.links if own else ())
            if link.number
        }
        grace_s = GRACE_S
        if (await load(store, "ha/resources.cfg"))[0].strip():
            known, active = await profiles(store)
            grace_s = GRACE_SHARE * min(one.tolerates_s for one in known if active in ("", one.name))
        return Plan(address, [one.address for one in others], grace_s, confirm_s, extra)

    @on_node
    async def ConfirmNetwork(self, request: pb.ConfirmNetworkRequest, context: Any) -> Any:
        await self._network.confirm()
        await self._publisher.publish()
        return pb.ConfirmNetworkResponse()

    @on_node
    async def RevertNetwork(self, request: pb.RevertNetworkRequest, context: Any) -> Any:
        await self._network.revert()
        await self._publisher.publish()
        return pb.RevertNetworkResponse()

    @on_node
    async def UpdateDns(self, request: pb.UpdateDnsRequest, context: Any) -> Any:
        await asyncio.to_thread(resolver.set_dns, self._files.etc / "resolv.conf", request.servers, request.search)
        return pb.UpdateDnsResponse()

    @on_node
    async def GetHostsFile(self, request: pb.GetHostsFileRequest, context: Any) -> Any:
        content = read(self._files.etc / "hosts")
        return pb.GetHostsFileResponse(data=content.decode(errors="replace"), digest=resolver.digest(content))

    @on_node
    async def UpdateHostsFile(self, request: pb.UpdateHostsFileRequest, context: Any) -> Any:
        await asyncio.to_thread(resolver.set_hosts, self._files.etc / "hosts", request.data, request.digest)
        return pb.UpdateHostsFileResponse()
