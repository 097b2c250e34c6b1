"""ReplicaService: replica, membership and lease management for local processes. Served only on the Unix socket."""

# ruff: noqa: N802 - methods are named as in the proto

import math
from collections.abc import Iterable, Mapping
from functools import partial

import grpc

from clusterfs.daemon import Daemon
from clusterfs.replica import renewal_schedule
from clusterfs.replica.interfaces import LinkStatus
from clusterfs.replica.links import AppliedLinks
from clusterfs.replica.recovery import RecoveryPlan
from clusterfs.replica.renewals import Renewals
from clusterfs.replica.state_machine import LeaseView
from clusterfs.services.calls import author, deadline, unary_handler
from clusterfs.state.commands import SLOT_VERSION, VERSION, LeaseAcquire, LeaseFence, LeaseRenew, LeaseRest
from clusterfs.state.membership import Member, RemovedMember, last_renewal_sent_ms
from kvorum.cluster_links import priority_of
from kvorum.errors import Refused
from kvorum.ids import parse_node_name, parse_node_uid
from kvorum.node import NODE_REMOVED
from kvorum.v1 import replica_pb2, replica_pb2_grpc

JOIN_S = 60.0
NO_SPACE = "no space for the log: this node does not count towards the quorum until space is freed"


class ReplicaService(replica_pb2_grpc.ReplicaServiceServicer):
    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._renewals = Renewals()

    @unary_handler
    def ActivateReplica(
        self, request: replica_pb2.ActivateReplicaRequest, _context: grpc.ServicerContext
    ) -> replica_pb2.ActivateReplicaResponse:
        members = [_member(message) for message in request.members]
        self._daemon.activate(members, request.cluster_name, epoch=request.epoch)
        return replica_pb2.ActivateReplicaResponse()

    @unary_handler
    def RetireReplica(
        self, _request: replica_pb2.RetireReplicaRequest, _context: grpc.ServicerContext
    ) -> replica_pb2.RetireReplicaResponse:
        return replica_pb2.RetireReplicaResponse(archive_path=str(self._daemon.retire()))

    @unary_handler
    def GetReplicaStatus(
        self, _request: replica_pb2.GetReplicaStatusRequest, _context: grpc.ServicerContext
    ) -> replica_pb2.GetReplicaStatusResponse:
        running = self._daemon.active
        if running is None:
            return replica_pb2.GetReplicaStatusResponse(
                active=False, supported_log_format=VERSION, failure=self._daemon.failure
            )
        status, links, states = running.noted_status()
        online = running.online(status)
        # The leader replicates to a removed node for a short time, which must not look like quorum.
        removed = NODE_REMOVED if running.identity.uid in running.machine.state.removed else ""
        response = replica_pb2.GetReplicaStatusResponse(
            active=True,
            quorate=status.is_quorate and not removed,
            leader_uid=status.leader or "",
            term=status.term,
            commit_index=status.commit_index,
            applied_index=status.applied_index,
            members=[
                _message(member, is_connected=online.get(member.uid, False), is_voter=member.uid in status.members)
                for member in running.members()
            ],
            self_uid=running.identity.uid,
            cluster_name=running.seed.cluster_name,
            mounted=running.is_mounted,
            ready=status.caught_up,
            epoch=status.epoch,
            superseded_by=status.superseded_by,
            log_format=running.machine.state.format,
            supported_log_format=VERSION,
            failure=removed or status.failure or (NO_SPACE if status.disk_full else ""),
            links_error=links.error,
            sync_seconds=status.sync_s,
            lag_entries=status.lag_entries,
            disk_full=status.disk_full,
            lost_entries_uids=status.lost_entries,
        )
        if links.addresses:
            for member in response.members:
                member.links.extend(_link_messages(links, member.uid, states.get(member.uid, {})))
        return response

    @unary_handler
    def AddMember(
        self, request: replica_pb2.AddMemberRequest, context: grpc.ServicerContext
    ) -> replica_pb2.AddMemberResponse:
        member = self._daemon.add_member(_member(request.member), author(context), deadline_s=deadline(context, JOIN_S))
        is_voter = member.uid in self._daemon.running.replica.status().members
        return replica_pb2.AddMemberResponse(member=_message(member, is_connected=True, is_voter=is_voter))

    @unary_handler
    def RemoveMember(
        self, request: replica_pb2.RemoveMemberRequest, context: grpc.ServicerContext
    ) -> replica_pb2.RemoveMemberResponse:
        uid = parse_node_uid(request.uid)
        self._daemon.remove_member(uid, author(context), deadline_s=deadline(context, JOIN_S))
        return replica_pb2.RemoveMemberResponse()

    @unary_handler
    def RenameMember(
        self, request: replica_pb2.RenameMemberRequest, context: grpc.ServicerContext
    ) -> replica_pb2.RenameMemberResponse:
        uid, name = parse_node_uid(request.uid), parse_node_name(request.name, field="name")
        self._daemon.rename_member(uid, name, author(context, "node renamed"), deadline_s=deadline(context))
        return replica_pb2.RenameMemberResponse()

    @unary_handler
    def MoveMember(
        self, request: replica_pb2.MoveMemberRequest, context: grpc.ServicerContext
    ) -> replica_pb2.MoveMemberResponse:
        uid = parse_node_uid(request.uid)
        self._daemon.move_member(uid, request.address, author(context, "node moved"), deadline_s=deadline(context))
        return replica_pb2.MoveMemberResponse()

    @unary_handler
    def ReaddressReplica(
        self, request: replica_pb2.ReaddressReplicaRequest, _context: grpc.ServicerContext
    ) -> replica_pb2.ReaddressReplicaResponse:
        try:
            self._daemon.readdress(request.address, request.peers)
        except OSError as error:
            raise Refused(
                f"cannot listen on {request.address}: {error}", remedy="configure that address on this host"
            ) from error
        return replica_pb2.ReaddressReplicaResponse()

    @unary_handler
    def AvoidLinks(
        self, request: replica_pb2.AvoidLinksRequest, _context: grpc.ServicerContext
    ) -> replica_pb2.AvoidLinksResponse:
        self._daemon.running.links.avoid(frozenset((one.uid, one.number) for one in request.links))
        return replica_pb2.AvoidLinksResponse()

    @unary_handler
    def PlanRecovery(
        self, _request: replica_pb2.PlanRecoveryRequest, _context: grpc.ServicerContext
    ) -> replica_pb2.PlanRecoveryResponse:
        return _plan(self._daemon.plan_recovery())

    @unary_handler
    def RecoverReplica(
        self, request: replica_pb2.RecoverReplicaRequest, context: grpc.ServicerContext
    ) -> replica_pb2.RecoverReplicaResponse:
        plan, copy = self._daemon.recover(request.confirm, author(context), force=request.force)
        return replica_pb2.RecoverReplicaResponse(done=_plan(plan), archive_path=str(copy))

    @unary_handler
    def RejoinReplica(
        self, _request: replica_pb2.RejoinReplicaRequest, _context: grpc.ServicerContext
    ) -> replica_pb2.RejoinReplicaResponse:
        return replica_pb2.RejoinReplicaResponse(archive_path=str(self._daemon.rejoin()))

    @unary_handler
    def AcquireLease(
        self, request: replica_pb2.AcquireLeaseRequest, context: grpc.ServicerContext
    ) -> replica_pb2.AcquireLeaseResponse:
        done = self._daemon.running.proposer.execute(
            LeaseAcquire(request.uid, request.terms.pause_after_ms, request.terms.takeover_after_ms),
            author(context),
            deadline_s=deadline(context),
        )
        return replica_pb2.AcquireLeaseResponse(incarnation=done.number)

    @unary_handler
    def RenewLease(
        self, request: replica_pb2.RenewLeaseRequest, context: grpc.ServicerContext
    ) -> replica_pb2.RenewLeaseResponse:
        running = self._daemon.running
        # Omit the slot until all members support it. The response tells the holder not to rely on it.
        slot = request.slot if request.slot and running.may_write(SLOT_VERSION) else ""
        terms = request.terms
        op = LeaseRenew(
            request.uid, request.incarnation, request.sent_ms, terms.pause_after_ms, terms.takeover_after_ms, slot
        )
        deadline_s = deadline(context)
        commit = partial(running.proposer.execute, op, author(context), deadline_s=deadline_s)

        def applied_ms() -> int:
            # Without quorum the call fails early, and the holder must see why.
            may_tell = request.accepts_earlier and running.quorum.is_quorate
            held = running.machine.state.leases.get(request.uid)
            return last_renewal_sent_ms(held, request.incarnation) if may_tell else 0

        done = self._renewals.renew(commit, request.sent_ms, applied_ms, deadline_s)
        if isinstance(done, int):
            return replica_pb2.RenewLeaseResponse(earlier_sent_ms=done)
        next_in_ms = _next_in_ms(request, running.machine.leases())
        return replica_pb2.RenewLeaseResponse(renewal=done.number, next_in_ms=next_in_ms, slot=slot)

    @unary_handler
    def RestLease(
        self, request: replica_pb2.RestLeaseRequest, context: grpc.ServicerContext
    ) -> replica_pb2.RestLeaseResponse:
        self._daemon.running.proposer.execute(
            LeaseRest(request.uid, request.incarnation), author(context), deadline_s=deadline(context)
        )
        return replica_pb2.RestLeaseResponse()

    @unary_handler
    def FenceLease(
        self, request: replica_pb2.FenceLeaseRequest, context: grpc.ServicerContext
    ) -> replica_pb2.FenceLeaseResponse:
        self._daemon.running.proposer.execute(
            LeaseFence(request.uid, request.incarnation, request.renewal, request.confirmed),
            author(context),
            deadline_s=deadline(context),
        )
        return replica_pb2.FenceLeaseResponse()

    @unary_handler
    def ListLeases(
        self, _request: replica_pb2.ListLeasesRequest, _context: grpc.ServicerContext
    ) -> replica_pb2.ListLeasesResponse:
        running = self._daemon.running
        status = running.noted_status()[0]
        state = running.machine.state
        known: dict[str, Member | RemovedMember] = {**state.removed, **state.members}
        leases = [
            replica_pb2.Lease(
                uid=held.uid,
                incarnation=held.lease.incarnation,
                renewal=held.lease.renewal,
                fenced=held.lease.fenced,
                resting=held.lease.resting,
                age_seconds=held.age_s,
                terms=replica_pb2.LeaseTerms(
                    pause_after_ms=held.lease.pause_ms, takeover_after_ms=held.lease.takeover_ms
                ),
                slot=held.lease.slot or "",
                name=known[held.uid].name if held.uid in known else "",
                number=known[held.uid].number if held.uid in known else 0,
            )
            for held in running.machine.leases()
        ]
        is_leader = status.leader == running.identity.uid and status.is_quorate and status.caught_up
        return replica_pb2.ListLeasesResponse(
            leases=leases, leader=is_leader, term=status.term, quorate=status.is_quorate
        )


def _next_in_ms(request: replica_pb2.RenewLeaseRequest, held: Iterable[LeaseView]) -> int:
    """Return the suggested delay until the next renewal, or 0 for no suggestion."""
    if not 0 < request.interval_ms <= renewal_schedule.MAX_INTERVAL_S * 1000:
        return 0
    ages_s = {one.uid: one.age_s for one in held if one.is_trusted}
    if request.uid not in ages_s:
        return 0
    return math.ceil(renewal_schedule.next_in_s(request.uid, ages_s, request.interval_ms / 1000) * 1000)


def _plan(plan: RecoveryPlan) -> replica_pb2.PlanRecoveryResponse:
    return replica_pb2.PlanRecoveryResponse(
        cluster_name=plan.cluster_name,
        epoch=plan.epoch,
        last_index=plan.last_index,
        last_change_ms=plan.last_change_ms,
        lost_nodes=plan.lost,
        obstacles=plan.obstacles,
    )


def _member(message: replica_pb2.Member) -> Member:
    return Member(
        uid=parse_node_uid(message.uid),
        name=parse_node_name(message.name, field="name"),
        address=message.address,
        number=message.number,
        witness=message.witness,
    )


def _link_messages(links: AppliedLinks, uid: str, states: Mapping[int, LinkStatus]) -> list[replica_pb2.MemberLink]:
    connected = {number for number, state in states.items() if state.is_up}
    active = {number for number, state in states.items() if state.is_active}
    avoided = {number for number in connected if (uid, number) in links.avoided}
    return [
        replica_pb2.MemberLink(
            number=number,
            address=address,
            priority=priority_of(links.links, number),
            up=number in connected - (avoided - active),
            active=number in active,
            avoided=number in avoided,
        )
        for number, address in sorted(links.addresses.get(uid, {}).items())
    ]


def _message(member: Member, *, is_connected: bool, is_voter: bool) -> replica_pb2.Member:
    return replica_pb2.Member(
        uid=member.uid,
        name=member.name,
        address=member.address,
        connected=is_connected,
        number=member.number,
        voter=is_voter,
        witness=member.witness,
    )
