"""The HA status files, `ha/manager_status` and `nodes/<n>/lrm_status`, in Proxmox VE's format. Pure.

Proxmox VE's keys keep their names and meaning so that its tools can read them; Kvorum adds more. These files hold all
of the state behind decisions about guests, so a new manager resumes where the previous one stopped.
"""

from enum import StrEnum
from typing import TypeVar

import msgspec

from kvorum.errors import ConfigError

T = TypeVar("T")

MANAGER_STATUS = "ha/manager_status"
# Files without a `format` key have format 1. A new state, or a field that older nodes must not drop, needs a new format.
FORMAT = 1


def lrm_status_path(node: str) -> str:
    return f"nodes/{node}/lrm_status"


class State(StrEnum):
    """A resource's state in the manager, using Proxmox VE's names."""

    request_start = "request_start"
    started = "started"
    request_stop = "request_stop"
    stopped = "stopped"
    migrate = "migrate"
    relocate = "relocate"
    freeze = "freeze"
    fence = "fence"
    recovery = "recovery"
    error = "error"


# States whose order is complete once the node neither runs the guest nor will start it.
RELEASING_STATES = frozenset({State.request_stop, State.stopped, State.migrate, State.relocate})


# Migration exit code: the guest may be on the target, but its config is on the source.
CONFIG_RETURNED = 2

# Last element of a relocation's `cmd` that moves the guest only if it is not running.
IF_IDLE = "if-idle"

_STOPPED = "stopped"


class NodeState(StrEnum):
    online = "online"
    maintenance = "maintenance"
    unknown = "unknown"
    fence = "fence"
    # Removed from the cluster; stays listed for an hour.
    gone = "gone"


class Mode(StrEnum):
    """The LRM mode, which determines what happens to the node's guests."""

    active = "active"
    # The node is shutting down, and its guests stay assigned to it.
    restart = "restart"
    # The node is shutting down, and its guests stop and restart elsewhere.
    shutdown = "shutdown"
    # The node's guests are moved to other nodes.
    maintenance = "maintenance"
    disarm = "disarm"


class Remedy(StrEnum):
    """A safe operator action for a blocked resource. `kvorum ha explain` shows the description.

    Do not add values: older managers fail to parse unknown ones and stop making decisions. Add a separate field
    instead.
    """

    wait = "wait"
    # Set the state to `disabled`, which abandons recovery and clears the error.
    disable = "disable"
    # Fix the guest or node, then wait, or disable and start the resource.
    mend = "mend"
    # Make sure that the node is off, and remove it from the cluster.
    remove_node = "remove-node"
    # Bring the node back.
    revive_node = "revive-node"
    # Add capacity: add a node, relax a rule or end maintenance.
    make_room = "make-room"


class Service(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A resource's status entry. (`node`, `node_uid`, `incarnation`, `uid`) identifies its current order."""

    state: State
    node: str
    uid: str
    # The node's lease incarnation when the order was issued. A later incarnation invalidates the order.
    incarnation: int
    # The node's member UUID, which distinguishes it from a later node with the same name (`ha.manager.node_identity`).
    node_uid: str = ""
    # Human-readable reason for the state.
    cause: str = ""
    # Requested state from the last valid resources.cfg.
    request: str = "started"
    # Destination node in the migrate, relocate and recovery states.
    target: str = ""
    # The order's verb and argument, as in Proxmox VE. Empty in state `migrate` if the config has already moved.
    cmd: tuple[str, ...] = ()
    # Target of a live migration begun under this or an earlier order. A copy may run there wherever the config is, so
    # that node must also release the guest before it is reassigned.
    carried_to: str = ""
    # Member UUID of `carried_to`.
    carried_uid: str = ""
    # ID of the operator command being executed.
    command: str = ""
    # Graceful shutdown timeout in seconds; 0 forces an immediate stop.
    timeout: int | None = None
    # The node that the guest left for maintenance.
    maintenance_node: str = ""
    # Consecutive failed moves, and the Unix time of the next allowed attempt.
    moves_failed: int = 0
    move_after: int = 0
    # Why the last of those moves failed.
    move_error: str = ""
    # Set during recovery if the node was fenced, so its locks on the guest are stale.
    after_fence: int = 0
    # Suggested operator actions.
    remedies: tuple[Remedy, ...] = ()
    failed_nodes: tuple[str, ...] = ()
    # Consecutive failures, for backoff, and the Unix time of the next retry.
    failures: int = 0
    retry_at: int = 0
    running: int = 0
    # Unix time since which the guest has run continuously; 0 if stopped or unknown.
    running_since: int = 0
    # Resources that must start or stop first, when the wait began, and its deadline (0 for none).
    waits_for: tuple[str, ...] = ()
    wait_since: int = 0
    wait_until: int = 0
    # A dependency will not start automatically. An operator must start it or relax the rule.
    # A relocation keeps the flag, so that a drain can tell that the guest was off before.
    is_stuck: bool = False
    # Newly added to HA and awaiting initial placement (`ha-rebalance-on-start`).
    is_new: bool = False
    # `node/incarnation` shared by guests that lost the same node. They start in `startup` order.
    batch: str = ""

    @property
    def is_move_blocked(self) -> bool:
        """True if the guest should leave its node, but has no target or is waiting after a failed migration."""
        has_failed = bool(self.moves_failed) and Remedy.mend in self.remedies
        return self.state in (State.started, State.request_start) and (has_failed or Remedy.make_room in self.remedies)


class AnswerState(StrEnum):
    accepted = "accepted"
    done = "done"
    failed = "failed"
    refused = "refused"


class Answer(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The manager's response to an operator command. `version` distinguishes command files with the same name."""

    version: int
    command: str
    state: AnswerState
    cause: str = ""
    sid: str = ""
    node: str = ""
    # Seconds since the epoch.
    at: int = 0


class DisarmState(StrEnum):
    # Waiting for operations in progress to finish.
    disarming = "disarming"
    # No lease is held, no node is fenced, nothing is recovered.
    disarmed = "disarmed"


class Disarm(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Proxmox VE's disarm record, extended with an expiry: HA rearms `for_s` seconds after the Unix time `since`."""

    mode: str
    state: DisarmState
    since: int
    for_s: int
    # Human-readable progress.
    cause: str = ""


class ManagerStatus(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    master_node: str = ""
    # Unix time of the last change.
    timestamp: int = 0
    node_status: dict[str, NodeState] = {}
    service_status: dict[str, Service] = {}
    # By node: `{"maintenance": 1}`.
    node_request: dict[str, dict[str, int]] = {}
    disarm: Disarm | None = None
    # Keyed by command ID.
    answers: dict[str, Answer] = {}

    @property
    def is_disarmed(self) -> bool:
        return self.disarm is not None and self.disarm.state is DisarmState.disarmed

    def is_drained(self, node: str) -> bool:
        """Return whether an operator has put the node into maintenance."""
        return bool(self.node_request.get(node, {}).get("maintenance"))


class Result(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The LRM's result for an order.

    Exit code 0 is success. 1 is a failure that this node will not retry under the same UID. 2 means that the guest
    migrated but its config is back on this node.
    """

    sid: str
    state: str
    exit_code: int
    cause: str = ""


class LrmStatus(msgspec.Struct, frozen=True, kw_only=True):
    state: str = "wait_for_agent_lock"
    mode: Mode = Mode.active
    # Keyed by order UID.
    results: dict[str, Result] = {}
    timestamp: int = 0
    # The node's lease incarnation. The keeper has verified that no guarded guest from an earlier one is running.
    incarnation: int = 0
    # Resources that the keeper guards. Only these can be recovered from this node.
    tracked: tuple[str, ...] = ()
    # ID of the daemon session. Its first write invalidates writes still in flight from earlier sessions.
    session: str = ""
    # Member UUID of the writer, so that a later node with the same name does not inherit this status.
    uid: str = ""

    @property
    def is_stopped(self) -> bool:
        return self.state == _STOPPED

    def stopped(self) -> "LrmStatus":
        """Return the status that a stopping LRM leaves. Without an incarnation, managers of any release give it no guests."""
        return msgspec.structs.replace(self, state=_STOPPED, incarnation=0)


def parse_manager_status(content: bytes) -> ManagerStatus:
    """Parse the manager status; an empty file gives an empty status. Raises ConfigError, which suspends HA decisions."""
    return _decode(content, ManagerStatus, MANAGER_STATUS)


def parse_lrm_status(content: bytes, path: str) -> LrmStatus:
    return _decode(content, LrmStatus, path)


def render(status: ManagerStatus | LrmStatus) -> bytes:
    """Serialise a status canonically, so that equal values give equal bytes."""
    return msgspec.json.format(msgspec.json.encode(status, order="sorted")) + b"\n"


class _Header(msgspec.Struct):
    format: int = 1


def _decode(content: bytes, kind: type[T], path: str) -> T:
    if not content.strip():
        return kind()
    try:
        if (found := msgspec.json.decode(content, type=_Header).format) > FORMAT:
            message = f"{path} has format {found}, but this release supports up to {FORMAT}"
            raise ConfigError(message, path=path, remedy="upgrade this node")
        try:
            return msgspec.json.decode(content, type=kind)
        except msgspec.ValidationError:
            return msgspec.convert(_with_known_remedies(msgspec.json.decode(content)), type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        remedy = (
            f"find the last valid version with 'kvorum store log {path}', and run 'kvorum store restore {path}@INDEX'"
        )
        raise ConfigError(f"invalid HA status file {path}: {error}", path=path, remedy=remedy) from error


def _with_known_remedies(raw: object) -> object:
    """Drop remedies added by newer versions. They are informational and affect no decision."""
    match raw:
        case {"service_status": {**services}}:
            for service in services.values():
                if isinstance(service, dict) and isinstance(remedies := service.get("remedies"), list):
                    service["remedies"] = [remedy for remedy in remedies if remedy in list(Remedy)]
    return raw
