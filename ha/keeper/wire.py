"""Protocol between the guard and the store worker: one numbered request at a time, one datagram each way.

Responses to abandoned requests carry an old number and are ignored.
"""

import msgspec

RENEW, ACQUIRE, REST = "renew", "acquire", "rest"
# `hello` (the worker's PID) and `left` (the node has left the cluster) are unsolicited.
DONE, REFUSED, FAILED, HELLO, LEFT = "done", "refused", "failed", "hello", "left"
# The renewal is not committed yet, but an earlier one is.
DELAYED = "delayed"

MAX_BYTES = 4096


class LeaseRequest(msgspec.Struct, frozen=True, array_like=True):
    number: int
    kind: str
    incarnation: int
    sent_ms: int
    pause_ms: int
    takeover_ms: int
    deadline_s: float
    # Set only for renewals.
    interval_ms: int = 0
    slot: str = ""


class LeaseResponse(msgspec.Struct, frozen=True, array_like=True):
    """A message from the store worker.

    `value` is the acquired incarnation or the worker's PID, and `cause` the error. `next_in_ms` is the suggested time
    from sending this renewal to the next (0 for no hint). `slot` is the slot file ID that the store recorded.
    With `DELAYED`, `value` is when the newest committed renewal was sent, in milliseconds.
    """

    number: int
    kind: str
    value: int = 0
    cause: str = ""
    next_in_ms: int = 0
    slot: str = ""


_encoder = msgspec.msgpack.Encoder()
_request_decoder = msgspec.msgpack.Decoder(LeaseRequest)
_response_decoder = msgspec.msgpack.Decoder(LeaseResponse)


def encode(message: LeaseRequest | LeaseResponse) -> bytes:
    return _encoder.encode(message)[:MAX_BYTES]


def decode_request(datagram: bytes) -> LeaseRequest:
    """Decode a request. Raises msgspec.DecodeError."""
    return _request_decoder.decode(datagram)


def decode_response(datagram: bytes) -> LeaseResponse:
    """Decode a response. Raises msgspec.DecodeError."""
    return _response_decoder.decode(datagram)
