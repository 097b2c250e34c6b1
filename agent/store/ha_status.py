"""Reading of the HA manager's status, and checks for operations that depend on the manager."""

from agent.store.reader import GuestStore
from ha.status import MANAGER_STATUS, ManagerStatus, parse_manager_status
from kvorum.errors import NotFound, Refused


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
    """Raise Refused if HA is disarmed, or ConfigError if its status is damaged: it would leave a stopped guest off."""
    if (await manager_status(store)).is_disarmed:
        raise Refused(f"HA is disarmed and would not start {sid} again", remedy="run 'kvorum ha arm' first")
