"""Pools and file systems, and the storages on them."""

import asyncio
import json
import logging
from collections.abc import Iterable, Mapping, Sequence

from agent.datacenter import storage_config
from agent.guests.context import OperationContext
from agent.guests.volume_references import format_uses, uses_of_storage
from agent.host.commands import run
from agent.storage.schema import make_section
from agent.tasks import TaskHandle
from kvorum.config import Section
from kvorum.config.options.storage import setting
from kvorum.errors import AlreadyExists, InvalidInput, KvorumError, NotFound, Refused
from kvorum.ids import parse_storage_id
from kvorum.v1 import ceph_pb2 as pb

from . import conf, rules, upkeep
from .cluster import TIMEOUT_S, Ceph, wait_for

log = logging.getLogger(__name__)

PG_NUM = 32
# Less than a client waits for the request.
REVOKE_S = 8.0
_NEW = {"pg_autoscale_mode": "on", "application": "rbd"}
PoolRequest = pb.CreateCephPoolRequest | pb.UpdateCephPoolRequest


async def _require_free_id(guests: OperationContext, name: str) -> None:
    if (await storage_config.load(guests))[0].find(parse_storage_id(name, field="name")) is not None:
        raise AlreadyExists(f"storage '{name}' already exists", remedy="choose another name")


async def _names(ceph: Ceph) -> list[str]:
    return list(await ceph.ask("osd pool ls"))


async def create(ceph: Ceph, guests: OperationContext, handle: TaskHandle, request: pb.CreateCephPoolRequest) -> None:
    if request.name in await _names(ceph):
        raise AlreadyExists(f"pool {request.name} already exists", remedy="change it with 'kvorum ceph pool set'")
    given = request.options.get("size")
    size, min_size = conf.default_copies(ceph.config, int(rules.checked("size", given)) if given else 0)
    options = _NEW | {"size": str(size), "min_size": str(min_size)} | dict(request.options)
    settings = rules.pool_settings(
        options, {"size": 0, "min_size": 0}, allows_one=request.allow_min_size_one or ceph.allows_one_copy
    )
    if request.add_storage:
        await _require_free_id(guests, request.name)
        if options["application"] != "rbd":
            raise InvalidInput("only an rbd pool can be a storage", field="application", remedy="add no storage")
    await _create(ceph, handle, request.name, int(settings.pop("pg_num", PG_NUM)))
    # Ceph accepts a size of 1 as the default for new pools, but refuses to set it.
    if size == 1 and (await ceph.ask("osd pool get", pool=request.name, var="size"))["size"] == 1:
        del settings["size"]
    await _apply(ceph, guests, handle, request, settings)


async def _create(ceph: Ceph, handle: TaskHandle, name: str, pg_num: int) -> None:
    await ceph.ask("osd pool create", pool=name, pg_num=pg_num, pool_type="replicated")
    handle.undo(lambda: _delete(ceph, name))
    handle.log(f"created pool {name}")


async def _delete(ceph: Ceph, name: str) -> None:
    await ceph.ask("osd pool delete", pool=name, pool2=name, yes_i_really_really_mean_it=True)


async def update(ceph: Ceph, guests: OperationContext, handle: TaskHandle, request: pb.UpdateCephPoolRequest) -> None:
    present = await ceph.ask("osd pool get", pool=request.name, var="all")
    settings = rules.pool_settings(
        dict(request.options), present, allows_one=request.allow_min_size_one or ceph.allows_one_copy
    )
    if request.add_storage:
        await _require_free_id(guests, request.name)
    if wanted := settings.get("application"):
        uses = await ceph.ask("osd pool application get", pool=request.name)
        if uses and wanted not in uses:
            raise Refused(f"pool {request.name} is for {', '.join(uses)}", remedy=f"create another pool for {wanted}")

    async def restore() -> None:
        # Ceph omits the settings that are 0.
        for key in settings:
            if key != "application":
                await _set(ceph, request.name, key, str(present.get(key, 0)))
        handle.log("restored the earlier settings")

    handle.undo(restore)
    await _apply(ceph, guests, handle, request, settings)


async def _set(ceph: Ceph, name: str, key: str, value: str) -> None:
    await ceph.ask("osd pool set", pool=name, var=key, val=value, yes_i_really_mean_it=(key, value) == ("size", "1"))


async def _apply(
    ceph: Ceph, guests: OperationContext, handle: TaskHandle, request: PoolRequest, settings: dict[str, str]
) -> None:
    name = request.name
    for key, value in settings.items():
        handle.log(f"{key} = {value}")
        if key == "application":
            await ceph.ask("osd pool application enable", pool=name, app=value)
        else:
            await _set(ceph, name, key, value)
    handle.commit()
    if request.add_storage:

        async def is_reported() -> bool:
            return any(one["name"] == name for one in (await ceph.ask("df"))["pools"])

        await wait_for(is_reported, f"the manager to report pool {name}")
        await _add_storage(ceph, guests, handle, name, "rbd", options={"pool": name, "content": "images,rootdir"})


async def with_login(ceph: Ceph, name: str, kind: str, options: Mapping[str, str]) -> dict[str, str]:
    """Add the monitors to a new storage's options, and a key that opens nothing else, since QEMU gets that key."""
    found = {**options, "monhost": " ".join(conf.monitors_of(await ceph.ask("mon dump")))}
    section = make_section(name, kind, found)
    if kind == "rbd":
        known = await _names(ceph)
        wanted = list(filter(None, (setting(section, "pool"), section.get("data-pool"))))
        caps = ["mon", "allow r, profile rbd", "osd", ", ".join(f"profile rbd pool={one}" for one in wanted)]
    else:
        known = [one["name"] for one in await ceph.ask("fs ls")]
        wanted = [found.setdefault("fs-name", known[0] if known else "cephfs")]
        caps = ["mon", "allow r", "mds", f"allow rw fsname={wanted[0]}", "osd", f"allow rw tag cephfs data={wanted[0]}"]
    if absent := [one for one in wanted if rules.checked("name", one) not in known]:
        what = "pool" if kind == "rbd" else "file system"
        raise NotFound(f"Ceph has no {what} {absent[0]}", remedy="create it, or set monhost for another Ceph cluster")
    user = "-".join(["kvorum", kind, *wanted])
    keyring = await ceph.raw("auth get-or-create", entity=f"client.{user}", caps=caps)
    return found | {"username": user, "keyring": keyring.decode()}


async def revoke_login(ceph: Ceph, removed: Section, others: Iterable[Section]) -> None:
    """Delete the key that `with_login` made for a removed storage, unless another storage has it too."""
    user = removed.get("username", "")
    is_own = user.startswith(f"kvorum-{removed.type}-") and upkeep.storages_on(ceph, [removed])
    if not is_own or any(one.get("username") == user for one in others):
        return
    # A storage must also be removable when Ceph is gone.
    try:
        async with asyncio.timeout(REVOKE_S):
            await ceph.ask("auth rm", entity=f"client.{user}")
    except (KvorumError, TimeoutError):
        log.warning("Ceph still has the key of storage %s; run 'ceph auth rm client.%s'", removed.id, user)


async def _add_storage(
    ceph: Ceph, guests: OperationContext, handle: TaskHandle, name: str, kind: str, *, options: Mapping[str, str]
) -> None:
    await storage_config.add_storage(guests, name, kind, await with_login(ceph, name, kind, options))
    handle.log(f"added storage {name}")


async def _require_no_volumes(guests: OperationContext, storages: Sequence[Section]) -> None:
    files = await guests.inventory.all(linearizable=True)
    for one in storages:
        if uses := uses_of_storage(files, one.id):
            raise Refused(
                f"guests have volumes on storage '{one.id}': {format_uses(uses)}", remedy="move or delete them first"
            )


async def _remove_storages(
    ceph: Ceph, guests: OperationContext, kind: str, name: str, storages: Sequence[Section]
) -> None:
    for one in storages:
        await storage_config.remove_storage(guests, one.id)
    users = {f"kvorum-{kind}-{name}", *(setting(one, "username") for one in storages)}
    await ceph.ask_all(
        *(("auth rm", {"entity": f"client.{one}"}) for one in users if one.startswith(f"kvorum-{kind}-"))
    )


async def _objects(ceph: Ceph, pools: Sequence[str]) -> int:
    return sum(one["stats"]["objects"] for one in (await ceph.ask("df"))["pools"] if one["name"] in pools)


async def _content(ceph: Ceph, pool: rules.Json) -> str:
    """Describe what a pool holds, or return "" if it is empty."""
    name = pool["pool_name"]
    if "rbd" in pool["application_metadata"]:
        config, keyring = ceph.files()
        for listing in (["ls"], ["trash", "ls"], ["namespace", "ls"]):
            command = ["rbd", f"--conf={config}", f"--keyring={keyring}", "--format=json", *listing, f"--pool={name}"]
            if found := json.loads((await run(command, timeout_s=TIMEOUT_S)).stdout):
                return ", ".join(one if isinstance(one, str) else one["name"] for one in found[:5])
    stored = sum(one["stats"]["stored"] for one in (await ceph.ask("df"))["pools"] if one["name"] == name)
    # RBD leaves a few small objects. Images in another pool may keep their data in this one.
    return f"{stored} bytes" if stored > ((1 << 20) if "rbd" in pool["application_metadata"] else 0) else ""


async def delete(ceph: Ceph, guests: OperationContext, handle: TaskHandle, request: pb.DeleteCephPoolRequest) -> None:
    name = request.name
    pool = next((one for one in (await ceph.ask("osd dump"))["pools"] if one["pool_name"] == name), None)
    if pool is None:
        raise NotFound(f"Ceph has no pool {name}", remedy="see 'kvorum ceph pool list'")
    if not request.force and (content := await _content(ceph, pool)):
        raise Refused(f"pool {name} holds {content}", remedy="delete its content first, or lose it with --force")
    own = upkeep.storages_on(ceph, (await storage_config.load(guests))[0])
    using = [one for one in own if one.type == "rbd" and name in (setting(one, "pool"), one.get("data-pool"))]
    if request.remove_storages:
        await _require_no_volumes(guests, using)
    handle.commit()
    # The storages and their permissions must stay if Ceph refuses.
    await _delete(ceph, name)
    handle.log(f"destroyed pool {name}")
    if request.remove_storages:
        await _remove_storages(ceph, guests, "rbd", name, using)
    elif using:
        handle.log(f"kept the storage {', '.join(one.id for one in using)}; remove it with 'kvorum storage remove'")


async def _file_system(ceph: Ceph, name: str) -> rules.Json:
    return next(
        (one["mdsmap"] for one in (await ceph.ask("fs dump"))["filesystems"] if one["mdsmap"]["fs_name"] == name), {}
    )


async def create_fs(ceph: Ceph, guests: OperationContext, handle: TaskHandle, request: pb.CreateCephFsRequest) -> None:
    name = request.name
    pg_num = request.pg_num or PG_NUM
    pools = {f"{name}_data": pg_num, f"{name}_metadata": max(8, pg_num // 4)}
    if await _file_system(ceph, name) or pools.keys() & await _names(ceph):
        raise AlreadyExists(f"file system {name} or one of its pools already exists", remedy="choose another name")
    if not (await ceph.ask("fs dump"))["standbys"]:
        raise Refused("no metadata server is free", remedy="create one with 'kvorum ceph mds create'")
    if request.add_storage:
        await _require_free_id(guests, name)
    for pool, count in pools.items():
        await _create(ceph, handle, pool, count)
    await ceph.ask("fs new", fs_name=name, data=f"{name}_data", metadata=f"{name}_metadata")
    handle.commit()

    async def is_active() -> bool:
        return any(one["state"] == "up:active" for one in (await _file_system(ceph, name))["info"].values())

    await wait_for(is_active, f"file system {name} to become active")
    handle.log(f"file system {name} is active")
    if request.add_storage:
        options = {"fs-name": name, "content": "backup,iso,vztmpl"}
        await _add_storage(ceph, guests, handle, name, "cephfs", options=options)


async def delete_fs(ceph: Ceph, guests: OperationContext, handle: TaskHandle, request: pb.DeleteCephFsRequest) -> None:
    name = request.name
    listed = await ceph.ask("fs ls")
    found = next((one for one in listed if one["name"] == name), None)
    if found is None:
        raise NotFound(f"Ceph has no file system {name}", remedy="see 'kvorum ceph fs list'")
    if not request.force and (await _file_system(ceph, name))["up"] and await _objects(ceph, found["data_pools"]):
        raise Refused(f"file system {name} is active and holds files", remedy="delete them, or lose them with --force")
    own = upkeep.storages_on(ceph, (await storage_config.load(guests))[0])
    using = [one for one in own if one.type == "cephfs" and one.get("fs-name", listed[0]["name"]) == name]
    if not request.remove_storages and (enabled := [one.id for one in using if not one.get_bool("disable")]):
        raise Refused(f"storage {enabled[0]} uses file system {name}", remedy="disable it, or add --remove-storages")
    handle.commit()
    if request.remove_storages:
        await _remove_storages(ceph, guests, "cephfs", name, using)
    await ceph.ask("fs fail", fs_name=name)
    await ceph.ask("fs rm", fs_name=name, yes_i_really_mean_it=True)
    for pool in (found["metadata_pool"], *found["data_pools"]) if request.remove_pools else ():
        await _delete(ceph, pool)
    handle.log(f"destroyed file system {name}")
