"""EventService: streams events from `agent.events` to one caller, or multiplexed to all clients of a gateway."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Any

from google.protobuf.timestamp_pb2 import Timestamp

from agent.access.authn import tickets
from agent.access.authn.login import Authenticator
from agent.access.authz.requirements import Principal
from agent.access.caller import Caller, current_caller
from agent.events.detector import Kind
from agent.events.filters import may_see
from agent.events.hub import EventHub, PublishedEvent
from agent.events.relay import HEARTBEAT_S, Heartbeat, Missed, Relay, Started
from agent.services.registry import Registry
from kvorum.errors import KvorumError
from kvorum.v1 import event_pb2 as pb
from kvorum.v1 import event_pb2_grpc

TYPES = {
    Kind.guest: pb.EVENT_TYPE_GUEST,
    Kind.node: pb.EVENT_TYPE_NODE,
    Kind.storage: pb.EVENT_TYPE_STORAGE,
    Kind.task: pb.EVENT_TYPE_TASK,
    Kind.ha: pb.EVENT_TYPE_HA,
    Kind.config: pb.EVENT_TYPE_CONFIG,
    Kind.health: pb.EVENT_TYPE_HEALTH,
}
_KINDS = {value: kind for kind, value in TYPES.items()}


class EventService(event_pb2_grpc.EventServiceServicer):
    def __init__(self, hub: EventHub, access: Authenticator) -> None:
        self._hub = hub
        self._access = access

    async def WatchEvents(self, request: pb.WatchEventsRequest, context: Any) -> AsyncIterator[pb.WatchEventsResponse]:
        caller, kinds = current_caller(), kinds_of(request.types)
        place = request.after_id or self._hub.place
        if self._hub.after(place) is not None:
            yield pb.WatchEventsResponse(started=place)
        while True:
            found = self._hub.after(place)
            if found is None:
                place = self._hub.place
                yield pb.WatchEventsResponse(missed=place)
            elif found:
                principal = await self._principal(caller)
                for event in found:
                    place = event.id
                    if event.what.kind in kinds and may_see(event.what, principal):
                        yield pb.WatchEventsResponse(event=to_message(event))
            elif not await self._hub.wait(place, timeout_s=HEARTBEAT_S):
                await self._principal(caller)
                yield pb.WatchEventsResponse(heartbeat=True)

    async def WatchEventsForMany(
        self, requests: AsyncIterator[pb.WatchEventsForManyRequest], context: Any
    ) -> AsyncIterator[pb.WatchEventsForManyResponse]:
        relay = Relay(self._hub, self._access)
        reading = asyncio.create_task(_read(requests, relay))
        try:
            async for subscribers, update in relay.run():
                if isinstance(update, KvorumError):
                    ended = pb.WatchEventsForManyResponse.Ended(reason=update.reason, message=update.message)
                    yield pb.WatchEventsForManyResponse(subscribers=subscribers, ended=ended)
                else:
                    yield pb.WatchEventsForManyResponse(subscribers=subscribers, news=_to_response(update))
        finally:
            reading.cancel()

    async def _principal(self, caller: Caller) -> Principal:
        """Return the caller's current permissions. Raises Unauthenticated if the ticket expired during the watch."""
        principal = await self._access.principal(caller)
        if 0 < caller.ticket_issued_at < principal.now - tickets.LIFETIME_S:
            raise tickets.invalid_ticket()
        return principal


async def _read(requests: AsyncIterator[pb.WatchEventsForManyRequest], relay: Relay) -> None:
    async for request in requests:
        if request.WhichOneof("content") == "remove":
            relay.remove(request.remove)
            continue
        wanted = request.add.request
        await relay.add(
            request.add.number,
            request.add.authorization,
            client=request.add.client,
            kinds=kinds_of(wanted.types),
            after=wanted.after_id,
        )


def kinds_of(types: Iterable["pb.EventType.ValueType"]) -> frozenset[Kind]:
    """Convert event types to a filter. Unknown types match no events."""
    wanted = list(types)
    # Health events must be asked for, because older clients fail on a type that they do not know.
    return frozenset(_KINDS[one] for one in wanted if one in _KINDS) if wanted else frozenset(Kind) - {Kind.health}


def _to_response(update: PublishedEvent | Started | Missed | Heartbeat) -> pb.WatchEventsResponse:
    match update:
        case PublishedEvent():
            return pb.WatchEventsResponse(event=to_message(update))
        case Started():
            return pb.WatchEventsResponse(started=update.place)
        case Missed():
            return pb.WatchEventsResponse(missed=update.place)
        case Heartbeat():
            return pb.WatchEventsResponse(heartbeat=True)


def to_message(event: PublishedEvent) -> pb.Event:
    what = event.what
    return pb.Event(
        id=event.id,
        time=Timestamp(seconds=int(event.time_s), nanos=int(event.time_s % 1 * 1e9)),
        type=TYPES[what.kind],
        action=what.action,
        subject=what.subject,
        node=what.node,
        details=what.details,
    )


def register(registry: Registry) -> None:
    event_pb2_grpc.add_EventServiceServicer_to_server(EventService(registry.events, registry.access), registry.server)
