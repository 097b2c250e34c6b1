"""Registers the hook that puts guest NICs on their bridges and VLANs."""

from functools import partial

from agent.network.host_files import HostFiles
from agent.network.nic_hook import PortHook, keep_attached
from agent.services.registry import Registry


def register(registry: Registry) -> None:
    registry.guests.add_nic_hook(PortHook())
    registry.add_loop("guest ports", partial(keep_attached, HostFiles.of(registry.context.paths)))
