"""The AccessService methods that manage users, groups, roles, ACLs, tokens and pools.

The logic is in `agent.access.user_edits`.
"""

# ruff: noqa: N802 - the methods are named by the proto

from collections.abc import Callable
from typing import Any

from agent.access import delegation, user_edits
from agent.access.authn.login import Authenticator
from agent.access.authn.tfa import TFA_CFG
from agent.access.authz.explain import explain
from agent.access.authz.permissions import privileges_at, require_known, why_inactive
from agent.access.caller import current_caller
from agent.access.user_store import UserStore
from agent.datacenter.batch import user_step
from agent.guests.quotas.store import Quotas
from agent.services.access import access_messages as messages
from agent.services.access.access_requests import edit_of, optional_field, token_spec, user_spec
from agent.services.access.quota import change_pools
from kvorum.config.user_cfg import UserConfig, parse_path, user_of
from kvorum.config.user_cfg_check import acl_problems
from kvorum.errors import ConfigError
from kvorum.privileges import BUILT_IN_ROLES, ROOT_USER
from kvorum.v1 import access_pb2 as pb
from kvorum.v1 import access_pb2_grpc


class AccessAdmin(access_pb2_grpc.AccessServiceServicer):
    def __init__(self, access: Authenticator, quotas: Callable[[], Quotas]) -> None:
        self._access = access
        self._quotas = quotas
        self._user_store = UserStore(access.register)

    async def _config(self) -> UserConfig:
        return (await self._access.register.known()).config

    async def _checked_edit(self, request: Any) -> user_edits.Edit:
        return delegation.checked(edit_of(request), await self._access.principal(current_caller()))

    # Users

    async def ListUsers(self, request: pb.ListUsersRequest, context: Any) -> pb.ListUsersResponse:
        return pb.ListUsersResponse(users=messages.users(await self._config()))

    async def GetUser(self, request: pb.GetUserRequest, context: Any) -> pb.GetUserResponse:
        config = await self._config()
        name = request.user or _caller_user()
        user_edits.require_user(config, name)
        return pb.GetUserResponse(user=messages.user(config, name))

    async def CreateUser(self, request: pb.CreateUserRequest, context: Any) -> pb.CreateUserResponse:
        realms = list((await self._access.register.afresh()).realms.by_name)
        await self._user_store.create_user(request.user, user_spec(request), request.password, realms)
        return pb.CreateUserResponse(user=messages.user(await self._config(), request.user))

    async def UpdateUser(self, request: pb.UpdateUserRequest, context: Any) -> pb.UpdateUserResponse:
        await self._user_store.update_user(request.user, user_spec(request))
        return pb.UpdateUserResponse(user=messages.user(await self._config(), request.user))

    async def DeleteUser(self, request: pb.DeleteUserRequest, context: Any) -> pb.DeleteUserResponse:
        await self._user_store.delete_user(request.user)
        return pb.DeleteUserResponse()

    async def SetPassword(self, request: pb.SetPasswordRequest, context: Any) -> pb.SetPasswordResponse:
        await self._access.confirm(current_caller(), request.confirmation_password, field="confirmation-password")
        await self._user_store.set_password(request.user or current_caller().name, request.password)
        return pb.SetPasswordResponse()

    async def RevokeTickets(self, request: pb.RevokeTicketsRequest, context: Any) -> pb.RevokeTicketsResponse:
        await self._user_store.revoke_tickets(request.user or current_caller().name)
        return pb.RevokeTicketsResponse()

    # Second factors

    async def ListSecondFactors(
        self, request: pb.ListSecondFactorsRequest, context: Any
    ) -> pb.ListSecondFactorsResponse:
        known = await self._access.register.known()
        name = request.user or _caller_user()
        user_edits.require_user(known.config, name)
        if known.factors is None:
            raise ConfigError(
                "the two-factor authentication file is corrupt", path=TFA_CFG, remedy="restore the previous version"
            )
        return pb.ListSecondFactorsResponse(factors=messages.second_factors(known.factors.of(name)))

    async def ListAllSecondFactors(
        self, request: pb.ListAllSecondFactorsRequest, context: Any
    ) -> pb.ListAllSecondFactorsResponse:
        known = await self._access.register.known()
        groups = messages.groups_by_user(known.config)
        found = [
            pb.UserSecondFactors(
                user=name,
                groups=groups.get(name, ()),
                factors=messages.second_factors(known.factors_of(name)),
            )
            for name in sorted({*known.config.users, ROOT_USER})
        ]
        return pb.ListAllSecondFactorsResponse(users=[one for one in found if one.factors])

    async def BeginWebAuthn(self, request: pb.BeginWebAuthnRequest, context: Any) -> pb.BeginWebAuthnResponse:
        await self._confirm(request.password)
        return pb.BeginWebAuthnResponse(options=await self._user_store.begin_key_registration(_target_user(request)))

    async def AddWebAuthn(self, request: pb.AddWebAuthnRequest, context: Any) -> pb.AddWebAuthnResponse:
        await self._confirm(request.password)
        made = await self._user_store.add_key(_target_user(request), request.credential, request.description)
        return pb.AddWebAuthnResponse(id=made)

    async def UpdateSecondFactor(
        self, request: pb.UpdateSecondFactorRequest, context: Any
    ) -> pb.UpdateSecondFactorResponse:
        await self._confirm(request.password)
        await self._user_store.describe_factor(
            _target_user(request),
            request.id,
            description=optional_field(request, "description"),
            is_enabled=optional_field(request, "enabled"),
        )
        return pb.UpdateSecondFactorResponse()

    async def _confirm(self, password: str) -> None:
        await self._access.confirm(current_caller(), password)

    async def AddTotp(self, request: pb.AddTotpRequest, context: Any) -> pb.AddTotpResponse:
        await self._confirm(request.password)
        name = _target_user(request)
        return pb.AddTotpResponse(
            id=await self._user_store.add_totp(name, request.uri, request.description, request.code)
        )

    async def AddRecoveryCodes(self, request: pb.AddRecoveryCodesRequest, context: Any) -> pb.AddRecoveryCodesResponse:
        await self._confirm(request.password)
        return pb.AddRecoveryCodesResponse(codes=await self._user_store.add_recovery_codes(_target_user(request)))

    async def RemoveSecondFactor(
        self, request: pb.RemoveSecondFactorRequest, context: Any
    ) -> pb.RemoveSecondFactorResponse:
        await self._confirm(request.password)
        await self._user_store.remove_factor(_target_user(request), request.id)
        return pb.RemoveSecondFactorResponse()

    # Tokens

    async def ListTokens(self, request: pb.ListTokensRequest, context: Any) -> pb.ListTokensResponse:
        config = await self._config()
        name = request.user or _caller_user()
        user_edits.require_user(config, name)
        return pb.ListTokensResponse(tokens=[messages.token(one) for one in user_edits.tokens_of(config, name)])

    async def CreateToken(self, request: pb.CreateTokenRequest, context: Any) -> pb.CreateTokenResponse:
        secret = await self._user_store.create_token(request.token, token_spec(request))
        made = user_edits.require_token(await self._config(), request.token)
        return pb.CreateTokenResponse(token=messages.token(made), secret=secret)

    async def UpdateToken(self, request: pb.UpdateTokenRequest, context: Any) -> pb.UpdateTokenResponse:
        await self._user_store.change(edit_of(request), reason=f"users: change token {request.token}")
        secret = await self._user_store.renew_token(request.token) if request.renew else ""
        changed = user_edits.require_token(await self._config(), request.token)
        return pb.UpdateTokenResponse(token=messages.token(changed), secret=secret)

    async def DeleteToken(self, request: pb.DeleteTokenRequest, context: Any) -> pb.DeleteTokenResponse:
        await self._user_store.delete_token(request.token)
        return pb.DeleteTokenResponse()

    # Groups

    async def ListGroups(self, request: pb.ListGroupsRequest, context: Any) -> pb.ListGroupsResponse:
        groups = (await self._config()).groups
        return pb.ListGroupsResponse(groups=[messages.group(groups[name]) for name in sorted(groups)])

    async def CreateGroup(self, request: pb.CreateGroupRequest, context: Any) -> pb.CreateGroupResponse:
        config = await self._user_store.change(edit_of(request), reason=f"users: create group {request.group}")
        return pb.CreateGroupResponse(group=messages.group(config.groups[request.group]))

    async def UpdateGroup(self, request: pb.UpdateGroupRequest, context: Any) -> pb.UpdateGroupResponse:
        config = await self._user_store.change(edit_of(request), reason=f"users: change group {request.group}")
        return pb.UpdateGroupResponse(group=messages.group(config.groups[request.group]))

    async def DeleteGroup(self, request: pb.DeleteGroupRequest, context: Any) -> pb.DeleteGroupResponse:
        await self._user_store.change(
            user_edits.delete_group(request.group), reason=f"users: delete group {request.group}"
        )
        return pb.DeleteGroupResponse()

    # Roles

    async def ListRoles(self, request: pb.ListRolesRequest, context: Any) -> pb.ListRolesResponse:
        roles = {role.id: role.privileges for role in (await self._config()).roles.values()} | dict(BUILT_IN_ROLES)
        return pb.ListRolesResponse(roles=[messages.role(name, roles[name]) for name in sorted(roles)])

    async def CreateRole(self, request: pb.CreateRoleRequest, context: Any) -> pb.CreateRoleResponse:
        config = await self._user_store.change(edit_of(request), reason=f"users: create role {request.role}")
        return pb.CreateRoleResponse(role=messages.role(request.role, config.roles[request.role].privileges))

    async def UpdateRole(self, request: pb.UpdateRoleRequest, context: Any) -> pb.UpdateRoleResponse:
        config = await self._user_store.change(edit_of(request), reason=f"users: change role {request.role}")
        return pb.UpdateRoleResponse(role=messages.role(request.role, config.roles[request.role].privileges))

    async def DeleteRole(self, request: pb.DeleteRoleRequest, context: Any) -> pb.DeleteRoleResponse:
        await self._user_store.change(user_edits.delete_role(request.role), reason=f"users: delete role {request.role}")
        return pb.DeleteRoleResponse()

    # ACLs

    async def ListAcl(self, request: pb.ListAclRequest, context: Any) -> pb.ListAclResponse:
        config = await self._config()
        path = parse_path(request.path) if request.path else ""
        entries = [
            pb.AclEntry(path=one.path, subject=one.subject, role=one.role, propagate=one.is_propagated)
            for one in sorted(config.grants, key=lambda one: one.key)
            if path in ("", one.path)
        ]
        return pb.ListAclResponse(entries=entries, problems=acl_problems(config))

    async def UpdateAcl(self, request: pb.UpdateAclRequest, context: Any) -> pb.UpdateAclResponse:
        verb = "revoke" if request.delete else "grant"
        reason = f"rights: {verb} {', '.join(request.roles)} on {request.path}: {', '.join(request.subjects)}"
        await self._user_store.change(await self._checked_edit(request), reason=reason[:200])
        return pb.UpdateAclResponse()

    async def ExplainPermissions(
        self, request: pb.ExplainPermissionsRequest, context: Any
    ) -> pb.ExplainPermissionsResponse:
        register = self._access.register
        acl_index, subject = (await register.known()).acl_index, request.user or current_caller().name
        path = parse_path(request.path)
        require_known(acl_index, subject)
        return pb.ExplainPermissionsResponse(
            steps=explain(acl_index, subject, path),
            privileges=pb.Privileges(propagated=privileges_at(acl_index, subject, path)),
            inactive=why_inactive(acl_index, subject, now=register.now()),
        )

    # Pools

    async def ListPools(self, request: pb.ListPoolsRequest, context: Any) -> pb.ListPoolsResponse:
        config = await self._config()
        pools = [user_edits.require_pool(config, request.pool)] if request.pool else config.pools.values()
        return pb.ListPoolsResponse(pools=[messages.pool(one) for one in sorted(pools, key=lambda one: one.id)])

    async def CreatePool(self, request: pb.CreatePoolRequest, context: Any) -> pb.CreatePoolResponse:
        config = await self._user_store.change(
            await self._checked_edit(request), reason=f"pools: create {request.pool}"
        )
        return pb.CreatePoolResponse(pool=messages.pool(config.pools[request.pool]))

    async def UpdatePool(self, request: pb.UpdatePoolRequest, context: Any) -> pb.UpdatePoolResponse:
        step = user_step(await self._checked_edit(request))
        await change_pools(self._access, self._quotas(), step, f"pools: change {request.pool}")
        return pb.UpdatePoolResponse(pool=messages.pool(user_edits.require_pool(await self._config(), request.pool)))

    async def DeletePool(self, request: pb.DeletePoolRequest, context: Any) -> pb.DeletePoolResponse:
        await change_pools(self._access, self._quotas(), user_step(edit_of(request)), f"pools: delete {request.pool}")
        return pb.DeletePoolResponse()


def _target_user(request: Any) -> str:
    """Return the user named in the request, defaulting to the caller."""
    return str(request.user or current_caller().name)


def _caller_user() -> str:
    """Return the caller's user ID. For an API token, return the token's owner."""
    return user_of(current_caller().name)
