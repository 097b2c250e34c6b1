"""Collection of this node's facts for `kvorum.preflight`."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping

from agent.devices.directories import problem_on
from agent.devices.passthrough import load_mappings, mapped_on
from agent.storage.trash_records import entry_id_of
from kvorum.config import GuestConfig
from kvorum.config.pending import effective
from kvorum.errors import InvalidInput, KvorumError, NotFound, Unreachable
from kvorum.ids import Volid
from kvorum.preflight import NodeFacts, Obstacle, StorageFacts, preflight, requirements

from .context import OperationContext
from .disk_config import is_disk_key, parse_disk
from .inventory import GuestFile, GuestKind
from .volume_allocation import content_of, plan_volumes

# Replaces the lookup of a volume. Unlike with the default lookup, an unreachable storage then raises.
Probe = Callable[[Volid], Awaitable[object]]


async def _has_bridge(context: OperationContext, name: str) -> bool:
    for ready in context.bridge_providers:
        await ready()
    return context.has_bridge(name)


async def local_facts(
    context: OperationContext, kind: GuestKind, config: Mapping[str, str], probe: Probe | None = None
) -> NodeFacts:
    """Look up the resources that the settings refer to on this node."""
    storages = await context.storages()
    states: dict[str, StorageFacts] = {}
    volumes, bridges, paths = set(), set(), set()
    for need in requirements(kind, config):
        name = need.subject.partition(":")[0]
        if need.kind == "bridge" and await _has_bridge(context, need.subject):
            bridges.add(need.subject)
        elif need.kind == "path" and await asyncio.to_thread(os.path.exists, need.subject):
            paths.add(need.subject)
        elif need.kind in ("storage", "volume") and not states.get(name, StorageFacts()).problem:
            try:
                storages.require_usable(name)
                states[name] = StorageFacts(storages.options(name).is_shared)
                if need.kind == "volume":
                    await (probe or storages.describe)(Volid(need.subject))
                    volumes.add(need.subject)
            except KvorumError as error:
                if probe is not None and isinstance(error, Unreachable):
                    raise
                if name not in states or not isinstance(error, NotFound | InvalidInput):
                    states[name] = StorageFacts(problem=error.message)
    used = {need.subject for need in requirements(kind, config) if need.kind == "mapping"}
    known = await load_mappings(context.store) if used else {}
    mappings, problems = mapped_on(known, context.node()), {}
    for subject in used & mappings:
        bus, _, name = subject.partition("/")
        if bus == "dir" and (problem := await asyncio.to_thread(problem_on, known[bus][name], context.node())):
            problems[subject] = problem
    for subject in used & {f"pci/{one.name}" for one in known.get("pci", {}).values() if one.mdev}:
        problems[subject] = "it is for mediated devices, which are not supported"
    usable = mappings - problems.keys()
    return NodeFacts(context.node(), states, volumes, bridges, paths, usable, mapping_problems=problems)


async def local_obstacles(context: OperationContext, file: GuestFile, probe: Probe | None = None) -> list[Obstacle]:
    """Return why the guest cannot start on this node, taking its pending changes into account."""
    config = file.config if "vmstate" in file.config else effective(file.config)
    facts = await local_facts(context, file.kind, config, probe)
    return preflight(file.kind, config, facts, owner=file.node, path=file.path)


async def check_resources(
    context: OperationContext, kind: GuestKind, settings: Mapping[str, str], *, will_start: bool = False
) -> list[str]:
    """Check what new settings refer to, and return warnings. Raises InvalidInput.

    A missing bridge, host path or directory mapping is only a warning, since it can be set up before the guest starts.
    """
    config = GuestConfig.of({key: value for key, value in settings.items() if key != "description"})
    for number, value in config.numbered("mp").items():
        # The option table cannot require it, because a restore takes it from the backup.
        if not parse_disk(key := f"mp{number}", value).properties.get("mp"):
            raise InvalidInput(f"{key} needs a mount path", field=key, remedy="add one such as mp=/data")
    for key in (key for key in config if is_disk_key(key, kind)):
        if entry := entry_id_of(volume := parse_disk(key, config[key]).volume):
            remedy = f"recover it first: kvorum volume trash recover {entry}"
            raise InvalidInput(f"{key}: {volume} is in the trash", field=key, remedy=remedy)
    obstacles = preflight(kind, config, await local_facts(context, kind, config))
    errors = [
        one
        for one in obstacles
        if will_start
        or not (
            one.kind in ("bridge", "path", "template") or (one.kind == "mapping" and one.key.startswith("virtiofs"))
        )
    ]
    if errors:
        raise InvalidInput("; ".join(map(str, errors)), field=errors[0].key)
    for spec in plan_volumes(settings, kind):
        if spec.size_bytes:
            (await context.storages()).check_allocation(spec.storage, spec.size_bytes, spec.format, content_of(kind))
    return [one.message for one in obstacles if one.kind != "template"]
