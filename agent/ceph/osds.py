"""Creates, replaces and destroys this node's OSDs with ceph-volume."""

import asyncio
import re
import shlex
import shutil
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from agent.guests.context import OperationContext
from agent.host.commands import run
from agent.storage.environment import local_lock
from agent.storage.host_disks import HostDisk, find_disk
from agent.tasks import TaskHandle, UndoStep, current_task
from kvorum.config.sizes import GIB, MIB
from kvorum.errors import CommandFailed, InvalidInput, NotFound, Refused, Timeout
from kvorum.v1 import ceph_pb2 as pb

from . import UNDO_OSD, conf, daemons, host, reports, rules, upkeep
from .cluster import DATA, TIMEOUT_S, Ceph, wait_for, write_keyring
from .host import Volume

VOLUME_S = 1200.0
SHORT_RECOVERY_S = 120.0
_KEY = re.compile(r"[A-Za-z0-9+/]{38,}==?")
_SURE = {"force": True, "yes_i_really_mean_it": True}
# The disk and size in bytes of the `db` and `wal` volumes.
Extras = dict[str, tuple[HostDisk, int]]


async def _ceph_volume(*arguments: str) -> None:
    # It must not outlive the agent, which undoes an interrupted task when it starts again.
    command = ["setpriv", "--pdeathsig", "KILL", "ceph-volume", "lvm", *arguments]
    done = await run(command, timeout_s=VOLUME_S, ok_codes=range(-64, 256))
    output = _KEY.sub("(key)", (done.stdout + done.stderr).decode(errors="replace")).strip()
    if task := current_task():
        task.log(f"{shlex.join(command[3:])}\n{output}".strip())
    if done.returncode:
        last = output.rpartition("\n")[2].removeprefix("--> ")
        raise CommandFailed(f"ceph-volume lvm {arguments[0]}: {last}", remedy="see /var/log/ceph/ceph-volume.log")


async def _erase(volumes: Sequence[Volume]) -> None:
    """Remove logical volumes, and leave a disk empty if they were its last."""
    for path in sorted({str(one.details["lv_path"]) for one in volumes}):
        await _ceph_volume("zap", "--destroy", path)
    left = {one.details["vg_name"] for one in await host.volumes()}
    for device in sorted({device for one in volumes if one.details["vg_name"] not in left for device in one.devices}):
        await _ceph_volume("zap", device)


async def undo_prepare(ceph: Ceph, arguments: Mapping[str, str]) -> None:
    """Remove what exists of an OSD that was never started."""
    for one in (await ceph.ask("osd dump"))["osds"]:
        if one["uuid"] == arguments["uuid"]:
            await _retire(one)
            await ceph.ask(arguments["command"], id=one["osd"], **_SURE)
    await _erase([one for one in await host.volumes() if one.osd_uuid == arguments["uuid"]])


async def _check_disks(ceph: Ceph, guests: OperationContext, empty: Sequence[HostDisk], extras: Extras) -> None:
    found = await host.volumes()
    # After a failure, ceph-volume erases the volumes with the new OSD's number, whichever cluster they belong to.
    if foreign := [one for one in found if one.cluster not in ("", conf.get(ceph.config, "fsid"))]:
        name = ", ".join(foreign[0].devices) or foreign[0].details["lv_path"]
        remedy = f"unplug it, or run 'kvorum disk remove-pool {foreign[0].details['vg_name']} --type lvm --wipe'"
        raise Refused(f"{name} holds an OSD of another Ceph cluster", remedy=remedy)
    kinds = {disk.path: {one.type for one in found if disk.path in one.devices} for disk, _ in extras.values()}
    unshared = [disk for disk, _ in extras.values() if not (kinds[disk.path] and kinds[disk.path] <= {"db", "wal"})]
    await host.require_unused(guests, [*empty, *unshared])


async def _make(ceph: Ceph, handle: TaskHandle, disk: HostDisk, extras: Extras, options: Sequence[str]) -> str:
    """Create and start an OSD. Return its name."""
    caps = ["mon", "allow profile bootstrap-osd"]
    keyring = await ceph.raw("auth get-or-create", entity="client.bootstrap-osd", caps=caps)
    write_keyring(DATA / "bootstrap-osd/ceph.keyring", keyring)
    undo = {"uuid": str(uuid.uuid4()), "command": "osd destroy" if "--osd-id" in options else "osd purge"}
    handle.undo(partial(undo_prepare, ceph, undo), UndoStep(kind=UNDO_OSD, arguments=undo))
    arguments = ["--data", disk.path, "--osd-fsid", undo["uuid"], *options]
    for kind, (device, size) in extras.items():
        arguments += [f"--block.{kind}", device.path, f"--block.{kind}-size", f"{size // MIB}M"]
    await _ceph_volume("prepare", *arguments)
    volume = host.osd_on(disk.path, await host.volumes(), await ceph.ask("osd dump"))
    if volume is None:
        raise CommandFailed(f"ceph-volume created no OSD on {disk.path}", remedy="see /var/log/ceph/ceph-volume.log")
    # From its first start the OSD may hold data.
    handle.commit()
    return await _activate(ceph, handle, volume)


async def _activate(ceph: Ceph, handle: TaskHandle, volume: Volume) -> str:
    daemon = f"osd.{volume.osd}"
    await host.systemctl("reset-failed", host.unit(daemon), is_optional=True)
    await _ceph_volume("activate", "--bluestore", volume.osd, volume.osd_uuid)
    await daemons.wait_until_running(ceph, [daemon])
    handle.log(f"{daemon} is up")
    return daemon


def _options(device_class: str, *, is_encrypted: bool) -> list[str]:
    return (["--crush-device-class", device_class] if device_class else []) + ["--dmcrypt"] * is_encrypted


async def check_request(request: pb.CreateCephOsdRequest) -> str:
    """Return the name of the new OSD's disk. Raises InvalidInput or NotFound."""
    rules.checked("device_class", request.device_class)
    for kind, device, gib in (
        ("db", request.db_device, request.db_size_gib),
        ("wal", request.wal_device, request.wal_size_gib),
    ):
        if gib and not (device and 0.5 <= gib < 1e9):
            raise InvalidInput(
                f"invalid {kind} size", field=f"{kind}_size_gib", remedy="name a disk, and 0.5 GiB or more"
            )
    return (await find_disk(request.device)).path.rpartition("/")[2]


async def create(ceph: Ceph, guests: OperationContext, handle: TaskHandle, request: pb.CreateCephOsdRequest) -> None:
    disk = await find_disk(request.device)
    wanted = {
        "db": (request.db_device, request.db_size_gib, 10),
        "wal": (request.wal_device, request.wal_size_gib, 100),
    }
    extras = {
        kind: (await find_disk(device), int(gib * GIB) or disk.size_bytes // part)
        for kind, (device, gib, part) in wanted.items()
        if device
    }
    if len({disk.path, *(one.path for one, _ in extras.values())}) <= len(extras):
        raise InvalidInput("the data, DB and WAL disks must differ", field="db_device", remedy="name each disk once")
    async with local_lock("disk setup"):
        await host.prepare(ceph, "osd")
        if volume := host.osd_on(disk.path, await host.volumes(), await ceph.ask("osd dump")):
            if f"osd.{volume.osd}" in await reports.running(ceph, {"osd"}):
                raise Refused(f"{disk.path} is in use by osd.{volume.osd}", remedy="choose another disk")
            handle.log(f"{disk.path} already holds osd.{volume.osd}, which keeps its data and settings")
            await _activate(ceph, handle, volume)
            return
        await _check_disks(ceph, guests, [disk], extras)
        await _make(ceph, handle, disk, extras, _options(request.device_class, is_encrypted=request.encrypted))


async def _find(ceph: Ceph, number: int) -> tuple[rules.Json, str, list[Volume]]:
    """Return an OSD's entry in the map, its host, and its volumes on this node."""
    osdmap, tree = await ceph.ask_all("osd dump", "osd tree")
    osd = next((one for one in osdmap["osds"] if one["osd"] == number), None)
    if osd is None:
        raise NotFound(f"Ceph has no osd.{number}", remedy="see 'kvorum ceph osd list'")
    osd["class"] = next((one.get("device_class", "") for one in tree["nodes"] if one["id"] == number), "")
    owner = next((name for name, osds in rules.osds_by_host(tree).items() if number in osds), ceph.node)
    # A destroyed OSD has no UUID any more.
    mine = (conf.get(ceph.config, "fsid"), str(number))
    found = [one for one in await host.volumes() if (one.cluster, one.osd) == mine]
    return osd, owner, [one for one in found if one.osd_uuid == osd["uuid"] or "destroyed" in osd["state"]]


async def _retire(osd: rules.Json) -> None:
    """Stop an OSD permanently, also if its disk is gone."""
    daemon = f"osd.{osd['osd']}"
    await host.systemctl("stop", host.unit(daemon))
    await host.systemctl("disable", f"ceph-volume@lvm-{osd['osd']}-{osd['uuid']}", is_optional=True)
    await host.systemctl("disable", "--runtime", host.unit(daemon), is_optional=True)
    # This closes an encrypted volume.
    with suppress(CommandFailed):
        await _ceph_volume("deactivate", str(osd["osd"]), osd["uuid"])
    if (path := host.directory(daemon)).is_mount():
        await run(["umount", path], timeout_s=TIMEOUT_S)
    await asyncio.to_thread(shutil.rmtree, path, ignore_errors=True)


async def delete(ceph: Ceph, handle: TaskHandle, request: pb.DeleteCephOsdRequest) -> None:
    daemon = f"osd.{request.osd}"
    async with daemons.lock(ceph), local_lock("disk setup"):
        osd, owner, volumes = await _find(ceph, request.osd)
        if owner != ceph.node and (osd["up"] or request.cleanup):
            raise Refused(f"{daemon} is on {owner}", remedy="destroy it there")
        await daemons.require_offline(ceph, daemon, owner)
        if not request.force and (refusal := await reports.refusal(ceph, "destroy", daemon)):
            remedy = f"run 'kvorum ceph osd out {request.osd}' and wait, use 'kvorum ceph osd replace', or add --force"
            raise Refused(f"cannot destroy {daemon}: {refusal.rstrip('.')}", remedy=remedy)
        handle.commit()
        if owner == ceph.node:
            await _retire(osd)
            await daemons.wait_until_running(ceph, [daemon], is_running=False)
        await ceph.ask("osd purge", id=request.osd, **_SURE)
        # Ceph refuses this while the host has other OSDs.
        await ceph.send(("osd crush rm", {"name": owner}))
        handle.log(f"destroyed {daemon}")
        if request.cleanup:
            await _erase(volumes)


async def _wait_until_safe_to_stop(ceph: Ceph, handle: TaskHandle, daemon: str) -> None:
    """Wait briefly until Ceph is clean and can do without an OSD. Raises Refused.

    Ceph's status shows a change only seconds later, so a recovery can begin after the caller has seen it clean.
    """

    async def is_safe() -> bool:
        if problem := rules.recovery_problem(await ceph.ask("status")):
            raise Refused(problem)
        await daemons.require_ok_to_stop(ceph, [daemon])
        return True

    handle.progress(-1.0, f"waiting up to {SHORT_RECOVERY_S:g} s until Ceph can do without {daemon}")
    try:
        await wait_for(is_safe, "Ceph", timeout_s=SHORT_RECOVERY_S)
    except Timeout as error:
        raise Refused(f"cannot replace {daemon} while it runs: {error.message}", remedy=daemons.FORCE) from error
    handle.progress(-1.0, f"replace {daemon}")


async def _stop_for_replacement(ceph: Ceph, handle: TaskHandle, osd: rules.Json) -> None:
    """Stop an OSD if the others hold all its data. `safe-to-destroy` alone would need a host to spare."""
    daemon = f"osd.{osd['osd']}"
    if "destroyed" in osd["state"] or not await reports.refusal(ceph, "destroy", daemon):
        return
    if osd["up"]:
        await _wait_until_safe_to_stop(ceph, handle, daemon)
        await host.systemctl("stop", host.unit(daemon))
        handle.undo(partial(daemons.start, ceph, handle, [daemon]))
        await daemons.wait_until_running(ceph, [daemon], is_running=False)

    async def settled_groups() -> rules.Json:
        dump: rules.Json = await ceph.ask("pg dump", dumpcontents=["pgs_brief"])
        return dump if rules.have_taken_over(dump["pg_stats"], osd["osd"]) else {}

    try:
        dump = await wait_for(settled_groups, "the other OSDs to take over", timeout_s=60.0)
        status, osdmap = await ceph.ask_all("status", "osd dump")
        problem = rules.loss_problem(status, osdmap, dump["pg_stats"])
    except Timeout as error:
        problem = error.message
    if problem:
        raise Refused(f"{daemon} may hold the only copy of some data: {problem}", remedy=daemons.FORCE)


async def replace(ceph: Ceph, guests: OperationContext, handle: TaskHandle, request: pb.ReplaceCephOsdRequest) -> None:
    number = request.osd
    disk = await find_disk(request.device)
    async with daemons.lock(ceph), local_lock("disk setup"):
        osd, owner, volumes = await _find(ceph, number)
        if owner != ceph.node:
            raise Refused(f"osd.{number} is on {owner}", remedy=f"add --node {owner}")
        await host.prepare(ceph, "osd")
        old = [one for one in volumes if one.type in ("db", "wal") and one.devices]
        extras = {one.type: (await find_disk(one.devices[0]), int(one.details["lv_size"])) for one in old}
        on_disk = [one for one in await host.volumes() if disk.path in one.devices]
        is_same_disk = bool(on_disk) and all(one in volumes and one.type == "block" for one in on_disk)
        await _check_disks(ceph, guests, [] if is_same_disk else [disk], extras)
        # The monitors hold each encrypted OSD's key. An interrupted replacement has deleted it, so then any key counts.
        prefix = "dm-crypt/osd/" + ("" if "destroyed" in osd["state"] else osd["uuid"])
        is_encrypted = any(key.startswith(prefix) for key in await ceph.ask("config-key ls"))
        metadata = (await ceph.send(("osd metadata", {"id": number})))[0]
        if not metadata.status and metadata.value.get("bluefs_dedicated_db") == "1" and "db" not in extras:
            handle.warn(f"the DB volume of osd.{number} is gone, so the new OSD keeps its DB on {disk.path}")
        if not request.force:
            await _stop_for_replacement(ceph, handle, osd)
        handle.commit()
        await _retire(osd)
        await daemons.wait_until_running(ceph, [f"osd.{number}"], is_running=False)
        await ceph.ask("osd destroy", id=number, **_SURE)
        await _erase(old + (on_disk if is_same_disk else []))
        options = ["--osd-id", str(number), *_options(osd["class"], is_encrypted=is_encrypted)]
        daemon = await _make(ceph, handle, disk, extras, options)
        weight = disk.size_bytes / (1 << 40)
        await ceph.ask_all(("osd crush reweight", {"name": daemon, "weight": weight}), ("osd in", {"ids": [daemon]}))
    await upkeep.wait_for_recovery(ceph, handle)


async def update(ceph: Ceph, request: pb.UpdateCephOsdRequest) -> None:
    name = str(request.osd)
    await ceph.ask("osd info", id=request.osd)
    await ceph.ask(f"osd {request.action}", **({"who": name} if "scrub" in request.action else {"ids": [name]}))
