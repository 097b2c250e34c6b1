"""Pure conversion of AccessService requests to `user.cfg` edits, shared by single calls and batches."""

from typing import Any

from agent.access import user_edits
from agent.access.user_edits import Edit, PoolMemberChange, TokenSpec, UserSpec
from kvorum.v1 import access_pb2 as pb


def edit_of(request: Any) -> Edit:
    """Convert a request to its `user.cfg` edit. User creation is not handled here because it needs the realm list."""
    match request:
        case pb.UpdateUserRequest():
            return user_edits.update_user(request.user, user_spec(request))
        case pb.CreateGroupRequest():
            return user_edits.create_group(request.group, request.comment)
        case pb.UpdateGroupRequest():
            return user_edits.update_group(request.group, optional_field(request, "comment"))
        case pb.CreateRoleRequest():
            return user_edits.create_role(request.role, request.privileges)
        case pb.UpdateRoleRequest():
            return user_edits.update_role(request.role, request.privileges, is_added=request.add)
        case pb.UpdateAclRequest():
            if request.delete:
                return user_edits.revoke(request.path, request.subjects, request.roles)
            is_propagated = request.propagate if request.HasField("propagate") else True
            return user_edits.grant(request.path, request.subjects, request.roles, is_propagated=is_propagated)
        case pb.UpdateTokenRequest():
            return user_edits.update_token(request.token, token_spec(request))
        case pb.CreatePoolRequest():
            return user_edits.create_pool(request.pool, request.comment)
        case pb.UpdatePoolRequest():
            members = PoolMemberChange(
                tuple(request.vmids), tuple(request.storages), is_removed=request.delete, is_moved=request.allow_move
            )
            return user_edits.update_pool(request.pool, comment=optional_field(request, "comment"), members=members)
        case pb.DeleteGroupRequest():
            return user_edits.delete_group(request.group)
        case pb.DeleteRoleRequest():
            return user_edits.delete_role(request.role)
        case pb.DeletePoolRequest():
            return user_edits.delete_pool(request.pool)
    raise AssertionError(f"{type(request).__name__} is not a user.cfg edit")


def optional_field(request: Any, field: str) -> Any:
    """Return the value of an optional request field, or None if it is unset."""
    return getattr(request, field) if request.HasField(field) else None


def user_spec(request: pb.CreateUserRequest | pb.UpdateUserRequest) -> UserSpec:
    is_added = isinstance(request, pb.UpdateUserRequest) and request.add_groups
    has_groups = isinstance(request, pb.CreateUserRequest) or request.set_groups or is_added
    return UserSpec(
        is_enabled=optional_field(request, "enabled"),
        expires=optional_field(request, "expires"),
        first_name=optional_field(request, "first_name"),
        last_name=optional_field(request, "last_name"),
        email=optional_field(request, "email"),
        comment=optional_field(request, "comment"),
        groups=tuple(request.groups) if has_groups else None,
        is_added=is_added,
    )


def token_spec(request: pb.CreateTokenRequest | pb.UpdateTokenRequest) -> TokenSpec:
    return TokenSpec(
        expires=optional_field(request, "expires"),
        is_separated=optional_field(request, "privilege_separation"),
        comment=optional_field(request, "comment"),
    )
