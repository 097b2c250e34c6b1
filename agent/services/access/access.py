"""AccessService: logins, sessions, permissions and the audit log. The logic is in `agent.access`."""

# ruff: noqa: N802 - the methods are named by the proto

from collections.abc import Callable, Mapping
from typing import Any

import grpc
from google.protobuf.timestamp_pb2 import Timestamp

from agent.access.authn import session_gossip, tickets
from agent.access.authn.login import Authenticator, LoginResult
from agent.access.authn.sessions import in_use
from agent.access.authz import capabilities
from agent.access.authz.permissions import require_known
from agent.access.caller import Caller, current_caller, forwarded
from agent.access.realms.openid import OpenId
from agent.guests.quotas.store import Quotas
from agent.membership.core import MembershipContext
from agent.rpc.errors import unreachable
from agent.services.access import access_messages as messages
from agent.services.access.access_admin import AccessAdmin
from agent.services.registry import Registry
from agent.tasks import TaskRunner
from kvorum.config.user_cfg import parse_path
from kvorum.errors import Refused, Unauthenticated
from kvorum.ids import parse_node_resource
from kvorum.v1 import access_pb2 as pb
from kvorum.v1 import access_pb2_grpc

AUDIT_PAGE, AUDIT_PAGE_MAX = 500, 2000
AUDIT_TIMEOUT_S = 10.0


class AccessService(AccessAdmin):
    def __init__(
        self, core: MembershipContext, access: Authenticator, quotas: Callable[[], Quotas], tasks: TaskRunner
    ) -> None:
        super().__init__(access, quotas)
        self._tasks = tasks
        self._core = core
        self._openid = OpenId(access)

    async def Login(self, request: pb.LoginRequest, context: Any) -> pb.LoginResponse:
        user = request.user
        if request.realm:
            user = f"{user.removesuffix(f'@{request.realm}')}@{request.realm}"
        if self._access.setup.applies_to(current_caller()):
            found = await self._access.login_for_setup(user, request.password, client=current_caller().client)
            expiry = Timestamp(seconds=found.expires_at)
            return pb.LoginResponse(
                ticket=found.ticket, csrf_token=found.csrf_token, user=found.user, expire_time=expiry
            )
        found = await self._access.login(
            user, request.password, client=current_caller().client, code=request.otp, challenge=request.challenge
        )
        return await self._login_response(found)

    async def GetOpenIdUrl(self, request: pb.GetOpenIdUrlRequest, context: Any) -> pb.GetOpenIdUrlResponse:
        url, browser_key = await self._openid.login_url(request.realm, request.redirect_url)
        return pb.GetOpenIdUrlResponse(url=url, browser_key=browser_key)

    async def LoginByOpenId(self, request: pb.LoginByOpenIdRequest, context: Any) -> pb.LoginByOpenIdResponse:
        client = current_caller().client
        found = await self._openid.login(
            request.state, request.code, request.redirect_url, request.browser_key, client=client
        )
        return pb.LoginByOpenIdResponse(login=await self._login_response(found))

    async def _login_response(self, found: LoginResult) -> pb.LoginResponse:
        if found.factors:
            return pb.LoginResponse(ticket=found.ticket, user=found.user, second_factors=found.factors)
        return pb.LoginResponse(
            ticket=found.ticket,
            csrf_token=found.csrf_token,
            user=found.user,
            expire_time=Timestamp(seconds=found.expires_at),
            cluster_name=self._core.require_identity().cluster_name,
            capabilities=await self._capabilities(found.user),
        )

    async def Verify(self, request: pb.VerifyRequest, context: Any) -> pb.VerifyResponse:
        caller = current_caller()
        if request.csrf_token and not await self._access.is_csrf_token(request.csrf_token, caller):
            raise Unauthenticated("Permission denied - invalid csrf token", remedy="log in again")
        is_skipped = request.skip_capabilities or self._access.setup.applies_to(caller)
        held = None if is_skipped else await self._capabilities(caller.name)
        return pb.VerifyResponse(user=caller.name, expire_time=_expiry_time(caller), capabilities=held)

    async def ListRealms(self, request: pb.ListRealmsRequest, context: Any) -> pb.ListRealmsResponse:
        if self._access.setup.applies_to(current_caller()):
            return pb.ListRealmsResponse(realms=[pb.Realm(name="pam", type="pam", default=True)])
        realms = (await self._access.register.known()).realms
        found = [
            pb.Realm(
                name=realm.name,
                type=realm.type,
                comment=realm.comment,
                default=realm.name == realms.default,
                tfa="oath" if realm.needs_second_factor else "",
            )
            for realm in realms
        ]
        return pb.ListRealmsResponse(realms=found)

    async def ListPermissions(self, request: pb.ListPermissionsRequest, context: Any) -> pb.ListPermissionsResponse:
        known = await self._access.register.known()
        subject = request.user or current_caller().name
        require_known(known.acl_index, subject)
        path = parse_path(request.path) if request.path else ""
        found = capabilities.permissions(known.acl_index, subject, path)
        return pb.ListPermissionsResponse(permissions={one: _privileges(held) for one, held in found.items()})

    async def ListUserSessions(self, request: pb.ListUserSessionsRequest, context: Any) -> pb.ListUserSessionsResponse:
        seen = await session_gossip.gather(self._core.clusterfs)
        # Local session records are more recent than the gossiped ones.
        mine = self._core.require_identity().node_name
        seen[mine] = [*seen.get(mine, ()), *self._access.sessions.uses]
        known, now = await self._access.register.known(), self._access.register.now()
        caller = current_caller()
        return pb.ListUserSessionsResponse(
            sessions=[messages.session(node, use, caller) for node, use in in_use(seen, known, now=now)]
        )

    async def EndUserSession(self, request: pb.EndUserSessionRequest, context: Any) -> pb.EndUserSessionResponse:
        await self._user_store.end_session(request.user, request.session)
        return pb.EndUserSessionResponse()

    async def ListAuditRecords(self, request: pb.ListAuditRecordsRequest, context: Any) -> pb.ListAuditRecordsResponse:
        node = parse_node_resource(request.node) if request.node else self._core.require_identity().node_name
        if node != self._core.require_identity().node_name:
            return await self._ask_node(node, request)
        assert self._access.audit is not None
        limit = min(request.page_size or AUDIT_PAGE, AUDIT_PAGE_MAX)
        try:
            found = await self._access.audit.records(after=request.after, limit=max(1, limit), latest=request.latest)
        except OSError as error:
            raise Refused(
                f"cannot read the audit log of {node}: {error}", remedy="check the disk of that node"
            ) from error
        records = [messages.audit_record(record) for record in found]
        for record in records:
            if self._tasks.knows(record.task):
                record.task_status = self._tasks.get(record.task).exit_status or "running"
        return pb.ListAuditRecordsResponse(records=records)

    async def _ask_node(self, node: str, request: pb.ListAuditRecordsRequest) -> pb.ListAuditRecordsResponse:
        """Fetch audit records from another node. Each node stores its audit log locally."""
        if current_caller().is_node:
            raise Refused(f"this is not node {node}", remedy="try again; the node may have been renamed")
        stub = access_pb2_grpc.AccessServiceStub(await self._core.peers.reach(node))
        try:
            response: pb.ListAuditRecordsResponse = await stub.ListAuditRecords(
                request, timeout=AUDIT_TIMEOUT_S, metadata=forwarded()
            )
        except grpc.aio.AioRpcError as error:
            raise unreachable(error, node) from error
        return response

    async def _capabilities(self, subject: str) -> pb.Capabilities:
        areas = capabilities.areas((await self._access.register.known()).acl_index, subject)
        return pb.Capabilities(by_area={area: _privileges(held) for area, held in areas.items()})


def _privileges(held: Mapping[str, bool]) -> pb.Privileges:
    return pb.Privileges(propagated=held)


def _expiry_time(caller: Caller) -> Timestamp | None:
    return Timestamp(seconds=caller.ticket_issued_at + tickets.LIFETIME_S) if caller.ticket_issued_at else None


def register(registry: Registry) -> None:
    service = AccessService(registry.core, registry.access, lambda: registry.guests.host.quotas, registry.context.tasks)
    access_pb2_grpc.add_AccessServiceServicer_to_server(service, registry.server)
