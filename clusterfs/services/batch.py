"""BatchService: several independent writes in one call."""

# ruff: noqa: N802 - methods are named as in the proto

from concurrent.futures import ThreadPoolExecutor

import grpc

from clusterfs.services.calls import unary_handler
from clusterfs.services.store import StoreService
from clusterfs.write_batches import WRITES_MAX
from kvorum.errors import InvalidInput, KvorumError
from kvorum.v1 import batch_pb2, batch_pb2_grpc, store_pb2

# With the server's own threads, this must stay below `MAX_CACHED_RESULTS`.
THREADS = 2 * WRITES_MAX


class BatchService(batch_pb2_grpc.BatchServiceServicer):
    def __init__(self, store: StoreService) -> None:
        self._store = store
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="batch")

    @unary_handler
    def BatchWriteEntries(
        self, request: batch_pb2.BatchWriteEntriesRequest, context: grpc.ServicerContext
    ) -> batch_pb2.BatchWriteEntriesResponse:
        if len(request.writes) > WRITES_MAX:
            raise InvalidInput(f"a batch has at most {WRITES_MAX} writes", field="writes")

        def outcome(write: store_pb2.WriteEntryRequest) -> batch_pb2.WriteOutcome:
            try:
                return batch_pb2.WriteOutcome(entry=self._store.write(write, context))
            except KvorumError as error:
                failure = batch_pb2.WriteFailure(
                    reason=error.reason, message=error.message, remedy=error.remedy, details=error.details
                )
                return batch_pb2.WriteOutcome(failure=failure)

        return batch_pb2.BatchWriteEntriesResponse(outcomes=self._threads.map(outcome, request.writes))
