"""Selects the events that warrant a notification and composes its text. Pure.

Every node sees every event, but only one sends the notification. Nodes report their own tasks and certificates, and the
Raft leader reports everything else.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime

from agent.events.detector import Kind
from agent.events.hub import PublishedEvent
from kvorum.upid import Upid

from .matching import Notification

# Shorter outages are not reported.
LOST_AFTER_S = 15.0
# A node must stay online this long to count as back, so a flapping node is reported only once.
BACK_AFTER_S = 60.0
_FAILED = ("failed", "interrupted")
# HA resource states. Intermediate states between the two groups may never be observed.
_LOST = ("fence", "recovery")
_STARTING = ("request_start", "started")
# Warn at the first fraction of a limit, and re-arm when usage falls below the second.
_NEAR = 0.8
_FAR = 0.75
DAY_S = 86_400
_DAYS_LEFT = (1, 3, 7, 14)


@dataclass(frozen=True, slots=True)
class LocalNode:
    """This node's name and whether it is the Raft leader."""

    name: str
    is_leader: bool


@dataclass(slots=True)
class AlertState:
    """Tracks alert conditions and which have been reported. Every node keeps one in case it becomes leader."""

    _silent: dict[str, float] = field(default_factory=dict)
    _lost: set[str] = field(default_factory=set)
    # When each node that was reported offline came back.
    _heard: dict[str, float] = field(default_factory=dict)
    # By link number and node: since when a link has been in its current state, and which were reported as down.
    _link_since: dict[tuple[int, str], tuple[bool, float]] = field(default_factory=dict)
    _lost_links: set[tuple[int, str]] = field(default_factory=set)
    _warned: set[str] = field(default_factory=set)
    # The certificate's expiry time and the threshold in days that was last reported.
    _ending: tuple[float, int] = (0.0, 0)

    def notification_for(self, published: PublishedEvent, here: LocalNode) -> Notification | None:
        event = published.what
        match event.kind:
            case Kind.task if event.node == here.name and event.details.get("state") in _FAILED:
                return of_failed_task(event.subject, event.node, event.details.get("status", ""), published.time_s)
            case Kind.ha if here.is_leader:
                return _of_ha(published, here)
            case _:
                return None

    def members(self, online: Mapping[str, bool], here: LocalNode, *, now_s: float, at_s: float) -> list[Notification]:
        """Return notifications for nodes that went offline or came back.

        Call every few seconds. `now_s` is Unix time and `at_s` is monotonic time.
        """
        found = []
        for name, is_online in sorted(online.items()):
            if not is_online:
                self._heard.pop(name, None)
                since_s = self._silent.setdefault(name, at_s)
                if at_s - since_s >= LOST_AFTER_S and name not in self._lost:
                    self._lost.add(name)
                    text = (
                        f"Node {name} has been unreachable for {int(at_s - since_s)} s. Any HA actions for its "
                        "guests are reported separately."
                    )
                    found.append(
                        _notification("error", f"Node {name} is unreachable", text, about=("node", name), now_s=now_s)
                    )
                continue
            self._silent.pop(name, None)
            if name in self._lost and at_s - self._heard.setdefault(name, at_s) >= BACK_AFTER_S:
                self._lost.discard(name)
                del self._heard[name]
                found.append(
                    _notification(
                        "notice",
                        f"Node {name} is back",
                        f"{name} is reachable again.",
                        about=("node", name),
                        now_s=now_s,
                    )
                )
        for gone in [*self._silent, *self._lost]:
            if gone not in online:
                self._silent.pop(gone, None)
                self._heard.pop(gone, None)
                self._lost.discard(gone)
        return found if here.is_leader else []

    def links(
        self,
        states: Mapping[tuple[int, str], bool],
        online: Mapping[str, bool],
        here: LocalNode,
        *,
        now_s: float,
        at_s: float,
    ) -> list[Notification]:
        """Return a notification for each cluster link that failed or came back. Offline nodes are left to `members`."""
        self._lost_links &= states.keys()
        before = self._link_since
        self._link_since = {}
        changed: dict[tuple[int, bool], list[str]] = {}
        for key, is_up in sorted(states.items()):
            if not online[key[1]]:
                continue
            was_up, since_s = before.get(key, (is_up, at_s))
            since_s = since_s if was_up == is_up else at_s
            self._link_since[key] = (is_up, since_s)
            if is_up == (key in self._lost_links) and at_s - since_s >= (BACK_AFTER_S if is_up else LOST_AFTER_S):
                self._lost_links ^= {key}
                changed.setdefault((key[0], is_up), []).append(key[1])
        found = []
        for (number, is_up), names in changed.items():
            title = f"Cluster link {number} is {'back' if is_up else 'down'} between {here.name} and {', '.join(names)}"
            text = "The link works again." if is_up else "The nodes use another link. See 'kvorum cluster link list'."
            severity = "notice" if is_up else "warning"
            found.append(_notification(severity, title, text, about=("node", here.name), now_s=now_s))
        return found if here.is_leader else []

    def store(self, shares: Mapping[str, float], here: LocalNode, *, now_s: float) -> list[Notification]:
        """Return warnings for store limits that are nearly reached. `shares` holds the used fraction of each."""
        near = {name for name, share in shares.items() if share >= (_FAR if name in self._warned else _NEAR)}
        new = sorted(near - self._warned)
        self._warned = near
        text = "Writes fail once the limit is reached. See 'kvorum store usage' and 'kvorum store limits'."
        found = [
            _notification(
                "warning",
                f"The config store is at {shares[name]:.0%} of {name}",
                text,
                about=("store", here.name),
                now_s=now_s,
            )
            for name in new
        ]
        return found if here.is_leader else []

    def certificate(
        self, not_before_s: float, not_after_s: float, here: LocalNode, *, now_s: float
    ) -> Notification | None:
        """Return a warning if the node's custom certificate expires soon.

        Warn only in the last quarter of its lifetime, because short-lived certificates are always close to expiry.
        """
        left_s = not_after_s - now_s
        step = next((days for days in _DAYS_LEFT if left_s <= days * DAY_S), 0)
        if not step or left_s > (not_after_s - not_before_s) / 4 or (not_after_s, step) == self._ending:
            return None
        self._ending = (not_after_s, step)
        title = f"The certificate of {here.name}'s port 8006 " + (
            f"expires on {datetime.fromtimestamp(not_after_s, UTC):%Y-%m-%d}" if left_s > 0 else "has expired"
        )
        text = (
            "An expired certificate is replaced by one from the cluster CA, which browsers do not trust by "
            "default. See 'kvorum certificate --help'."
        )
        return _notification("warning", title, text, about=("node", here.name), now_s=now_s)


def of_failed_task(upid: str, node: str, status: str, time_s: float) -> Notification:
    task = Upid.parse(upid)
    what = f"{task.type} {task.subject}".strip()
    return Notification(
        severity="error",
        title=f"Task {what} failed on {node}",
        message=f"{status}\n\nStarted by {task.user} on {node}.\nkvorum task log {upid}\n",
        time_s=time_s,
        fields={"type": "task", "hostname": node, "task-type": task.type, "guest": task.subject},
    )


def _of_ha(published: PublishedEvent, here: LocalNode) -> Notification | None:
    event = published.what
    state = event.details.get("state", "")
    before = event.details.get("before", "")
    cause = event.details.get("cause", "")
    is_guest = ":" in event.subject
    if state == "fence" and not is_guest:
        title = f"Node {event.subject} is fenced"
        severity = "error"
        text = "HA will start its guests on other nodes once it is certain that they have stopped."
    elif is_guest and state in _LOST and before not in _LOST:
        title = f"{event.subject} has lost its node {event.node} and will start elsewhere"
        severity = "warning"
        text = cause or "See 'kvorum ha explain'."
    elif is_guest and before in _LOST and state in _STARTING:
        title = f"{event.subject} is recovered to {event.node}"
        severity = "notice"
        text = cause or "HA is starting the guest on that node."
    elif state == "error" and is_guest:
        title = f"HA has given up on {event.subject}"
        severity = "error"
        text = f"{cause}\nSee 'kvorum ha explain {event.subject}'."
    else:
        return None
    return _notification(severity, title, text, about=("fencing", event.node or here.name), now_s=published.time_s)


def _notification(severity: str, title: str, text: str, *, about: tuple[str, str], now_s: float) -> Notification:
    return Notification(
        severity=severity,
        title=title,
        message=f"{text}\n",
        time_s=now_s,
        fields={"type": about[0], "hostname": about[1]},
    )
