"""SdnService: zones, vnets, subnets and their addresses, and fabrics."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import contextlib
import itertools
from collections.abc import Callable, Iterator
from ipaddress import ip_address, ip_network
from typing import Any

from agent.access.caller import current_caller
from agent.firewall.files import check_sdn_change, remove_file
from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile
from agent.network.sdn import addresses, fabric_driver, lock, plan, store
from agent.network.sdn.addresses import Address
from agent.network.sdn.controller import Controller
from agent.services.node_rpc import NodeRpcService
from agent.services.registry import Registry
from agent.tasks import TaskHandle
from kvorum._internal import fabrics
from kvorum.config.sdn import Name, Objects, split
from kvorum.errors import CommandFailed, ConfigError, InvalidInput, KvorumError, NotFound, Refused
from kvorum.firewall.scope import Scope
from kvorum.preflight import requirements
from kvorum.v1 import sdn_pb2 as pb
from kvorum.v1 import sdn_pb2_grpc

_UNKNOWN = "status unknown: "


def register(registry: Registry) -> None:
    controller = Controller(registry.context, registry.guests.host.store)
    sdn_pb2_grpc.add_SdnServiceServicer_to_server(SdnService(registry, controller), registry.server)
    registry.add_loop("SDN files", controller.watch)
    registry.add_loop("SDN repair", controller.repair)
    registry.add_loop("SDN forwarding", controller.keep_forwarding)
    registry.guests.add_nic_hook(controller)
    registry.guests.host.bridge_providers.append(controller.ready)
    registry.on_guest_delete(_release_addresses)


async def _release_addresses(context: OperationContext, _handle: TaskHandle, file: GuestFile) -> None:
    await addresses.edit(context.store, lambda known: [one for one in known if one.vmid != file.vmid])


def _compared(pending: Objects, running: Objects, version: Callable[[str], int]) -> Iterator[pb.SdnObject]:
    for name in sorted({*pending, *running}):
        new, old = pending.get(name), running.get(name)
        state = "" if new == old else "changed" if new and old else "new" if new else "deleted"
        yield pb.SdnObject(name=name, settings=new, running=old, state=state, version=version(name))


class SdnService(NodeRpcService, sdn_pb2_grpc.SdnServiceServicer):
    def __init__(self, registry: Registry, controller: Controller) -> None:
        super().__init__(registry)
        self._store, self._controller = self._host.store, controller

    async def ListSdnObjects(self, request: pb.ListSdnObjectsRequest, context: Any) -> Any:
        pending, running = await store.pending(self._store), await store.running(self._store)
        return pb.ListSdnObjectsResponse(
            problems=map(str, pending.problems),
            objects=_compared(pending.objects, running, lambda name: pending.versions[Name.parse(name).kind]),
            fabrics=_compared(
                pending.fabrics, await store.running_fabrics(self._store), lambda _: pending.versions["fabric"]
            ),
        )

    async def CreateSdnObject(self, request: pb.CreateSdnObjectRequest, context: Any) -> Any:
        await lock.require(self._store, request.lock_token)
        await self._check_nodes(request.settings.get("nodes", ""))
        if request.name.startswith(fabrics.PREFIX):
            await self._check_nodes(fabrics.Name.parse(request.name).node, "node_id")
        await store.edit(
            self._store, request.name, dict(request.settings), is_new=True, version=request.expected_version
        )
        return pb.CreateSdnObjectResponse()

    async def UpdateSdnObject(self, request: pb.UpdateSdnObjectRequest, context: Any) -> Any:
        await lock.require(self._store, request.lock_token)
        await self._check_nodes(request.settings.get("nodes", ""))
        await store.edit(self._store, request.name, dict(request.settings), version=request.expected_version)
        return pb.UpdateSdnObjectResponse()

    async def _check_nodes(self, nodes: str, field: str = "nodes") -> None:
        if unknown := set(split(nodes)) - set(await self.forwarding.nodes()):
            raise InvalidInput(f"node {min(unknown)!r} does not exist", field=field, remedy="see 'kvorum node list'")

    async def DeleteSdnObject(self, request: pb.DeleteSdnObjectRequest, context: Any) -> Any:
        await lock.require(self._store, request.lock_token)
        with contextlib.suppress(ConfigError):
            # Firewall rules can use a vnet that was never applied.
            objects = (await store.pending(self._store)).objects
            objects.pop(request.name, None)
            await check_sdn_change(self._store, objects | await store.running(self._store))
        await store.edit(self._store, request.name, None)
        return pb.DeleteSdnObjectResponse()

    async def RevertSdn(self, request: pb.RevertSdnRequest, context: Any) -> Any:
        held = await lock.require(self._store, request.lock_token)
        await check_sdn_change(self._store, await store.running(self._store))
        await store.revert(self._store)
        await self._release(request, held)
        return pb.RevertSdnResponse()

    async def LockSdn(self, request: pb.LockSdnRequest, context: Any) -> Any:
        await lock.require(self._store, "")
        pending = await store.pending(self._store, linearizable=True)
        running = await store.running(self._store) | await store.running_fabrics(self._store)
        if not request.allow_pending and pending.objects | pending.fabrics != running:
            raise Refused("the SDN configuration has pending changes", remedy="apply or revert them first")
        return pb.LockSdnResponse(lock_token=await lock.acquire(self._store, current_caller().author))

    async def UnlockSdn(self, request: pb.UnlockSdnRequest, context: Any) -> Any:
        if request.force:
            await lock.release(self._store)
        elif held := await lock.require(self._store, request.lock_token):
            await lock.release(self._store, held)
        return pb.UnlockSdnResponse()

    async def _release(self, request: pb.ApplySdnRequest | pb.RevertSdnRequest, held: int) -> None:
        if held and (request.release_lock or not request.HasField("release_lock")):
            await lock.release(self._store, held)

    async def ApplySdn(self, request: pb.ApplySdnRequest, context: Any) -> Any:
        held = await lock.require(self._store, request.lock_token)
        pending = await store.pending(self._store, linearizable=True)
        pending.require_valid()
        await self._require_safe(pending)
        await check_sdn_change(self._store, pending.objects)
        removed: set[str] = set()
        with contextlib.suppress(ConfigError):
            removed = plan.vnets(await store.running(self._store)).keys() - plan.vnets(pending.objects).keys()
        # Clients take the lock again without waiting for the task, and must then find no pending changes.
        await store.commit(self._store, pending)
        for vnet in removed:
            await remove_file(self._store, Scope("vnet", vnet), "delete vnet")
        await self._release(request, held)

        async def work(handle: TaskHandle) -> None:
            vnets = plan.vnets(pending.objects)
            await addresses.edit(
                self._store,
                lambda known: [
                    one for one in known if one.vnet in vnets and addresses.subnet_of(vnets[one.vnet], one.ip)
                ],
            )
            failures = []
            for line in plan.unserved(pending.objects):
                handle.warn(line)
            # Not refused, because the node may have left, or may join later.
            nodes = await self.forwarding.nodes()
            for name in map(fabrics.Name.parse, pending.fabrics):
                if name.node and name.node not in nodes:
                    remedy = f"correct the name, or run 'kvorum sdn delete {name}'"
                    handle.warn(f"{name}: node {name.node} is not in the cluster; {remedy}")
            status = await self._cluster_status()
            for one in itertools.chain[pb.FabricStatus | pb.VnetStatus](status.fabrics, status.vnets):
                line = f"{one.node}: {one.name}: {one.error or 'available'}"
                (handle.warn if one.error else handle.log)(line)
                if one.error and not one.error.startswith(_UNKNOWN):
                    failures.append(line)
            if failures:
                raise CommandFailed(failures[0], remedy="the rest is applied; see 'kvorum sdn status'")

        return pb.ApplySdnResponse(task=self.start_task("reloadnetworkall", "", work))

    async def _require_safe(self, pending: store.Pending) -> None:
        """Refuse a configuration that would divert cluster traffic or disconnect a guest."""
        objects = pending.objects
        members = (await self._context.store.status()).members
        # A change restarts FRR on all nodes at once, which would break the quorum.
        for (name, settings), member in itertools.product(pending.fabrics.items(), members):
            for prefix in fabrics.routed_networks(settings):
                if any(ip_address(one) in prefix for one in (member.address, *(link.address for link in member.links))):
                    raise Refused(
                        f"{name}: {prefix} contains an address of node {member.name}", remedy="use another prefix"
                    )
        for vnet in plan.vnets(objects).values():
            zone_nodes = set(split(vnet.zone.get("nodes", ""))) or {one.name for one in members if not one.witness}
            for (cidr, gateway), member in itertools.product(vnet.routed.items(), members):
                if ip_address(member.address) in ip_network(cidr):
                    raise Refused(f"{vnet.name}: {cidr} contains a node's address", remedy="use another subnet")
                # Each node of the zone takes the gateway's address.
                if ip_address(member.address) == ip_address(gateway) and zone_nodes != {member.name}:
                    raise Refused(
                        f"{vnet.name}: the gateway {gateway} is the address of node {member.name}",
                        remedy=f"limit the zone with nodes={member.name}",
                    )
        before: Objects = {}
        with contextlib.suppress(ConfigError):
            before = await store.running(self._store)
        nodes = await self.forwarding.nodes()
        removed = {node: plan.vnets(before, node).keys() - plan.vnets(objects, node).keys() for node in nodes}
        for guest in await self._host.inventory.all():
            for need in requirements(guest.kind, guest.config):
                if need.kind == "bridge" and need.subject in removed.get(guest.node, ()):
                    raise Refused(f"vnet {need.subject} is used by guest {guest.vmid}", remedy=f"change its {need.key}")

    async def GetSdnStatus(self, request: pb.GetSdnStatusRequest, context: Any) -> Any:
        return await (self._status(request.node) if request.node else self._cluster_status())

    async def _status(self, resource: str) -> pb.GetSdnStatusResponse:
        response = pb.GetSdnStatusResponse()
        if node := self.forwarding.elsewhere(resource):
            response.MergeFrom(await self.forwarding.call(node, pb.GetSdnStatusRequest(node=resource)))
            return response
        controller, here = self._controller, self.forwarding.node
        await asyncio.shield(controller.catch_up())
        for name, vnet in controller.vnets.items():
            response.vnets.add(name=str(vnet.name), node=here, error=controller.errors.get(name, ""))
        for one in controller.fabrics:
            error = controller.errors.get(one.name.parent, "")
            response.fabrics.add(
                name=one.name.parent, node=here, error=error, unreachable=await fabric_driver.unreachable(one)
            )
        return response

    async def _cluster_status(self) -> pb.GetSdnStatusResponse:
        async def of(node: str) -> pb.GetSdnStatusResponse:
            try:
                found, cause = await self._status(f"nodes/{node}"), "the node's release has no fabrics"
            except KvorumError as error:
                found, cause = pb.GetSdnStatusResponse(), error.message
                for vnet in plan.vnets(await store.running(self._store), node).values():
                    found.vnets.add(name=str(vnet.name), node=node, error=_UNKNOWN + cause)
            for name in map(fabrics.Name.parse, () if found.fabrics else await store.running_fabrics(self._store)):
                if name.node == node:
                    found.fabrics.add(name=name.parent, node=node, error=_UNKNOWN + cause)
            return found

        response = pb.GetSdnStatusResponse()
        for part in await asyncio.gather(*map(of, await self.forwarding.nodes())):
            response.MergeFrom(part)
        return response

    async def ListSdnAddresses(self, request: pb.ListSdnAddressesRequest, context: Any) -> Any:
        vnets = plan.vnets(await store.running(self._store) | (await store.pending(self._store)).objects)
        response = pb.ListSdnAddressesResponse()
        for one in await addresses.read(self._store):
            if vnet := vnets.get(one.vnet):
                subnet = addresses.subnet_of(vnet, one.ip)
                response.addresses.add(name=str(vnet.name), subnet=subnet, ip=one.ip, mac=one.mac, vmid=one.vmid)
        return response

    async def ReserveSdnAddress(self, request: pb.ReserveSdnAddressRequest, context: Any) -> Any:
        vnet = await self._vnet(request.name)
        wanted = Address(vnet.bridge, request.ip, request.mac, request.vmid)
        await addresses.edit(self._store, lambda known: addresses.reserve(known, vnet, wanted))
        return pb.ReserveSdnAddressResponse()

    async def ReleaseSdnAddress(self, request: pb.ReleaseSdnAddressRequest, context: Any) -> Any:
        place = (await self._vnet(request.name)).bridge, request.ip.lower()

        def release(known: list[Address]) -> list[Address]:
            kept = [one for one in known if (one.vnet, one.ip) != place or request.mac.lower() not in ("", one.mac)]
            if kept == known:
                raise NotFound(f"address {request.ip} is not assigned", remedy="see 'kvorum sdn addresses'")
            return kept

        await addresses.edit(self._store, release)
        return pb.ReleaseSdnAddressResponse()

    async def _vnet(self, text: str) -> plan.Vnet:
        name = Name.parse(text)
        vnet = plan.vnets((await store.pending(self._store, linearizable=True)).objects).get(name.vnet)
        if vnet is None or vnet.name != name:
            raise NotFound(f"vnet {name} does not exist", remedy="name it as ZONE/VNET")
        return vnet
