"""Checks this node's replica and clock."""

import asyncio

from agent.doctor import store_faults
from agent.doctor.checks import Check
from agent.doctor.facts import Facts
from agent.host.paths import Paths
from agent.store.edit import load
from clusterfs import cluster_time
from clusterfs.client import StoreClient
from ha.config.settings import SETTINGS_CFG, parse_settings
from ha.leases import DEFAULT, Profile
from kvorum.errors import KvorumError
from kvorum.v1.replica_pb2 import GetReplicaStatusResponse

CATCH_UP_S = 3.0


async def check(facts: Facts, paths: Paths) -> list[Check]:
    # The quorum check reports a store that is down.
    if facts.identity is None or facts.view is None or not facts.view.is_active:
        return []
    async with StoreClient(paths.clusterfs_socket) as store:
        if (before := await store.status()).lag_entries:
            await asyncio.sleep(CATCH_UP_S)
        status, faults = await observe(store, facts.identity.name, before)
    found = [Check(one.kind, "failure" if one.is_error else "warning", one.cause, one.remedy) for one in faults]
    return found or [Check("store", "ok", f"the slowest recent sync took {status.sync_seconds * 1000:.0f} ms")]


async def observe(
    store: StoreClient, node: str, before: GetReplicaStatusResponse
) -> tuple[GetReplicaStatusResponse, list[store_faults.Fault]]:
    """Return the replica's status and the faults. It uses neither the disk nor a thread: a hung disk blocks both."""
    status = await store.status()
    profile = await _profile(store) if status.sync_seconds >= store_faults.SLOW_SYNC_S else DEFAULT
    verdict = cluster_time.read()
    return status, [
        *store_faults.of_replica(node, status, profile),
        *store_faults.of_lag(node, before, status),
        *store_faults.of_clock(node, verdict, offset_s=verdict.offset_s(), at_s=cluster_time.boottime_s()),
    ]


async def _profile(store: StoreClient) -> Profile:
    try:
        return parse_settings((await load(store, SETTINGS_CFG))[0]).profile
    except KvorumError:
        return DEFAULT
