"""Raft wire messages, encoded as msgpack and decoded only into these types.

pysyncobj builds `request_vote` and `timeout_now` itself, as dicts that encode to the same bytes. New fields need a
default, and field names are never reused.
"""

from typing import Annotated, get_args

import msgspec

from . import membership

# Terms, indices, request numbers and offsets. The decoder checks the bounds, so handlers never see negative or
# oversized values.
NonNegativeInt = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
Age = Annotated[float, msgspec.Meta(ge=0)]
Port = Annotated[int, msgspec.Meta(ge=0, le=65535)]

Entry = tuple[bytes, int, int]  # command, index, term
_MEMBERSHIP = b"\x02"


class Message(msgspec.Struct, frozen=True, tag_field="type"):
    """Base class of all wire messages."""


class RequestVote(Message, tag="request_vote", frozen=True):
    term: NonNegativeInt
    last_log_index: NonNegativeInt
    last_log_term: NonNegativeInt
    # Set for a leadership transfer: voters may grant it even though the leader is alive.
    transfer: bool = False


class VoteReply(Message, tag="vote_reply", frozen=True):
    term: NonNegativeInt
    granted: bool


class PreVote(Message, tag="pre_vote", frozen=True):
    """A query whether the receiver would vote for the sender in `term`. It changes no term or vote."""

    term: NonNegativeInt
    round: NonNegativeInt
    last_log_index: NonNegativeInt
    last_log_term: NonNegativeInt


class PreVoteReply(Message, tag="pre_vote_reply", frozen=True):
    term: NonNegativeInt
    round: NonNegativeInt
    granted: bool


class TimeoutNow(Message, tag="timeout_now", frozen=True):
    term: NonNegativeInt


class LeaderMessage(Message, frozen=True):
    """Fields common to a leader's replication messages.

    Replies echo `sent_at`, which is on the leader's clock. `quorum_age_s` is the time since a majority last confirmed
    the leader.
    """

    term: NonNegativeInt
    commit_index: NonNegativeInt
    sent_at: float
    quorum_age_s: Age


class AppendEntries(LeaderMessage, tag="append_entries", frozen=True):
    prev_index: NonNegativeInt
    prev_term: NonNegativeInt
    entries: list[Entry]
    # The message only advances the commit index and needs no reply.
    quiet: bool = False


class SnapshotChunk(LeaderMessage, tag="snapshot_chunk", frozen=True):
    """A chunk of the snapshot file. An empty chunk is a heartbeat."""

    index: NonNegativeInt
    snapshot_term: NonNegativeInt
    size: NonNegativeInt
    offset: NonNegativeInt
    data: bytes


class AppendReply(Message, tag="append_reply", frozen=True):
    """The reply to AppendEntries.

    `prev` echoes the request's previous index. If `ok`, the log matches the leader's up to `match` on disk, and up to
    `received` in memory; otherwise `hint` is the next index to try. `sync_s` is the follower's slowest recent write.
    """

    term: NonNegativeInt
    ok: bool
    # -1 if the reply does not refer to a specific index.
    prev: Annotated[int, msgspec.Meta(ge=-1, le=2**62)]
    match: NonNegativeInt
    hint: NonNegativeInt
    sent_at: float
    received: NonNegativeInt = 0
    # Released versions do not measure it.
    sync_s: Age | None = None


class SnapshotReply(Message, tag="snapshot_reply", frozen=True):
    """An acknowledgement of `offset` bytes of the snapshot at `index`. `again` requests a resend from that offset."""

    term: NonNegativeInt
    index: NonNegativeInt
    offset: NonNegativeInt
    again: bool
    sent_at: float


class Forward(Message, tag="forward", frozen=True):
    """Commands that a follower forwards to the leader, as (request number, command) pairs."""

    commands: list[tuple[NonNegativeInt, bytes]]


class ForwardReply(Message, tag="forwarded", frozen=True):
    """The reply to Forward.

    `accepted` has (request, index, term) for each appended command. Requests in `refused` and `busy` were not appended;
    `busy` means that the follower's queue is full.
    """

    accepted: list[tuple[NonNegativeInt, NonNegativeInt, NonNegativeInt]]
    refused: list[NonNegativeInt]
    busy: list[NonNegativeInt] = []


class ReadIndex(Message, tag="read_index", frozen=True):
    """A request for the index that a linearizable read starting now must observe."""

    request: NonNegativeInt


class ReadIndexReply(Message, tag="read_index_reply", frozen=True):
    request: NonNegativeInt
    index: NonNegativeInt
    # False if the sender is not the leader.
    ok: bool = True


class ChangeMember(Message, tag="change_member", frozen=True):
    """A membership change request to the leader, repeated until the sender sees it applied."""

    op: str
    uid: str
    host: str = ""
    port: Port = 0


class ChangeProgress(Message, tag="change_progress", frozen=True):
    """The reply to ChangeMember, stating what the change is waiting for."""

    uid: str
    waiting_for: str
    done: bool = False


class ConfigAnnouncement(Message, tag="introduction", frozen=True):
    """The sender's configuration and its log index, so that a node can accept members added while it was offline."""

    index: NonNegativeInt
    members: dict[str, tuple[str, Port]]


class OutOfBand(Message, tag="whisper", frozen=True):
    """A best-effort out-of-band message for the application. It is never written to the log."""

    payload: bytes


AnyMessage = (
    RequestVote
    | VoteReply
    | PreVote
    | PreVoteReply
    | TimeoutNow
    | AppendEntries
    | SnapshotChunk
    | AppendReply
    | SnapshotReply
    | Forward
    | ForwardReply
    | ReadIndex
    | ReadIndexReply
    | ChangeMember
    | ChangeProgress
    | ConfigAnnouncement
    | OutOfBand
)


class _Tagged(msgspec.Struct):
    type: str


_TYPES = frozenset(kind.__struct_config__.tag for kind in get_args(AnyMessage))
_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[AnyMessage] = msgspec.msgpack.Decoder(AnyMessage)


def encode(message: Message | dict[str, object]) -> bytes:
    return _encoder.encode(message)


def decode(payload: bytes) -> AnyMessage:
    """Decode and validate a message. Raises msgspec.DecodeError for any invalid input."""
    try:
        message = _decoder.decode(payload)
    # msgspec raises UnicodeDecodeError for invalid UTF-8 in a map key.
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(str(error)) from error
    if type(message) is AppendEntries:
        _validate_entries(message)
    return message


def unknown_type(payload: bytes) -> str:
    """Return the type of a well-formed message that only a newer release knows, or an empty string."""
    try:
        kind = msgspec.msgpack.decode(payload, type=_Tagged).type
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return ""
    return "" if kind in _TYPES else kind


def _validate_entries(message: AppendEntries) -> None:
    """Check that entry indices are consecutive and that terms neither decrease nor exceed the leader's."""
    following, before = message.prev_index + 1, message.prev_term
    for command, index, term in message.entries:
        if index != following or not before <= term <= message.term:
            raise msgspec.ValidationError(f"unexpected entry {index} of term {term} at position {following}")
        following, before = index + 1, term
        if command[:1] == _MEMBERSHIP:
            membership.decode(command[1:])
