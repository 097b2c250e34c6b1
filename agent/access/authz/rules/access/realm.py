"""Access rules of RealmService and RealmSyncJobService."""

from collections.abc import Iterator

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import PerRequest, Requirement, all_of, perm
from agent.access.authz.rule import CHANGES_CLUSTER, SEES_CLUSTER, service, users, users_only
from agent.access.realms.config import parse_realm

MANAGES_REALMS = perm("/access/realm", "Realm.Allocate")
_MODIFIES_GROUPS = perm("/access/groups", "User.Modify")
_SYNCS = users_only(all_of(perm(ask.realm, "Realm.AllocateUser"), _MODIFIES_GROUPS))
_SYNCS_REALM_OF_JOB = users_only(
    PerRequest(
        lambda _request, _index: [_MODIFIES_GROUPS],
        "User.Modify on /access/groups; Realm.AllocateUser on the job's realm",
    )
)


def needs_of_job(realm: str) -> Iterator[tuple[str, Requirement]]:
    """Yield what it takes, besides User.Modify on /access/groups, to change or run a job for this realm."""
    yield "", perm(f"/access/realm/{parse_realm(realm)}", "Realm.AllocateUser")


RULES = service(
    "RealmService",
    GetRealm=users(perm("/access/realm", "Realm.Allocate", "Sys.Audit", is_any_enough=True)),
    CreateRealm=users_only(MANAGES_REALMS),
    UpdateRealm=users_only(MANAGES_REALMS),
    DeleteRealm=users_only(MANAGES_REALMS),
    SyncRealm=_SYNCS,
) | service(
    "RealmSyncJobService",
    ListRealmSyncJobs=users(SEES_CLUSTER),
    CreateRealmSyncJob=_SYNCS,
    UpdateRealmSyncJob=_SYNCS_REALM_OF_JOB,
    DeleteRealmSyncJob=users_only(CHANGES_CLUSTER),
    RunRealmSyncJob=_SYNCS_REALM_OF_JOB,
)
