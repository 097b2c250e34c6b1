"""Replacement of a container's root file system with another OCI image, and the way back.

The old root volume stays as `unusedN`, and `previous-image` holds its identity and the settings that belonged to it.
"""

import asyncio
import secrets
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from urllib.parse import quote, unquote

from agent.background import irreversibly
from agent.hypervisors.driver import RunState
from agent.hypervisors.lxc import oci
from agent.hypervisors.lxc.setup.tree import RootTree
from agent.storage.sources import local_path
from agent.tasks import TaskHandle
from agent.tasks.outage import retrying
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.config import GuestConfig
from kvorum.config.guest import UNUSED_KEY
from kvorum.config.options import is_enabled
from kvorum.config.pending import pending_changes
from kvorum.errors import InvalidInput, KvorumError, NotFound, Refused, Timeout
from kvorum.ids import Vmid, Volid, parse_volid

from .container_image import fill_root
from .context import OperationContext
from .disk_config import parse_disk, size_of
from .hooks import run_hook
from .inventory import GuestFile, GuestKind
from .power import SHUTDOWN_TIMEOUT_S, start_now
from .unused import own_disks, track_unused
from .volume_activation import deactivate_guest
from .volume_allocation import VolumeSpec, disk_bytes, make_volumes

PREVIOUS_KEY = "previous-image"
# How long the restarted program must run for the task to succeed.
SETTLE_S = 3.0
_IDENTITY_KEY = "root-id"
_IDENTITY_FILE = ".kvorum-root-id"
_EXT4_UUID_OFFSET = 0x468
_PLAIN_KEYS = ("entrypoint", "ostype", oci.IMAGE_KEY)


def require_replaceable(file: GuestFile) -> None:
    """Raise Refused unless the guest's root file system may be replaced."""
    config, action = file.config, f"cannot replace the image of guest {file.vmid}"
    if file.kind is not GuestKind.container or "rootfs" not in own_disks(file, config):
        raise Refused(f"{action}: it is not a container with a root volume of its own")
    if is_enabled(config, "template") or is_enabled(config, "protection"):
        raise Refused(f"{action}: it is protected or a template")
    if oci.IMAGE_KEY not in config and "entrypoint" not in config:
        raise Refused(f"{action}: it was not made from an OCI image")
    if "lxc.idmap" in config:
        raise Refused(f"{action}: a new root file system would not have the owners of its lxc.idmap")
    if pending := sorted(pending_changes(config).keys() & {"rootfs", "unprivileged", *_PLAIN_KEYS}):
        raise Refused(f"{action}: {pending[0]} has a pending change", remedy="restart the container, or revert it")


async def update_image(context: OperationContext, handle: TaskHandle, vmid: Vmid, template: Volid | None) -> None:
    """Switch to a new root volume made from `template`, or without one to the previous. Restarts a running container."""
    async with context.queue.queue_slot(vmid, "update image", timeout_s=TASK_QUEUE_TIMEOUT_S):
        file = await context.own_unlocked(vmid, handle)
        require_replaceable(file)
        await _is_running(context, file)
        if template:
            config = await _with_new_root(context, handle, file, template)
        else:
            config = await _with_previous_root(context, file)
        old = Volid(parse_disk("rootfs", file.config["rootfs"]).volume)
        identity = await _identity(context, old, is_marking=True)
        config = track_unused(file, config.set(PREVIOUS_KEY, _recorded(file.config, identity)))
        # The container has kept running while the image was unpacked.
        if was_running := await _is_running(context, file):
            await context.still_own(file)
            await run_hook(context, handle, file, "pre-stop")
            handle.progress(-1.0, "shutdown")
            try:
                await context.drivers[file.kind].shutdown(vmid, timeout_s=SHUTDOWN_TIMEOUT_S)
            except Timeout as error:
                remedy = f"its program may ignore the signal; run 'kvorum ct stop {vmid}', and then update it"
                raise Timeout(error.message, remedy=remedy) from error
        try:
            if was_running:
                await deactivate_guest(file, await context.storages())
            written = await irreversibly(context.rewrite(file, config, reason="replace the image"))
        except KvorumError:
            if was_running:
                await start_now(context, handle, await retrying(handle.log, lambda: context.own_unlocked(vmid, handle)))
            raise
        handle.commit()
        rollback = f"'kvorum ct update-image {vmid} --rollback'"
        if identity:
            handle.log(f"{old} is kept as an unused disk; {rollback} returns to it")
        else:
            handle.warn(f"{old} is kept as an unused disk, but is missing or full, so a rollback cannot return to it")
        if was_running:
            await start_now(context, handle, written)
            await asyncio.sleep(SETTLE_S)
            if (await context.observe(written)).state is RunState.stopped:
                raise Refused(
                    f"the image of container {vmid} was replaced, but it stopped within {SETTLE_S:g} s of its start",
                    remedy=f"see 'kvorum ct log {vmid}'; to go back, run {rollback} and start it",
                )


async def _is_running(context: OperationContext, file: GuestFile) -> bool:
    """Return whether the container runs. Raises Refused if it cannot be restarted here."""
    state = (await context.observe(file)).state
    if state is RunState.paused:
        raise Refused(f"container {file.vmid} is paused", remedy="resume it first")
    if state is RunState.running and await context.is_ha_managed(file):
        raise Refused(f"HA manages container {file.vmid}", remedy="stop it first")
    return state is RunState.running


async def _with_new_root(
    context: OperationContext, handle: TaskHandle, file: GuestFile, template: Volid
) -> GuestConfig:
    storages, root = await context.storages(), parse_disk("rootfs", file.config["rootfs"])
    await storages.describe(template)
    if not await asyncio.to_thread(oci.transport, storages.path(template)):
        raise InvalidInput(f"{template} is not an OCI image", field="template", remedy="see 'kvorum image pull'")
    volid = Volid(root.volume)
    spec = VolumeSpec(root, parse_volid(volid)[0], size_of(root) or 0, "", "")
    if storages.format(volid) != "subvol":
        spec = replace(spec, size_bytes=await storages.size(volid))
    await context.quotas.reserve_config(handle, file.vmid, file.config, disk_bytes([spec]))
    made = await make_volumes(context, handle, file.vmid, file.kind, [spec])
    if oci.has_own_entrypoint(file.config):
        handle.log("the container keeps its entrypoint; delete that setting before an update to use the image's")
    config = file.config.set("rootfs", made["rootfs"]).without("ostype")
    return await fill_root(context, handle, file.vmid, config, template)


async def _identity(context: OperationContext, volid: Volid, *, is_marking: bool = False) -> str:
    """Return what distinguishes a root volume from a later one of the same name, or an empty string."""
    with suppress(NotFound, OSError):
        async with (await context.storages()).opened(volid, local=True) as source:
            return await asyncio.to_thread(_read_identity, local_path(source), is_marking=is_marking)
    return ""


def _read_identity(path: Path, *, is_marking: bool) -> str:
    """Return the UUID of a file system, or the marker in a directory, which `is_marking` writes first. Blocks."""
    if not path.is_dir():
        with path.open("rb") as volume:
            volume.seek(_EXT4_UUID_OFFSET)
            return volume.read(16).hex()
    tree = RootTree(path, path.stat().st_uid, path.stat().st_gid)
    if is_marking:
        tree.write(_IDENTITY_FILE, secrets.token_hex(16))
    return "".join(filter(str.isalnum, tree.read(_IDENTITY_FILE)[:32]))


def _recorded(config: GuestConfig, identity: str) -> str:
    keys = ("rootfs", *_PLAIN_KEYS, *oci.RAW_KEYS)
    pairs = [*(pair for pair in config.pairs() if pair[0] in keys), (_IDENTITY_KEY, identity)]
    return quote("".join(f"{key}: {value}\n" for key, value in pairs), safe="/:=")


async def _with_previous_root(context: OperationContext, file: GuestFile) -> GuestConfig:
    """Return the config with the previous image. Users can edit the record, so only an image's settings are taken."""
    old = GuestConfig.parse(unquote(file.config.get(PREVIOUS_KEY, "")))
    unused = {volid for key, volid in own_disks(file, file.config).items() if UNUSED_KEY.fullmatch(key)}
    if (
        not ("rootfs" in old and old.get(_IDENTITY_KEY))
        or (root := parse_disk("rootfs", old["rootfs"])).volid not in unused
        or await _identity(context, Volid(root.volume)) != old[_IDENTITY_KEY]
    ):
        remedy = "update it to the old image instead"
        raise Refused(f"container {file.vmid} has no previous root volume among its unused disks", remedy=remedy)
    current = parse_disk("rootfs", file.config["rootfs"])
    config = file.config.set("rootfs", current.at(root.volume).render(size=root.properties.get("size")))
    for key in _PLAIN_KEYS:
        config = config.set(key, old[key]) if key in old else config.without(key)
    return oci.with_raw(
        config, [(key, text) for key, text in old.pairs() if key in oci.RAW_KEYS and oci.is_one_line(text)]
    )
