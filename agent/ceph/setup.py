"""Creates or joins a Ceph cluster. The guided set-up calls the agent's own API for each step, as root."""

import asyncio
import re
import time
import uuid
from collections.abc import Sequence
from contextlib import suppress
from itertools import groupby

import msgspec

from agent.context import AgentContext
from agent.datacenter import storage_config
from agent.guests.context import OperationContext
from agent.host.commands import run
from agent.storage.ceph import key_of
from agent.store import edit
from agent.store.cluster_lock import cluster_lock
from agent.tasks import TaskHandle
from kvorum.client.aio import AioClient, connect_aio
from kvorum.config.options.storage import setting
from kvorum.errors import AlreadyExists, InvalidInput, KvorumError, Refused, TaskFailed, Unreachable
from kvorum.v1 import ceph_pb2 as pb

from . import CONFIG, KEYRING, conf, host, rules, upkeep
from .cluster import TIMEOUT_S, Ceph
from .lookup import managed
from .plan import Existing, HostFacts, Plan, Step, disks_by_node, make_plan

FILE_MAX = 1 << 16
STEP_S = 1800


async def new_keyring(entity: str, *services: str) -> bytes:
    key = (await run(["ceph-authtool", "--gen-print-key"], timeout_s=TIMEOUT_S)).text.strip()
    return _keyring(entity, key, *services)


def _keyring(entity: str, key: str, *services: str) -> bytes:
    return "".join([f"[{entity}]\n\tkey = {key}\n", *(f'\tcaps {one} = "allow *"\n' for one in services)]).encode()


def _changed(text: str, request: pb.InitCephRequest, public: str, private: str) -> str:
    """Apply what a repeated `init` names to ceph.conf. Raises InvalidInput."""
    if request.size or request.min_size:
        size, min_size = conf.default_copies(text, request.size)
        min_size = request.min_size or min_size
        rules.check_copies(size, min_size, allows_one=request.allow_min_size_one)
        text = conf.with_values(
            text, "global", {"osd_pool_default_size": str(size), "osd_pool_default_min_size": str(min_size)}
        )
    return conf.with_networks(text, public, private)


async def init(context: AgentContext, request: pb.InitCephRequest) -> None:
    public = conf.parse_network(request.network, "network")
    private = conf.parse_network(request.cluster_network, "cluster_network")
    async with cluster_lock(context.paths.clusterfs_socket, "ceph-init"):
        if ceph := await managed(context, linearizable=True):
            conf.check_new_networks(ceph.config, public, private, await host.addresses())
            await ceph.change_config(lambda text: _changed(text, request, public, private), "change the defaults")
            return
        size = request.size or 3
        min_size = request.min_size or min(size, 2)
        rules.check_copies(size, min_size, allows_one=request.allow_min_size_one)
        own = [one for one in await host.addresses() if one.startswith(f"{context.require_identity().address}/")]
        if not (public := public or conf.parse_network("".join(own[:1]), "network")):
            raise InvalidInput("cannot tell this node's network", field="network", remedy="name it")
        text = conf.initial(str(uuid.uuid4()), size, min_size, is_single_host=request.single_host)
        keyring = await new_keyring("client.admin", *host.TYPES)
        await _store(Ceph(context, conf.with_networks(text, public, private), keyring), "create the configuration")


async def _store(ceph: Ceph, reason: str) -> None:
    store = ceph.context.store
    present = (await edit.load(store, CONFIG, linearizable=True))[0].decode(errors="replace")
    if present and conf.get(present, "fsid") != conf.get(ceph.config, "fsid"):
        raise AlreadyExists(f"{CONFIG} in the store belongs to another Ceph cluster", remedy="remove it first")
    # The key comes first, so that an interruption leaves no ceph.conf without it.
    await store.write(KEYRING, ceph.keyring, parents=True, reason=f"ceph: {reason}")
    await store.write(CONFIG, ceph.config.encode(), reason=f"ceph: {reason}")


def to_join(context: AgentContext, request: pb.JoinCephRequest) -> Ceph:
    """Validate the files of an existing cluster. Raises InvalidInput."""
    if max(len(request.config), len(request.keyring)) > FILE_MAX:
        raise InvalidInput(f"a file is larger than {FILE_MAX} bytes", field="config", remedy="check the file names")
    remedy = "use the cluster's ceph.conf, or the output of 'ceph config generate-minimal-conf'"
    if any(key == "key" for _, key in conf.settings(request.config)):
        raise InvalidInput("ceph.conf contains a key, which auditors could read", field="config", remedy="remove it")
    for key, pattern in (("fsid", "[0-9a-fA-F-]{36}"), ("mon_host", ".+")):
        if not re.fullmatch(pattern, conf.get(request.config, key)):
            raise InvalidInput(f"ceph.conf has no valid {key} in [global]", field="config", remedy=remedy)
    try:
        key = key_of(request.keyring, "admin")
    except InvalidInput as error:
        raise InvalidInput(error.message, field="keyring", remedy="use ceph.client.admin.keyring") from None
    return Ceph(context, conf.with_own_keyrings(request.config), _keyring("client.admin", key, *host.TYPES))


async def join(ceph: Ceph, handle: TaskHandle) -> None:
    monmap, versions, _ = await ceph.ask_all("mon dump", "mon versions", ("auth get", {"entity": "mon."}))
    if monmap["fsid"] != conf.get(ceph.config, "fsid").lower():
        raise Refused(f"the monitors belong to the Ceph cluster {monmap['fsid']}", remedy="check fsid and mon_host")
    own = await host.release()
    releases = [rules.release_of(one) for one in versions]
    if problem := rules.release_problem(own, releases, is_client=True):
        raise Refused(f"{ceph.node} cannot use this Ceph cluster: {problem}")
    if problem := rules.release_problem(own, releases):
        handle.warn(f"{ceph.node} can use the storage, but not run Ceph daemons: {problem}")
    async with cluster_lock(ceph.context.paths.clusterfs_socket, "ceph-init"):
        await _store(ceph, "join a cluster")
    handle.log(f"joined Ceph cluster {monmap['fsid']} with the monitors {', '.join(conf.monitors_of(monmap))}")


def _client(context: AgentContext) -> AioClient:
    return connect_aio(f"unix:{context.paths.socket}", timeout_s=TIMEOUT_S)


async def _facts(client: AioClient, node: str, devices: Sequence[str]) -> HostFacts | str:
    try:
        facts = msgspec.convert(await client.ceph.report("host", {"devices": " ".join(devices)}, node=node), HostFacts)
        before_s = time.time()
        time_s = await client.ceph.report("host", {"clock": "1"}, node=node)
    except KvorumError as error:
        return error.message
    return msgspec.structs.replace(facts, offset_s=time_s - min(max(time_s, before_s), time.time()))


async def _existing(context: AgentContext, guests: OperationContext) -> Existing:
    sections = (await storage_config.load(guests))[0]
    rules_text = (await edit.load(context.store, "firewall/cluster.fw"))[0]
    is_firewalled = bool(re.search(rb"(?mi)^enable:\s*1", rules_text)) and b"ceph(" not in rules_text.lower()
    storages = dict.fromkeys((one.id for one in sections), "")
    if not (ceph := await managed(context, linearizable=True)):
        return Existing(storages=storages, is_firewalled=is_firewalled)
    storages |= {one.id: setting(one, "pool") for one in upkeep.storages_on(ceph, sections) if one.type == "rbd"}
    with suppress(Unreachable):
        quorum, versions, mgrs, osdmap, tree = await ceph.ask_all(
            "quorum_status", "mon versions", "mgr dump", "osd dump", "osd tree"
        )
        managers = [mgrs["active_name"], *(one["name"] for one in mgrs["standbys"])]
        # An OSD's weight is its size in TiB.
        sizes = {one["id"]: int(one.get("crush_weight", 0) * (1 << 40)) for one in tree["nodes"]}
        return Existing(
            config=ceph.config,
            releases=tuple(map(rules.release_of, versions)),
            monitors=frozenset(one["name"] for one in quorum["monmap"]["mons"]),
            running=frozenset([*(f"mon.{one}" for one in quorum["quorum_names"]), *(f"mgr.{one}" for one in managers)]),
            osds={one["uuid"]: bool(one["up"]) for one in osdmap["osds"]},
            osd_bytes={name: [sizes.get(one, 0) for one in osds] for name, osds in rules.osds_by_host(tree).items()},
            pools=frozenset(one["pool_name"] for one in osdmap["pools"]),
            storages=storages,
            is_firewalled=is_firewalled,
        )
    # The first monitor may not have started yet.
    return Existing(config=ceph.config, storages=storages, is_firewalled=is_firewalled)


async def plan(context: AgentContext, guests: OperationContext, setup: pb.CephSetup) -> Plan:
    disks = disks_by_node(setup)
    here = context.require_identity().name
    members = [
        one
        for one in (await context.store.status()).members
        if not one.witness or one.name in (*disks, *setup.monitors)
    ]
    online = [one.name for one in members if one.connected or one.name == here]
    async with _client(context) as client:
        asking = asyncio.gather(*(_facts(client, node, disks.get(node, ())) for node in online))
        facts, existing = await asyncio.gather(asking, _existing(context, guests))
    hosts = {one.name: "it is offline" for one in members} | dict(zip(online, facts, strict=True))
    return make_plan(setup, dict(sorted(hosts.items())), existing)


def _is_local(step: Step) -> bool:
    """Return whether a step is independent of other nodes' steps: it creates a manager or an OSD."""
    return isinstance(step[1], pb.CreateCephOsdRequest) or getattr(step[1], "type", "") == "mgr"


async def _perform(client: AioClient, handle: TaskHandle, steps: Sequence[Step]) -> None:
    for text, request in steps:
        handle.progress(-1.0, text)
        try:
            if upid := await client.ceph.change(request):
                await client.tasks.wait(upid, timeout_s=STEP_S)
        except KvorumError as error:
            raise TaskFailed(f"cannot {text}: {error.message}", remedy="fix that, and repeat the set-up") from error


async def set_up(context: AgentContext, guests: OperationContext, handle: TaskHandle, setup: pb.CephSetup) -> None:
    async with cluster_lock(context.paths.clusterfs_socket, "ceph-setup", is_long=True), _client(context) as client:
        found = await plan(context, guests, setup)
        if found.problems:
            raise Refused("; ".join(found.problems))
        for warning in found.warnings:
            handle.log(f"caution: {warning}")
        for is_local, group in groupby(found.steps, _is_local):
            by_node: dict[str, list[Step]] = {}
            for step in group:
                by_node.setdefault(step[1].node if is_local else "", []).append(step)
            work = (_perform(client, handle, steps) for steps in by_node.values())
            for error in filter(None, await asyncio.gather(*work, return_exceptions=True)):
                raise error
    ceph = await managed(context, linearizable=True)
    assert ceph is not None
    await upkeep.wait_for_recovery(ceph, handle)
    handle.log(f"storage {setup.pool} is ready")
