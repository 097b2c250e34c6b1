"""Derives events by comparing file changes and node status with the previous state. Pure.

Node status changes every few seconds, so only transitions that matter to users become events. Internal writes by HA and
locks are ignored.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from agent.guests.inventory import parse_guest_path
from agent.metrics.overview import GUEST_PREFIX, STORAGE_PREFIX, split_record
from agent.storage.manager import PATH as STORAGE_CFG
from agent.tasks import summaries
from agent.tasks.record import TaskRecord
from ha.status import MANAGER_STATUS, parse_manager_status
from kvorum.config.sections import SectionConfig
from kvorum.errors import ConfigError

# Maximum number of reported tasks remembered per node.
TASKS_MAX = 2000
# Ignore tasks in a node's first list that ended longer ago than this. After a reboot, the list can span weeks.
HISTORY_S = 60.0
# Internal HA and lock files, which produce no events.
_IGNORED = ("priv/lock", "ha/commands")
_IGNORED_NAMES = frozenset({"lrm_status"})


class Kind(StrEnum):
    guest = "guest"
    node = "node"
    storage = "storage"
    task = "task"
    ha = "ha"
    config = "config"
    # Published by `agent.health`.
    health = "health"


@dataclass(frozen=True, slots=True)
class ClusterEvent:
    """A cluster event. `subject` is, for example, 100, n1, local, vm:100, a UPID or a path. An empty `node` means all."""

    kind: Kind
    action: str
    subject: str
    node: str = ""
    details: Mapping[str, str] = field(default_factory=dict)


class EventDetector:
    """The last known cluster state. Each method applies one update and returns the resulting events in order."""

    def __init__(self) -> None:
        self._storages: dict[str, str] = {}
        self._resources: dict[str, tuple[str, str]] = {}
        self._ha_nodes: dict[str, str] = {}
        self._online: dict[str, bool] = {}
        self._guests: dict[str, str] = {}
        self._reachable: set[str] = set()
        self._tasks: dict[str, dict[str, bool]] = {}

    # Files

    def written(self, path: str, content: bytes, *, is_new: bool) -> list[ClusterEvent]:
        """Return the events for a file write. `is_new` means that the file was created."""
        if path == STORAGE_CFG:
            return self._of_storages(content)
        if path == MANAGER_STATUS:
            return self._of_ha(content)
        return _of_file("created" if is_new else "changed", path)

    def deleted(self, path: str) -> list[ClusterEvent]:
        if path == STORAGE_CFG:
            return self._of_storages(b"")
        if (place := parse_guest_path(path)) is not None:
            self._guests.pop(str(place[2]), None)
        return [] if path == MANAGER_STATUS else _of_file("deleted", path)

    def moved(self, path: str, new_path: str, content: bytes) -> list[ClusterEvent]:
        """Return the events for a rename, which may be a guest changing nodes or an atomic save."""
        if new_path in (STORAGE_CFG, MANAGER_STATUS):
            return self.written(new_path, content, is_new=False)
        source, target = parse_guest_path(path), parse_guest_path(new_path)
        if source is not None and target is not None and source[2] == target[2]:
            details = {"kind": str(target[1]), "from": source[0]}
            return [ClusterEvent(Kind.guest, "moved", str(target[2]), target[0], details)]
        if source is None and target is None:
            return (
                [ClusterEvent(Kind.config, "moved", new_path, details={"from": path})]
                if not _is_ignored(new_path)
                else []
            )
        return [*_of_file("deleted", path), *_of_file("created", new_path)]

    def _of_storages(self, content: bytes) -> list[ClusterEvent]:
        try:
            now = {one.id: f"{one.type} {sorted(one.items())}" for one in SectionConfig.parse(content)}
        except ConfigError:
            return _of_file("changed", STORAGE_CFG)  # unparsable: keep the previous state
        before, self._storages = self._storages, now
        return [ClusterEvent(Kind.storage, action, name) for name, action in _differences(before, now)]

    def _of_ha(self, content: bytes) -> list[ClusterEvent]:
        try:
            status = parse_manager_status(content)
        except ConfigError:
            return []
        resources = {sid: (str(one.state), one.node) for sid, one in status.service_status.items()}
        nodes = {name: str(state) for name, state in status.node_status.items()}
        found = []
        # Report nodes first, so that the root cause survives if a burst of notifications is truncated.
        for name, state in sorted(nodes.items()):
            if state != self._ha_nodes.get(name, ""):
                found.append(ClusterEvent(Kind.ha, "state", name, name, _states(state, self._ha_nodes.get(name, ""))))
        for sid, (state, node) in sorted(resources.items()):
            before = self._resources.get(sid, ("", ""))
            if before != (state, node):
                cause = {"cause": status.service_status[sid].cause} if status.service_status[sid].cause else {}
                found.append(ClusterEvent(Kind.ha, "state", sid, node, _states(state, before[0]) | cause))
        found += [ClusterEvent(Kind.ha, "deleted", sid) for sid in sorted(self._resources.keys() - resources.keys())]
        self._resources, self._ha_nodes = resources, nodes
        return found

    # Node status

    def on_status(self, node: str, key: str, value: bytes, *, now_s: float = 0.0) -> list[ClusterEvent]:
        """Return the events for a node status value. An empty value means deleted; `now_s` is Unix time."""
        if key == summaries.KEY:
            has_ended = self._tasks.get(node, {}).get
            return self._of_tasks(node, summaries.parse(value, skip=has_ended), now_s) if value else []
        if key.startswith(GUEST_PREFIX):
            return self._of_guest(node, key.removeprefix(GUEST_PREFIX), value)
        if key.startswith(STORAGE_PREFIX):
            return self._of_storage(node, key.removeprefix(f"{STORAGE_PREFIX}{node}/"), is_there=bool(value))
        return []

    def members(self, online: Mapping[str, bool]) -> list[ClusterEvent]:
        """Return the events for the current members and their online state as seen from this node."""
        before, self._online = self._online, dict(online)
        found = [ClusterEvent(Kind.node, "deleted", name, name) for name in sorted(before.keys() - online.keys())]
        for name, is_online in sorted(online.items()):
            state = "online" if is_online else "offline"
            if name not in before:
                found.append(ClusterEvent(Kind.node, "created", name, name, {"state": state}))
            elif before[name] != is_online:
                found.append(ClusterEvent(Kind.node, "state", name, name, {"state": state}))
        return found

    def _of_guest(self, node: str, vmid: str, value: bytes) -> list[ClusterEvent]:
        columns = split_record(value)
        # Ignore deleted records: a migrated guest is reported by its new node.
        if len(columns) < 3 or not vmid.isdecimal():
            return []
        before, self._guests[vmid] = self._guests.get(vmid, ""), columns[2]
        if before == columns[2]:
            return []
        return [ClusterEvent(Kind.guest, "state", vmid, node, _states(columns[2], before))]

    def _of_storage(self, node: str, name: str, *, is_there: bool) -> list[ClusterEvent]:
        place = f"{node}/{name}"
        if is_there == (place in self._reachable):
            return []
        if is_there:
            self._reachable.add(place)
        else:
            self._reachable.discard(place)
        return [ClusterEvent(Kind.storage, "state", name, node, {"state": "available" if is_there else "unavailable"})]

    def _of_tasks(self, node: str, records: Sequence[TaskRecord], now_s: float) -> list[ClusterEvent]:
        """Return start and end events for a node's recent tasks, without repeating any that reappear in the list."""
        if node not in self._tasks:
            self._tasks[node] = {one.upid: True for one in records if 0 < one.end_time_s < now_s - HISTORY_S}
        seen = self._tasks[node]
        found = []
        for record in sorted(records, key=lambda record: record.start_time_s):
            is_ended = record.end_time_s > 0
            if seen.get(record.upid) in (True, is_ended):
                continue
            if record.upid not in seen:
                found.append(_task(node, record, "started", {}))
            if is_ended:
                found.append(_task(node, record, "ended", {"state": str(record.state), "status": record.exit_status}))
            seen[record.upid] = is_ended
        while len(seen) > TASKS_MAX:
            del seen[next(iter(seen))]
        return found


def _of_file(action: str, path: str) -> list[ClusterEvent]:
    place = parse_guest_path(path)
    if place is not None:
        node, kind, vmid = place
        return [ClusterEvent(Kind.guest, action, str(vmid), node, {"kind": str(kind)})]
    return [] if _is_ignored(path) else [ClusterEvent(Kind.config, action, path)]


def _is_ignored(path: str) -> bool:
    return path.startswith(_IGNORED) or path.rpartition("/")[2] in _IGNORED_NAMES


def _task(node: str, record: TaskRecord, action: str, more: Mapping[str, str]) -> ClusterEvent:
    upid = record.id
    return ClusterEvent(
        Kind.task, action, record.upid, node, {"type": upid.type, "id": upid.subject, "user": upid.user, **more}
    )


def _states(now: str, before: str) -> dict[str, str]:
    return {"state": now, "before": before} if before else {"state": now}


def _differences(before: Mapping[str, str], now: Mapping[str, str]) -> Iterable[tuple[str, str]]:
    for name in sorted(before.keys() | now.keys()):
        if name not in now:
            yield name, "deleted"
        elif name not in before:
            yield name, "created"
        elif before[name] != now[name]:
            yield name, "changed"
