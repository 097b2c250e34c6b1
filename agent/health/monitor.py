"""Runs the health checks, exchanges their results with the other nodes and keeps the merged list.

Requests only read that list. Idle, a node compares its membership view every two seconds and makes a status call
every few.
"""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec
from msgspec.structs import replace

from agent.context import AgentContext
from agent.events.detector import ClusterEvent, Kind
from agent.events.hub import EventHub
from agent.membership.view import Membership
from agent.metrics.overview import NODE_PREFIX
from agent.notifications.matching import Notification
from agent.store.edit import load
from clusterfs import cluster_time
from kvorum.errors import KvorumError
from kvorum.node import write_atomically

from . import acknowledgements, node_rules, reports
from .acknowledgements import Acknowledgement
from .check import Check, Result, repeat
from .ledger import Ledger, Notifier, QuorumNotifier
from .model import CLUSTER, Finding, changes, merge, stamp
from .reports import CLUSTER_KEY, LEDGER_KEY, NODE_KEY, Report, Standing

log = logging.getLogger(__name__)

MEMBERS_S = 2.0
TICK_S = 15.0
# An agent publishes its node's load every ten seconds.
SILENT_AFTER_S = 45.0
# Time for the other nodes' reports to arrive.
SETTLE_S = 3.0
# Longer than an election.
ISOLATED_AFTER_S = 10.0
CLAIM_S = 1.0
RETRY_S = 2.0
_MEMBERS = "members"


class _Saved(msgspec.Struct):
    """What survives a restart, so that start times and acknowledgements do, and nothing is notified twice."""

    version: int = 1
    uid: str = ""
    own: Report = Report()
    cluster: Report = Report()
    ledger: Ledger = Ledger()


class HealthMonitor:
    def __init__(self, context: AgentContext, membership: Membership, hub: EventHub) -> None:
        self._context = context
        self._membership = membership
        self._hub = hub
        self._path = context.paths.tasks.with_name("health.json")
        self.node_checks: list[Check] = []
        self.cluster_checks: list[Check] = []
        self._wake = asyncio.Event()
        self._unsaved = asyncio.Event()
        # Increases whenever the public attributes change.
        self.revision = 0
        self._begin(_Saved())

    def _begin(self, saved: _Saved) -> None:
        self._saved = saved
        self._own = saved.own
        self._cluster = saved.cluster
        self._ledger = saved.ledger
        # The latest results by check, before they are stamped and shortened.
        self._node_results: dict[str, Result] = {}
        self._cluster_results: dict[str, Result] = {}
        # The status values of all nodes, by key and node.
        self._values: dict[str, dict[str, Report | Ledger]] = {NODE_KEY: {}, CLUSTER_KEY: {}, LEDGER_KEY: {}}
        self._published: dict[str, Report | Ledger | None] = {}
        self._stored: Mapping[str, Acknowledgement] = {}
        self._heartbeats: dict[str, tuple[int, float]] = {}
        self._silent: frozenset[str] = frozenset()
        self._inputs: object = None
        self._ready_at_s = self._isolated_at_s = math.inf
        self._is_store_down = False
        self._notifier = Notifier()
        self._quorum_notifier = QuorumNotifier()
        self._omitted_kinds: Collection[str] = ()
        self.coordinator = ""
        self.problems: Mapping[str, Finding] = {}
        self.acknowledged: Mapping[str, Acknowledgement] = {}
        self.figures: Mapping[str, int] = {}
        self.omitted = 0
        # The members that do not check themselves: offline, silent or of an older release.
        self.unchecked: Sequence[str] = ()
        self.revision += 1

    async def run(self, notify: Callable[[Notification], Awaitable[None]]) -> None:
        while True:
            if (identity := self._context.identity()) is not None:
                self._begin(await asyncio.to_thread(self._load, identity.uid, identity.name))
                try:
                    await self._run_as(identity.uid, identity.name, notify)
                except Exception:
                    log.exception("health: restarting after an unexpected error")
                    await asyncio.sleep(TICK_S)
            await asyncio.sleep(MEMBERS_S)

    def refresh(self) -> None:
        """Bring the list up to date with the membership view. This is cheap if that has not changed."""
        if self._saved.uid and self._member_inputs() != self._inputs:
            self._wake.set()
            self._evaluate()

    def deliver(self, check: str, result: Result) -> None:
        """Take the result of a node check."""
        self._take(self._node_results, check, result)

    def set_acknowledgements(self, stored: Mapping[str, Acknowledgement]) -> None:
        self._stored = stored
        self._evaluate()

    def without_lapsed(self, stored: Mapping[str, Acknowledgement]) -> dict[str, Acknowledgement]:
        is_complete = self._own.standing is Standing.ready and not self._unheard() and not self.omitted
        return acknowledgements.pruned(stored, self.problems, is_complete=is_complete)

    def _take(self, results: dict[str, Result], check: str, result: Result) -> None:
        before = results.get(check)
        results[check] = result
        if before is None or (before.findings, before.figures) != (result.findings, result.figures):
            self._wake.set()

    # The main loop

    async def _run_as(self, uid: str, name: str, notify: Callable[[Notification], Awaitable[None]]) -> None:
        """Run until this node leaves its cluster or is renamed."""
        async with asyncio.TaskGroup() as group:
            loops = (self._follow_reports(), self._follow_events(name), self._save())
            tasks = [group.create_task(work) for work in loops]
            for check in self.node_checks:
                previous = partial(self._previous, check, is_own=True)
                tasks.append(group.create_task(repeat(check, previous, partial(self.deliver, check.name))))
            coordinating = None
            tick_s = time.monotonic() + TICK_S
            while (identity := self._context.identity()) is not None and (identity.uid, identity.name) == (uid, name):
                if is_tick := time.monotonic() >= tick_s:
                    tick_s = time.monotonic() + TICK_S
                    await self._read_heartbeats()
                if self._wake.is_set() or self._member_inputs() != self._inputs:
                    self._wake.clear()
                    self._evaluate()
                if self.coordinator == name and coordinating is None:
                    coordinating = group.create_task(self._coordinate())
                elif self.coordinator != name and coordinating is not None:
                    coordinating.cancel()
                    coordinating = None
                due = self._due_notifications(name) if is_tick else []
                await self._flush(name)
                for notification in due:
                    await notify(notification)
                with suppress(TimeoutError):
                    async with asyncio.timeout(MEMBERS_S):
                        await self._wake.wait()
                        await asyncio.sleep(0.1)
            for task in filter(None, (*tasks, coordinating)):
                task.cancel()

    def _previous(self, check: Check, *, is_own: bool) -> Sequence[Finding]:
        results, report = (self._node_results, self._own) if is_own else (self._cluster_results, self._cluster)
        return results[check.name].findings if check.name in results else report.findings.get(check.name, ())

    def _standing(self) -> Standing:
        view = self._membership.view
        at_s = time.monotonic()
        if not view.is_quorate:
            self._isolated_at_s = min(self._isolated_at_s, at_s + ISOLATED_AFTER_S)
            if at_s >= self._isolated_at_s:
                return Standing.isolated
        else:
            if at_s >= self._isolated_at_s and self._ready_at_s < math.inf:
                self._ready_at_s = at_s + SETTLE_S
            self._isolated_at_s = math.inf
        return Standing.ready if at_s >= self._ready_at_s else Standing.starting

    def _member_inputs(self) -> object:
        view = self._membership.view
        return self._membership.changes, view.is_active, self._silent, self._standing(), self._is_store_down

    def _evaluate(self) -> None:
        """Choose the coordinator and merge the reports."""
        if (identity := self._context.identity()) is None:
            return
        view = self._membership.view
        here = identity.name
        now_s = round(cluster_time.now(), 3)
        inputs = self._inputs
        self._inputs = self._member_inputs()
        known = {one.id: one for report in (self._own, self._cluster) for one in report} | dict(self.problems)
        own = _report(self._own, self.node_checks, self._node_results, known, now_s)
        own = replace(own, standing=self._standing(), is_coordinator=self.coordinator == here)
        live = {member.name for member in view.members if view.is_online(member)} - self._silent
        others = {
            node: one
            for node, one in self._values[NODE_KEY].items()
            if node in live - {here} and isinstance(one, Report)
        }
        candidates = others | ({here: own} if here not in self._silent or not others else {})
        coordinator = reports.elect(candidates, {member.name for member in view.members if member.is_witness})
        if coordinator != self.coordinator:
            self.coordinator = coordinator
            self._cluster_results = {}
            self._notifier = Notifier()
            # The checks may still be running from this node's last turn.
            for check in self.cluster_checks:
                check.reset()
        self._own = replace(own, is_coordinator=coordinator == here)
        if self._is_store_down:
            members = [node_rules.store_down(here)]
        else:
            members = [*node_rules.of_members(view, self._silent & {*view.names.values()} - {*view.missing})]
        if coordinator == here:
            for check in self.cluster_checks if inputs != self._inputs else ():
                check.on_members()
            results = {**self._cluster_results, _MEMBERS: Result(members)}
            self._cluster = _report(self._cluster, self.cluster_checks, results, known, now_s)
        elif isinstance(published := self._values[CLUSTER_KEY].get(coordinator), Report):
            self._cluster = published
        # Each node judges the membership itself, but with the coordinator's times, to which acknowledgements refer.
        known |= {finding.id: finding for finding in self._cluster.findings.get(_MEMBERS, ())}
        stamped = (
            [stamp(member, known.get(member.id), now_s) for member in members]
            if view.is_active or self._is_store_down
            else []
        )
        shared = [one for name, found in self._cluster.findings.items() if name != _MEMBERS for one in found]
        by_node = [report for _, report in sorted({**others, here: self._own}.items())]
        ledgers = [one for one in self._values[LEDGER_KEY].values() if isinstance(one, Ledger)]
        self._ledger = max([self._ledger, *ledgers], key=lambda ledger: ledger.serial)
        self._set(
            merge([*stamped, *shared, *(one for report in by_node for one in report)]),
            sum(report.omitted for report in (*by_node, self._cluster)),
            [member.name for member in view.members if member.name != here and member.name not in others],
        )
        self._omitted_kinds = {kind for report in (*by_node, self._cluster) for kind in report.omitted_kinds}
        if coordinator == here:
            self._observe(time.monotonic())

    def _observe(self, at_s: float) -> None:
        self._notifier.observe(
            self._ledger, self.problems, at_s, silent=self._unheard(), omitted_kinds=self._omitted_kinds
        )

    def _unheard(self) -> Collection[str]:
        """Return the nodes whose problems are unknown for now. Those of an older release never had any listed."""
        starting = {
            node
            for node, one in self._values[NODE_KEY].items()
            if isinstance(one, Report) and one.standing is not Standing.ready
        }
        return (self._silent | starting | {*self._membership.view.missing}) & {*self._membership.view.names.values()}

    def _set(self, problems: Mapping[str, Finding], omitted: int, unchecked: Sequence[str]) -> None:
        acknowledged = acknowledgements.in_force(self._stored, problems)
        changed = changes(self.problems, problems)
        toggled = {id_ for id_, _ in acknowledged.items() ^ self.acknowledged.items()} - {one.id for _, one in changed}
        changed += [("changed", problems[id_]) for id_ in sorted(toggled)]
        events = [
            ClusterEvent(
                Kind.health,
                action,
                one.id,
                one.node,
                {"kind": one.kind, "object": one.object, "severity": one.severity.name},
            )
            for action, one in changed
        ]
        if (self.figures, self.omitted, self.unchecked) != (self._cluster.figures, omitted, unchecked):
            events.append(ClusterEvent(Kind.health, "changed", "summary", details={"kind": "", "object": CLUSTER}))
        if events:
            self.problems = problems
            self.acknowledged = acknowledged
            self.figures = self._cluster.figures
            self.omitted = omitted
            self.unchecked = unchecked
            self.revision = self.revision + 1
            self._hub.publish(events, now_s=time.time())

    def _due_notifications(self, here: str) -> list[Notification]:
        at_s = time.monotonic()
        is_quorate = self._membership.view.is_quorate
        about_quorum = []
        lost = self.problems.get("no-quorum") if self.coordinator == here else None
        if lost or is_quorate:
            about_quorum = self._quorum_notifier.due(lost, here=here, at_s=at_s, now_s=time.time())
        if self.coordinator != here or not is_quorate or self._own.standing is not Standing.ready:
            return about_quorum
        self._observe(at_s)
        self._ledger, due = self._notifier.due(
            self._ledger, self.problems, self.acknowledged, here=here, at_s=at_s, now_s=time.time()
        )
        return about_quorum + due

    async def _flush(self, here: str) -> None:
        """Publish and save what has changed."""
        theirs = self._values[LEDGER_KEY].get(self.coordinator)
        # A new coordinator learns the ledger from whichever node has a newer one.
        has_news = self._ledger.serial > (theirs.serial if isinstance(theirs, Ledger) else 0)
        wanted: dict[str, Report | Ledger | None] = {
            NODE_KEY: self._own,
            CLUSTER_KEY: self._cluster if self.coordinator == here else None,
            LEDGER_KEY: self._ledger if self.coordinator == here or has_news else None,
        }
        values = {
            key: one for key, one in wanted.items() if key not in self._published or self._published[key] is not one
        }
        different = {
            key: one for key, one in values.items() if key not in self._published or self._published[key] != one
        }
        try:
            if different:
                await self._context.store.set_status({key: _encoded(one) for key, one in different.items()})
            self._published |= values
        except KvorumError as error:
            log.debug("cannot publish the health report: %s", error)
        saved = _Saved(uid=self._saved.uid, own=Report(self._own.findings), cluster=self._cluster, ledger=self._ledger)
        if values or saved.cluster is not self._saved.cluster or saved.ledger is not self._saved.ledger:
            before = self._saved
            self._saved = saved
            if _lasting(saved) != _lasting(before):
                self._unsaved.set()

    async def _save(self) -> None:
        """Write the state whenever it has changed. The main loop does not wait for this, so it can report a hung disk."""
        while True:
            await self._unsaved.wait()
            self._unsaved.clear()
            try:
                await asyncio.to_thread(write_atomically, self._path, msgspec.json.encode(self._saved), mode=0o600)
            except OSError as error:
                log.warning("cannot save the health state: %s", error)

    def _load(self, uid: str, name: str) -> _Saved:
        with suppress(OSError, msgspec.DecodeError, UnicodeDecodeError):
            if (saved := msgspec.json.decode(self._path.read_bytes(), type=_Saved)).uid == uid:
                # After a rename, the checks report their problems again under the new name.
                is_renamed = any(one.node not in ("", name) for one in saved.own)
                return replace(saved, own=Report()) if is_renamed else saved
        return _Saved(uid=uid)

    # Inputs

    async def _read_heartbeats(self) -> None:
        """Find the online nodes whose load record no longer changes. Older releases publish it too."""
        with suppress(KvorumError):
            answer = await self._context.store.list_status(prefix=NODE_PREFIX)
            at_s = time.monotonic()
            versions = {node.node: value.version for node in answer.nodes for value in node.values}
            view = self._membership.view
            before = self._heartbeats
            current = {member.name: versions.get(member.name, 0) for member in view.members if view.is_online(member)}
            self._heartbeats = {
                name: before[name] if name in before and before[name][0] == version else (version, at_s)
                for name, version in current.items()
            }
            self._silent = frozenset(
                name for name, seen in self._heartbeats.items() if at_s - seen[1] >= SILENT_AFTER_S
            )

    async def _follow_reports(self) -> None:
        while True:
            try:
                await self._read_acknowledgements()
                self._forget_reports()
                async for answer in self._context.store.watch_status(prefix=reports.PREFIX):
                    match answer.WhichOneof("change"):
                        case "set" if (key := answer.set.value.key) in self._values:
                            self._values[key].pop(answer.set.node, None)
                            value = answer.set.value.value
                            one = reports.decode(value, Ledger) if key == LEDGER_KEY else reports.decode(value, Report)
                            self._values[key] |= {} if one is None else {answer.set.node: one}
                        case "deleted":
                            self._values.get(answer.deleted.key, {}).pop(answer.deleted.node, None)
                        case "reset":
                            self._forget_reports()
                        case "current":
                            self._is_store_down = False
                            self._ready_at_s = time.monotonic() + SETTLE_S
                    self._wake.set()
            except KvorumError as error:
                log.debug("health: the watch of the reports ended: %s", error)
            self._is_store_down = True
            self._ready_at_s = math.inf
            await asyncio.sleep(RETRY_S)

    def _forget_reports(self) -> None:
        self._values = {key: {} for key in self._values}
        # The store loses this node's values when it restarts.
        self._published = {}

    async def _read_acknowledgements(self) -> None:
        self._stored = acknowledgements.parse((await load(self._context.store, acknowledgements.PATH))[0])
        self._wake.set()

    async def _follow_events(self, here: str) -> None:
        place = self._hub.place
        while True:
            await self._hub.wait(place, timeout_s=3600)
            found = self._hub.after(place)
            place = self._hub.place
            events = [finding.what for finding in found or () if finding.what.kind is not Kind.health]
            for check in self.node_checks:
                if found is None:
                    check.reset()
                for event in events:
                    if event.node in ("", here) or event.details.get("from") == here:
                        check.on_event(event)
            if found is None or any(
                acknowledgements.PATH in (event.subject, event.details.get("from")) for event in events
            ):
                with suppress(KvorumError):
                    await self._read_acknowledgements()

    async def _coordinate(self) -> None:
        # Nodes that start together may each choose themselves, until they see the others' reports.
        await asyncio.sleep(CLAIM_S)
        async with asyncio.TaskGroup() as group:
            is_started = False
            while True:
                try:
                    is_first = True
                    async for change in self._context.store.watch():
                        paths = {change.written.path, change.deleted, change.moved.path, change.moved.entry.path} - {""}
                        for check in self.cluster_checks:
                            if not is_started:
                                previous = partial(self._previous, check, is_own=False)
                                group.create_task(repeat(check, previous, partial(self._deliver_shared, check.name)))
                            elif is_first:
                                check.reset()
                            for path in paths:
                                check.on_path(path)
                        is_first = False
                        is_started = True
                except KvorumError as error:
                    log.debug("health: the watch of the store ended: %s", error)
                await asyncio.sleep(RETRY_S)

    def _deliver_shared(self, check: str, result: Result) -> None:
        self._take(self._cluster_results, check, result)


def _report(
    before: Report, checks: Sequence[Check], results: Mapping[str, Result], known: Mapping[str, Finding], now_s: float
) -> Report:
    """Build a report. A check that has not run yet keeps its part of `before`."""
    names = [check.name for check in checks]
    findings = {name: before.findings.get(name, ()) for name in names}
    for name, result in results.items():
        findings[name] = tuple(stamp(finding, known.get(finding.id), now_s) for finding in result.findings)
    figures = {
        key: value for key, value in before.figures.items() if key.partition("_")[0] in set(names) - results.keys()
    }
    for result in results.values():
        figures |= result.figures
    report = Report({name: found for name, found in findings.items() if found}, figures)
    return reports.fitted(report)


def _encoded(value: Report | Ledger | None) -> bytes:
    if value is None:
        return b""
    return reports.encode(reports.fitted_ledger(value) if isinstance(value, Ledger) else value)


def _lasting(saved: _Saved) -> object:
    """Return what is worth a disk write. Texts and figures change often, and are soon computed again."""
    return saved.ledger, [(one.id, one.rank, one.raised_s) for report in (saved.own, saved.cluster) for one in report]
