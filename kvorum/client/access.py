"""Client for AccessService: users and permissions.

Subjects are written as `alice@pve` (user), `alice@pve!ci` (API token) and `@ops` (group).
"""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from kvorum.v1 import access_pb2 as pb
from kvorum.v1.access_pb2_grpc import AccessServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class AccessApi:
    """User and permission management. Keyword arguments map to request fields; omitted fields are left unchanged."""

    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = AccessServiceStub(connection.channel)

    def login(self, user: str, password: str, *, code: str = "", challenge: str = "") -> pb.LoginResponse:
        """Exchange a password or a valid ticket for a new ticket. Raises Unauthenticated.

        If the response lists `second_factors`, call again with its ticket as `challenge` and a `code`.
        """
        request = pb.LoginRequest(user=user, password=password, otp=code, challenge=challenge)
        return self._call(self._stub.Login, request)

    def verify(self) -> pb.VerifyResponse:
        """Return the caller's identity. Raises Unauthenticated."""
        return self._call(self._stub.Verify, pb.VerifyRequest())

    # Users

    def users(self) -> Sequence[pb.User]:
        return self._call(self._stub.ListUsers, pb.ListUsersRequest()).users

    def user(self, name: str = "") -> pb.User:
        """Return a user, by default the caller. Raises NotFound."""
        return self._call(self._stub.GetUser, pb.GetUserRequest(user=name)).user

    def create_user(self, name: str, **fields: Any) -> pb.User:
        """Create a user. Raises AlreadyExists, InvalidInput."""
        request = pb.CreateUserRequest(user=name, **fields)
        return self._call(self._stub.CreateUser, request).user

    def update_user(self, name: str, **fields: Any) -> pb.User:
        request = pb.UpdateUserRequest(user=name, **fields)
        return self._call(self._stub.UpdateUser, request).user

    def delete_user(self, name: str) -> None:
        self._call(self._stub.DeleteUser, pb.DeleteUserRequest(user=name))

    def set_password(self, name: str, password: str, *, confirmation_password: str = "") -> None:
        """Set a user's password. Raises Unsupported outside the pve realm.

        `confirmation_password` is the caller's own, required unless they are root@pam or logged in within ten minutes.
        """
        request = pb.SetPasswordRequest(user=name, password=password, confirmation_password=confirmation_password)
        self._call(self._stub.SetPassword, request)

    def revoke_tickets(self, name: str) -> None:
        self._call(self._stub.RevokeTickets, pb.RevokeTicketsRequest(user=name))

    # Sessions

    def sessions(self) -> Sequence[pb.UserSession]:
        """List active sessions and API tokens, most recently used first."""
        return self._call(self._stub.ListUserSessions, pb.ListUserSessionsRequest()).sessions

    def end_session(self, user: str, session: str) -> None:
        """Revoke a session immediately on all nodes."""
        self._call(self._stub.EndUserSession, pb.EndUserSessionRequest(user=user, session=session))

    # Second factors. `password` is the caller's own password, required as for `set_password`.

    def second_factors(self, user: str = "") -> Sequence[pb.SecondFactor]:
        request = pb.ListSecondFactorsRequest(user=user)
        return self._call(self._stub.ListSecondFactors, request).factors

    def add_totp(self, user: str, uri: str, code: str, *, description: str = "", password: str = "") -> str:
        """Add a TOTP factor and return its ID. Raises InvalidInput if `code` is not currently valid."""
        request = pb.AddTotpRequest(user=user, uri=uri, code=code, description=description, password=password)
        return self._call(self._stub.AddTotp, request).id

    def add_recovery_codes(self, user: str, *, password: str = "") -> Sequence[str]:
        """Replace the user's recovery codes and return the new ones. They cannot be retrieved later."""
        request = pb.AddRecoveryCodesRequest(user=user, password=password)
        return self._call(self._stub.AddRecoveryCodes, request).codes

    def remove_second_factor(self, user: str, factor: str, *, password: str = "") -> None:
        self._call(self._stub.RemoveSecondFactor, pb.RemoveSecondFactorRequest(user=user, id=factor, password=password))

    # Tokens

    def tokens(self, user: str = "") -> Sequence[pb.Token]:
        return self._call(self._stub.ListTokens, pb.ListTokensRequest(user=user)).tokens

    def create_token(self, token: str, **fields: Any) -> pb.CreateTokenResponse:
        """Create an API token. The response contains its secret, which cannot be retrieved later."""
        request = pb.CreateTokenRequest(token=token, **fields)
        return self._call(self._stub.CreateToken, request)

    def update_token(self, token: str, **fields: Any) -> pb.UpdateTokenResponse:
        request = pb.UpdateTokenRequest(token=token, **fields)
        return self._call(self._stub.UpdateToken, request)

    def delete_token(self, token: str) -> None:
        self._call(self._stub.DeleteToken, pb.DeleteTokenRequest(token=token))

    # Groups and roles

    def groups(self) -> Sequence[pb.Group]:
        return self._call(self._stub.ListGroups, pb.ListGroupsRequest()).groups

    def create_group(self, group: str, *, comment: str = "") -> None:
        self._call(self._stub.CreateGroup, pb.CreateGroupRequest(group=group, comment=comment))

    def update_group(self, group: str, *, comment: str) -> None:
        self._call(self._stub.UpdateGroup, pb.UpdateGroupRequest(group=group, comment=comment))

    def delete_group(self, group: str) -> None:
        self._call(self._stub.DeleteGroup, pb.DeleteGroupRequest(group=group))

    def roles(self) -> Sequence[pb.Role]:
        return self._call(self._stub.ListRoles, pb.ListRolesRequest()).roles

    def create_role(self, role: str, privileges: Iterable[str]) -> None:
        self._call(self._stub.CreateRole, pb.CreateRoleRequest(role=role, privileges=privileges))

    def update_role(self, role: str, privileges: Iterable[str], *, add: bool = False) -> None:
        self._call(self._stub.UpdateRole, pb.UpdateRoleRequest(role=role, privileges=privileges, add=add))

    def delete_role(self, role: str) -> None:
        self._call(self._stub.DeleteRole, pb.DeleteRoleRequest(role=role))

    # ACLs

    def acl(self, path: str = "") -> pb.ListAclResponse:
        return self._call(self._stub.ListAcl, pb.ListAclRequest(path=path))

    def grant(self, path: str, subjects: Iterable[str], roles: Iterable[str], *, propagate: bool = True) -> None:
        request = pb.UpdateAclRequest(path=path, subjects=subjects, roles=roles, propagate=propagate)
        self._call(self._stub.UpdateAcl, request)

    def revoke(self, path: str, subjects: Iterable[str], roles: Iterable[str]) -> None:
        request = pb.UpdateAclRequest(path=path, subjects=subjects, roles=roles, delete=True)
        self._call(self._stub.UpdateAcl, request)

    def explain(self, user: str, path: str) -> pb.ExplainPermissionsResponse:
        """Explain a user's privileges on a path. Raises InvalidInput for an unknown user or path."""
        request = pb.ExplainPermissionsRequest(user=user, path=path)
        return self._call(self._stub.ExplainPermissions, request)

    def audit(self, *, node: str = "", after: int = 0) -> Sequence[pb.AuditRecord]:
        """Return the next page of a node's audit records after record `after`. An empty page marks the end."""
        request = pb.ListAuditRecordsRequest(node=node, after=after)
        return self._call(self._stub.ListAuditRecords, request).records

    # Pools

    def pools(self, pool: str = "") -> Sequence[pb.Pool]:
        return self._call(self._stub.ListPools, pb.ListPoolsRequest(pool=pool)).pools

    def create_pool(self, pool: str, *, comment: str = "") -> None:
        self._call(self._stub.CreatePool, pb.CreatePoolRequest(pool=pool, comment=comment))

    def update_pool(self, pool: str, **fields: Any) -> pb.Pool:
        return self._call(self._stub.UpdatePool, pb.UpdatePoolRequest(pool=pool, **fields)).pool

    def delete_pool(self, pool: str) -> None:
        self._call(self._stub.DeletePool, pb.DeletePoolRequest(pool=pool))
