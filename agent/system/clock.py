"""Finds the service that synchronizes the host's clock."""

from kvorum.errors import KvorumError

from . import systemd
from .service_rules import TIME_SERVICES


async def time_service() -> str:
    """Return the name of the running time service, or "" if there is none or systemd cannot be asked."""
    try:
        states = await systemd.states(TIME_SERVICES) if systemd.is_booted() else []
    except KvorumError:
        return ""
    return next((one.unit for one in states if one.active_state == "active"), "")
