"""Guest creation: reserve the VMID with a locked config, allocate volumes, then write the final config."""

import random
import time
import uuid
from collections.abc import Mapping
from dataclasses import dataclass, replace

from agent.hypervisors.kvm.host_support import qemu_version
from agent.hypervisors.lxc.setup.credentials import NO_LOGIN, RootLogin
from agent.tasks import TaskHandle, notice
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum._internal import hardware_version
from kvorum.config import GuestConfig
from kvorum.config.limits import check_config_size
from kvorum.config.options import is_enabled
from kvorum.config.tags import DEFAULT_TAG_RULES, TagRules
from kvorum.errors import InvalidInput
from kvorum.ids import Vmid, Volid, parse_volid
from kvorum.preflight import require_none

from .boot_order import with_default_order
from .container_image import fill_root
from .context import OperationContext
from .datacenter import MAC_PREFIX
from .defaults import assign_mac_addresses, complete_config
from .hardware_check import hardware_obstacles
from .inventory import GuestFile, GuestKind
from .normal_form import normalised, with_volume_sizes
from .power import start_now
from .preflight import check_resources
from .reservation import Reservation
from .schema import check_config
from .templates import convert_disks
from .volume_allocation import VolumeSpec, disk_bytes, make_volumes, plan_volumes
from .volume_writers import describe_rivals

_NO_ROOTFS = "a container needs a rootfs"


@dataclass(frozen=True, slots=True)
class CreatePlan:
    vmid: Vmid
    kind: GuestKind
    # The locked placeholder config, without the volumes that are still to be allocated.
    reserved: GuestConfig
    # The requested settings. Entries in `volume_specs` are later replaced with the allocated volumes.
    settings: Mapping[str, str]
    volume_specs: tuple[VolumeSpec, ...]
    template: str = ""
    description: str = ""
    warnings: tuple[str, ...] = ()
    login: RootLogin = NO_LOGIN
    # Logged without a warning, which clients would report as a failure.
    notices: tuple[str, ...] = ()

    @property
    def new_bytes(self) -> int:
        return disk_bytes(self.volume_specs)


def plan_create(
    vmid: Vmid,
    kind: GuestKind,
    settings: Mapping[str, str],
    *,
    template: str = "",
    login: RootLogin = NO_LOGIN,
    rng: random.Random,
    mac_prefix: str = MAC_PREFIX,
    tag_rules: TagRules = DEFAULT_TAG_RULES,
) -> CreatePlan:
    """Validate the settings and build a creation plan. Raises InvalidInput or ConfigError."""
    try:
        notices = check_config(settings, kind)
    except InvalidInput as error:
        if kind is GuestKind.container and "rootfs" not in settings:
            error.details["field.rootfs"] = _NO_ROOTFS
        raise
    settings = assign_mac_addresses(settings, random=rng, kind=kind, mac_prefix=mac_prefix)
    settings = normalised(settings, kind, {}, tag_rules)
    description = settings.pop("description", "")
    volume_specs = plan_volumes(settings, kind)
    if login != NO_LOGIN and not template:
        raise InvalidInput("a password or SSH keys can only be set with a container template", field="password")
    if kind is GuestKind.container:
        if "rootfs" not in settings:
            raise InvalidInput(_NO_ROOTFS, field="rootfs", remedy="add a setting such as rootfs=local:1")
        if template:
            parse_volid(template, field="template")
        elif any(spec.disk.key == "rootfs" for spec in volume_specs):
            raise InvalidInput("a new rootfs needs a template", field="template", remedy="local:vztmpl/NAME.tar.gz")
    elif template:
        raise InvalidInput(
            "a VM cannot be created from a container template", field="template", remedy="use import-from"
        )
    if kind is GuestKind.vm:
        config = complete_config(GuestConfig.of({"memory": "512", **settings}), random=rng)
        config = with_default_order(config)
        if hardware_version.KEY not in config:
            config = config.set(hardware_version.KEY, hardware_version.CURRENT)
        # The `meta` line selects fixed PCI slots.
        config = config.set("meta", f"ctime={int(time.time())}")
        if config.get("vmgenid", "1") == "1":
            config = config.set("vmgenid", str(uuid.UUID(int=rng.getrandbits(128), version=4)))
    else:
        config = GuestConfig.of({"memory": "512", "swap": "0", "arch": "amd64", **settings})
    check_config_size(config.with_description(description))
    reserved = config.without(*(spec.disk.key for spec in volume_specs)).set("lock", "create")
    return CreatePlan(
        vmid, kind, reserved, dict(config), volume_specs, template, description, (), login, tuple(notices)
    )


async def check_create(context: OperationContext, plan: CreatePlan, *, start: bool) -> CreatePlan:
    """Check the plan against this node, and return it with warnings and sizes. Raises InvalidInput or NotFound."""
    warnings = await check_resources(context, plan.kind, plan.settings, will_start=start)
    file = GuestFile(plan.vmid, plan.kind, context.node(), plan.reserved.without("boot", "bootdisk").render(), 0, 0)
    if start and plan.kind is GuestKind.vm:
        require_none(await hardware_obstacles(context, file), f"start guest {plan.vmid}")
    if plan.template:
        await (await context.storages()).describe(Volid(plan.template))
    settings = await with_volume_sizes(await context.storages(), plan.settings, plan.kind, {})
    notices = (*plan.notices, *await describe_rivals(context, file))
    return replace(plan, settings=settings, warnings=tuple(warnings), notices=notices)


async def create_guest(
    context: OperationContext,
    handle: TaskHandle,
    plan: CreatePlan,
    *,
    start: bool = False,
    new: Reservation | None = None,
) -> None:
    """Create the guest and optionally start it. Raises AlreadyExists if the VMID is in use in the cluster."""
    async with context.queue.queue_slot(plan.vmid, "create", timeout_s=TASK_QUEUE_TIMEOUT_S):
        new = new or Reservation(context, plan.vmid, plan.kind)
        await new.write(handle, plan.reserved)
        await context.quotas.reserve_config(handle, plan.vmid, plan.reserved, plan.new_bytes)
        if not start:  # a start reports them itself
            for warning in plan.warnings:
                handle.warn(warning)
            for text in plan.notices:
                notice(text, handle)
        made = await make_volumes(context, handle, plan.vmid, plan.kind, plan.volume_specs)
        config = GuestConfig.of({**plan.settings, **made})
        if plan.template and "rootfs" in made:
            config = await fill_root(context, handle, plan.vmid, config, Volid(plan.template), login=plan.login)
        if plan.kind is GuestKind.vm:
            # `creation-qemu` selects Proxmox VE's disk identities.
            config = config.set("meta", f"creation-qemu={await qemu_version()},{config['meta']}")
        if plan.kind is GuestKind.container and not is_enabled(config, "unprivileged"):
            handle.log("this container is privileged: its root user is root on the node; prefer unprivileged=1")
        # This commits the task: a failed start must not roll back the creation.
        file = await new.complete(handle, config.with_description(plan.description))
        if is_enabled(config, "template"):
            await convert_disks(context, handle, file)
        if start:
            await start_now(context, handle, await context.own(plan.vmid))
