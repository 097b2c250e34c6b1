"""Restore tests: boot an isolated copy of a backup, record the result and remove the copy."""

import asyncio
import re
import secrets
import time
from collections.abc import Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import replace

import msgspec

from agent.background import uninterrupted
from agent.guests.context import OperationContext
from agent.guests.delete import delete_guest
from agent.guests.disk_config import used_disks
from agent.guests.inventory import GuestFile, GuestKind, next_free
from agent.guests.power import stop_guest
from agent.guests.reservation import Reservation
from agent.host.commands import run
from agent.hypervisors.kvm import guest_agent, settings
from agent.hypervisors.kvm.driver import KvmDriver
from agent.hypervisors.lxc.driver import LxcDriver
from agent.store.edit import change
from agent.tasks import TaskHandle, UndoStep, undoing
from agent.tasks.inline import InlineHandle
from agent.tasks.outage import retrying
from agent.tasks.record import Undo
from kvorum.config.backup import BackupOptions
from kvorum.errors import CommandFailed, KvorumError, NotFound, Refused, TaskFailed, Timeout
from kvorum.ids import VMID_MAX, Vmid, Volid

from .archives import guest_kind
from .guest_config import RestorePlan
from .restore import RestoreSpec, restore_guest

REMOVE_COPY = "backup-remove-copy"
RESULTS = "restore-tests"
_TAG, _FIRST_ID = "restore-test", 999_000_000
# Settings that would connect the copy to the network or the host, or keep it from being started and removed.
_DROPPED = re.compile(
    r"(net|hostpci|usb|dev|parallel|virtiofs)[0-9]+|lxc\.(?!idmap$).*"
    r"|args|hookscript|ivshmem|onboot|protection|template|autosnapshot|freeze"
)


class Result(msgspec.Struct):
    """The content of `restore-tests/VMID.json`."""

    version: int = 1
    archive: str = ""
    time_s: int = 0
    error: str = ""
    success_time_s: int = 0


def is_copy(file: GuestFile) -> bool:
    return file.vmid >= _FIRST_ID and file.config.get("tags") == _TAG


async def isolate(plan: RestorePlan, _old: GuestFile | None = None) -> RestorePlan:
    disks = tuple(one for one in plan.disks if not one.is_empty)
    config, restored = plan.config, {one.disk.key for one in disks} | plan.generated.keys()
    dropped = {disk.key for disk in used_disks(config, plan.kind)} - restored
    dropped |= {
        key for key in config if _DROPPED.fullmatch(key) or (key.startswith("serial") and config[key] != "socket")
    }
    if (boot := config.get("boot", "")).startswith("order="):
        order = [key for key in boot.removeprefix("order=").split(";") if key in restored]
        config = config.set("boot", f"order={';'.join(order)}") if order else config.without("boot")
    return replace(plan, config=config.without(*dropped).set("tags", _TAG), disks=disks, warnings=())


async def _review(plan: RestorePlan, _old: GuestFile | None) -> RestorePlan:
    if plan.kind is GuestKind.vm and not settings.agent_option(plan.config, "enabled", "0"):
        raise Refused("the VM in the backup has no guest agent; install one, set 'agent: 1' and back it up again")
    return await isolate(plan)


class _Subtask(InlineHandle):
    """A part of a task that commits or rolls back on its own."""

    def __init__(self, parent: TaskHandle) -> None:
        super().__init__()
        self._parent = parent

    def log(self, line: str) -> None:
        self._parent.log(line)

    def warn(self, line: str) -> None:
        self._parent.log(line)

    def progress(self, fraction: float, phase: str = "") -> None:
        self._parent.progress(fraction, phase)

    def undo(self, callback: Undo, step: UndoStep | None = None) -> None:
        super().undo(callback, step)
        if step is not None:
            self._parent.undo(lambda: asyncio.sleep(0), step)

    def withdraw(self, step: UndoStep) -> None:
        super().withdraw(step)
        self._parent.withdraw(step)


async def run_test(
    context: OperationContext, handle: TaskHandle, vmid: Vmid, archive: Volid, options: BackupOptions
) -> None:
    """Test a backup of guest `vmid`. Raises TaskFailed."""
    taken = {file.vmid for file in await context.inventory.all()}
    copy = next_free(taken, range(_FIRST_ID + secrets.randbelow(900_000), VMID_MAX))
    spec = RestoreSpec(archive, copy, options["restore-test-storage"], is_unique=True, start=True, with_firewall=False)
    subtask, problem = _Subtask(handle), ""
    step = UndoStep(kind=REMOVE_COPY, arguments={"vmid": str(copy)})
    handle.undo(lambda: remove_copy(context, step.arguments), step)
    overlays, new = AsyncExitStack(), Reservation(context, copy, guest_kind(archive))

    async def clean_up() -> None:
        await retrying(handle.log, context.inventory.catch_up)
        await subtask.roll_back()
        await remove_copy(context, step.arguments)

    try:
        # A storage in the options asks for a real copy.
        await restore_guest(context, subtask, spec, new, _review, overlays_until=None if spec.storage else overlays)
        await _wait_until_healthy(context, await context.own(copy), options)
    except KvorumError as error:
        problem = error.message
    finally:
        try:
            await uninterrupted(clean_up)
        finally:
            try:
                await overlays.aclose()
            except CommandFailed as error:
                problem = f"the backup is unreadable: {error.message}"

    def record(content: bytes) -> tuple[None, bytes]:
        now_s = int(time.time())
        success_s = _decode(content).success_time_s if problem else now_s
        return None, msgspec.json.encode(Result(1, archive, now_s, problem[:500], success_s))

    await change(context.store, f"{RESULTS}/{vmid}.json", record, reason="record a restore test")
    if problem:
        raise TaskFailed(f"the restore test of {archive} failed: {problem}")
    handle.log(f"the restore test of {archive} passed")


async def _wait_until_healthy(context: OperationContext, file: GuestFile, options: BackupOptions) -> None:
    problem, timeout_s = "no response", options.number("restore-test-timeout")
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while True:
                await asyncio.sleep(1)
                try:
                    return await _probe(context, file, options["restore-test-command"])
                except KvorumError as error:
                    problem = error.message
    raise Timeout(f"the copy was not healthy after {timeout_s} s: {problem}")


async def _probe(context: OperationContext, file: GuestFile, command: str) -> None:
    driver = context.drivers[file.kind]
    if isinstance(driver, LxcDriver):
        await run([*driver.console_command(file.vmid, "shell"), "--", "/bin/sh", "-c", command or ":"], timeout_s=86400)
        return
    assert isinstance(driver, KvmDriver)

    async def ask(request: str) -> object:
        return guest_agent.parse_response(await driver.ask_agent(file.vmid, request))

    await ask(guest_agent.command("guest-ping"))
    if command:
        shell = ["cmd.exe", "/c"] if file.config.get("ostype", "").startswith("w") else ["/bin/sh", "-c"]
        pid = guest_agent.parse_exec_pid(await ask(guest_agent.execute([*shell, command], b"")))
        status = guest_agent.ExecStatus(has_exited=False)
        while not status.has_exited:
            await asyncio.sleep(0.5)
            status = guest_agent.parse_exec_status(await ask(guest_agent.command("guest-exec-status", pid=pid)))
        if status.exit_code != 0:
            raise CommandFailed(f"the command exited with status {status.exit_code}")


async def remove_copy(context: OperationContext, arguments: Mapping[str, str]) -> None:
    with suppress(NotFound):
        if is_copy(file := await context.own(Vmid(int(arguments["vmid"])))):
            async with undoing() as handle:
                await stop_guest(context, handle, file.vmid)
                await delete_guest(context, handle, file.vmid, to_trash=False)


async def load_results(context: OperationContext) -> dict[int, Result]:
    with suppress(NotFound):
        entries = await context.store.list(RESULTS, with_content=True)
        return {
            int(match[1]): _decode(one.content)
            for one in entries
            if (match := re.search(r"/([0-9]+)\.json$", one.path))
        }
    return {}


def _decode(content: bytes) -> Result:
    try:
        return msgspec.json.decode(content, type=Result)
    except msgspec.DecodeError:
        return Result(error="the recorded result is unreadable")
