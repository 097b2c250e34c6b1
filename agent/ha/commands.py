"""Submission of operator commands to the HA manager, as one file each in `ha/commands`.

Commands use Proxmox VE's syntax. This module builds a command, writes it on behalf of the caller and polls for the
response. Only the manager decides whether it can be executed.
"""

import asyncio
import secrets
import time
from dataclasses import dataclass

from agent.store.edit import FileStore
from agent.store.ha_status import manager_status, require_readable_status
from agent.store.reader import GuestStore, StoredEntry
from ha.status import Answer, AnswerState
from ha.view import command_path
from kvorum.errors import InvalidInput, NotFound, Refused
from kvorum.ids import parse_node_name, parse_sid

WAITING = "waiting"
# Long enough for a manager election, and shorter than the client's timeout.
ANSWER_S = 8.0
POLL_S = 0.1
MAX_STOP_S = MAX_DISARM_S = 24 * 3600
MODES = ("freeze", "ignore")


@dataclass(frozen=True, slots=True)
class CommandStatus:
    """The status of an HA command. `state` is `waiting` until a manager responds."""

    id: str
    text: str
    state: str
    cause: str = ""


def move_text(verb: str, sid: str, node: str) -> str:
    """Build a `migrate` or `relocate` command, according to `verb`. Raises InvalidInput."""
    parse_sid(sid)
    return f"{verb} {sid} {node_name(node)}"


def stop_text(sid: str, timeout_s: int) -> str:
    parse_sid(sid)
    if not 0 <= timeout_s <= MAX_STOP_S:
        raise InvalidInput(f"invalid stop timeout: {timeout_s} s", field="timeout_seconds", remedy="0 to 86400 seconds")
    return f"stop {sid} {timeout_s}"


def maintenance_text(node: str, *, is_enabled: bool) -> str:
    return f"{'enable' if is_enabled else 'disable'}-node-maintenance {node_name(node)}"


def disarm_text(mode: str, for_s: int) -> str:
    if mode not in MODES:
        raise InvalidInput(f"invalid HA disarm mode {mode!r}", field="mode", remedy="use freeze or ignore")
    if not 1 <= for_s <= MAX_DISARM_S:
        raise InvalidInput(
            f"HA cannot be disarmed for {for_s} s",
            field="for_seconds",
            remedy="use 1 second to 24 hours; you can re-arm HA earlier",
        )
    return f"disarm-ha {mode} {for_s}"


def arm_text() -> str:
    return "arm-ha"


def node_name(text: str) -> str:
    return parse_node_name(text.removeprefix("nodes/"))


async def submit_command(store: FileStore, text: str, *, max_wait_s: float = ANSWER_S) -> CommandStatus:
    """Submit a command and wait for the manager to accept it. Raises Refused with the manager's reason, or NoQuorum."""
    await require_readable_status(store)
    # Commands are processed in name order, so the timestamp preserves submission order.
    name = f"{time.time_ns() // 1_000_000:013d}-{secrets.token_hex(3)}"
    entry = await store.write(command_path(name), f"{text}\n".encode(), absent=True, parents=True, reason=f"HA: {text}")
    deadline = time.monotonic() + max_wait_s
    while True:
        answer = (await manager_status(store)).answers.get(name)
        if answer is not None and answer.version == entry.version:
            return _status_from_answer(name, text, answer)
        if time.monotonic() > deadline:
            cause = "no manager has processed the command yet; it stays queued until one is available"
            return CommandStatus(name, text, WAITING, cause)
        await asyncio.sleep(POLL_S)


async def get_command_status(store: GuestStore, name: str) -> CommandStatus:
    """Return a command's status. Raises NotFound if it is unknown or finished more than an hour ago."""
    answer = (await manager_status(store)).answers.get(name)
    if answer is not None:
        return CommandStatus(name, answer.command, answer.state, answer.cause)
    entry: StoredEntry = await _file(store, name)
    return CommandStatus(
        name, entry.content.decode(errors="replace").strip(), WAITING, "no manager has processed the command yet"
    )


async def _file(store: GuestStore, name: str) -> StoredEntry:
    if not name or "/" in name:
        raise InvalidInput(f"invalid command ID {name!r}", field="id")
    try:
        return await store.get(command_path(name))
    except NotFound:
        raise NotFound(
            f"HA command {name} does not exist",
            remedy="results are kept for an hour; run 'kvorum ha status' for the current state",
        ) from None


def _status_from_answer(name: str, text: str, answer: Answer) -> CommandStatus:
    if answer.state is AnswerState.refused:
        remedy = (
            f"run 'kvorum ha explain {answer.sid}' for details" if answer.sid else "run 'kvorum ha status' for details"
        )
        raise Refused(f"{text}: {answer.cause}", remedy=remedy)
    return CommandStatus(name, text, answer.state, answer.cause)
