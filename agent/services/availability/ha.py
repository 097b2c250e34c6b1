"""HaService: HA resources, rules, status and operator commands.

It reads the local store and writes to it on the caller's behalf, so every node gives the same answers. The `ha` package
makes the decisions and its manager executes commands.
"""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from agent.ceph.lookup import if_managed
from agent.context import AgentContext
from agent.guests.inventory import Inventory
from agent.ha import admission as ha_admission
from agent.ha import commands, explain, groups, manual_fence, rules
from agent.ha.profile import choose_profile, profiles
from agent.ha.requirements import RequirementReporter
from agent.ha.status import HaSnapshot, HaSnapshotReader, problems_of
from agent.services.authored_store import AuthoredStore
from agent.services.availability import ha_messages as messages
from agent.services.availability.hung_starts import HungStarts, hang_cause, hang_remedy, no_hung_starts
from agent.services.registry import Registry
from agent.store import ha_resources
from agent.store.ha_resources import HaResources
from agent.store.ha_status import require_readable_status, wait_for_adoption
from ha import what_if
from ha.config.resources import sid_of
from ha.slot.gossip import alive_members
from kvorum.config import Section
from kvorum.errors import ConfigError, InvalidInput, KvorumError, NotFound, Refused
from kvorum.ids import NodeName, Sid, Vmid, node_resource, parse_sid
from kvorum.node import Identity
from kvorum.v1 import ha_pb2 as pb
from kvorum.v1 import ha_pb2_grpc

if TYPE_CHECKING:
    from clusterfs.client import StoreClient


def register(registry: Registry) -> None:
    ha_pb2_grpc.add_HaServiceServicer_to_server(service_of(registry.context), registry.server)
    registry.add_loop("HA requirements", RequirementReporter(registry.guests.host, registry.context.store).run)


def service_of(context: AgentContext) -> "HaService":
    return HaService(context.store, context.require_identity, HungStarts(context).on, partial(_ceph_notes, context))


async def _ceph_notes(context: AgentContext, lost: Collection[str]) -> Sequence[str]:
    if not (ceph := await if_managed(context)):
        return ()
    from agent.ceph import upkeep

    try:
        return await upkeep.if_lost(ceph, lost)
    except KvorumError as error:
        return [error.message]


class HaService(ha_pb2_grpc.HaServiceServicer):
    """The HA gRPC service. `hung_on` returns the hung guest starts on a node, with their Unix start times."""

    def __init__(
        self,
        store: "StoreClient",
        identity: Callable[[], Identity],
        hung_on: Callable[[str], Awaitable[Mapping[Vmid, float]]] = no_hung_starts,
        storage_notes: Callable[[Collection[str]], Awaitable[Sequence[str]]] | None = None,
    ) -> None:
        self._storage_notes = storage_notes
        self._client = store
        self._identity = identity
        self._hung_on = hung_on
        self._store = AuthoredStore(store)
        self._painter = HaSnapshotReader(store)
        self._inventory = Inventory(self._store)

    # Resources

    async def ListHaResources(self, request: pb.ListHaResourcesRequest, context: Any) -> pb.ListHaResourcesResponse:
        resources = [one for one in await self._resources(await self._last_snapshot()) if one.sid > request.page_token]
        page = resources[: request.page_size] if request.page_size > 0 else resources
        more = len(page) < len(resources)
        return pb.ListHaResourcesResponse(resources=page, next_page_token=page[-1].sid if more and page else "")

    async def AddHaResource(self, request: pb.AddHaResourceRequest, context: Any) -> pb.AddHaResourceResponse:
        edit, warnings = await self.admitted(request)
        sid = request.resource.sid
        await require_readable_status(self._store)
        await ha_resources.change(self._store, edit, reason=f"HA: add {sid}")
        return pb.AddHaResourceResponse(resource=await self._resource(sid), warnings=warnings)

    async def admitted(self, request: pb.AddHaResourceRequest) -> tuple[ha_resources.Edit, Sequence[str]]:
        """Run admission checks and return the edit that adds the resource, with any warnings.

        Raises NotFound, InvalidInput, Refused.
        """
        spec = request.resource
        kind, vmid = parse_sid(spec.sid)
        guest = await self._inventory.find(vmid)
        if guest.kind != kind:
            raise InvalidInput(
                f"the resource ID of guest {vmid} is {guest.sid}", field="sid", remedy=f"add {guest.sid}"
            )
        state = messages.request_of(spec) or ha_resources.STARTED
        admission = ha_admission.Admission()
        if state == ha_resources.STARTED:
            snapshot = await self._snapshot()
            admission = await asyncio.to_thread(ha_admission.admit, snapshot, Sid(spec.sid), is_forced=request.force)
        edit = ha_resources.added(spec.sid, state, spec.comment, messages.entries_of(spec))
        return await self.checking_group(spec, edit), admission.warnings

    async def checking_group(self, spec: pb.HaResource, edit: ha_resources.Edit) -> ha_resources.Edit:
        if not spec.group:
            return edit
        return await groups.checking_member(self._store, edit, spec.group, await self.node_names())

    async def UpdateHaResource(self, request: pb.UpdateHaResourceRequest, context: Any) -> pb.UpdateHaResourceResponse:
        sid, edit = request.resource.sid, messages.resource_edit(request.resource)
        edit = await self.checking_group(request.resource, edit)
        await require_readable_status(self._store)
        await ha_resources.change(self._store, edit, reason=f"HA: update {sid}")
        return pb.UpdateHaResourceResponse(resource=await self._resource(sid))

    async def RemoveHaResource(self, request: pb.RemoveHaResourceRequest, context: Any) -> pb.RemoveHaResourceResponse:
        reason = f"HA: remove {request.sid}"
        purge = partial(rules.change, self._store, rules.purged(Sid(request.sid)), reason=reason)
        if request.purge:
            await purge(await self.node_names(), is_dry_run=True)
        await ha_resources.change(self._store, ha_resources.removed(request.sid), reason=reason)
        # The rules go last, so that HA never places the guest without them.
        if request.purge:
            await purge(await self.node_names())
        return pb.RemoveHaResourceResponse()

    async def GetHaStatus(self, request: pb.GetHaStatusRequest, context: Any) -> pb.GetHaStatusResponse:
        snapshot = await self._last_snapshot()
        status, now = snapshot.view.status, time.time()
        view, fencing = snapshot.view, snapshot.fence_methods()
        response = pb.GetHaStatusResponse(
            quorate=snapshot.is_quorate,
            manager_node=node_resource(status.master_node) if status.master_node else "",
            nodes=[
                messages.node_message(snapshot, node, fencing.get(name, ()), now)
                for name, node in sorted(view.nodes.items())
            ],
            resources=await self._with_hung_starts(snapshot, await self._resources(snapshot)),
            disarm=messages.disarm_message(snapshot, now),
            problems=problems_of(snapshot),
        )
        with suppress(ConfigError):  # already reported in `problems`
            response.profile.CopyFrom(messages.profile_message(snapshot.settings().profile, is_chosen=True))
        if request.with_reserve and status.service_status and snapshot.is_quorate:
            found = await asyncio.to_thread(ha_admission.reserve_of, snapshot)
            response.reserve.CopyFrom(messages.reserve_message(found))
        return response

    # Commands

    async def MigrateHaResource(
        self, request: pb.MigrateHaResourceRequest, context: Any
    ) -> pb.MigrateHaResourceResponse:
        text = commands.move_text("migrate", request.sid, request.target_node)
        return pb.MigrateHaResourceResponse(command=await self._give(text, about=request.sid, to=request.target_node))

    async def RelocateHaResource(
        self, request: pb.RelocateHaResourceRequest, context: Any
    ) -> pb.RelocateHaResourceResponse:
        text = commands.move_text("relocate", request.sid, request.target_node)
        return pb.RelocateHaResourceResponse(command=await self._give(text, about=request.sid, to=request.target_node))

    async def StopHaResource(self, request: pb.StopHaResourceRequest, context: Any) -> pb.StopHaResourceResponse:
        text = commands.stop_text(request.sid, request.timeout_seconds)
        return pb.StopHaResourceResponse(command=await self._give(text, about=request.sid))

    async def SetHaMaintenance(self, request: pb.SetHaMaintenanceRequest, context: Any) -> pb.SetHaMaintenanceResponse:
        text = commands.maintenance_text(request.node, is_enabled=request.enabled)
        return pb.SetHaMaintenanceResponse(command=await self._give(text))

    async def DisarmHa(self, request: pb.DisarmHaRequest, context: Any) -> pb.DisarmHaResponse:
        text = commands.disarm_text(request.mode or commands.MODES[0], request.for_seconds)
        return pb.DisarmHaResponse(command=await self._give(text))

    async def ArmHa(self, request: pb.ArmHaRequest, context: Any) -> pb.ArmHaResponse:
        return pb.ArmHaResponse(command=await self._give(commands.arm_text()))

    async def ConfirmHaNodeOff(self, request: pb.ConfirmHaNodeOffRequest, context: Any) -> pb.ConfirmHaNodeOffResponse:
        leases = (await self._client.list_leases()).leases
        lease = manual_fence.find(leases, request.node, await alive_members(self._client))
        if request.incarnation:
            await manual_fence.confirm(self._client, lease, request.incarnation)
        return pb.ConfirmHaNodeOffResponse(
            node=lease.name or lease.uid,
            incarnation=lease.incarnation,
            silent_seconds=lease.age_seconds,
            asked=not request.incarnation,
        )

    async def GetHaCommand(self, request: pb.GetHaCommandRequest, context: Any) -> pb.GetHaCommandResponse:
        asked = await commands.get_command_status(self._store, request.id)
        return pb.GetHaCommandResponse(command=messages.command_message(asked))

    # Rules

    async def ListHaRules(self, request: pb.ListHaRulesRequest, context: Any) -> pb.ListHaRulesResponse:
        file = await rules.RulesFile.load(self._store)
        compiled = rules.compiled(file.rules, await self.node_names())
        view = (await self._last_snapshot()).view
        return pb.ListHaRulesResponse(
            rules=[messages.rule_message(rule) for rule in file.rules],
            conflicts=[messages.conflict_message(conflict) for conflict in compiled.conflicts],
            problems=[str(problem) for problem in file.rules.problems],
            remarks=view.rules.remarks,
        )

    async def AddHaRule(self, request: pb.AddHaRuleRequest, context: Any) -> pb.AddHaRuleResponse:
        rule = messages.rule_of(request.rule)
        await rules.change(
            self._store,
            rules.added(rule),
            await self.node_names(),
            reason=f"HA: add rule {rule.id}",
            is_dry_run=request.dry_run,
        )
        return pb.AddHaRuleResponse(rule=messages.rule_message(rule))

    async def ReplaceHaRule(self, request: pb.ReplaceHaRuleRequest, context: Any) -> pb.ReplaceHaRuleResponse:
        rule = messages.rule_of(request.rule)
        reason = f"HA: change rule {rule.id}"
        await rules.change(self._store, rules.replaced(rule), await self.node_names(), reason=reason)
        return pb.ReplaceHaRuleResponse(rule=messages.rule_message(rule))

    async def RemoveHaRule(self, request: pb.RemoveHaRuleRequest, context: Any) -> pb.RemoveHaRuleResponse:
        reason = f"HA: remove rule {request.id}"
        await rules.change(self._store, rules.removed(request.id), await self.node_names(), reason=reason)
        return pb.RemoveHaRuleResponse()

    # Profiles

    async def ListHaProfiles(self, request: pb.ListHaProfilesRequest, context: Any) -> pb.ListHaProfilesResponse:
        found, chosen = await profiles(self._store)
        return pb.ListHaProfilesResponse(
            profiles=[messages.profile_message(one, is_chosen=one.name == chosen) for one in found]
        )

    async def SetHaProfile(self, request: pb.SetHaProfileRequest, context: Any) -> pb.SetHaProfileResponse:
        profile = await choose_profile(self._store, request.name, request.watchdog_seconds)
        return pb.SetHaProfileResponse(profile=messages.profile_message(profile, is_chosen=True))

    # What-if analysis

    async def SimulateHa(self, request: pb.SimulateHaRequest, context: Any) -> pb.SimulateHaResponse:
        snapshot = await self._snapshot()
        killed = frozenset(snapshot.node(name, field="killed_nodes") for name in request.killed_nodes)
        if killed and request.any_nodes:
            raise InvalidInput(
                "cannot combine node names with a node count", field="any_nodes", remedy="specify only one of them"
            )
        if request.any_nodes:
            found = await asyncio.to_thread(ha_admission.reserve_of, snapshot, request.any_nodes)
            return pb.SimulateHaResponse(starts_after_seconds=-1.0, reserve=messages.reserve_message(found))
        if not killed:
            raise InvalidInput("no failed nodes specified", field="killed_nodes", remedy="kvorum ha simulate --kill n2")
        unmanaged = what_if.unmanaged(snapshot.view, killed)
        if not snapshot.keeps_quorum_without(killed):
            return pb.SimulateHaResponse(keeps_quorum=False, starts_after_seconds=-1.0, unmanaged=unmanaged)
        outcomes = await asyncio.to_thread(what_if.if_killed, snapshot.view, killed, time.time())
        return pb.SimulateHaResponse(
            keeps_quorum=True,
            outcomes=[messages.outcome_message(outcome) for outcome in outcomes],
            starts_after_seconds=what_if.starts_after_s(snapshot.view, killed),
            unmanaged=unmanaged,
            storage_notes=await self._storage_notes(killed) if self._storage_notes else (),
        )

    async def PlanHaMaintenance(
        self, request: pb.PlanHaMaintenanceRequest, context: Any
    ) -> pb.PlanHaMaintenanceResponse:
        snapshot = await self._snapshot()
        node: NodeName = snapshot.node(request.node)
        plan = await asyncio.to_thread(what_if.if_drained, snapshot.view, node, time.time())
        if isinstance(plan, what_if.DrainRejection):
            raise Refused(f"{node} cannot be put into maintenance: {plan.cause}", remedy="see 'kvorum ha status'")
        return pb.PlanHaMaintenanceResponse(
            outcomes=[messages.outcome_message(outcome) for outcome in plan],
            unmanaged=what_if.unmanaged(snapshot.view, (node,)),
        )

    async def ExplainHaResource(
        self, request: pb.ExplainHaResourceRequest, context: Any
    ) -> pb.ExplainHaResourceResponse:
        parse_sid(request.sid)
        snapshot = await self._last_snapshot()
        resource = next((one for one in await self._resources(snapshot) if one.sid == request.sid), None)
        if resource is None:
            raise NotFound(f"{request.sid} is not managed by HA", remedy=f"add it with 'kvorum ha add {request.sid}'")
        explanation = await asyncio.to_thread(explain.explain_resource, snapshot, Sid(request.sid), time.time())
        await self._with_hung_starts(snapshot, [resource])
        return pb.ExplainHaResourceResponse(
            resource=resource,
            placement=explanation.placement,
            if_lost=explanation.if_lost,
            fence_in_seconds=explanation.fence_in_s,
        )

    async def ListHaRecords(self, request: pb.ListHaRecordsRequest, context: Any) -> pb.ListHaRecordsResponse:
        snapshot = await self._last_snapshot()
        names = [snapshot.node(request.node)] if request.node else sorted(snapshot.view.nodes)
        return pb.ListHaRecordsResponse(
            records=messages.record_messages(snapshot, names),
            silent_nodes=[node_resource(name) for name in names if name not in snapshot.keepers],
        )

    async def _snapshot(self) -> HaSnapshot:
        return await self._painter.paint(self._identity())

    async def _last_snapshot(self) -> HaSnapshot:
        """Return the HA state for read-only calls. Without quorum, return the last known state."""
        return await self._painter.paint(self._identity(), needs_majority=False)

    async def _give(self, text: str, *, about: str = "", to: str = "") -> pb.HaCommand:
        """Submit a command to the HA manager.

        `about` names a resource that must exist. It is checked here because the manager's rejection would not
        distinguish a missing resource from other errors. `to` is the target of a move.
        """
        if about:
            (await HaResources.load(self._store, linearizable=True)).section(about)
            await wait_for_adoption(self._store, about, commands.node_name(to) if to else "")
        return messages.command_message(await commands.submit_command(self._store, text))

    async def node_names(self) -> list[NodeName]:
        members = (await self._client.status()).members
        return sorted(NodeName(member.name) for member in members if not member.witness)

    async def _resource(self, sid: str) -> pb.HaResource:
        return next(one for one in await self._resources(await self._snapshot()) if one.sid == sid)

    async def _with_hung_starts(self, snapshot: HaSnapshot, resources: list[pb.HaResource]) -> list[pb.HaResource]:
        """Replace the manager's cause and remedies for resources whose start is hung."""
        services = snapshot.view.status.service_status
        asked = {services[one.sid].node for one in resources if one.sid in services}
        # Skip unresponsive nodes, which would only time out.
        nodes = sorted(node for node in asked if explain.takeover_remaining_s(snapshot, node) < 0)
        hung = dict(zip(nodes, await asyncio.gather(*map(self._hung_on, nodes)), strict=True))
        now = time.time()
        for one in resources:
            node = services[one.sid].node if one.sid in services else ""
            since = hung.get(node, {}).get(parse_sid(one.sid)[1])
            if since is not None:
                one.start_hangs_seconds = now - since
                one.cause = hang_cause(node, now - since)
                one.remedies[:] = [hang_remedy(node)]
        return resources

    async def _resources(self, snapshot: HaSnapshot) -> list[pb.HaResource]:
        """List the resources from the current config file, so that a change just made is included."""
        found = await HaResources.load(self._store)
        places, services = messages.owner_nodes(snapshot), snapshot.view.status.service_status
        listed = {sid_of(section): section for section in found.config}
        sections = [
            (sid, listed[sid] if sid in listed else Section.of(sid[:2], sid[3:], {"state": state}))
            for sid, state in sorted(found.states.items())
        ]
        now = time.time()
        return [
            messages.resource_message(section, services.get(sid), places.get(sid, ""), now) for sid, section in sections
        ]
