"""A trial run of the hypervisor's config generation, which finds invalid combinations of valid settings."""

from dataclasses import replace

from agent.cloudinit.documents import documents
from agent.devices import passthrough
from agent.hypervisors.bridges import read_bridges
from agent.hypervisors.kvm import host_support, settings
from agent.hypervisors.kvm.domain_xml import describe
from agent.hypervisors.kvm.driver import KvmDriver
from agent.hypervisors.lxc.config import LxcHost, lxc_config
from agent.hypervisors.lxc.driver import LxcDriver
from agent.hypervisors.lxc.raw_keys import require_known_keys
from agent.storage import Storages
from kvorum.config.pending import effective
from kvorum.errors import KvorumError
from kvorum.preflight import Obstacle

from . import cloudinit_drive
from .context import OperationContext, resolve
from .inventory import GuestFile


async def hardware_obstacles(
    context: OperationContext, file: GuestFile, storages: Storages | None = None
) -> list[Obstacle]:
    """Return the first error that this node's driver would raise for the config, with its pending changes.

    `storages` is for a guest that is not imported yet. Its bridges and host devices are then left out of the check.
    """
    driver = context.drivers[file.kind]
    try:
        # `vmgenid: 1` is replaced with a UUID during the start.
        file = replace(file, text=effective(file.config).without("vmgenid").render())
        guest = resolve(file, storages or await context.storages())
        if cloudinit_drive.drives(file):
            documents(file.vmid, file.config, {})
        bridges = {} if storages else read_bridges(guest.config.numbered("net").values())
        if isinstance(driver, KvmDriver):
            if passthrough.requests(guest.config) and storages is None:
                devices = await passthrough.resolve(context.store, file.node, guest.config, {}, lambda _: None)
                guest = replace(guest, devices=devices)
            describe(guest, replace(driver.host, bridges=bridges))
            host_support.require_firmware(guest.config)
            if "-" in (machine := settings.machine(guest.config)):
                host_support.resolve_machine(machine, await driver.machine_types())
        elif isinstance(driver, LxcDriver):
            # Device lines need the host's device numbers; the preflight check has found their paths.
            config = guest.config.without(*(f"dev{number}" for number in guest.config.numbered("dev")))
            lxc_config(replace(guest, config=config), LxcHost(v1_controllers=frozenset(), bridges=bridges))
            require_known_keys(config)
    except KvorumError as error:
        key = error.details.get("field", "")
        parts = ("" if key in error.message else key, error.message, error.remedy)
        return [Obstacle("config", key, "", ": ".join(filter(None, parts)))]
    return []
