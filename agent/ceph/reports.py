"""Reads Ceph's state, in the forms of Proxmox VE's REST routes."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from agent.host.commands import run
from agent.system import systemd
from kvorum._internal.ceph import FLAGS
from kvorum.errors import NotFound, Unreachable

from . import conf, host, rules
from .cluster import TIMEOUT_S, Ceph, Command

Row = dict[str, Any]
Arguments = Mapping[str, str]

USAGE = ("osd df", {"output_method": "tree"})
LOG_LINES = 1000
_MAPS = {"mon": "quorum_status", "mgr": "mgr dump", "mds": "fs dump", "osd": "osd dump"}
_VERSIONS = ("ceph_version", "ceph_version_short")


def _pick(row: rules.Json, *keys: str, **renamed: str) -> Row:
    return {new: row[old] for new, old in ({key: key for key in keys} | renamed).items() if row.get(old) is not None}


def _states(kind: str, found: rules.Json) -> dict[str, Row]:
    """Return the daemons in one of Ceph's maps, by name."""
    if kind == "osd":
        return {str(one["osd"]): {"state": "running" if one["up"] else "stopped"} for one in found["osds"]}
    if kind == "mon":
        rows = {one["name"]: _pick(one, "rank", "addr") for one in found["monmap"]["mons"]}
        states = {name: name in found["quorum_names"] for name in rows}
        return {
            name: rows[name] | {"quorum": int(up), "state": "running" if up else "stopped"}
            for name, up in states.items()
        }
    if kind == "mgr":
        active = {found["active_name"]: {"state": "active"}} if found["active_name"] else {}
        return active | {one["name"]: {"state": "standby"} for one in found["standbys"]}
    maps = [one["mdsmap"] for one in found["filesystems"]]
    servers = [*found["standbys"], *(one | {"fs_name": own["fs_name"]} for own in maps for one in own["info"].values())]
    return {one["name"]: _pick(one, "state", "rank", "addr", "fs_name") for one in servers if "laggy_since" not in one}


async def running(ceph: Ceph, kinds: Collection[str]) -> set[str]:
    maps = zip(kinds, await ceph.ask_all(*(_MAPS[kind] for kind in kinds)), strict=True)
    return {
        f"{kind}.{name}"
        for kind, found in maps
        for name, one in _states(kind, found).items()
        if one["state"] != "stopped"
    }


async def daemons(ceph: Ceph, kind: str) -> list[Row]:
    """List the monitors, managers or metadata servers: those that Ceph knows, has a key for, or that are on this node."""
    rows: dict[str, Row] = {}
    local = [one.partition(".")[2] for one in host.daemons() if one.startswith(kind)]
    if conf.get(ceph.config, "mon_host"):
        found, metadata, keys = await ceph.ask_all(_MAPS[kind], f"{kind} metadata", "auth ls")
        names = [one["entity"].partition(".")[2] for one in keys["auth_dump"] if one["entity"].startswith(f"{kind}.")]
        rows = {name: {} for name in names if name} | _states(kind, found)
        for one in metadata:
            rows.get(one["name"], {}).update(_pick(one, *_VERSIONS, host="hostname"))
    for name in local:
        rows.setdefault(name, {}).update(host=ceph.node, direxists=1, service=1)
    return [{"name": name, "state": "stopped", **row} for name, row in sorted(rows.items())]


async def refusal(ceph: Ceph, action: str, *names: str) -> str:
    """Return Ceph's reasons against stopping or destroying daemons such as `osd.3`, or "" if that is safe."""
    commands: list[Command] = []
    # Ceph's question about metadata servers fails for one that is not running.
    active = await running(ceph, {"mds"}) if any(one.startswith("mds.") for one in names) else set()
    for kind in ("mon", "mds", "osd"):
        if not (ids := [one[4:] for one in names if one.startswith(kind) and (kind != "mds" or one in active)]):
            continue
        if action == "destroy" and kind != "mds":
            commands.append(
                ("mon ok-to-rm", {"id": ids[0]}) if kind == "mon" else ("osd safe-to-destroy", {"ids": ids})
            )
        else:
            commands.append((f"{kind} ok-to-stop", {"ids": ids}))
    # With JSON output, safe-to-destroy succeeds whatever its verdict is.
    plain: list[Command] = [(one[0], {**one[1], "format": "plain"}) for one in commands if not isinstance(one, str)]
    return "; ".join(filter(None, (one.refusal for one in await ceph.send(*plain)))) if plain else ""


async def _safety(ceph: Ceph, given: Arguments) -> Row:
    kind = rules.checked("service", given.get("service", ""), ("osd", "mon", "mds"))
    action = rules.checked("action", given.get("action", ""), ("stop", "destroy"))
    reason = await refusal(ceph, action, f"{kind}.{rules.checked('id', given.get('id', ''))}")
    return {"safe": int(not reason), "status": reason}


async def _status(ceph: Ceph, _given: Arguments) -> Row:
    status, health, monmap, mgrmap = await ceph.ask_all(
        "status", ("health", {"detail": "detail"}), "mon dump", "mgr dump"
    )
    mgrmap = {key: value for key, value in mgrmap.items() if key != "available_modules"}
    mgrmap["standbys"] = [_pick(one, "gid", "name") for one in mgrmap["standbys"]]
    return dict(status, health=health, monmap=monmap, mgrmap=mgrmap)


def warnings(health: rules.Json) -> list[Row]:
    """Return Ceph's failed health checks with their remedies."""
    return [
        {
            "code": code,
            "severity": "error" if one["severity"] == "HEALTH_ERR" else "warning",
            "message": one["summary"]["message"],
            "remedy": rules.remedy_for(code),
            "muted": int(one.get("muted", False)),
        }
        for code, one in health["checks"].items()
    ]


async def _summary(ceph: Ceph, _given: Arguments) -> Row:
    try:
        status = await ceph.ask("status")
    except Unreachable as error:
        warning = {"code": "UNREACHABLE", "severity": "error", "message": error.message, "remedy": error.remedy}
        return {"configured": 1, "health": "HEALTH_UNKNOWN", "warnings": [warning | {"muted": 0}]}
    return {
        "configured": 1,
        "health": status["health"]["status"],
        "warnings": warnings(status["health"]),
        "recovery": rules.recovery_problem(status),
        "quorum": status["quorum_names"],
        "monitors": status["monmap"]["num_mons"],
        **_pick(status["osdmap"], osds="num_osds", osds_up="num_up_osds", osds_in="num_in_osds"),
        **_pick(status["pgmap"], "bytes_total", "bytes_used", "pgs_by_state"),
    }


async def _metadata(ceph: Ceph, given: Arguments) -> Row:
    found = dict(zip(host.TYPES, await ceph.ask_all(*(f"{kind} metadata" for kind in host.TYPES)), strict=True))
    nodes = {}
    for one in (one for rows in found.values() for one in rows if "hostname" in one):
        if match := re.search(r"version v?([0-9.]+)\S* \((\w+)\)", one["ceph_version"]):
            nodes[one["hostname"]] = {
                "buildcommit": match[2],
                "version": {"str": match[1], "parts": match[1].split(".")},
            }
    if given.get("scope") == "versions":
        return {"node": nodes}
    named = {kind: {f"{one['name']}@{one.get('hostname', '')}": one for one in found[kind]} for kind in host.TYPES[:3]}
    return {"node": nodes, "osd": found["osd"], **named}


async def _osds(ceph: Ceph, _given: Arguments) -> Row:
    usage, osdmap, metadata = await ceph.ask_all(USAGE, "osd dump", "osd metadata")
    is_in = {one["osd"]: one["in"] for one in osdmap["osds"]}
    details = {one["id"]: one for one in metadata}
    nodes = {one["id"]: one for one in (*usage["nodes"], *usage["stray"])}

    def branch(number: int, parent: str) -> Row:
        one = nodes[number]
        row = _pick(one, "id", "name", "type", "status", "crush_weight", "reweight", "device_class", "pgs")
        if number < 0:
            return row | {
                "leaf": 0,
                "children": [branch(child, one["name"]) for child in sorted(one.get("children", ()))],
            }
        devices = {"blfsdev": "bluestore_bdev_dev_node", "dbdev": "bluefs_db_dev_node", "waldev": "bluefs_wal_dev_node"}
        row |= _pick(details.get(number, {}), *_VERSIONS, "devices", osdtype="osd_objectstore", **devices)
        row |= {
            "total_space": one["kb"] * 1024,
            "bytes_used": one["kb_used"] * 1024,
            "percent_used": one["utilization"],
        }
        return row | {"leaf": 1, "in": is_in.get(number, 0), "host": parent}

    roots = nodes.keys() - {child for one in nodes.values() for child in one.get("children", ())}
    return {"flags": osdmap["flags"], "root": {"leaf": 0, "children": [branch(one, "") for one in sorted(roots)]}}


async def _volumes(ceph: Ceph, given: Arguments) -> dict[str, host.Volume]:
    uuid = (await ceph.ask("osd info", id=int(rules.checked("osdid", given.get("osdid", "")))))["uuid"]
    return {one.type: one for one in await host.volumes() if one.osd_uuid == uuid}


async def _osd_volume(ceph: Ceph, given: Arguments) -> Row:
    kind = rules.checked("type", given.get("type", "block"), ("block", "db", "wal"))
    if volume := (await _volumes(ceph, given)).get(kind):
        return volume.details
    raise NotFound(f"osd.{given['osdid']} has no {kind} volume on {ceph.node}", remedy="ask the OSD's node")


async def _osd_metadata(ceph: Ceph, given: Arguments) -> Row:
    volumes = await _volumes(ceph, given)
    found = await ceph.ask("osd metadata", id=int(given["osdid"]))
    addresses = ("back_addr", "front_addr", "hb_back_addr", "hb_front_addr")
    osd = _pick(found, *addresses, "hostname", "id", "osd_data", "osd_objectstore", version="ceph_version_short")
    osd |= {"encrypted": int(any(one.is_encrypted for one in volumes.values())), "mem_usage": 0}
    if volumes and systemd.is_booted():
        command = ["systemctl", "show", "--value", "--property=MainPID", host.unit(f"osd.{found['id']}")]
        pid = (await run(command, timeout_s=TIMEOUT_S)).text.strip()
        with suppress(OSError, IndexError):
            memory = await asyncio.to_thread(Path(f"/proc/{pid}/smaps_rollup").read_text)
            osd |= {"pid": int(pid), "mem_usage": int(re.findall(r"Pss:\s+([0-9]+)", memory)[0]) * 1024}
    devices = [
        {
            "device": kind,
            "size": int(found[f"{key}_size"]),
            "support_discard": int(found.get(f"{key}_support_discard", 0)),
        }
        | _pick(found, dev_node=f"{key}_dev_node", physical_device=f"{key}_devices", type=f"{key}_type")
        for kind, key in (("block", "bluestore_bdev"), ("db", "bluefs_db"), ("wal", "bluefs_wal"))
        if f"{key}_size" in found
    ]
    return {"osd": osd, "devices": devices}


async def _pools(ceph: Ceph, _given: Arguments) -> list[Row]:
    osdmap, usage, crush, managers = await ceph.ask_all("osd dump", "df", "osd crush rule dump", "mgr stat")
    scaling = (await ceph.send("osd pool autoscale-status"))[0] if managers["available"] else None
    scaled = {one["pool_name"]: one for one in (scaling.value if scaling and not scaling.status else None) or ()}
    stats = {one["name"]: one["stats"] for one in usage["pools"]}
    names = {one["rule_id"]: one["rule_name"] for one in crush}
    return [
        _pick(
            one,
            "pool",
            "pool_name",
            "size",
            "min_size",
            "pg_num",
            "pg_autoscale_mode",
            "crush_rule",
            "application_metadata",
        )
        | {
            "type": "erasure" if one["erasure_code_profile"] else "replicated",
            "crush_rule_name": names[one["crush_rule"]],
        }
        | _pick(one["options"], "pg_num_min", "target_size_ratio", target_size="target_size_bytes")
        | _pick(stats.get(one["pool_name"], {}), "bytes_used", "percent_used", "stored", "max_avail")
        | _pick(scaled.get(one["pool_name"], {}), "pg_num_final")
        | _pick(scaled, autoscale_status=one["pool_name"])
        for one in osdmap["pools"]
    ]


async def _pool_status(ceph: Ceph, given: Arguments) -> Row:
    pool = {"pool": rules.checked("name", given.get("name", ""))}
    found, uses, usage = await ceph.ask_all(
        ("osd pool get", pool | {"var": "all"}), ("osd pool application get", pool), "df"
    )
    row = {key: int(value) if isinstance(value, bool) else value for key, value in found.items()}
    row |= {"id": row.pop("pool_id"), "name": row.pop("pool"), "application_list": list(uses)}
    row |= {"application": next(iter(uses))} if uses else {}
    row |= {"target_size": str(row.pop("target_size_bytes"))} if "target_size_bytes" in row else {}
    if given.get("verbose") == "1":
        row["statistics"] = next((one["stats"] for one in usage["pools"] if one["name"] == row["name"]), {})
        scaled = (one.get("autoscale_status", {}) for one in await _pools(ceph, {}) if one["pool"] == row["id"])
        row["autoscale_status"] = next(scaled, {})
    return row


async def _log(ceph: Ceph, given: Arguments) -> list[Row]:
    start, limit = (int(rules.checked(key, given.get(key, "0"))) for key in ("start", "limit"))
    entries = await ceph.ask("log last", num=LOG_LINES, level="info", channel="cluster")
    rows = [
        {"n": number, "t": f"{one['stamp']} {one['name']} {one['priority']} {one['message']}"}
        for number, one in enumerate(entries, 1)
    ]
    return rows[start:][: limit or None]


async def _crush(ceph: Ceph, _given: Arguments) -> str:
    compiled = await ceph.raw("osd getcrushmap")
    return (await run(["crushtool", "--decompile", "-"], input=compiled, timeout_s=TIMEOUT_S)).text


async def _config(ceph: Ceph, _given: Arguments) -> str:
    return ceph.config


async def _config_values(ceph: Ceph, given: Arguments) -> Row:
    known = {(one["section"], one["name"]): one["value"] for one in await ceph.ask("config dump")}
    known |= conf.settings(ceph.config)
    found: dict[str, Row] = {}
    for section, key in re.findall(r"([\w.-]+):([\w-]+)", given.get("config-keys", "")):
        if (section, conf.normal(key)) in known:
            found.setdefault(section, {})[key.replace("_", "-")] = known[section, conf.normal(key)]
    return found


def _flags(osdmap: rules.Json) -> list[Row]:
    found = osdmap["flags"].replace("pauserd", "pause").split(",")
    return [{"name": name, "description": text, "value": int(name in found)} for name, text in FLAGS.items()]


Report = Callable[[Ceph, Arguments], Awaitable[Any]]


def _from(command: str, convert: Callable[[Any], Any]) -> Report:
    async def report(ceph: Ceph, _given: Arguments) -> Any:
        return convert(await ceph.ask(command))

    return report


REPORTS: dict[str, Report] = {
    "status": _status,
    "summary": _summary,
    "metadata": _metadata,
    "mon": lambda ceph, _: daemons(ceph, "mon"),
    "mgr": lambda ceph, _: daemons(ceph, "mgr"),
    "mds": lambda ceph, _: daemons(ceph, "mds"),
    "osd": _osds,
    "osd-metadata": _osd_metadata,
    "osd-volume": _osd_volume,
    "pool": _pools,
    "pool-status": _pool_status,
    "fs": _from("fs ls", lambda rows: [one | {"data_pool": one["data_pools"][0]} for one in rows]),
    "rules": _from("osd crush rule ls", lambda names: [{"name": name} for name in names]),
    "crush": _crush,
    "flags": _from("osd dump", _flags),
    "mutes": _from(
        "health",
        lambda found: [_pick(one, "code", "summary", "ttl") | {"sticky": int(one["sticky"])} for one in found["mutes"]],
    ),
    "log": _log,
    "config": _config,
    "config-db": _from(
        "config dump", lambda rows: [one | {"can_update_at_runtime": int(one["can_update_at_runtime"])} for one in rows]
    ),
    "config-values": _config_values,
    "safety": _safety,
}
