"""ReferenceService: what refers to an object. Also registers the health check and the recovery of node renames."""

# ruff: noqa: N802 - the methods are named by the proto

from functools import partial
from typing import Any

from agent.health.reference_check import ReferenceCheck
from agent.membership.rename import finish_interrupted
from agent.references.index import used_by
from agent.references.model import parse_kind
from agent.services.registry import Registry
from agent.store.reader import GuestStore
from kvorum.errors import InvalidInput
from kvorum.v1 import reference_pb2 as pb
from kvorum.v1 import reference_pb2_grpc

REFERENCES_MAX = 1000
ID_MAX = 512


def register(registry: Registry) -> None:
    store = registry.guests.host.store
    membership = registry.core.membership
    reference_pb2_grpc.add_ReferenceServiceServicer_to_server(ReferenceService(store), registry.server)
    registry.health.cluster_checks.append(ReferenceCheck(store, lambda: [*membership.view.names.values()]))
    registry.add_loop("interrupted renames", partial(finish_interrupted, registry.core))


class ReferenceService(reference_pb2_grpc.ReferenceServiceServicer):
    def __init__(self, store: GuestStore) -> None:
        self._store = store

    async def ListReferences(self, request: pb.ListReferencesRequest, context: Any) -> pb.ListReferencesResponse:
        kind = parse_kind(request.kind)
        if not 0 < len(request.id) <= ID_MAX:
            raise InvalidInput(f"the ID must have 1 to {ID_MAX} characters", field="id")
        found = await used_by(self._store, kind, request.id)
        response = pb.ListReferencesResponse(omitted=max(0, len(found) - REFERENCES_MAX))
        for one in found[:REFERENCES_MAX]:
            response.references.add(holder=one.holder, key=one.key, path=one.path, line=one.line)
        return response
