"""AcmeService: the adapter for `agent.acme`. Requests for another node are forwarded to its agent."""

# ruff: noqa: N802 - the methods are named by the proto

from collections.abc import Mapping
from typing import Any

from agent.acme import lego, plugins
from agent.acme.http01 import HTTP_PORT
from agent.acme.orders import AcmeManager, server
from agent.acme.settings import NodeAcmeConfig
from agent.context import AgentContext
from agent.services.forwarding import Forwarding
from agent.services.guest_rpc import task_user
from agent.services.idempotency import current_idempotency_key
from agent.services.registry import Registry
from agent.tasks import TaskHandle
from kvorum.acme import DEFAULT_ACCOUNT, DIRECTORIES, STANDALONE
from kvorum.config import acme_plugins
from kvorum.errors import InvalidInput
from kvorum.v1 import acme_pb2 as pb
from kvorum.v1 import acme_pb2_grpc

_LETS_ENCRYPT = next(iter(DIRECTORIES.values()))


class AcmeService(acme_pb2_grpc.AcmeServiceServicer):
    def __init__(self, context: AgentContext, ordering: AcmeManager) -> None:
        self._tasks = context.tasks
        self._store = context.store
        self._forwarding = Forwarding(context)
        self._ordering = ordering

    async def ListAcmeAccounts(self, request: pb.ListAcmeAccountsRequest, context: Any) -> pb.ListAcmeAccountsResponse:
        return pb.ListAcmeAccountsResponse(names=await self._ordering.accounts())

    async def GetAcmeAccount(self, request: pb.GetAcmeAccountRequest, context: Any) -> pb.GetAcmeAccountResponse:
        found = await self._ordering.account(request.name or DEFAULT_ACCOUNT)
        return pb.GetAcmeAccountResponse(
            directory=found.directory, location=found.location, contact=found.contact, tos_url=found.tos
        )

    async def CreateAcmeAccount(
        self, request: pb.CreateAcmeAccountRequest, context: Any
    ) -> pb.CreateAcmeAccountResponse:
        name, directory = request.name or DEFAULT_ACCOUNT, request.directory or _LETS_ENCRYPT
        server(directory)
        await self._ordering.require_new(name)
        binding = (request.binding_id, request.binding_secret)

        async def work(_handle: TaskHandle) -> None:
            await self._ordering.register(name, directory, request.contact, tos=request.tos_url, binding=binding)

        return pb.CreateAcmeAccountResponse(upid=self._start("acmeregister", name, work))

    async def UpdateAcmeAccount(
        self, request: pb.UpdateAcmeAccountRequest, context: Any
    ) -> pb.UpdateAcmeAccountResponse:
        name = request.name or DEFAULT_ACCOUNT
        await self._ordering.account(name)

        async def work(_handle: TaskHandle) -> None:
            await self._ordering.update(name, request.contact)

        return pb.UpdateAcmeAccountResponse(upid=self._start("acmeupdate", name, work))

    async def DeleteAcmeAccount(
        self, request: pb.DeleteAcmeAccountRequest, context: Any
    ) -> pb.DeleteAcmeAccountResponse:
        name = request.name or DEFAULT_ACCOUNT
        await self._ordering.account(name)

        async def work(handle: TaskHandle) -> None:
            await self._ordering.deactivate(name, handle)

        return pb.DeleteAcmeAccountResponse(upid=self._start("acmedeactivate", name, work))

    async def GetAcmeDirectory(self, request: pb.GetAcmeDirectoryRequest, context: Any) -> pb.GetAcmeDirectoryResponse:
        meta = await server(request.directory or _LETS_ENCRYPT).meta()
        return pb.GetAcmeDirectoryResponse(
            tos_url=str(meta.get("termsOfService") or ""),
            website=str(meta.get("website") or ""),
            external_account_required=bool(meta.get("externalAccountRequired")),
            caa_identities=[str(one) for one in meta.get("caaIdentities") or ()],
        )

    async def GetAcmeSettings(self, request: pb.GetAcmeSettingsRequest, context: Any) -> pb.GetAcmeSettingsResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        wanted, version = await self._ordering.wanted()
        return pb.GetAcmeSettingsResponse(
            account=wanted.account, names=wanted.names, version=version, plugin=wanted.plugin
        )

    async def UpdateAcmeSettings(
        self, request: pb.UpdateAcmeSettingsRequest, context: Any
    ) -> pb.UpdateAcmeSettingsResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        wanted = NodeAcmeConfig(request.account or DEFAULT_ACCOUNT, tuple(request.names), request.plugin or STANDALONE)
        await self._ordering.want(wanted, expected_version=request.expected_version)
        return pb.UpdateAcmeSettingsResponse()

    async def OrderCertificate(self, request: pb.OrderCertificateRequest, context: Any) -> pb.OrderCertificateResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        await self._ordering.require_orderable(force=request.force)
        return pb.OrderCertificateResponse(upid=self._start("acmenewcert", "", self._ordering.order))

    async def RenewCertificate(self, request: pb.RenewCertificateRequest, context: Any) -> pb.RenewCertificateResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        self._ordering.require_renewable(force=request.force)
        return pb.RenewCertificateResponse(upid=self._start("acmerenew", "", self._ordering.order))

    async def RevokeCertificate(
        self, request: pb.RevokeCertificateRequest, context: Any
    ) -> pb.RevokeCertificateResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        self._ordering.require_renewable(force=True)
        return pb.RevokeCertificateResponse(upid=self._start("acmerevoke", "", self._ordering.revoke))

    async def ListAcmePlugins(self, request: pb.ListAcmePluginsRequest, context: Any) -> pb.ListAcmePluginsResponse:
        config, version = await plugins.load(self._store)
        response = pb.ListAcmePluginsResponse(plugins=[pb.AcmePlugin(id=STANDALONE, type=STANDALONE)], version=version)
        for section in sorted((one for one in config if one.id != STANDALONE), key=lambda one: one.id):
            shown = {key: section[key] for key in acme_plugins.OPTIONS if key in section and key != "data"}
            plugin = response.plugins.add(id=section.id, type=section.type)
            try:
                acme_plugins.parse_plugin(section)
            except InvalidInput as error:
                plugin.problem = error.message
                continue
            plugin.options.update({key: value or "1" for key, value in shown.items()})
            if request.with_data:
                plugin.data = acme_plugins.decode_data(section.get("data", ""))
        return response

    async def CreateAcmePlugin(self, request: pb.CreateAcmePluginRequest, context: Any) -> pb.CreateAcmePluginResponse:
        await plugins.create(self._store, request.type, request.id, _with_data(request.options, request.data))
        return pb.CreateAcmePluginResponse()

    async def UpdateAcmePlugin(self, request: pb.UpdateAcmePluginRequest, context: Any) -> pb.UpdateAcmePluginResponse:
        options = _with_data(request.options, request.data if request.HasField("data") else None)
        await plugins.update(self._store, request.id, options, request.expected_version)
        return pb.UpdateAcmePluginResponse()

    async def DeleteAcmePlugin(self, request: pb.DeleteAcmePluginRequest, context: Any) -> pb.DeleteAcmePluginResponse:
        await plugins.delete(self._store, request.id)
        return pb.DeleteAcmePluginResponse()

    async def ListDnsProviders(self, request: pb.ListDnsProvidersRequest, context: Any) -> pb.ListDnsProvidersResponse:
        return pb.ListDnsProvidersResponse(names=await lego.providers())

    def _start(self, kind: str, subject: str, work: Any) -> str:
        return self._tasks.start(kind, subject, task_user(), work, idempotency_key=current_idempotency_key())


def _with_data(options: Mapping[str, str], data: str | None) -> dict[str, str]:
    # Options are written to the audit log.
    if "data" in options:
        raise InvalidInput("data has a field of its own", field="data")
    return {**options, **({} if data is None else {"data": data})}


def register(registry: Registry, *, http_port: int = HTTP_PORT) -> None:
    ordering = AcmeManager(registry.core, registry.context.tasks, port=http_port)
    registry.add_loop("certificate renewal", ordering.run_renewals)
    acme_pb2_grpc.add_AcmeServiceServicer_to_server(AcmeService(registry.context, ordering), registry.server)
