"""Registers the removal of a deleted guest's permissions."""

from agent.access.guest_cleanup import remove_permissions
from agent.services.registry import Registry


def register(registry: Registry) -> None:
    registry.on_guest_delete(remove_permissions)
