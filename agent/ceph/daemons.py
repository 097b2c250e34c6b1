"""Creates, removes, starts and stops this node's monitors, managers and metadata servers. Creation can be repeated."""

import asyncio
import shutil
import tempfile
import time
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path

from agent.guests.context import OperationContext
from agent.host.commands import run
from agent.store.cluster_lock import cluster_lock
from agent.system import systemd
from agent.tasks import TaskHandle
from kvorum.errors import AlreadyExists, InvalidInput, NotFound, Refused, Unreachable
from kvorum.v1 import ceph_pb2 as pb

from . import conf, host, reports, upkeep
from .cluster import DATA, TIMEOUT_S, Ceph, wait_for, write_keyring
from .setup import new_keyring

FORCE = "wait until Ceph has recovered, or accept the risk with --force"
_CAPS = {
    "mgr": ["mon", "allow profile mgr", "osd", "allow *", "mds", "allow *"],
    "mds": ["mon", "allow profile mds", "osd", "allow rwx", "mds", "allow *"],
}


def lock(ceph: Ceph) -> AbstractAsyncContextManager[None]:
    """Serialise changes to daemons, because Ceph's answer about one assumes that no other one stops."""
    return cluster_lock(ceph.context.paths.clusterfs_socket, "ceph-daemons", is_long=True)


async def _row(ceph: Ceph, daemon: str) -> dict[str, object]:
    kind, _, name = daemon.partition(".")
    return next((one for one in await reports.daemons(ceph, kind) if one["name"] == name), {})


async def start(ceph: Ceph, handle: TaskHandle, daemons: Sequence[str], action: str = "start") -> None:
    units = [host.unit(one) for one in daemons]
    handle.log(f"{action} {', '.join(daemons)}")
    # The units allow only three starts in half an hour.
    await host.systemctl("reset-failed", *units, is_optional=True)
    await host.systemctl(action, *units)


async def wait_until_running(ceph: Ceph, daemons: Sequence[str], *, is_running: bool = True) -> None:
    async def is_done() -> bool:
        running = await reports.running(ceph, {one.partition(".")[0] for one in daemons})
        return all((one in running) == is_running for one in daemons)

    remedy = f"see 'kvorum node journal {ceph.node} --unit {host.unit(daemons[0])}', and check the firewall"
    await wait_for(is_done, f"{', '.join(daemons)} to {'start' if is_running else 'stop'}", remedy=remedy)


async def create(ceph: Ceph, guests: OperationContext, handle: TaskHandle, request: pb.CreateCephDaemonRequest) -> None:
    kind = request.type
    daemon = f"{kind}.{request.id or ceph.node}"
    is_first = kind == "mon" and not conf.get(ceph.config, "mon_host")
    async with lock(ceph) if kind == "mon" else nullcontext():
        if kind == "mon":
            # Another node may have created the first monitor meanwhile.
            await ceph.change_config(lambda text: text, "reload")
            await _make_monitor(ceph, handle, daemon, request.address)
        else:
            await host.prepare(ceph, kind)
            if (other := (await _row(ceph, daemon)).get("host")) not in (None, ceph.node):
                raise AlreadyExists(f"{daemon} already exists on {other}", remedy="choose another ID")
            keyring = await ceph.raw("auth get-or-create", entity=daemon, caps=_CAPS[kind])
            write_keyring(host.directory(daemon) / "keyring", keyring)
            shutil.chown(host.directory(daemon), "ceph", "ceph")
        await host.systemctl("enable", host.unit(daemon))
        await start(ceph, handle, [daemon])
        await wait_until_running(ceph, [daemon])
        await upkeep.follow_monitors(ceph, guests)
    if is_first:
        # As in Proxmox VE. Without a manager, Ceph reports neither usage nor the state of the data.
        await create(ceph, guests, handle, pb.CreateCephDaemonRequest(type="mgr"))


async def _make_monitor(ceph: Ceph, handle: TaskHandle, daemon: str, wanted: str) -> None:
    own = await host.addresses()
    networks = conf.get(ceph.config, "public_network")
    address = conf.address_in(networks, [one for one in own if not wanted or one.startswith(f"{wanted}/")])
    target = host.directory(daemon)
    name = daemon.partition(".")[2]
    if target.exists() and conf.get(ceph.config, "public_addr", daemon):
        await asyncio.to_thread(ceph.install_config)
        return
    if not address:
        raise InvalidInput(
            f"{ceph.node} has no address {wanted}".strip() + f" in Ceph's public network {networks}",
            field="address",
            remedy="add one, or set public_network in ceph.conf",
        )
    is_first = not conf.get(ceph.config, "mon_host")
    await host.prepare(ceph, "mon", is_first=is_first)
    if is_first:
        files = {"keyring": await new_keyring("mon.", "mon") + ceph.keyring}
    else:
        monmap = await ceph.ask("mon dump")
        if name in (one["name"] for one in monmap["mons"]) or address in conf.monitors_of(monmap):
            raise AlreadyExists(f"Ceph already has {daemon} or a monitor at {address}", remedy="destroy that one first")
        files = {"keyring": await ceph.raw("auth get", entity="mon."), "monmap": await ceph.raw("mon getmap")}
    if target.exists():
        await host.systemctl("stop", host.unit(daemon))
        handle.log(
            f"kept an earlier monitor's data in {target.rename(target.with_name(f'old-{name}-{time.time():.0f}'))}"
        )
    # The directory gets its name only once it is complete.
    with tempfile.TemporaryDirectory(dir=DATA / "mon", prefix="new-") as text:
        shutil.chown(scratch := Path(text), "ceph", "ceph")
        command = ["ceph-mon", "--mkfs", "--id", name, "--setuser", "ceph", "--setgroup", "ceph"]
        command += ["--mon-data", f"{scratch}/data", "--public-addr", f"[{address}]" if ":" in address else address]
        command += ["--mon-host", address] if is_first else []
        for option, content in files.items():
            write_keyring(scratch / option, content)
            command += [f"--{option}", f"{scratch}/{option}"]
        await run(command, timeout_s=TIMEOUT_S)
        (scratch / "data").rename(target)

    def add(text: str) -> str:
        text = conf.with_values(text, "global", {"mon_host": address} if is_first else {})
        return conf.with_values(text, daemon, {"public_addr": address})

    await ceph.change_config(add, f"add {daemon}")
    await asyncio.to_thread(ceph.install_config)


async def require_ok_to_stop(ceph: Ceph, daemons: Sequence[str]) -> None:
    try:
        refusal = await upkeep.stop_refusal(ceph, daemons)
    except Unreachable as error:
        refusal = error.message
    if refusal:
        raise Refused(f"cannot stop {', '.join(daemons)}: {refusal}", remedy=FORCE)


async def require_offline(ceph: Ceph, daemon: str, node: str) -> None:
    """Raise Refused if another node's daemon can be destroyed there. Only that node can remove its unit and files."""
    if node != ceph.node and any(
        one.name == node and one.connected for one in (await ceph.context.store.status()).members
    ):
        raise Refused(f"{daemon} is on {node}, which is online", remedy=f"add --node {node}")


async def delete(ceph: Ceph, guests: OperationContext, handle: TaskHandle, request: pb.DeleteCephDaemonRequest) -> None:
    kind = request.type
    daemon = f"{kind}.{request.id}"
    async with lock(ceph):
        rows = {one["name"]: one for one in await reports.daemons(ceph, kind)}
        row = rows.get(request.id)
        is_local = daemon in host.daemons()
        if row is None:
            raise NotFound(f"Ceph has no {daemon}", remedy=f"see 'kvorum ceph {kind} list'")
        if not is_local and row["state"] != "stopped":
            raise Refused(f"{daemon} runs on {row.get('host', 'another host')}", remedy="destroy it there")
        if not is_local:
            # Ceph forgets the host of a manager or metadata server that has stopped.
            await require_offline(ceph, daemon, row.get("host", request.id))
        if kind != "mds" and len(rows) == 1 and (kind == "mon" or not request.force):
            raise Refused(f"{daemon} is the last one of its kind", remedy="create another one first")
        if not request.force and (refusal := await reports.refusal(ceph, "destroy", daemon)):
            raise Refused(f"cannot destroy {daemon}: {refusal}", remedy=FORCE)
        handle.commit()
        if kind == "mon" and "rank" in row:
            # A monitor may be needed for the quorum that removes it, so it is stopped afterwards.
            await upkeep.remove_monitor(ceph, guests, request.id)
        if is_local:
            await host.systemctl("disable", "--now", host.unit(daemon))
            await asyncio.to_thread(shutil.rmtree, host.directory(daemon))
        if kind != "mon":
            await ceph.ask("auth rm", entity=daemon)
            # Otherwise a standby takes over only after a timeout.
            await ceph.send(
                ("mgr fail", {"who": request.id}) if kind == "mgr" else ("mds fail", {"role_or_gid": request.id})
            )
        await ceph.change_config(lambda text: conf.without_section(text, daemon), f"remove {daemon}")
        handle.log(f"destroyed {daemon}")


async def control(ceph: Ceph, handle: TaskHandle, request: pb.ControlCephDaemonsRequest) -> None:
    systemd.require_booted(ceph.node, "Ceph daemons")
    wanted = "" if request.service.startswith("ceph") else request.service
    daemons = [one for one in host.daemons() if wanted in ("", one, one.partition(".")[0])]
    if not daemons:
        raise NotFound(f"{ceph.node} has no Ceph daemon {wanted}".strip(), remedy="check the node and the name")
    if request.action == "start":
        await start(ceph, handle, daemons)
    elif request.force:
        await _interrupt(ceph, handle, daemons, request.action)
    else:
        async with lock(ceph):
            await require_ok_to_stop(ceph, daemons)
            await _interrupt(ceph, handle, daemons, request.action)
            await wait_until_running(ceph, daemons, is_running=request.action == "restart")
    if request.action != "stop":
        # A daemon that cannot read its data exits within a moment.
        await asyncio.sleep(2)
        states = await systemd.states([host.unit(one) for one in daemons])
        if failed := [one.unit for one in states if one.active_state != "active"]:
            raise Refused(
                f"{failed[0]} did not start", remedy=f"see 'kvorum node journal {ceph.node} --unit {failed[0]}'"
            )


async def _interrupt(ceph: Ceph, handle: TaskHandle, daemons: Sequence[str], action: str) -> None:
    if action == "restart":
        await start(ceph, handle, daemons, action)
        return
    # OSDs go first, so that they can still tell a monitor.
    for kind in reversed(host.TYPES):
        if own := [one for one in daemons if one.startswith(kind)]:
            handle.log(f"stop {', '.join(own)}")
            await host.systemctl("stop", *map(host.unit, own))
