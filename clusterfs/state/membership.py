"""Pure state transitions for cluster members and their leases.

A member is identified by its UUID and has a name, address and number. UUIDs and numbers are never reused, and removed
members are recorded so that their certificates stay invalid. A lease allows a node to run HA guests. It is acquired
with a new incarnation, renewed, and permanently fenced by a node that sees it expire. Fencing is conditional on the
observed renewal, so a stalled leader cannot fence a node that has since renewed. Lease age is not replicated: each
replica measures it on its boot-time clock (`clusterfs.replica.state_machine`).
"""

from collections.abc import Mapping

import msgspec

from kvorum.errors import InvalidInput
from kvorum.ids import parse_node_name, parse_node_uid

from .commands import (
    DEFAULT_PAUSE_MS,
    DEFAULT_TAKEOVER_MS,
    LeaseAcquire,
    LeaseFence,
    LeaseRenew,
    LeaseRest,
    MemberPut,
    MemberRename,
)
from .results import Code, Done, Refusal, Result

MAX_NUMBER = 65_535


class Member(msgspec.Struct, frozen=True):
    """A node of the cluster; `address` is an IP address, `number` is the id in `.members`."""

    uid: str
    name: str
    address: str
    number: int
    # A witness votes and stores the log, but has no mount and runs no guests.
    witness: bool = False


class RemovedMember(msgspec.Struct, frozen=True):
    """A former member. `index` is the log index of its removal."""

    name: str
    number: int
    index: int


class Lease(msgspec.Struct, frozen=True):
    incarnation: int
    renewal: int = 0
    fenced: bool = False
    # Released by its holder: it is never renewed again, and no guests run under it.
    resting: bool = False
    # The terms from the holder's latest request, and its send time on the holder's clock.
    pause_ms: int = DEFAULT_PAUSE_MS
    takeover_ms: int = DEFAULT_TAKEOVER_MS
    sent_ms: int = 0
    # The shared-storage file through which the holder also renews, from the same request. If there is none, the field
    # is unset and omitted from snapshots.
    slot: str | msgspec.UnsetType = msgspec.UNSET


Leases = Mapping[str, Lease]
Members = Mapping[str, Member]
# Limit on recorded removals. Non-members are rejected whether or not they are recorded.
MAX_REMOVED = 1000
# Upper bound on the takeover timeout that a holder can request.
MAX_TAKEOVER_MS = 600_000
MAX_SLOT_NAME = 100


def put(members: Members, removed: Mapping[str, RemovedMember], op: MemberPut, next_number: int) -> Member | Refusal:
    """Return a new member with the next free number, or the existing member with its address updated."""
    try:
        parse_node_uid(op.uid)
        parse_node_name(op.name)
    except InvalidInput as error:
        return Refusal(Code.invalid, error.message)
    if not op.address:
        return Refusal(Code.invalid, "member address is required")
    if op.uid in removed:
        return Refusal(Code.exists, f"{op.uid} was removed as {removed[op.uid].name}: join it again with a new UUID")
    known = members.get(op.uid)
    if known is not None:
        if known.name != op.name or op.number not in (0, known.number):
            return Refusal(Code.exists, f"{op.uid} is already a member, as {known.name} with number {known.number}")
        return msgspec.structs.replace(known, address=op.address)
    for other in members.values():
        if other.name.lower() == op.name.lower():
            return Refusal(Code.exists, f"a node named {other.name} is already in the cluster")
    number = op.number or next_number
    if number < next_number:
        return Refusal(Code.exists, f"the node number {number} has been used")
    if number > MAX_NUMBER:
        return Refusal(Code.invalid, f"node number must not exceed {MAX_NUMBER}")
    return Member(op.uid, op.name, op.address, number, op.witness)


def renamed(members: Members, op: MemberRename) -> Member | Refusal:
    member = members.get(op.uid)
    if member is None:
        return Refusal(Code.not_found, f"no member has the uid {op.uid}")
    try:
        parse_node_name(op.name)
    except InvalidInput as error:
        return Refusal(Code.invalid, error.message)
    for other in members.values():
        if other.uid != op.uid and other.name.lower() == op.name.lower():
            return Refusal(Code.exists, f"a node named {other.name} is already in the cluster")
    return msgspec.structs.replace(member, name=op.name)


def record_removal(removed: Mapping[str, RemovedMember], member: Member, index: int) -> Mapping[str, RemovedMember]:
    """Add a member to the removal records, dropping the oldest beyond the limit."""
    after = {**removed, member.uid: RemovedMember(member.name, member.number, index)}
    while len(after) > MAX_REMOVED:
        del after[min(after, key=lambda uid: (after[uid].index, uid))]
    return after


def lease(
    leases: Leases, members: Members, op: LeaseAcquire | LeaseRenew | LeaseRest | LeaseFence, index: int
) -> tuple[Leases, Result]:
    """Apply a lease command. The result holds the incarnation for an acquire, and otherwise the renewal count.

    Delayed renewals and acquisitions leave the slot unchanged, because an abandoned acquire request can supersede an
    incarnation whose holder is still renewing through its slot (`ha.model.slot`). Releasing or fencing clears the slot.
    """
    held = leases.get(op.uid)
    match op:
        case LeaseAcquire():
            if op.uid not in members:
                return leases, Refusal(Code.not_found, f"no member has the uid {op.uid}")
            if refusal := _validate_terms(op):
                return leases, refusal
            # Never shorten the terms: this may be an abandoned request, while an acknowledged one granted longer
            # terms.
            before = held if held is not None else Lease(0, pause_ms=0, takeover_ms=0)
            after = Lease(
                incarnation=before.incarnation + 1,
                pause_ms=max(op.pause_ms, before.pause_ms),
                takeover_ms=max(op.takeover_ms, before.takeover_ms),
                slot=before.slot,
            )
            number = after.incarnation
        case LeaseRenew():
            is_over = held is None or held.fenced or held.resting or op.uid not in members
            if held is None or is_over or held.incarnation != op.incarnation:
                return leases, Refusal(Code.fenced, f"incarnation {op.incarnation} of this lease is no longer valid")
            if refusal := _validate_terms(op):
                return leases, refusal
            after = msgspec.structs.replace(held, renewal=held.renewal + 1)
            # A delayed request must not override the terms of a newer one.
            if op.sent_ms >= held.sent_ms:
                after = msgspec.structs.replace(
                    after,
                    sent_ms=op.sent_ms,
                    pause_ms=op.pause_ms,
                    takeover_ms=op.takeover_ms,
                    slot=op.slot or msgspec.UNSET,
                )
            number = after.renewal
        case LeaseRest():
            if held is None or held.fenced or held.incarnation != op.incarnation:
                return leases, Refusal(Code.fenced, f"incarnation {op.incarnation} of this lease is no longer valid")
            after = msgspec.structs.replace(held, resting=True, slot=msgspec.UNSET)
            number = after.renewal
        case LeaseFence():
            if held is None:
                return leases, Refusal(Code.not_found, f"{op.uid} holds no lease")
            went_on = held.renewal != op.renewal and not held.fenced and not op.confirmed
            if held.incarnation != op.incarnation or went_on:
                return leases, Refusal(
                    Code.stale, f"the lease has advanced to incarnation {held.incarnation}, renewal {held.renewal}"
                )
            after = msgspec.structs.replace(held, fenced=True, slot=msgspec.UNSET)
            number = after.renewal
    if op.uid not in members:
        # A removed member's lease is kept only until it is fenced or released.
        return {uid: other for uid, other in leases.items() if uid != op.uid}, Done(index=index, number=number)
    return {**leases, op.uid: after}, Done(index=index, number=number)


def last_renewal_sent_ms(held: Lease | None, incarnation: int) -> int:
    """Return when the holder sent the newest applied renewal of a valid incarnation, on its own clock, or 0."""
    is_valid = held is not None and held.incarnation == incarnation and not (held.fenced or held.resting)
    return held.sent_ms if held is not None and is_valid else 0


def leases_after_removal(leases: Leases, uid: str) -> Leases:
    """Drop a removed member's lease, unless it is also renewed through a slot.

    Such a node may be unaware of its removal and keeps running guests until the lease is fenced.
    """
    held = leases.get(uid)
    if held is None or held.slot:
        return leases
    return {other: lease for other, lease in leases.items() if other != uid}


def _validate_terms(op: LeaseAcquire | LeaseRenew) -> Refusal | None:
    if isinstance(op, LeaseRenew) and len(op.slot) > MAX_SLOT_NAME:
        return Refusal(Code.invalid, f"slot name must not exceed {MAX_SLOT_NAME} characters")
    if 0 < op.pause_ms < op.takeover_ms <= MAX_TAKEOVER_MS:
        return None
    return Refusal(
        Code.invalid, f"invalid lease terms: pause after {op.pause_ms} ms, takeover after {op.takeover_ms} ms"
    )
