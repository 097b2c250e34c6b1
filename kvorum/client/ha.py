"""Client for HaService. Node arguments are plain node names."""

import time
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from kvorum.errors import NotFound, Timeout
from kvorum.v1 import ha_pb2 as pb
from kvorum.v1.ha_pb2_grpc import HaServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection

POLL_S = 0.3
UNFINISHED = ("waiting", "accepted")


class HaApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._pause = connection.pause
        self._stub = HaServiceStub(connection.channel)

    # Resources

    def resources(self) -> list[pb.HaResource]:
        return list(self._call(self._stub.ListHaResources, pb.ListHaResourcesRequest()).resources)

    def add(
        self,
        sid: str,
        *,
        state: pb.HaRequestState.ValueType = pb.HA_REQUEST_STATE_STARTED,
        comment: str = "",
        max_restart: int | None = None,
        max_relocate: int | None = None,
        failback: bool | None = None,
        priority: int | None = None,
        force: bool = False,
    ) -> pb.AddHaResourceResponse:
        """Add an HA resource. The response warns about node failures that the cluster can no longer tolerate.

        Raises Refused if the resource would use reserved failover capacity, unless `force` is set.
        """
        resource = pb.HaResource(
            sid=sid,
            request_state=state,
            comment=comment,
            max_restart=max_restart,
            max_relocate=max_relocate,
            failback=failback,
            priority=priority,
        )
        return self._call(self._stub.AddHaResource, pb.AddHaResourceRequest(resource=resource, force=force))

    def update(
        self,
        sid: str,
        *,
        state: pb.HaRequestState.ValueType = pb.HA_REQUEST_STATE_UNSPECIFIED,
        comment: str | None = None,
        max_restart: int | None = None,
        max_relocate: int | None = None,
        failback: bool | None = None,
        priority: int | None = None,
    ) -> pb.HaResource:
        """Update an HA resource. Omitted arguments keep their values."""
        resource = pb.HaResource(
            sid=sid,
            request_state=state,
            comment=comment,
            max_restart=max_restart,
            max_relocate=max_relocate,
            failback=failback,
            priority=priority,
        )
        return self._call(self._stub.UpdateHaResource, pb.UpdateHaResourceRequest(resource=resource)).resource

    def set_state(self, sid: str, state: pb.HaRequestState.ValueType) -> pb.HaResource:
        return self.update(sid, state=state)

    def remove(self, sid: str, *, purge: bool = False) -> None:
        """Remove a guest from HA, and with `purge` also from the HA rules."""
        self._call(self._stub.RemoveHaResource, pb.RemoveHaResourceRequest(sid=sid, purge=purge))

    def status(self, *, with_reserve: bool = False) -> pb.GetHaStatusResponse:
        """Return the HA status. `with_reserve` adds a failover capacity check, which takes a second in a large cluster."""
        request = pb.GetHaStatusRequest(with_reserve=with_reserve)
        return self._call(self._stub.GetHaStatus, request)

    # Commands: raise Refused with the manager's reason

    def migrate(self, sid: str, node: str) -> pb.HaCommand:
        request = pb.MigrateHaResourceRequest(sid=sid, target_node=node)
        return self._call(self._stub.MigrateHaResource, request).command

    def relocate(self, sid: str, node: str) -> pb.HaCommand:
        request = pb.RelocateHaResourceRequest(sid=sid, target_node=node)
        return self._call(self._stub.RelocateHaResource, request).command

    def stop(self, sid: str, *, timeout_s: int = 60) -> pb.HaCommand:
        request = pb.StopHaResourceRequest(sid=sid, timeout_seconds=timeout_s)
        return self._call(self._stub.StopHaResource, request).command

    def set_maintenance(self, node: str, *, enabled: bool) -> pb.HaCommand:
        request = pb.SetHaMaintenanceRequest(node=node, enabled=enabled)
        return self._call(self._stub.SetHaMaintenance, request).command

    def confirm_off(self, node: str, incarnation: int = 0) -> pb.ConfirmHaNodeOffResponse:
        """Confirm that a node is powered off, ending the given lease incarnation. Raises Refused.

        Without `incarnation`, change nothing and return the incarnation to confirm.
        """
        request = pb.ConfirmHaNodeOffRequest(node=node, incarnation=incarnation)
        return self._call(self._stub.ConfirmHaNodeOff, request)

    def disarm(self, *, for_s: int, mode: str = "freeze") -> pb.HaCommand:
        return self._call(self._stub.DisarmHa, pb.DisarmHaRequest(for_seconds=for_s, mode=mode)).command

    def arm(self) -> pb.HaCommand:
        return self._call(self._stub.ArmHa, pb.ArmHaRequest()).command

    def command(self, command_id: str) -> pb.HaCommand:
        """Return an HA command's current state. Raises NotFound from one hour after it finishes."""
        return self._call(self._stub.GetHaCommand, pb.GetHaCommandRequest(id=command_id)).command

    def follow(self, command: pb.HaCommand, *, timeout_s: float | None = None) -> Iterator[pb.HaCommand]:
        """Yield an HA command each time it changes, until it finishes. Raises Timeout."""
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        seen: pb.HaCommand | None = None
        while True:
            if command != seen:
                yield command
            if command.state not in UNFINISHED:
                return
            if deadline is not None and time.monotonic() > deadline:
                raise Timeout(f"{command.text} is still {command.state}: {command.cause}")
            self._pause(POLL_S)
            seen, command = command, self.command(command.id)

    # Rules

    def rules(self) -> pb.ListHaRulesResponse:
        return self._call(self._stub.ListHaRules, pb.ListHaRulesRequest())

    def rule(self, rule_id: str) -> pb.HaRule:
        """Return an HA rule. Raises NotFound."""
        for rule in self.rules().rules:
            if rule.id == rule_id:
                return rule
        raise NotFound(f"there is no rule {rule_id}", remedy="see 'kvorum ha rule list'")

    def add_rule(self, rule: pb.HaRule, *, dry_run: bool = False) -> pb.HaRule:
        """Add an HA rule. On a conflict, raise Refused with the smallest conflicting set of rules."""
        return self._call(self._stub.AddHaRule, pb.AddHaRuleRequest(rule=rule, dry_run=dry_run)).rule

    def replace_rule(self, rule: pb.HaRule) -> pb.HaRule:
        return self._call(self._stub.ReplaceHaRule, pb.ReplaceHaRuleRequest(rule=rule)).rule

    def remove_rule(self, rule_id: str) -> None:
        self._call(self._stub.RemoveHaRule, pb.RemoveHaRuleRequest(id=rule_id))

    # Profiles

    def profiles(self) -> Sequence[pb.HaProfile]:
        return list(self._call(self._stub.ListHaProfiles, pb.ListHaProfilesRequest()).profiles)

    def set_profile(self, name: str, *, watchdog_s: int = 0) -> pb.HaProfile:
        request = pb.SetHaProfileRequest(name=name, watchdog_seconds=watchdog_s)
        return self._call(self._stub.SetHaProfile, request).profile

    # What-if analysis and incident history

    def simulate(self, killed: Iterable[str], *, any_nodes: int = 0) -> pb.SimulateHaResponse:
        """Simulate the simultaneous failure of the `killed` nodes, or of any set of `any_nodes` nodes."""
        request = pb.SimulateHaRequest(killed_nodes=list(killed), any_nodes=any_nodes)
        return self._call(self._stub.SimulateHa, request)

    def plan_maintenance(self, node: str) -> pb.PlanHaMaintenanceResponse:
        return self._call(self._stub.PlanHaMaintenance, pb.PlanHaMaintenanceRequest(node=node))

    def explain(self, sid: str) -> pb.ExplainHaResourceResponse:
        return self._call(self._stub.ExplainHaResource, pb.ExplainHaResourceRequest(sid=sid))

    def records(self, *, node: str = "") -> pb.ListHaRecordsResponse:
        return self._call(self._stub.ListHaRecords, pb.ListHaRecordsRequest(node=node))
