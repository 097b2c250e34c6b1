"""Reading of the HA manager's status, and checks for operations that depend on the manager."""

import asyncio
import time

from agent.store.reader import GuestStore
from ha.status import (
    MANAGER_STATUS,
    LrmStatus,
    ManagerStatus,
    Mode,
    State,
    lrm_status_path,
    parse_lrm_status,
    parse_manager_status,
)
from kvorum.errors import ConfigError, NotFound, Refused

# HA adopts a resource in about a second. With the wait for a command's answer, this fits in the client's timeout.
ADOPTION_S = 4.0
POLL_S = 0.1


async def manager_status(store: GuestStore) -> ManagerStatus:
    """Read the manager status, which is empty until a manager writes it. Raises ConfigError if it is corrupt."""
    try:
        return parse_manager_status((await store.get(MANAGER_STATUS)).content)
    except NotFound:
        return ManagerStatus()


async def require_readable_status(store: GuestStore) -> None:
    """Raise ConfigError if the manager status is damaged.

    Call this before a write whose result is read from the status. Otherwise the call would fail, and still take effect
    after the repair.
    """
    await manager_status(store)


async def require_restart(store: GuestStore, sid: str) -> None:
    """Raise Refused if HA is disarmed, or ConfigError if its status is damaged: the guest would stay off or paused."""
    if (await manager_status(store)).is_disarmed:
        raise Refused(f"HA is disarmed, so {sid} could not run again", remedy="run 'kvorum ha arm' first")


async def require_staying_up(store: GuestStore, node: str, sid: str) -> None:
    """Raise Refused if `node` is shutting down, so that the guest would stay off there."""
    if (await _lrm_status(store, node)).mode in (Mode.restart, Mode.shutdown):
        raise Refused(f"{sid} cannot migrate: {node} is shutting down", remedy="choose another node")


async def wait_for_adoption(store: GuestStore, sid: str, target: str = "") -> None:
    """Wait briefly until the manager knows a resource that was just added, and could move it to `target`, if given.

    A timeout is no error: the operation that follows reports what is missing. Raises ConfigError as `manager_status` does.
    """
    deadline = time.monotonic() + ADOPTION_S
    while await _is_adopting(store, sid, target) and time.monotonic() < deadline:  # noqa: ASYNC110 - other nodes act
        await asyncio.sleep(POLL_S)


async def _is_adopting(store: GuestStore, sid: str, target: str) -> bool:
    status = await manager_status(store)
    service = status.service_status.get(sid)
    if status.disarm is not None:
        return False
    if service is None:
        return True
    if target not in status.node_status:
        return False
    return service.state in (State.request_start, State.request_stop) or not await _guards(store, target, sid)


async def _guards(store: GuestStore, node: str, sid: str) -> bool:
    status = await _lrm_status(store, node)
    return sid in status.tracked and not status.is_stopped


async def _lrm_status(store: GuestStore, node: str) -> LrmStatus:
    path = lrm_status_path(node)
    try:
        return parse_lrm_status((await store.get(path)).content, path)
    except (NotFound, ConfigError):
        return LrmStatus()
