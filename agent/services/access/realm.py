"""RealmService: manages authentication realms. The logic is in `agent.access`."""

# ruff: noqa: N802 - the methods are named by the proto

from typing import Any

from agent.access.authn.login import Authenticator
from agent.access.realms.config import RealmConfig
from agent.access.realms.store import RealmStore
from agent.realm_sync.runner import TASK_TYPE
from agent.services.guest_rpc import task_user
from agent.services.idempotency import current_idempotency_key
from agent.services.registry import Registry
from agent.tasks import TaskHandle, TaskRunner
from kvorum.v1 import realm_pb2 as pb
from kvorum.v1 import realm_pb2_grpc


class RealmService(realm_pb2_grpc.RealmServiceServicer):
    def __init__(self, access: Authenticator, tasks: TaskRunner) -> None:
        self._access = access
        self._realm_store = RealmStore(access)
        self._tasks = tasks

    async def GetRealm(self, request: pb.GetRealmRequest, context: Any) -> pb.GetRealmResponse:
        realm = (await self._access.register.afresh()).realms.get(request.realm)
        return pb.GetRealmResponse(realm=await self._realm_message(realm))

    async def CreateRealm(self, request: pb.CreateRealmRequest, context: Any) -> pb.CreateRealmResponse:
        await self._realm_store.create(
            request.realm, request.type, request.options, secret=request.secret, is_checked=request.check_connection
        )
        return pb.CreateRealmResponse()

    async def UpdateRealm(self, request: pb.UpdateRealmRequest, context: Any) -> pb.UpdateRealmResponse:
        await self._realm_store.update(
            request.realm,
            request.options,
            delete=request.delete_keys,
            secret=request.secret,
            is_checked=request.check_connection,
            expected_version=request.expected_version,
        )
        return pb.UpdateRealmResponse()

    async def DeleteRealm(self, request: pb.DeleteRealmRequest, context: Any) -> pb.DeleteRealmResponse:
        await self._realm_store.delete(request.realm)
        return pb.DeleteRealmResponse()

    async def SyncRealm(self, request: pb.SyncRealmRequest, context: Any) -> pb.SyncRealmResponse:
        # Validate before starting a task.
        options = await self._realm_store.sync_options(
            request.realm,
            scope=request.scope,
            is_new_enabled=request.enable_new if request.HasField("enable_new") else None,
            vanished=request.remove_vanished if request.HasField("remove_vanished") else None,
        )

        async def work(handle: TaskHandle) -> None:
            await self._realm_store.sync(request.realm, options, handle, is_dry_run=request.dry_run)

        return pb.SyncRealmResponse(
            upid=self._tasks.start(
                TASK_TYPE, request.realm, task_user(), work, idempotency_key=current_idempotency_key()
            )
        )

    async def _realm_message(self, realm: RealmConfig) -> pb.RealmConfig:
        # Proxmox VE keeps an OpenID client's key among the options.
        options = {key: value for key, value in realm.options.items() if key not in ("client-key", "password")}
        has_secret = len(options) < len(realm.options) or bool(await self._access.realm_secret(realm.name))
        return pb.RealmConfig(
            name=realm.name,
            type=realm.type,
            options=options,
            version=await self._realm_store.version(),
            has_secret=has_secret,
        )


def register(registry: Registry) -> None:
    realm_pb2_grpc.add_RealmServiceServicer_to_server(
        RealmService(registry.access, registry.context.tasks), registry.server
    )
