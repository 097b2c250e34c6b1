"""MetricServerService: edits status.cfg, runs this node's metric pusher, and exports recent values."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from agent.metrics import points, senders
from agent.metrics.pusher import ERRORS_KEY, Pusher, read_token
from agent.services.forwarding import Forwarding
from agent.services.registry import Registry
from agent.store import edit
from clusterfs.change_counter import ChangeCounterReader
from kvorum.config import Section, SectionConfig, metric_servers
from kvorum.config.metric_servers import PATH, SERVERS_MAX, TOKEN
from kvorum.errors import AlreadyExists, InvalidInput, KvorumError, NotFound, Refused, Unreachable
from kvorum.v1 import metric_server_pb2 as pb
from kvorum.v1 import metric_server_pb2_grpc

# About 25 MB.
VALUES_MAX = 500_000
EXPORT_TIMEOUT_S = 20.0
FRESH_S = 60.0


def register(registry: Registry) -> None:
    service = MetricServerService(registry)
    metric_server_pb2_grpc.add_MetricServerServiceServicer_to_server(service, registry.server)
    registry.add_loop("metric servers", service.pusher.run)


class MetricServerService(metric_server_pb2_grpc.MetricServerServiceServicer):
    def __init__(self, registry: Registry) -> None:
        context, guests = registry.context, registry.guests
        self._store = context.store
        self._forwarding = Forwarding(context)
        changes = ChangeCounterReader(context.paths.clusterfs_mark)
        self.pusher = Pusher(self._store, changes, guests.host.inventory, guests.recorder, guests.host.node)

    async def ListMetricServers(self, request: pb.ListMetricServersRequest, context: Any) -> Any:
        content, version = await edit.load(self._store, PATH)
        failures = await self._failures() if content else {}
        response = pb.ListMetricServersResponse(version=version)
        for section in sorted(metric_servers.load(content), key=lambda section: section.id):
            server = response.servers.add(id=section.id, type=section.type)
            # Other keys may hold secrets, such as the headers of a type that is not supported.
            shown = {"server", "port", "disable", *(one.name for one in metric_servers.TYPES.get(section.type, ()))}
            try:
                parsed = metric_servers.parse_server(section)
            except InvalidInput as error:
                server.problem, values = error.message, dict(section)
            else:
                values = {key: value for key, value in parsed.settings.items() if key in section}
                if parsed.is_enabled:
                    server.errors.update({node: one[section.id] for node, one in failures.items() if section.id in one})
            server.options.update({key: value for key, value in values.items() if key in shown - {TOKEN}})
        return response

    async def CreateMetricServer(self, request: pb.CreateMetricServerRequest, context: Any) -> Any:
        def add(config: SectionConfig) -> Section:
            if config.find(request.id) is not None:
                raise AlreadyExists(f"metric server '{request.id}' already exists", remedy="use another name")
            if len(config) >= SERVERS_MAX:
                raise Refused(f"there are already {SERVERS_MAX} metric servers", remedy="delete one")
            options = _with_token(request.options, request.token or None)
            return metric_servers.changed(Section.of(request.type, request.id, {}), options)

        await self._save(add, request.token, "add")
        return pb.CreateMetricServerResponse()

    async def UpdateMetricServer(self, request: pb.UpdateMetricServerRequest, context: Any) -> Any:
        token = request.token if request.HasField("token") else None

        def change(config: SectionConfig) -> Section:
            return metric_servers.changed(_find(config, request.id), _with_token(request.options, token))

        await self._save(change, token, "change", request.expected_version)
        return pb.UpdateMetricServerResponse()

    async def DeleteMetricServer(self, request: pb.DeleteMetricServerRequest, context: Any) -> Any:
        def remove(content: bytes) -> tuple[None, bytes]:
            config = metric_servers.load(content)
            return None, config.without(_find(config, request.id).id).to_bytes()

        await edit.change(self._store, PATH, remove, reason=f"metric server: delete {request.id}")
        await self._store_token(request.id, "")
        return pb.DeleteMetricServerResponse()

    async def ListMetricValues(self, request: pb.ListMetricValuesRequest, context: Any) -> Any:
        here = self._forwarding.node
        if list(request.nodes) == [here] or (request.local_only and not request.nodes):
            samples = await self.pusher.export(start_s=request.start_time, with_history=request.history)
            _require_few(sum(len(values) for _, values in samples))
            return pb.ListMetricValuesResponse(
                values=[
                    pb.MetricValue(id=id_, metric=name, timestamp=time_s, value=value, counter=name in points.COUNTERS)
                    for time_s, values in samples
                    for id_, name, value in values
                ]
            )
        self._forwarding.require_first_hop("the export")
        online = {one.name: one.connected or one.name == here for one in (await self._store.status()).members}
        if unknown := set(request.nodes) - online.keys():
            raise InvalidInput(f"there is no node {min(unknown)[:64]!r}", field="node-list")
        nodes = sorted(set(request.nodes or online))

        async def ask(node: str) -> Any:
            one = pb.ListMetricValuesRequest(local_only=True, history=request.history, start_time=request.start_time)
            if node == here:
                return await self.ListMetricValues(one, context)
            try:
                if online[node]:
                    return await self._forwarding.call(node, one, timeout_s=EXPORT_TIMEOUT_S)
            except InvalidInput:
                raise
            except KvorumError:
                pass
            return pb.ListMetricValuesResponse(unreachable_nodes=[node])

        answers = await asyncio.gather(*map(ask, nodes))
        _require_few(sum(len(answer.values) for answer in answers))
        return pb.ListMetricValuesResponse(
            values=sorted((one for answer in answers for one in answer.values), key=lambda one: one.timestamp),
            unreachable_nodes=[node for answer in answers for node in answer.unreachable_nodes],
        )

    async def _save(
        self, make: Callable[[SectionConfig], Section], token: str | None, verb: str, expected_version: int = 0
    ) -> None:
        """Check the server that `make` returns, then store it. A `token` of None keeps the stored one."""

        def apply(content: bytes) -> tuple[Section, bytes]:
            config = metric_servers.load(content)
            section = make(config)
            return section, config.with_section(section).to_bytes()

        draft, _ = await edit.change(
            self._store, PATH, apply, reason="", is_dry_run=True, expected_version=expected_version
        )
        server = metric_servers.parse_server(draft)
        if server.is_enabled:
            try:
                await senders.probe(server, await read_token(self._store, server.id) if token is None else token)
            except Unreachable as error:
                raise Refused(
                    f"cannot use the metric server: {error.message}", remedy="correct it, or save it with disable=1"
                ) from error
        reason = f"metric server: {verb} {server.id}"
        await edit.change(self._store, PATH, apply, reason=reason, expected_version=expected_version)
        if token is not None:
            await self._store_token(server.id, token)

    async def _store_token(self, id_: str, token: str) -> None:
        path = metric_servers.token_path(id_)
        if token:
            await self._store.write(path, token.encode(), parents=True, reason="metric server: set a token")
        else:
            with suppress(NotFound):
                await self._store.delete(path, reason="metric server: remove a token")

    async def _failures(self) -> dict[str, dict[str, str]]:
        """Return the failures that each node has reported, by node and server."""
        found = {}
        for node in (await self._store.list_status(prefix=ERRORS_KEY, with_values=True)).nodes:
            for value in node.values if node.age_seconds < FRESH_S else ():
                with suppress(msgspec.DecodeError):
                    found[node.node.removeprefix("nodes/")] = msgspec.json.decode(value.value, type=dict[str, str])
        return found


def _with_token(options: Mapping[str, str], token: str | None) -> dict[str, str]:
    if TOKEN in options:
        raise InvalidInput("the token has a field of its own", field=TOKEN)
    return {**options, **({} if token is None else {TOKEN: token})}


def _find(config: SectionConfig, id_: str) -> Section:
    if (section := config.find(id_)) is None:
        raise NotFound(f"metric server '{id_[:64]}' does not exist", remedy="see 'kvorum metric-server list'")
    return section


def _require_few(count: int) -> None:
    if count > VALUES_MAX:
        raise InvalidInput(
            f"the export has more than {VALUES_MAX} values",
            field="start-time",
            remedy="ask for less time or fewer nodes",
        )
