"""SdnService: zones, vnets, subnets and their addresses."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import contextlib
import itertools
from ipaddress import ip_address, ip_network
from typing import Any

from agent.access.caller import current_caller
from agent.firewall.files import check_sdn_change, remove_file
from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile
from agent.network.sdn import addresses, lock, plan, store
from agent.network.sdn.addresses import Address
from agent.network.sdn.controller import Controller
from agent.services.node_rpc import NodeRpcService
from agent.services.registry import Registry
from agent.tasks import TaskHandle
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


class SdnService(NodeRpcService, sdn_pb2_grpc.SdnServiceServicer):
    def __init__(self, registry: Registry, controller: Controller) -> None:
        super().__init__(registry)
        self._store, self._controller = self._host.store, controller

    async def ListSdnObjects(self, request: pb.ListSdnObjectsRequest, context: Any) -> Any:
        pending, running = await store.pending(self._store), await store.running(self._store)
        response = pb.ListSdnObjectsResponse(problems=map(str, pending.problems))
        for name in sorted({*pending.objects, *running}):
            new, old = pending.objects.get(name), running.get(name)
            state = "" if new == old else "changed" if new and old else "new" if new else "deleted"
            version = pending.versions[Name.parse(name).kind]
            response.objects.add(name=name, settings=new, running=old, state=state, version=version)
        return response

    async def CreateSdnObject(self, request: pb.CreateSdnObjectRequest, context: Any) -> Any:
        await lock.require(self._store, request.lock_token)
        await self._check_nodes(request.settings.get("nodes", ""))
        await store.edit(self._store, Name.parse(request.name), dict(request.settings), is_new=True)
        return pb.CreateSdnObjectResponse()

    async def UpdateSdnObject(self, request: pb.UpdateSdnObjectRequest, context: Any) -> Any:
        await lock.require(self._store, request.lock_token)
        await self._check_nodes(request.settings.get("nodes", ""))
        await store.edit(
            self._store, Name.parse(request.name), dict(request.settings), version=request.expected_version
        )
        return pb.UpdateSdnObjectResponse()

    async def _check_nodes(self, nodes: str) -> None:
        if unknown := set(split(nodes)) - set(await self.forwarding.nodes()):
            raise InvalidInput(f"node {min(unknown)!r} does not exist", field="nodes", remedy="see 'kvorum node list'")

    async def DeleteSdnObject(self, request: pb.DeleteSdnObjectRequest, context: Any) -> Any:
        await lock.require(self._store, request.lock_token)
        with contextlib.suppress(ConfigError):
            # Firewall rules can use a vnet that was never applied.
            objects = (await store.pending(self._store)).objects
            objects.pop(request.name, None)
            await check_sdn_change(self._store, objects | await store.running(self._store))
        await store.edit(self._store, Name.parse(request.name), None)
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
        if not request.allow_pending and pending.objects != await store.running(self._store):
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
        await self._require_safe(pending.objects)
        await check_sdn_change(self._store, pending.objects)
        removed: set[str] = set()
        with contextlib.suppress(ConfigError):
            removed = plan.vnets(await store.running(self._store)).keys() - plan.vnets(pending.objects).keys()
        # Clients take the lock again without waiting for the task, and must then find no pending changes.
        await store.commit(self._store, pending.objects)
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
            for one in await self._cluster_status():
                line = f"{one.node}: {one.name}: {one.error or 'available'}"
                (handle.warn if one.error else handle.log)(line)
                if one.error and not one.error.startswith(_UNKNOWN):
                    failures.append(line)
            if failures:
                raise CommandFailed(failures[0], remedy="the other vnets are applied; see 'kvorum sdn status'")

        return pb.ApplySdnResponse(task=self.start_task("reloadnetworkall", "", work))

    async def _require_safe(self, objects: Objects) -> None:
        """Refuse a configuration that would divert cluster traffic or disconnect a guest."""
        members = (await self._context.store.status()).members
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
        return pb.GetSdnStatusResponse(
            vnets=await (self._status(request.node) if request.node else self._cluster_status())
        )

    async def _status(self, resource: str) -> list[pb.VnetStatus]:
        if node := self.forwarding.elsewhere(resource):
            request = pb.GetSdnStatusRequest(node=resource)
            return list((await self.forwarding.call(node, request)).vnets)
        controller = self._controller
        await asyncio.shield(controller.catch_up())
        return [
            pb.VnetStatus(name=str(vnet.name), node=self.forwarding.node, error=controller.errors.get(name, ""))
            for name, vnet in controller.vnets.items()
        ]

    async def _cluster_status(self) -> list[pb.VnetStatus]:
        async def of(node: str) -> list[pb.VnetStatus]:
            try:
                return await self._status(f"nodes/{node}")
            except KvorumError as error:
                vnets = plan.vnets(await store.running(self._store), node).values()
                return [pb.VnetStatus(name=str(one.name), node=node, error=_UNKNOWN + error.message) for one in vnets]

        return [row for rows in await asyncio.gather(*map(of, await self.forwarding.nodes())) for row in rows]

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
