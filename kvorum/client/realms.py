"""Client for RealmService and RealmSyncJobService: authentication realms and their sync jobs."""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from kvorum.v1 import access_pb2, realm_pb2, realm_sync_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub
from kvorum.v1.realm_pb2_grpc import RealmServiceStub
from kvorum.v1.realm_sync_pb2_grpc import RealmSyncJobServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class RealmApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = RealmServiceStub(connection.channel)
        self._jobs = RealmSyncJobServiceStub(connection.channel)
        self._access = AccessServiceStub(connection.channel)

    def list(self) -> Sequence[access_pb2.Realm]:
        return self._call(self._access.ListRealms, access_pb2.ListRealmsRequest()).realms

    def get(self, realm: str) -> realm_pb2.RealmConfig:
        """Return a realm's configuration. Raises NotFound."""
        request = realm_pb2.GetRealmRequest(realm=realm)
        return self._call(self._stub.GetRealm, request).realm

    def create(
        self, realm: str, kind: str, options: Mapping[str, str], *, secret: str = "", check_connection: bool = False
    ) -> None:
        """Create an `ldap`, `ad` or `openid` realm with `options` as in domains.cfg.

        `secret` is the `bind_dn` password or the OpenID client secret. Raises AlreadyExists, InvalidInput and, with
        `check_connection`, Unreachable or Refused.
        """
        request = realm_pb2.CreateRealmRequest(
            realm=realm, type=kind, options=options, secret=secret, check_connection=check_connection
        )
        self._call(self._stub.CreateRealm, request)

    def update(
        self,
        realm: str,
        options: Mapping[str, str],
        *,
        delete: Iterable[str] = (),
        secret: str = "",
        check_connection: bool = False,
    ) -> None:
        """Update a realm. Omitted options keep their values."""
        request = realm_pb2.UpdateRealmRequest(
            realm=realm, options=options, delete_keys=delete, secret=secret, check_connection=check_connection
        )
        self._call(self._stub.UpdateRealm, request)

    def delete(self, realm: str) -> None:
        """Delete a realm. Its users are kept and treated as disabled."""
        self._call(self._stub.DeleteRealm, realm_pb2.DeleteRealmRequest(realm=realm))

    def sync(
        self,
        realm: str,
        *,
        scope: str = "",
        enable_new: bool | None = None,
        remove_vanished: str | None = None,
        dry_run: bool = False,
    ) -> str:
        """Start a directory sync and return its UPID. Defaults come from the realm's `sync-defaults-options`."""
        request = realm_pb2.SyncRealmRequest(
            realm=realm, scope=scope, enable_new=enable_new, remove_vanished=remove_vanished, dry_run=dry_run
        )
        return self._call(self._stub.SyncRealm, request).upid

    def jobs(self, job: str = "") -> Sequence[realm_sync_pb2.RealmSyncJob]:
        """Return all sync jobs, or only `job`. Raises NotFound."""
        request = realm_sync_pb2.ListRealmSyncJobsRequest(id=job)
        return self._call(self._jobs.ListRealmSyncJobs, request).jobs

    def create_job(self, job: str, realm: str, options: Mapping[str, str]) -> None:
        """Create a sync job with `options` as in jobs.cfg. Raises AlreadyExists or InvalidInput."""
        request = realm_sync_pb2.CreateRealmSyncJobRequest(id=job, realm=realm, options=options)
        self._call(self._jobs.CreateRealmSyncJob, request)

    def update_job(self, job: str, options: Mapping[str, str], *, delete: Iterable[str] = ()) -> None:
        """Update a sync job. Omitted options keep their values."""
        request = realm_sync_pb2.UpdateRealmSyncJobRequest(id=job, options=options, delete_keys=delete)
        self._call(self._jobs.UpdateRealmSyncJob, request)

    def delete_job(self, job: str) -> None:
        self._call(self._jobs.DeleteRealmSyncJob, realm_sync_pb2.DeleteRealmSyncJobRequest(id=job))

    def run_job(self, job: str) -> str:
        """Start a run of a sync job and return its UPID. Raises Refused if one is in progress."""
        request = realm_sync_pb2.RunRealmSyncJobRequest(id=job)
        return self._call(self._jobs.RunRealmSyncJob, request).task
