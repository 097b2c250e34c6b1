"""The health values that nodes exchange as node status, and the choice of the coordinator. Pure."""

import zlib
from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from .ledger import Ledger
from .model import Finding

PREFIX = "health/"
NODE_KEY, CLUSTER_KEY, LEDGER_KEY = f"{PREFIX}node", f"{PREFIX}cluster", f"{PREFIX}ledger"
# The limit of a status value.
VALUE_MAX = 32 << 10
FINDINGS_MAX = 1000

T = TypeVar("T")


class Standing(IntEnum):
    """How fit a node is to coordinate."""

    # It has just started or regained quorum, and may not have received the other nodes' reports.
    starting = 0
    isolated = 1
    ready = 2


class Report(msgspec.Struct, frozen=True, omit_defaults=True):
    """The results of a node's own checks, or of the coordinator's cluster checks."""

    # By check.
    findings: dict[str, tuple[Finding, ...]] = {}
    figures: dict[str, int] = {}
    omitted: int = 0
    omitted_kinds: frozenset[str] = frozenset()
    standing: Standing = Standing.starting
    is_coordinator: bool = False

    def __iter__(self) -> Iterator[Finding]:
        return (one for found in self.findings.values() for one in found)


def encode(value: Report | Ledger) -> bytes:
    return zlib.compress(msgspec.json.encode(value))


def decode(value: bytes, kind: type[T]) -> T | None:
    """Decode a status value. Return None if it is unreadable, as it may be from a later release."""
    try:
        return msgspec.json.decode(zlib.decompress(value), type=kind)
    except (zlib.error, msgspec.DecodeError, UnicodeDecodeError):
        return None


def fitted(report: Report) -> Report:
    """Shorten a report until it fits into a status value.

    The kinds with the most findings lose their mildest and newest, so that one flood cannot hide other problems.
    """
    by_kind: dict[str, list[Finding]] = {}
    for one in sorted(report, key=lambda one: (-one.severity, one.since_s, one.key)):
        by_kind.setdefault(one.kind, []).append(one)
    in_turn = sorted((place, one.id) for found in by_kind.values() for place, one in enumerate(found))
    count = min(len(in_turn), FINDINGS_MAX)
    while True:
        kept = {id_ for _, id_ in in_turn[:count]}
        findings = {name: tuple(one for one in found if one.id in kept) for name, found in report.findings.items()}
        kinds = frozenset(id_.partition("/")[0] for _, id_ in in_turn[count:])
        shorter = replace(report, findings=findings, omitted=len(in_turn) - count, omitted_kinds=kinds)
        if len(encode(shorter)) <= VALUE_MAX:
            return shorter
        count = count * 3 // 4


def fitted_ledger(ledger: Ledger) -> Ledger:
    while len(encode(ledger)) > VALUE_MAX:
        ledger = replace(ledger, entries=dict([*ledger.entries.items()][: len(ledger.entries) * 3 // 4]))
    return ledger


def elect(reports: Mapping[str, Report], witnesses: Collection[str]) -> str:
    """Choose the coordinator among the nodes that report, or return an empty string if none is fit.

    The current coordinator stays, so neither a new Raft leader nor a returning node causes a handover.
    """
    ranked = [
        (-report.standing, not report.is_coordinator, name in witnesses, name)
        for name, report in reports.items()
        if report.standing is not Standing.starting
    ]
    return min(ranked)[-1] if ranked else ""
