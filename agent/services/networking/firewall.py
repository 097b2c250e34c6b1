"""FirewallService: firewall files, their status on a node, logs and packet explanations."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
from collections.abc import Callable
from typing import Any
from weakref import WeakValueDictionary

from agent.firewall import edits, files, rollbacks
from agent.firewall.enforcer import Enforcer
from agent.firewall.kernel import logged_packets
from agent.firewall.rules import Packet
from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile
from agent.services.forwarding import Forwarding
from agent.services.registry import Registry
from agent.store.edit import load
from agent.tasks import TaskHandle
from kvorum._internal.calls import Request, Response
from kvorum.config.sdn import zones_by_vnet
from kvorum.errors import InvalidInput, NotFound
from kvorum.firewall import values
from kvorum.firewall.document import FirewallFile
from kvorum.firewall.scope import CLUSTER, DIRECTIONS, Scope
from kvorum.ids import parse_vmid
from kvorum.v1 import firewall_pb2 as pb
from kvorum.v1 import firewall_pb2_grpc


def register(registry: Registry) -> None:
    enforcer = Enforcer(registry.context, registry.guests.host)
    service = FirewallService(registry.guests.host, Forwarding(registry.context), enforcer)
    firewall_pb2_grpc.add_FirewallServiceServicer_to_server(service, registry.server)
    registry.add_loop("firewall", enforcer.run)
    registry.add_loop("firewall tables", enforcer.guard)
    registry.add_loop("firewall files", enforcer.watch)
    registry.guests.add_nic_hook(enforcer)
    registry.on_guest_delete(_delete_rules)


async def _delete_rules(context: OperationContext, _handle: TaskHandle, file: GuestFile) -> None:
    await files.remove_file(context.store, Scope("guest", str(file.vmid)), "delete guest")


class FirewallService(firewall_pb2_grpc.FirewallServiceServicer):
    def __init__(self, context: OperationContext, forwarding: Forwarding, enforcer: Enforcer) -> None:
        self._host, self._store, self._forwarding, self._enforcer = context, context.store, forwarding, enforcer
        # Clients send many edits of one file in parallel, which would exhaust their tries.
        self._editing: WeakValueDictionary[Scope, asyncio.Lock] = WeakValueDictionary()

    async def GetFirewall(self, request: pb.GetFirewallRequest, context: Any) -> pb.GetFirewallResponse:
        scope = Scope.parse(request.name)
        await self._check_scope(scope)
        content, version = await load(self._store, scope.path)
        cluster, _ = await self._cluster_file()
        names = [entry.fields["name"] for entry in cluster.entries("aliases")] + [
            f"+{name}" for name in cluster.names("ipset")
        ]
        return pb.GetFirewallResponse(content=content, version=version, cluster_names=names)

    async def ListSecurityGroups(
        self, request: pb.ListSecurityGroupsRequest, context: Any
    ) -> pb.ListSecurityGroupsResponse:
        cluster, version = await self._cluster_file()
        return pb.ListSecurityGroupsResponse(groups=cluster.names("group"), version=version)

    async def UpdateFirewall(self, request: pb.UpdateFirewallRequest, context: Any) -> pb.UpdateFirewallResponse:
        scope = Scope.parse(request.name)
        notes = await self._check_scope(scope, request.rollback_seconds)
        warnings = await files.replace_file(
            self._store,
            scope,
            request.content,
            request.expected_version,
            rollback_s=request.rollback_seconds,
            dry_run=request.validate_only,
        )
        return pb.UpdateFirewallResponse(warnings=await self._applied(notes + warnings))

    async def CreateFirewallEntry(self, request: pb.CreateFirewallEntryRequest, context: Any) -> Any:
        arguments = request.fields, _optional(request, "position"), request.parents
        return pb.CreateFirewallEntryResponse(warnings=await self._edit(request, edits.create, *arguments))

    async def UpdateFirewallEntry(self, request: pb.UpdateFirewallEntryRequest, context: Any) -> Any:
        arguments = request.key, request.fields, _optional(request, "position")
        return pb.UpdateFirewallEntryResponse(warnings=await self._edit(request, edits.update, *arguments))

    async def DeleteFirewallEntry(self, request: pb.DeleteFirewallEntryRequest, context: Any) -> Any:
        arguments = request.key, request.force
        return pb.DeleteFirewallEntryResponse(warnings=await self._edit(request, edits.delete, *arguments))

    async def _edit(self, request: Any, edit: Callable[..., str], *arguments: object) -> list[str]:
        scope = Scope.parse(request.name)
        notes = await self._check_scope(scope, request.rollback_seconds)
        async with self._editing.setdefault(scope, asyncio.Lock()):
            warnings = await files.edit_file(
                self._store,
                scope,
                lambda file: edit(file, request.section.lower(), *arguments),
                _optional(request, "expected_version"),
                rollback_s=request.rollback_seconds,
                dry_run=request.validate_only,
            )
        return await self._applied(notes + warnings)

    async def _applied(self, warnings: list[str]) -> list[str]:
        """Load the changed rules on this node, and add any failure to the warnings."""
        await self._enforcer.try_sync()
        return list(
            filter(
                None, [*warnings, self._enforcer.error, *self._enforcer.unapplied, *await self._enforcer.conflicts()]
            )
        )

    async def ConfirmFirewall(self, request: pb.ConfirmFirewallRequest, context: Any) -> pb.ConfirmFirewallResponse:
        await files.confirm(self._store, Scope.parse(request.name))
        return pb.ConfirmFirewallResponse()

    async def RevertFirewall(self, request: pb.RevertFirewallRequest, context: Any) -> pb.RevertFirewallResponse:
        await files.revert(self._store, Scope.parse(request.name))
        await self._enforcer.try_sync()
        return pb.RevertFirewallResponse()

    async def ListFirewallRollbacks(self, request: pb.ListFirewallRollbacksRequest, context: Any) -> Any:
        done = await rollbacks.rolled_back(self._store)
        found = [pb.FirewallRollback(name=scope.name, time=time) for scope, time in done.items()]
        for scope, seconds in self._enforcer.unconfirmed().items():
            # The enforcer may not have seen the confirmation yet.
            if (await load(self._store, scope.path + files.ROLLBACK_SUFFIX))[1]:
                found.append(pb.FirewallRollback(name=scope.name, remaining_seconds=seconds))
        return pb.ListFirewallRollbacksResponse(rollbacks=found)

    async def GetFirewallStatus(self, request: pb.GetFirewallStatusRequest, context: Any) -> Any:
        scope = Scope.parse(request.name)
        if scope.level == "guest" and (notes := await self._check_scope(scope)):
            enabled = not self._enforcer.compiled.why_inactive(CLUSTER)
            return pb.GetFirewallStatusResponse(problems=notes, datacenter_enabled=enabled)
        if response := await self._forward(scope, request):
            return response
        await self._enforcer.try_sync()
        compiled = self._enforcer.compiled
        inactive = compiled.why_inactive(scope)
        problems = [str(problem) for problem in compiled.problems if problem.path == scope.path]
        problems += self._enforcer.unapplied if scope.level == "node" else []
        _, pending = await load(self._store, scope.path + files.ROLLBACK_SUFFIX)
        hidden = await asyncio.to_thread(self._enforcer.hidden_rules, scope)
        return pb.GetFirewallStatusResponse(
            active=not inactive,
            problems=filter(None, [self._enforcer.error or inactive, *problems]),
            failed=bool(self._enforcer.error),
            unconfirmed=bool(pending),
            datacenter_enabled=not compiled.why_inactive(CLUSTER),
            hidden_rules=[
                pb.HiddenFirewallRule(section=section, position=position, hidden_by=by)
                for (section, position), by in hidden.items()
            ],
        )

    async def ExplainPacket(self, request: pb.ExplainPacketRequest, context: Any) -> Any:
        scope, packet = Scope.parse(request.name), _packet(request)
        direction = values.choice(request.direction, DIRECTIONS[scope.level], "direction")
        if response := await self._forward(scope, request):
            return response
        await self._enforcer.sync()
        rule = self._enforcer.compiled.explain(scope, direction, packet)
        return pb.ExplainPacketResponse(action=rule.action, origin=rule.origin)

    async def GetFirewallLog(self, request: pb.GetFirewallLogRequest, context: Any) -> Any:
        scope = Scope.parse(request.name)
        if scope.level == "vnet":
            raise InvalidInput("a vnet has no log of its own", field="name", remedy="read the log of a node")
        if response := await self._forward(scope, request):
            return response
        return pb.GetFirewallLogResponse(lines=await logged_packets(scope.id if scope.level == "guest" else "node"))

    async def _cluster_file(self) -> tuple[FirewallFile, int]:
        content, version = await load(self._store, CLUSTER.path)
        return await asyncio.to_thread(FirewallFile, CLUSTER, content), version

    async def _check_scope(self, scope: Scope, rollback_s: int = 0) -> list[str]:
        """Raise NotFound for an unknown node or vnet. Return a warning for a guest ID that is not in use."""
        try:
            await self._node_of(scope)
        except NotFound:
            # A rollback could bring back rules that the guest's creation has not seen.
            if scope.level != "guest" or rollback_s:
                raise
            return [f"there is no guest {scope.id}; the next guest with this ID gets these settings"]
        return []

    async def _node_of(self, scope: Scope) -> str:
        """Return the node that enforces a firewall. Raises NotFound for an unknown guest, node or vnet."""
        if scope.level == "vnet":
            if scope.id not in zones_by_vnet(await files.read_sdn(self._store)):
                raise NotFound(f"vnet {scope.id} does not exist", remedy="see 'kvorum sdn list'")
            return self._forwarding.node
        if scope.level == "guest":
            return (await self._host.inventory.find(parse_vmid(scope.id))).node
        if scope.id and scope.id not in await self._forwarding.nodes():
            raise NotFound(f"node {scope.id} does not exist", remedy="see 'kvorum node list'")
        return scope.id or self._forwarding.node

    async def _forward(self, scope: Scope, request: Request[Response]) -> Response | None:
        """Return the response of the enforcing node, or None if that is this node."""
        node = self._forwarding.elsewhere(f"nodes/{await self._node_of(scope)}")
        return await self._forwarding.call(node, request) if node else None


def _optional(request: Any, field: str) -> int | None:
    return int(getattr(request, field)) if request.HasField(field) else None


def _packet(request: pb.ExplainPacketRequest) -> Packet:
    def single(ranges: values.Ranges, field: str) -> int:
        if ranges[0][0] != ranges[-1][1]:
            raise InvalidInput(f"{field} must be a single value", field=field)
        return ranges[0][0]

    source, dest = (single(values.parse_addresses(getattr(request, name), name), name) for name in ("source", "dest"))
    if (source >= values.IPV6_OFFSET) != (dest >= values.IPV6_OFFSET):
        raise InvalidInput("source and dest must both be IPv4 or both be IPv6", field="dest")
    protocol = values.parse_protocol(request.proto or "tcp")
    if protocol in values.PORT_PROTOCOLS and not request.dport:
        raise InvalidInput("dport is required for this protocol", field="dport")
    sport, dport = (
        single(values.parse_ports(getattr(request, name) or "49152", name), name) for name in ("sport", "dport")
    )
    is_icmp = request.icmp_type or protocol in (values.ICMP, values.ICMPV6)
    kind, code = values.parse_icmp_message(request.icmp_type or "echo-request", protocol) if is_icmp else (0, 0)
    return Packet(protocol, source, dest, sport, dport, kind or 0, request.iface, code or 0)
