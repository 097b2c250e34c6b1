"""Pure conversion of a guest's config and runtime state to its API message."""

from agent.guests.inventory import GuestFile, GuestKind, per_version
from agent.hypervisors.driver import ObservedState, RunState
from agent.metrics.overview import DEFAULT_MEMORY, memory_bytes
from kvorum.config.options import SECRETS, config_problems
from kvorum.config.pending import effective, pending_changes
from kvorum.ids import guest_resource, node_resource
from kvorum.v1 import guest_pb2 as pb

KINDS = {GuestKind.vm: pb.GUEST_KIND_VM, GuestKind.container: pb.GUEST_KIND_CONTAINER}
# Collection segments of resource names that include the guest's node.
COLLECTIONS = {"vms": GuestKind.vm, "containers": GuestKind.container}
UNKNOWN_STATE = pb.GUEST_STATE_UNKNOWN
MAX_WARNINGS = 20

_STATES = {
    RunState.stopped: pb.GUEST_STATE_STOPPED,
    RunState.running: pb.GUEST_STATE_RUNNING,
    RunState.paused: pb.GUEST_STATE_PAUSED,
}


def to_message(file: GuestFile, seen: ObservedState | pb.Guest | None, *, is_ha_managed: bool) -> pb.Guest:
    """Build the API message for a guest.

    `seen` is the state reported by the local driver or the owner's agent, or None if unknown.
    """
    guest = pb.Guest(
        name=guest_resource(file.vmid),
        vmid=file.vmid,
        kind=KINDS[file.kind],
        node=node_resource(file.node),
        state=pb.GUEST_STATE_UNKNOWN,
        ha_managed=is_ha_managed,
        version=file.version,
    )
    config = file.config
    # The last value of a repeated key wins, as in the config's own mapping, which scans for each key.
    pairs = effective(config).pairs()
    settings = dict(pairs)
    guest.config.update(settings)
    guest.lxc_settings.extend(f"{key}: {value}" for key, value in pairs if key.startswith("lxc."))
    if description := config.description:
        guest.config["description"] = description
    guest.display_name = settings.get("name") or settings.get("hostname") or ""
    guest.lock = settings.get("lock", "broken" if config.errors else "")
    guest.memory_bytes = memory_bytes(config.get("memory", DEFAULT_MEMORY))
    guest.warnings.extend(_warnings(file))
    for key, value in pending_changes(config).items():
        if key not in SECRETS:
            guest.pending.add(key=key, current=config.get(key), value=value)
    if isinstance(seen, ObservedState):
        guest.state = _STATES[seen.state]
        guest.pid = seen.pid or 0
        guest.pause_reason = seen.reason
        guest.uptime_seconds = int(seen.uptime_s)
    elif seen is not None:
        guest.state, guest.pid, guest.uptime_seconds = seen.state, seen.pid, seen.uptime_seconds
        guest.pause_reason = seen.pause_reason
    return guest


@per_version
def _warnings(file: GuestFile) -> tuple[str, ...]:
    return tuple(map(str, config_problems(file.kind, file.config, file.path)[:MAX_WARNINGS]))
