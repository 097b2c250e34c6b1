"""ConfigService: applies a batch of configuration changes atomically.

`agent.datacenter.batch` implements the changes. `agent.access.authz.policy` has already authorized each of them.
"""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from agent.access import delegation, user_edits
from agent.access.authn.login import Authenticator
from agent.access.caller import current_caller
from agent.access.user_store import UserStore
from agent.context import AgentContext
from agent.datacenter import batch, storage_config
from agent.datacenter.batch import PATHS, BatchStep, resource_step, rule_step, storage_step, user_step
from agent.doctor import config_files
from agent.doctor.guest_configs import add_start_problems
from agent.guests.context import OperationContext
from agent.ha import rules
from agent.services.access import access_requests as access_edits
from agent.services.access.quota import change_config, quota_step
from agent.services.access.quota_support import require_quota_support
from agent.services.authored_store import AuthoredStore
from agent.services.availability import ha_messages
from agent.services.availability.ha import service_of
from agent.services.registry import Registry
from agent.services.storages.storage import sorted_options
from agent.store import ha_resources
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.errors import InvalidInput, KvorumError
from kvorum.ids import parse_storage_id
from kvorum.v1 import config_pb2 as pb
from kvorum.v1 import config_pb2_grpc

CHANGES_MAX = 1000
PROBLEMS_MAX = 1000
DRAFT_MAX_BYTES = 2**20
REASON = "apply"


def register(registry: Registry) -> None:
    service = ConfigService(registry.access, registry.context, registry.guests.host)
    config_pb2_grpc.add_ConfigServiceServicer_to_server(service, registry.server)


class ConfigService(config_pb2_grpc.ConfigServiceServicer):
    def __init__(self, access: Authenticator, context: AgentContext, host: OperationContext) -> None:
        self._access = access
        self._context = context
        self._store = AuthoredStore(context.store)
        self._ha = service_of(context)
        self._host = host

    async def ListConfigProblems(
        self, request: pb.ListConfigProblemsRequest, context: Any
    ) -> pb.ListConfigProblemsResponse:
        path = request.path.strip("/")
        if len(request.content) > DRAFT_MAX_BYTES:
            raise InvalidInput("the file exceeds the limit of 1 MiB", field="content")
        if request.HasField("content"):
            files = {path: await asyncio.to_thread(config_files.check_file, request.content, path)}
        else:
            members = [one.name for one in (await self._context.store.status()).members]
            files = await config_files.check_store(self._store, path, members)
        await add_start_problems(self._host, files, request.content if request.HasField("content") else None)
        problems = sorted((one for found in files.values() for one in found), key=lambda one: (one.is_warning, one))
        response = pb.ListConfigProblemsResponse(files=len(files), omitted=max(0, len(problems) - PROBLEMS_MAX))
        for one in problems[:PROBLEMS_MAX]:
            response.problems.add(path=one.path, line=one.line, cause=one.cause[:500], warning=one.is_warning)
        return response

    async def ApplyConfig(self, request: pb.ApplyConfigRequest, context: Any) -> pb.ApplyConfigResponse:
        if len(request.changes) > CHANGES_MAX:
            raise InvalidInput(
                f"more than {CHANGES_MAX} changes", field="changes", remedy="split them into smaller batches"
            )
        steps, warnings = await self._steps(request.changes)
        if limited := [one.update_pool_quota.pool for one in request.changes if one.update_pool_quota.limits]:
            await require_quota_support(self._context, limited[0])
        nodes, principal = await self._ha.node_names(), await self._access.principal(current_caller())

        def edit(before: Mapping[str, bytes]) -> dict[str, bytes]:
            after = batch.apply(steps, before, nodes)
            if after[USER_CFG] != before[USER_CFG]:
                delegation.check_edit(UserConfig.parse(before[USER_CFG]), UserConfig.parse(after[USER_CFG]), principal)
            return after

        paths = await change_config(
            self._access,
            self._host.quotas,
            PATHS,
            edit,
            reason=request.reason or REASON,
            is_dry_run=request.dry_run,
        )
        if paths and not request.dry_run:
            await self._access.register.reload()
            await self._end_tickets(request.changes)
        return pb.ApplyConfigResponse(paths=paths, warnings=warnings)

    async def _steps(self, wanted: Sequence[pb.ConfigChange]) -> tuple[list[BatchStep], list[str]]:
        steps: list[BatchStep] = []
        warnings: list[str] = []
        for number, change in enumerate(wanted):
            name = change.WhichOneof("change")
            try:
                if name is None:
                    raise InvalidInput("the change is empty or its type is unknown to this node", field="change")
                steps.append(await self._step(name, getattr(change, name), warnings))
            except KvorumError as error:
                error.details["change"] = str(number)
                raise
        return steps, warnings

    async def _step(self, name: str, request: Any, warnings: list[str]) -> BatchStep:
        """Convert one change request to a batch step. Raises InvalidInput, NotFound, Refused."""
        match name:
            case "create_user":
                if request.password:
                    raise InvalidInput(
                        "passwords cannot be set in a batch", field="password", remedy="kvorum user password"
                    )
                realms = list((await self._access.register.afresh()).realms.by_name)
                made = user_edits.create_user(request.user, access_edits.user_spec(request), realms)
                return user_step(made, new_user=request.user)
            case "add_ha_resource":
                edit, notices = await self._ha.admitted(request)
                warnings += notices
                return resource_step(edit)
            case "update_ha_resource":
                edit = ha_messages.resource_edit(request.resource)
                return resource_step(await self._ha.checking_group(request.resource, edit))
            case "add_ha_rule":
                return rule_step(rules.added(ha_messages.rule_of(request.rule)))
            case "replace_ha_rule":
                return rule_step(rules.replaced(ha_messages.rule_of(request.rule)))
            case "remove_ha_resource":
                purge = rules.purged(request.sid) if request.purge else None
                return resource_step(ha_resources.removed(request.sid), rule_edit=purge)
            case "remove_ha_rule":
                return rule_step(rules.removed(request.id))
            case "update_pool_quota":
                return quota_step(request)
            case "create_storage":
                name = parse_storage_id(request.storage)
                added = await storage_config.prepare_add(
                    self._host, name, request.type, sorted_options(request.options)
                )
                return storage_step(added)
            case "update_storage":
                options, gone = sorted_options(request.options), list(request.delete_keys)
                return storage_step(await storage_config.prepare_update(self._host, request.storage, options, gone))
            case "update_token" if request.renew:
                raise InvalidInput(
                    "token secrets cannot be renewed in a batch", field="renew", remedy="kvorum token renew"
                )
            case _:
                return user_step(access_edits.edit_of(request))

    async def _end_tickets(self, made: Sequence[pb.ConfigChange]) -> None:
        """Revoke the tickets of users that the batch disabled."""
        for change in made:
            user = change.update_user
            if change.HasField("update_user") and user.HasField("enabled") and not user.enabled:
                await UserStore(self._access.register).revoke_tickets(user.user)
