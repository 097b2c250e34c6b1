"""Examples for ReferenceService and its route."""

from kvorum.v1 import reference_pb2 as pb

PARAMETERS = {"GET /cluster/used-by": {"kind": "storage", "id": "local"}}
REQUESTS = {"ListReferences": pb.ListReferencesRequest(kind="storage", id="local")}
