"""The agent with breakpoints in live migration, for fault tests. Runs on a lab node in place of `kvorum-agent`.

While the file VMID.STEP exists in /run/breakpoints, that guest's migration waits at the step and creates VMID.reached.
"""

import asyncio
import contextlib
import pkgutil
from pathlib import Path

from agent import main
from agent.guests.inventory import parse_guest_path
from kvorum.errors import NotFound

SOURCE, SERVICE = "agent.migration.source", "agent.services.guests.migration"
DIRECTORY = Path("/run/breakpoints")


async def stop_at(vmid, step):
    if (DIRECTORY / f"{vmid}.{step}").exists():
        (DIRECTORY / f"{vmid}.reached").touch()
    while (DIRECTORY / f"{vmid}.{step}").exists():
        await asyncio.sleep(0.1)


patches, contexts = [], []


def around(owner, name):
    """Register a replacement for a function. It gets the original as its first argument."""
    return lambda wrapper: patches.append((owner, name, wrapper))


def patch(owner, name, wrapper):
    original = getattr(owner, name)
    setattr(owner, name, lambda *given, **named: wrapper(original, *given, **named))


def patch_and_run(original, options):
    # Not earlier, because gRPC must not be imported before `main` has configured it.
    for owner, name, wrapper in patches:
        patch(pkgutil.resolve_name(owner), name, wrapper)
    # Otherwise a held request times out before the other migrations have reached their steps.
    pkgutil.resolve_name("agent.migration.client").FINISH_TIMEOUT_S = 90.0
    return original(options)


def stop_before(owner, name, step, vmid_argument):
    @around(owner, name)
    async def stop(original, *given, **named):
        await stop_at(given[vmid_argument].vmid, step)
        return await original(*given, **named)


stop_before(SOURCE, "_match_sizes", "prepared", 2)
stop_before(SOURCE, "_switch_over", "released", 3)
stop_before("agent.migration.target", "finish_locked", "resumed", 1)
stop_before(SOURCE, "clean_up_source", "finished", 1)


@around("agent.services.authored_store:AuthoredStore", "move")
async def move(original, store, path, *given, **named):
    vmid = parse_guest_path(path)[2]
    await stop_at(vmid, "recorded")
    entry = await original(store, path, *given, **named)
    await stop_at(vmid, "moved")
    return entry


@around(f"{SERVICE}:MigrationService", "__init__")
def keep_context(original, self, context):
    contexts.append(context)
    original(self, context)


@around(f"{SERVICE}:_ServedStream", "first")
async def keep_vmid(original, stream):
    request = await original(stream)
    stream.vmid = getattr(contexts[0].records.arrival(request.migration_id), "vmid", 0)
    return request


@around(f"{SERVICE}:_ServedStream", "write")
async def hold_reply(original, stream, data):
    """Hold the target libvirtd's reply after it has started QEMU, or after it has completed the copy."""
    if any((DIRECTORY / f"{stream.vmid}.{step}").exists() for step in ("started", "copied")):
        with contextlib.suppress(NotFound):
            await stop_at(stream.vmid, "copied" if await contexts[0].is_whole(stream.vmid) else "started")
    await original(stream, data)


@around("agent.hypervisors.kvm.driver:KvmDriver", "forget")
async def keep_console_log(original, driver, vmid):
    with contextlib.suppress(FileNotFoundError):
        path = driver.host.console_dir / f"{vmid}.log"
        path.rename(path.with_suffix(".kept"))
    await original(driver, vmid)


patch(main, "run", patch_and_run)
raise SystemExit(main.main())
