"""Access rules of AccessService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz import filters
from agent.access.authz.requirements import ChangesAcl, ManagesUser, PerRequest, SameUser, all_of, any_of, perm
from agent.access.authz.rule import AUTHENTICATED, OPEN, SEES_CLUSTER, during_setup, service, users, users_only

USER_MODIFY = ("User.Modify",)
OWN_LOGIN = any_of(SameUser(ask.user), ManagesUser(ask.user, USER_MODIFY))
MANAGES_USER = all_of(perm(ask.realm_of_user, "Realm.AllocateUser"), ManagesUser(ask.user, USER_MODIFY))
MANAGES_TOKEN = any_of(SameUser(ask.token_user), ManagesUser(ask.token_user, USER_MODIFY))
SEES_USER = any_of(SameUser(ask.user), ManagesUser(ask.user, ("User.Modify", "Sys.Audit")))
SEES_PERMISSIONS = any_of(SameUser(ask.user, or_own_token=True), perm("/access", "Sys.Audit"))
MANAGES_GROUPS = perm("/access/groups", "Group.Allocate")
MANAGES_ROLES = perm("/access", "Sys.Modify")

_CHANGED_POOL = "Pool.Allocate on /pool/{poolid}, and Permissions.Modify or the Allocate privilege on each member"

RULES = service(
    "AccessService",
    Login=during_setup(OPEN),
    GetOpenIdUrl=OPEN,
    LoginByOpenId=OPEN,
    ListRealms=during_setup(OPEN),
    Verify=during_setup(users(all_of(AUTHENTICATED, PerRequest(ask.verified)))),
    ListPermissions=users(SEES_PERMISSIONS),
    ListUsers=users(AUTHENTICATED, prune=filters.users),
    GetUser=users(SEES_USER),
    CreateUser=users_only(
        all_of(
            perm(ask.realm_of_user, "Realm.AllocateUser"), ManagesUser(ask.user, USER_MODIFY, ask.groups, is_new=True)
        )
    ),
    UpdateUser=users_only(ManagesUser(ask.user, USER_MODIFY, ask.groups)),
    DeleteUser=users_only(MANAGES_USER),
    SetPassword=users_only(any_of(SameUser(ask.user), MANAGES_USER), allows_tokens=False),
    RevokeTickets=users_only(any_of(SameUser(ask.user), ManagesUser(ask.user, USER_MODIFY))),
    ListUserSessions=users(AUTHENTICATED, prune=filters.sessions),
    EndUserSession=users_only(OWN_LOGIN),
    ListSecondFactors=users(SEES_USER),
    AddTotp=users_only(OWN_LOGIN, allows_tokens=False),
    ListAllSecondFactors=users(AUTHENTICATED, prune=filters.users),
    BeginWebAuthn=users_only(OWN_LOGIN, allows_tokens=False),
    AddWebAuthn=users_only(OWN_LOGIN, allows_tokens=False),
    UpdateSecondFactor=users_only(OWN_LOGIN, allows_tokens=False),
    AddRecoveryCodes=users_only(OWN_LOGIN, allows_tokens=False),
    RemoveSecondFactor=users_only(OWN_LOGIN, allows_tokens=False),
    ListTokens=users(any_of(SameUser(ask.user), ManagesUser(ask.user, USER_MODIFY))),
    CreateToken=users_only(MANAGES_TOKEN),
    UpdateToken=users_only(MANAGES_TOKEN),
    DeleteToken=users_only(MANAGES_TOKEN),
    ListGroups=users(AUTHENTICATED, prune=filters.groups),
    CreateGroup=users_only(MANAGES_GROUPS),
    UpdateGroup=users_only(MANAGES_GROUPS),
    DeleteGroup=users_only(MANAGES_GROUPS),
    ListRoles=users(AUTHENTICATED),
    CreateRole=users_only(MANAGES_ROLES),
    UpdateRole=users_only(MANAGES_ROLES),
    DeleteRole=users_only(MANAGES_ROLES),
    ListAcl=users(AUTHENTICATED, prune=filters.acl),
    UpdateAcl=users_only(ChangesAcl(ask.acl_path, ask.acl_roles, ask.is_propagated)),
    ExplainPermissions=users(SEES_PERMISSIONS),
    ListPools=users(AUTHENTICATED, prune=filters.pools),
    CreatePool=users_only(perm(ask.pool, "Pool.Allocate")),
    UpdatePool=users_only(PerRequest(ask.changed_pool, _CHANGED_POOL)),
    DeletePool=users_only(perm(ask.pool, "Pool.Allocate")),
    ListAuditRecords=users(SEES_CLUSTER),
)
