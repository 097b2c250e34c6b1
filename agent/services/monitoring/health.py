"""HealthService: serves the list that `agent.health.monitor` keeps, and edits the acknowledgements."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from agent.access.authz.authorizer import current_authorizer
from agent.access.authz.health import HA_KINDS, acl_path, visibility
from agent.access.authz.requirements import perm
from agent.access.authz.rules.availability.ha import READS_HA
from agent.ha import admission
from agent.ha.status import HaSnapshot, HaSnapshotReader
from agent.health import acknowledgements, cluster_checks, cluster_rules, disk_checks, node_checks
from agent.health.acknowledgements import COMMENT_MAX, Acknowledgement
from agent.health.model import Finding, Severity, sentence, title_of
from agent.health.source_check import SourceCheck
from agent.health.store_check import StoreCheck
from agent.notifications.dispatcher import Dispatcher
from agent.notifications.watching import NotificationWatcher
from agent.services.authored_store import AuthoredStore, author
from agent.services.registry import Registry
from agent.store.edit import change
from kvorum.errors import InvalidInput, KvorumError, NotFound
from kvorum.ids import Sid, parse_sid
from kvorum.v1 import health_pb2 as pb
from kvorum.v1 import health_pb2_grpc

IDS_MAX = 1000


def register(registry: Registry) -> None:
    context, host, monitor = registry.context, registry.guests.host, registry.health
    guest_check = node_checks.GuestCheck(host)
    registry.add_loop("health of VMs", lambda: guest_check.follow(registry.guests.vms.events()))
    registry.guests.containers.exits.listeners.append(guest_check.on_container)
    monitor.node_checks += [
        guest_check,
        StoreCheck(context),
        node_checks.StorageCheck(context, host),
        node_checks.NetworkCheck(context),
        node_checks.CertificateCheck(context),
        node_checks.RebootCheck(context),
        node_checks.HostCheck(context),
        disk_checks.SmartCheck(context),
        disk_checks.ArrayCheck(context),
        disk_checks.ZfsCheck(context),
        disk_checks.ThinPoolCheck(context, host),
        SourceCheck(context),
    ]
    monitor.cluster_checks += [
        cluster_checks.BackupCheck(host),
        cluster_checks.StoredBackupCheck(host),
        cluster_checks.HaCheck(context),
        cluster_checks.ConfigCheck(host),
        cluster_checks.FirewallCheck(host),
    ]
    notify = Dispatcher(NotificationWatcher(registry.core, registry.events).load).notify
    registry.add_loop("health", partial(monitor.run, notify))
    health_pb2_grpc.add_HealthServiceServicer_to_server(HealthService(registry), registry.server)


class HealthService(health_pb2_grpc.HealthServiceServicer):
    def __init__(self, registry: Registry) -> None:
        self._context, self._membership, self._monitor = registry.context, registry.core.membership, registry.health
        self._store = AuthoredStore(registry.context.store)
        self._ha = HaSnapshotReader(registry.context.store)
        self._messages: tuple[int, Sequence[pb.HealthProblem]] = (0, ())

    async def GetHealth(self, request: pb.GetHealthRequest, context: Any) -> pb.GetHealthResponse:
        self._context.require_identity()
        principal, monitor = await current_authorizer().principal(), self._monitor
        # A store that does not answer is one of the listed problems.
        with suppress(KvorumError):
            await self._membership.fresh()
        monitor.refresh()
        if self._messages[0] != monitor.revision:
            messages = [_message(one, monitor.acknowledged.get(id_)) for id_, one in monitor.problems.items()]
            self._messages = monitor.revision, messages
        may_see, audits = visibility(principal), principal.judge("Sys.Audit")
        response = pb.GetHealthResponse(
            problems=[one for one in self._messages[1] if may_see(one.kind, one.object)],
            quorate=self._membership.view.is_quorate,
            unchecked_nodes=monitor.unchecked,
        )
        severities, reads_ha = set(), principal.may("/", *READS_HA.privileges, is_any_enough=True)
        for one in response.problems:
            if one.kind in HA_KINDS and not reads_ha:
                one.cause = sentence(one.cause.partition(":")[0])
            if not one.HasField("acknowledgement"):
                severities.add(one.severity)
            elif not audits(acl_path(one.object)):
                one.acknowledgement.user = one.acknowledgement.comment = ""
        response.status = next((one.name for one in (Severity.error, Severity.warning) if one.name in severities), "ok")
        if audits("/"):
            response.omitted = monitor.omitted
            response.summary.SetInParent()
            for name in monitor.figures.keys() & pb.HealthSummary.DESCRIPTOR.fields_by_name.keys():
                setattr(response.summary, name, monitor.figures[name])
        return response

    async def AcknowledgeProblems(self, request: pb.AcknowledgeProblemsRequest, context: Any) -> Any:
        if len(request.comment) > COMMENT_MAX:
            raise InvalidInput(f"the comment is longer than {COMMENT_MAX} characters", field="comment")
        made = partial(
            Acknowledgement, user=author(), time_s=int(time.time()), comment=" ".join(request.comment.split())
        )
        added = {one.id: made(one.raised_s) for one in await self._authorized(request.ids)}
        await self._edit(lambda stored: stored | added, "acknowledge health problems")
        return pb.AcknowledgeProblemsResponse()

    async def ReopenProblems(self, request: pb.ReopenProblemsRequest, context: Any) -> pb.ReopenProblemsResponse:
        ids = {one.id for one in await self._authorized(request.ids)}
        await self._edit(lambda stored: {id_: stored[id_] for id_ in stored.keys() - ids}, "reopen health problems")
        return pb.ReopenProblemsResponse()

    async def GetFailoverCheck(self, request: pb.GetFailoverCheckRequest, context: Any) -> Any:
        parse_sid(request.sid)
        snapshot = await self._ha.paint(self._context.require_identity())
        if request.sid not in snapshot.view.configs:
            raise NotFound(f"there is no guest {request.sid}", remedy="list the guests with 'kvorum guest list'")
        return await asyncio.to_thread(_failover_check, snapshot, Sid(request.sid))

    async def _authorized(self, ids: Sequence[str]) -> list[Finding]:
        """Return the named problems. One that the caller may not see is reported like one that does not exist."""
        if not 0 < len(ids) <= IDS_MAX:
            raise InvalidInput(f"specify 1 to {IDS_MAX} problems", field="ids", remedy="see 'kvorum health'")
        authorizer = current_authorizer()
        may_see, problems = visibility(await authorizer.principal(bypass_cache=True)), self._monitor.problems
        for id_ in ids:
            if id_ not in problems or not may_see(problems[id_].kind, problems[id_].object):
                raise NotFound(f"problem {id_[:100]!r} does not exist", remedy="it may have ended; see 'kvorum health'")
        await authorizer.require(("", perm(acl_path(problems[id_].object), "Sys.Modify")) for id_ in ids)
        return [problems[id_] for id_ in ids]

    async def _edit(
        self, edit: Callable[[dict[str, Acknowledgement]], dict[str, Acknowledgement]], reason: str
    ) -> None:
        def apply(content: bytes) -> tuple[dict[str, Acknowledgement], bytes]:
            stored = edit(self._monitor.without_lapsed(acknowledgements.parse(content)))
            return stored, acknowledgements.render(stored)

        stored, _ = await change(self._store, acknowledgements.PATH, apply, reason=reason)
        self._monitor.set_acknowledgements(stored)


def _message(one: Finding, acknowledged: Acknowledgement | None) -> pb.HealthProblem:
    message = pb.HealthProblem(
        id=one.id,
        kind=one.kind,
        severity=one.severity.name,
        object=one.object,
        node=one.node,
        start_time=int(one.since_s),
        title=title_of(one.kind),
        cause=one.cause,
        remedy=one.remedy,
        task=one.task,
    )
    if acknowledged is not None:
        known = pb.HealthAcknowledgement(user=acknowledged.user, time=acknowledged.time_s, comment=acknowledged.comment)
        message.acknowledgement.CopyFrom(known)
    return message


def _failover_check(snapshot: HaSnapshot, sid: Sid) -> pb.GetFailoverCheckResponse:
    if len(snapshot.view.nodes) < 2:
        cause = "The cluster has no other node that can run guests."
        return pb.GetFailoverCheckResponse(
            cause=cause, remedy="Add a node. Until then, HA only restarts the guest here."
        )
    if found := cluster_rules.failover_obstacle(admission.with_resource(snapshot, sid), sid):
        return pb.GetFailoverCheckResponse(cause=found.cause, remedy=found.remedy)
    warnings = [*admission.admit(snapshot, sid, is_forced=True).warnings]
    if not snapshot.keeps_quorum_without(frozenset({node := snapshot.view.configs[sid].node})):
        warnings.insert(0, f"without {node} there is no quorum, so the guest would not start elsewhere")
    return pb.GetFailoverCheckResponse(warnings=warnings)
