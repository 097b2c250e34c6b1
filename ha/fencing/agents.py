"""Fence agent runner: calls `off`, then polls `status` until the node is off. Parameters go to stdin, never to argv.

Some agents return from `off` before the power is off, so only `status` counts. By convention it exits with 0 for on and
2 for off, and prints the state. Any other exit status means unknown. See `agent_output` for output parsing.
"""

import asyncio
import logging
import os
import shutil
import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from .agent_output import cause_of, parameters_of, reports_off
from .config import AgentCall, FenceMethod
from .guarantees import unsafe_reason

log = logging.getLogger(__name__)

# Timeouts for one agent call and for a whole method.
CALL_S = 20.0
METHOD_S = 60.0
STATUS_POLL_S = 0.5
# How long to wait for a killed agent to exit.
KILL_WAIT_S = 1.0
_ON, _OFF = 0, 2
_UNKNOWN = 1


@dataclass(frozen=True, slots=True)
class FenceResult:
    """Result of running a fence method.

    `is_off` means that every device confirmed off or, in a self-test, responded. Otherwise `cause` holds the error.
    """

    method: str
    is_off: bool
    cause: str = ""
    took_s: float = 0.0
    # Set by a storage fencing self-test if the node is not registered for write access.
    is_unregistered: bool = False


@dataclass(frozen=True, slots=True)
class _AgentExit:
    status: int
    text: str


async def switch_off(method: FenceMethod, *, timeout_s: float = METHOD_S) -> FenceResult:
    """Fence a node through all of the method's devices concurrently. Failures are returned, not raised."""
    began = time.monotonic()
    causes = await asyncio.gather(*(_switch_off(call, timeout_s) for call in method.calls))
    cause = "; ".join(cause for cause in causes if cause)
    return FenceResult(method.name, bool(method.calls) and not cause, cause, time.monotonic() - began)


async def self_test(method: FenceMethod, *, timeout_s: float = CALL_S) -> FenceResult:
    """Self-test a method by querying the status of its devices, without changing their state."""
    began = time.monotonic()
    try:
        async with asyncio.timeout(timeout_s):
            ended = await asyncio.gather(*(_run(call, "status") for call in method.calls))
    except TimeoutError:
        return FenceResult(method.name, False, f"no answer within {timeout_s:g} s", time.monotonic() - began)
    cause = "; ".join(one.text or f"exit status {one.status}" for one in ended if one.status not in (_ON, _OFF))
    is_unregistered = any(call.storages and one.status == _OFF for call, one in zip(method.calls, ended, strict=True))
    return FenceResult(method.name, not cause, cause, time.monotonic() - began, is_unregistered=is_unregistered)


async def _switch_off(call: AgentCall, timeout_s: float) -> str:
    """Fence through one device. Return an empty string once it confirms off, otherwise the error."""
    seen = ""
    try:
        async with asyncio.timeout(timeout_s):
            if call.storages:
                return await _revoke_registration(call)
            done = await _run(call, "off")
            if done.status != 0:
                # The node may be off despite the error, so check the status anyway.
                log.warning("%s: off failed: %s", call.agent, done.text or f"exit status {done.status}")
            while True:
                looked = await _run(call, "status")
                if looked.status == _OFF:
                    return ""
                seen = _status_suffix(looked)
                if done.status != 0:
                    return f"{call.agent}: {done.text or 'off failed'}{seen if looked.status == _ON else ''}"
                await asyncio.sleep(STATUS_POLL_S)
    except TimeoutError:
        return f"{call.agent}: no confirmation within {timeout_s:g} s{seen}"


async def _revoke_registration(call: AgentCall) -> str:
    """Revoke a node's disk registration. Return an empty string on success, otherwise the error.

    The node must be registered beforehand. A disk only rejects writes while reserved, and registering creates the
    reservation. `fence_scsi` reports an unregistered node as off without checking for one.
    """
    for action, wanted, otherwise in (
        ("status", _ON, "the node has not registered with the device, so loss of write access cannot be verified"),
        ("off", 0, "off failed"),
        ("status", _OFF, "the node is still registered"),
    ):
        ended = await _run(call, action)
        if ended.status != wanted:
            return f"{call.agent}: {ended.text if ended.status not in (_ON, _OFF) and ended.text else otherwise}"
    return ""


def _status_suffix(looked: _AgentExit) -> str:
    """Format a status result as a suffix for an error message."""
    if looked.status == _ON:
        return "; status reports that the power is on"
    return f"; status check failed: {looked.text or f'exit status {looked.status}'}"


async def _run(call: AgentCall, action: str) -> _AgentExit:
    if refusal := unsafe_reason(call):
        return _AgentExit(_UNKNOWN, refusal)
    program = shutil.which(call.agent, path="/usr/sbin:/usr/bin:/sbin")
    if program is None:
        return _AgentExit(127, f"{call.agent} is not installed; it is in Debian's package fence-agents")
    try:
        process = await asyncio.create_subprocess_exec(
            program,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8"},
            start_new_session=True,
        )
    except OSError as error:
        # Running out of memory or PIDs, or a corrupt executable, must not crash the daemon.
        return _AgentExit(126, f"{call.agent} cannot be run: {error.strerror or error}")
    try:
        async with asyncio.timeout(CALL_S):
            output, _ = await process.communicate(agent_input(parameters_of(call), action))
    except TimeoutError:
        await _kill(process)
        return _AgentExit(124, f"{call.agent} timed out after {CALL_S:g} s")
    except BaseException:
        await _kill(process)
        raise
    assert process.returncode is not None
    text = output.decode(errors="replace")
    if action == "status" and process.returncode == _OFF and not reports_off(text):
        return _AgentExit(
            _UNKNOWN, cause_of(call, text) or "agent exited with status 2 but did not print 'Status: OFF'"
        )
    return _AgentExit(process.returncode, cause_of(call, text))


async def _kill(process: asyncio.subprocess.Process) -> None:
    """Kill the agent's process group. A child may hold the output open after the agent itself has exited.

    The wait is bounded: a process stuck in disk I/O may never exit, and would block all further attempts to fence the
    node.
    """
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    with suppress(TimeoutError):
        async with asyncio.timeout(KILL_WAIT_S):
            await process.wait()


def agent_input(parameters: Mapping[str, str], action: str) -> bytes:
    return "".join(f"{key}={value}\n" for key, value in {**parameters, "action": action}.items()).encode()
