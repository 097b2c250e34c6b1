"""Store worker: a separate process that makes the guard's lease calls.

It keeps gRPC's threads, allocations and GIL contention out of the guard. If it hangs or dies, only responses are lost:
the guard kills it and the supervisor starts another.
"""

import logging
import os
import socket
import threading
import time
from contextlib import suppress
from pathlib import Path

import msgspec

from kvorum.errors import KvorumError, NotFound
from kvorum.node import load_identity

from . import wire

log = logging.getLogger("kvorum-keeper")

IDENTITY_POLL_S = 1.0
# Real-time priority, below the guard's. A renewal delayed by CPU starvation also gets guests killed.
PRIORITY = 5


class StoreWorker:
    def __init__(self, uid: str, store: Path, theirs: socket.socket) -> None:
        import grpc

        from kvorum.v1.replica_pb2_grpc import ReplicaServiceStub

        self._uid = uid
        self._socket = theirs
        # Reconnect within a call's deadline. gRPC's default backoff grows to minutes.
        options = [("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 500)]
        self._stub = ReplicaServiceStub(grpc.insecure_channel(f"unix:{store}", options=options))

    def run(self) -> None:
        """Serve requests until the guard closes the socket."""
        with suppress(OSError):
            os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(PRIORITY))
        self._socket.send(wire.encode(wire.LeaseResponse(0, wire.HELLO, os.getpid())))
        threading.Thread(target=self._watch_identity, name="identity", daemon=True).start()
        while datagram := self._socket.recv(wire.MAX_BYTES):
            with suppress(msgspec.DecodeError):
                self._socket.send(wire.encode(self._carry(wire.decode_request(datagram))))

    def _carry(self, ask: wire.LeaseRequest) -> wire.LeaseResponse:
        import grpc

        from kvorum.rpc import from_rpc_error

        try:
            return self._call(ask)
        except grpc.RpcError as error:
            reason = from_rpc_error(error)
            if reason.reason == "FENCED" and ask.kind != wire.ACQUIRE:
                return wire.LeaseResponse(ask.number, wire.REFUSED)
            return wire.LeaseResponse(ask.number, wire.FAILED, cause=f"{reason.reason.lower()}: {reason.message}"[:500])

    def _call(self, ask: wire.LeaseRequest) -> wire.LeaseResponse:
        from kvorum.v1 import replica_pb2 as pb

        terms = pb.LeaseTerms(pause_after_ms=ask.pause_ms, takeover_after_ms=ask.takeover_ms)
        match ask.kind:
            case wire.ACQUIRE:
                acquire = pb.AcquireLeaseRequest(uid=self._uid, terms=terms)
                acquired = self._stub.AcquireLease(acquire, timeout=ask.deadline_s)
                return wire.LeaseResponse(ask.number, wire.DONE, acquired.incarnation)
            case wire.RENEW:
                renew = pb.RenewLeaseRequest(
                    uid=self._uid,
                    incarnation=ask.incarnation,
                    terms=terms,
                    sent_ms=ask.sent_ms,
                    interval_ms=ask.interval_ms,
                    slot=ask.slot,
                    accepts_earlier=True,
                )
                response = self._stub.RenewLease(renew, timeout=ask.deadline_s)
                if response.earlier_sent_ms:
                    return wire.LeaseResponse(ask.number, wire.DELAYED, response.earlier_sent_ms)
                return wire.LeaseResponse(
                    ask.number, wire.DONE, response.renewal, next_in_ms=response.next_in_ms, slot=response.slot
                )
            case _:
                rest = pb.RestLeaseRequest(uid=self._uid, incarnation=ask.incarnation)
                self._stub.RestLease(rest, timeout=ask.deadline_s)
                return wire.LeaseResponse(ask.number, wire.DONE)

    def _watch_identity(self) -> None:
        """Notify the guard when the node's identity is deleted or replaced.

        Runs in a thread because the disk may hang. A read error is ignored, since it does not justify killing guests.
        """
        while True:
            try:
                is_member = load_identity().uid == self._uid
            except NotFound:
                is_member = False
            except KvorumError:
                is_member = True
            if not is_member:
                with suppress(OSError):
                    self._socket.send(wire.encode(wire.LeaseResponse(0, wire.LEFT)))
            time.sleep(IDENTITY_POLL_S)
