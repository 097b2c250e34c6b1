"""Decides which problems to notify about, and records what has been sent. Pure.

Every node keeps a copy of the ledger, so a new coordinator continues where the previous one stopped.
"""

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from agent.notifications.matching import Notification

from .model import CLUSTER, Finding, Notify, Severity, title_of

# A problem must last this long to be reported, and be absent this long to count as resolved.
BEGIN_AFTER_S = 60.0
END_AFTER_S = 180.0
# After a message, more problems of its kind and severity are collected for this long. A backup job, for example,
# resolves its guests' problems one by one for hours.
BEGIN_BATCH_S = 300.0
END_BATCH_S = 3600.0
# More kinds than this at the same time are sent as one message.
KINDS_MAX = 3
LISTED_MAX = 20
# This follows from a node's failure, which has its own notification.
_CAUSED_BY_NODES = "no-failover-reserve"


class Entry(msgspec.Struct, frozen=True, array_like=True):
    kind: str
    object: str
    severity: Severity
    node: str


class Ledger(msgspec.Struct, frozen=True):
    """The problems whose beginning has been reported, by ID. Of two ledgers, the one with the higher serial is newer."""

    serial: int = 0
    entries: dict[str, Entry] = {}


@dataclass(frozen=True, slots=True)
class _Item:
    id: str
    entry: Entry
    text: str


@dataclass(slots=True)
class Notifier:
    """Tracks for how long this coordinator has seen each problem present or absent, in monotonic time."""

    _present: dict[tuple[str, Severity], float] = field(default_factory=dict)
    _absent: dict[str, float] = field(default_factory=dict)
    # When the last message of each phase was sent.
    _begun_s: dict[tuple[str, Severity], float] = field(default_factory=dict)
    _ended_s: dict[str, float] = field(default_factory=dict)

    def observe(
        self,
        ledger: Ledger,
        problems: Mapping[str, Finding],
        at_s: float,
        *,
        silent: Collection[str] = (),
        omitted_kinds: Collection[str] = (),
    ) -> None:
        """Note the current problems. Those of `silent` nodes, which do not report, and of `omitted_kinds` cannot end."""

        def is_known(one: Finding | Entry) -> bool:
            return one.node not in silent and not (silent and one.kind == _CAUSED_BY_NODES)

        # A problem that alternates between two severities has had the lower one all the time.
        self._present = {
            (id_, severity): self._present.get((id_, severity), at_s)
            for id_, one in problems.items()
            if one.notify is not Notify.never and is_known(one)
            for severity in (Severity.warning, Severity.error)
            if severity <= one.severity
        }
        self._absent = {
            id_: self._absent.get(id_, at_s)
            for id_, entry in ledger.entries.items()
            if id_ not in problems
            and is_known(entry)
            and entry.object.removeprefix("nodes/") not in silent
            and entry.kind not in omitted_kinds
        }

    def due(
        self,
        ledger: Ledger,
        problems: Mapping[str, Finding],
        acknowledged: Collection[str],
        *,
        here: str,
        at_s: float,
        now_s: float,
    ) -> tuple[Ledger, list[Notification]]:
        """Return the new ledger and the notifications to send. Call `observe` with the same problems first."""
        entries, begun = dict(ledger.entries), {}
        for (id_, severity), since_s in self._present.items():
            one = problems[id_]
            is_news = id_ not in entries or severity > entries[id_].severity
            is_held = at_s - self._begun_s.get((one.kind, one.severity), -math.inf) < BEGIN_BATCH_S
            if is_news and not is_held and at_s - since_s >= BEGIN_AFTER_S and id_ not in acknowledged:
                entries[id_] = entry = Entry(one.kind, one.object, severity, one.node)
                if one.notify is Notify.both:
                    begun[id_] = _Item(id_, entry, f"{one.cause} {one.remedy}")
        ended = [_Item(id_, entries.pop(id_), f"Resolved: {id_}") for id_ in self._resolved(entries, at_s)]
        self._begun_s |= {(item.entry.kind, item.entry.severity): at_s for item in begun.values()}
        self._ended_s |= {item.entry.kind: at_s for item in ended}
        if entries == ledger.entries:
            return ledger, []
        groups = [(group, "begin") for group in _grouped([*begun.values()])] + [(one, "end") for one in _grouped(ended)]
        return Ledger(ledger.serial + 1, entries), [_message(*group, here, now_s) for group in groups]

    def _resolved(self, entries: Mapping[str, Entry], at_s: float) -> list[str]:
        """Return the IDs whose end is to be sent now. The end of a kind's last problem is not held back."""
        gone = {id_ for id_, since_s in self._absent.items() if at_s - since_s >= END_AFTER_S}
        lasting = {entry.kind for id_, entry in entries.items() if id_ not in gone}
        held = {kind for kind in lasting if at_s - self._ended_s.get(kind, -math.inf) < END_BATCH_S}
        return [id_ for id_, entry in entries.items() if id_ in gone and entry.kind not in held]


@dataclass(slots=True)
class QuorumNotifier:
    """Reports a lost quorum and its return. Its ledger is not shared, because each partition reports for itself."""

    _notifier: Notifier = field(default_factory=Notifier)
    _ledger: Ledger = field(default_factory=Ledger)

    def due(self, lost: Finding | None, *, here: str, at_s: float, now_s: float) -> list[Notification]:
        problems = {lost.id: replace(lost, notify=Notify.both)} if lost else {}
        self._notifier.observe(self._ledger, problems, at_s)
        self._ledger, due = self._notifier.due(self._ledger, problems, (), here=here, at_s=at_s, now_s=now_s)
        return due


def _grouped(items: Sequence[_Item]) -> list[Sequence[_Item]]:
    by_kind: dict[str, list[_Item]] = {}
    for item in items:
        by_kind.setdefault(item.entry.kind, []).append(item)
    return [items] if len(by_kind) > KINDS_MAX else [*by_kind.values()]


def _message(items: Sequence[_Item], phase: str, here: str, now_s: float) -> Notification:
    first = items[0].entry
    fields = {"type": "health", "phase": phase, "hostname": here}
    if len({item.entry.kind for item in items}) > 1:
        title = f"{len(items)} cluster problems"
    elif len(items) > 1:
        title, fields["kind"] = f"{title_of(first.kind)} ({len(items)} problems)", first.kind
    else:
        collection, _, name = first.object.partition("/")
        title = title_of(first.kind) + ("" if first.object == CLUSTER else f": {collection.removesuffix('s')} {name}")
        fields |= {"kind": first.kind, "problem": items[0].id, "hostname": first.node or here}
        fields |= {"guest": name} if collection == "guests" else {}
    lines = [item.text for item in sorted(items, key=lambda item: -item.entry.severity)[:LISTED_MAX]]
    if len(items) > LISTED_MAX:
        lines.append(f"and {len(items) - LISTED_MAX} more")
    return Notification(
        severity="notice" if phase == "end" else max(item.entry.severity for item in items).name,
        title=f"Resolved: {title}" if phase == "end" else title,
        message="\n".join([*lines, "", "See 'kvorum health'.\n"]),
        time_s=now_s,
        fields=fields,
    )
