"""ClusterService: cluster creation, membership changes and status. The logic is in `agent.membership`."""

# ruff: noqa: N802 - the methods are named by the proto

import datetime
import logging
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from google.protobuf import timestamp_pb2

from agent.access.authn.setup import SetupTickets
from agent.access.caller import current_caller
from agent.ceph.lookup import if_managed
from agent.context import AgentContext
from agent.doctor.store_faults import LAGGING
from agent.health.monitor import HealthMonitor
from agent.membership import address, admission, bootstrap, join, leave, links, recovery, rename
from agent.membership.core import MembershipContext, authority
from agent.membership.probe import probe
from agent.membership.status import ClusterStatus
from agent.pki.certificates import sign_user
from agent.pki.join_token import render_token
from agent.rpc import gateway_socket
from agent.services.registry import Registry
from kvorum.cluster_links import normalize
from kvorum.errors import InvalidInput, KvorumError, Refused
from kvorum.ids import node_resource, parse_node_resource
from kvorum.node import RAFT_PORT
from kvorum.privileges import ROOT_USER
from kvorum.v1 import cluster_pb2 as pb
from kvorum.v1 import cluster_pb2_grpc

log = logging.getLogger(__name__)

DEFAULT_CERTIFICATE_TTL_S = 86_400
MAX_CERTIFICATE_TTL_S = 31_536_000
USER_MAX = 64


class ClusterService(cluster_pb2_grpc.ClusterServiceServicer):
    def __init__(
        self, core: MembershipContext, setup: SetupTickets, health: HealthMonitor, context: AgentContext
    ) -> None:
        self._context = context
        self._health = health
        self._core = core
        self._setup = setup
        self._status = ClusterStatus(core)

    async def BootstrapCluster(
        self, request: pb.BootstrapClusterRequest, context: object
    ) -> pb.BootstrapClusterResponse:
        async with self._setting_up(request.links):
            await bootstrap.create_cluster(self._core, cluster_name=request.cluster_name, address=request.address)
        return pb.BootstrapClusterResponse(node=self._local_node())

    async def CreateJoinToken(self, request: pb.CreateJoinTokenRequest, context: object) -> pb.CreateJoinTokenResponse:
        token = await admission.make_token(self._core, ttl_s=request.ttl_seconds, author=current_caller().author)
        return pb.CreateJoinTokenResponse(
            token=render_token(token), expire_time=timestamp_pb2.Timestamp(seconds=token.expires)
        )

    async def JoinCluster(self, request: pb.JoinClusterRequest, context: object) -> pb.JoinClusterResponse:
        async with self._setting_up(request.links):
            await join.join_cluster(
                self._core,
                address=request.address,
                token_text=request.token,
                local_address=request.local_address,
                node_name=request.node_name,
                witness=request.witness,
                force=request.force,
            )
        return pb.JoinClusterResponse(node=self._local_node())

    async def AdmitNode(self, request: pb.AdmitNodeRequest, context: object) -> pb.AdmitNodeResponse:
        certificate, ca, view = await admission.admit(
            self._core,
            token_id=current_caller().name,
            name=request.node_name,
            address=request.address,
            uid=request.uid,
            request=request.certificate_signing_request.encode(),
            witness=request.witness,
            supported_log_format=request.supported_log_format,
            enforces_quotas=request.enforces_quotas,
        )
        new = pb.Node(
            name=f"nodes/{request.node_name}", uid=request.uid, address=request.address, witness=request.witness
        )
        return pb.AdmitNodeResponse(
            cluster_name=self._core.require_identity().cluster_name,
            certificate=certificate.decode(),
            ca_certificate=ca.decode(),
            nodes=[*(self._status.node(view, member.name) for member in view.members), new],
            epoch=view.epoch,
        )

    async def LeaveCluster(self, request: pb.LeaveClusterRequest, context: object) -> pb.LeaveClusterResponse:
        if not request.force:
            await self._require_no_ceph(self._core.require_identity().name, "remove")
        return await leave.leave_cluster(self._core, force=request.force)

    async def RemoveNode(self, request: pb.RemoveNodeRequest, context: object) -> pb.RemoveNodeResponse:
        name = parse_node_resource(request.name, field="name")
        # A leaving node has checked this itself.
        if not request.force and not current_caller().is_node:
            await self._require_no_ceph(name, "remove")
        await leave.remove_node(self._core, name=name, force=request.force, caller=current_caller())
        return pb.RemoveNodeResponse()

    async def RenameNode(self, request: pb.RenameNodeRequest, context: object) -> pb.RenameNodeResponse:
        name = parse_node_resource(request.name, field="name")
        await self._require_no_ceph(name, "rename")
        await rename.rename_node(self._core, name=name, new_name=request.new_name, author=current_caller().author)
        return pb.RenameNodeResponse()

    async def _require_no_ceph(self, node: str, verb: str) -> None:
        if ceph := await if_managed(self._context):
            from agent.ceph import upkeep

            await upkeep.require_no_daemons(ceph, node, verb)

    async def SetNodeAddress(self, request: pb.SetNodeAddressRequest, context: object) -> pb.SetNodeAddressResponse:
        name = parse_node_resource(request.name, field="name")
        await address.set_address(self._core, name=name, address=request.address, caller=current_caller())
        return pb.SetNodeAddressResponse()

    async def ReaddressNode(self, request: pb.ReaddressNodeRequest, context: object) -> pb.ReaddressNodeResponse:
        await address.readdress(self._core, address=request.address, peers=request.peers)
        return pb.ReaddressNodeResponse()

    async def UpdateClusterLink(
        self, request: pb.UpdateClusterLinkRequest, context: object
    ) -> pb.UpdateClusterLinkResponse:
        priority = request.priority if request.HasField("priority") else None
        await links.update_link(self._core, request.number, request.addresses, priority, author=current_caller().author)
        return pb.UpdateClusterLinkResponse()

    async def DeleteClusterLink(
        self, request: pb.DeleteClusterLinkRequest, context: object
    ) -> pb.DeleteClusterLinkResponse:
        await links.delete_link(self._core, request.number, request.nodes, author=current_caller().author)
        return pb.DeleteClusterLinkResponse()

    async def CheckLinkAddress(
        self, request: pb.CheckLinkAddressRequest, context: object
    ) -> pb.CheckLinkAddressResponse:
        await links.check_address(self._core, request.number, request.address, request.sources)
        return pb.CheckLinkAddressResponse()

    async def ProbeAddress(self, request: pb.ProbeAddressRequest, context: object) -> pb.ProbeAddressResponse:
        failure = await probe(normalize(request.source), normalize(request.address), RAFT_PORT)
        return pb.ProbeAddressResponse(failure=failure or "")

    async def PlanClusterRecovery(
        self, request: pb.PlanClusterRecoveryRequest, context: object
    ) -> pb.PlanClusterRecoveryResponse:
        plan = await recovery.plan_recovery(self._core)
        moment = timestamp_pb2.Timestamp()
        moment.FromMilliseconds(plan.last_change_ms)
        return pb.PlanClusterRecoveryResponse(
            cluster_name=plan.cluster_name,
            epoch=plan.epoch,
            last_index=plan.last_index,
            last_change_time=moment,
            lost_nodes=[node_resource(name) for name in plan.lost_nodes],
            obstacles=plan.obstacles,
        )

    async def RecoverCluster(self, request: pb.RecoverClusterRequest, context: object) -> pb.RecoverClusterResponse:
        found = await recovery.recover(
            self._core, confirm=request.confirm, force=request.force, author=current_caller().author
        )
        return pb.RecoverClusterResponse(
            epoch=found.done.epoch, last_index=found.done.last_index, archive_path=found.archive_path
        )

    async def RejoinCluster(self, request: pb.RejoinClusterRequest, context: object) -> pb.RejoinClusterResponse:
        return pb.RejoinClusterResponse(archive_path=await recovery.rejoin(self._core))

    async def GetClusterStatus(
        self, request: pb.GetClusterStatusRequest, context: object
    ) -> pb.GetClusterStatusResponse:
        status = await self._status.status(current_caller())
        lagging = {one.object for one in self._health.problems.values() if one.kind == LAGGING}
        for node in status.nodes:
            node.lagging = node.name in lagging
        return status

    async def ListNodes(self, request: pb.ListNodesRequest, context: object) -> pb.ListNodesResponse:
        self._core.require_identity()
        view = await self._core.membership.refresh()
        nodes = await self._status.nodes(view, current_caller())
        nodes = [node for node in nodes if node.name > request.page_token]
        if request.page_size < 0:
            raise InvalidInput("page size must not be negative", field="page_size")
        page = nodes[: request.page_size] if request.page_size else nodes
        return pb.ListNodesResponse(nodes=page, next_page_token=page[-1].name if len(page) < len(nodes) else "")

    async def GetClusterCertificate(
        self, request: pb.GetClusterCertificateRequest, context: object
    ) -> pb.GetClusterCertificateResponse:
        self._core.require_identity()
        return pb.GetClusterCertificateResponse(ca_certificate=self._core.paths.pki.ca.read_text())

    async def IssueClientCertificate(
        self, request: pb.IssueClientCertificateRequest, context: object
    ) -> pb.IssueClientCertificateResponse:
        self._core.require_identity()
        user = parse_user_field(request.user or ROOT_USER)
        ttl_s = request.ttl_seconds or DEFAULT_CERTIFICATE_TTL_S
        if not 0 < ttl_s <= MAX_CERTIFICATE_TTL_S:
            raise InvalidInput(
                f"certificate lifetime must be 1 to {MAX_CERTIFICATE_TTL_S} seconds", field="ttl_seconds"
            )
        ca = await authority(self._core.clusterfs)
        certificate = sign_user(
            request.certificate_signing_request.encode(),
            ca,
            user=user,
            ttl=datetime.timedelta(seconds=ttl_s),
            now=self._core.now(),
        )
        return pb.IssueClientCertificateResponse(
            certificate=certificate.decode(), ca_certificate=ca.certificate.decode()
        )

    @asynccontextmanager
    async def _setting_up(self, addresses: Mapping[int, str]) -> AsyncIterator[None]:
        """Run a block that creates or joins a cluster, then add the node's links and end the set-up."""
        core = self._core
        links.check_own(addresses)
        core.require_no_cluster()
        core.require_idle()
        core.is_setting_up = True
        try:
            yield
            try:
                await self._add_own_links(addresses)
            finally:
                self._setup.revoke_all()
                await self._replace_certificate()
        finally:
            core.is_setting_up = False

    async def _replace_certificate(self) -> None:
        """Issue the gateway's certificate now, so that the set-up page can show its fingerprint."""
        try:
            await gateway_socket.refresh_certificate(self._core)
        except (KvorumError, OSError) as error:
            log.warning("no certificate for the gateway yet, retrying in the background: %s", error)

    async def _add_own_links(self, addresses: Mapping[int, str]) -> None:
        name = self._core.require_identity().name
        for number, own in sorted(addresses.items()):
            try:
                await links.update_link(self._core, number, {name: own}, None, author=current_caller().author)
            except KvorumError as error:
                raise Refused(
                    f"this node is now in the cluster, but not on link {number}: {error.message}",
                    remedy=f"add it with 'kvorum cluster link set {number} {name}=IP'",
                ) from error

    def _local_node(self) -> pb.Node:
        return self._status.node(self._core.membership.view, self._core.require_identity().name)


def parse_user_field(text: str) -> str:
    name, at, realm = text.rpartition("@")
    if not (at and name and realm.isalnum()) or not text.isascii() or not text.isprintable() or len(text) > USER_MAX:
        raise InvalidInput(f"invalid user ID {text!r}", field="user", remedy="use USER@REALM, such as root@pam")
    return text


def register(registry: Registry) -> None:
    service = ClusterService(registry.core, registry.access.setup, registry.health, registry.context)
    cluster_pb2_grpc.add_ClusterServiceServicer_to_server(service, registry.server)
