"""Run Debian's real fence agents against a file-backed power switch and an IPMI simulator."""

import asyncio
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ha.fencing import agents
from ha.fencing.agent_output import without_secrets
from ha.fencing.agents import agent_input, self_test, switch_off
from ha.fencing.config import AgentCall, FenceMethod
from ha.keeper.processes import read_stat

from support.ports import free_port

PASSWORD = "fence me in"


def _dummy(path: Path, **more: str) -> FenceMethod:
    return FenceMethod("dummy", (AgentCall("fence_dummy", {"type": "file", "status_file": str(path), **more}),))


async def test_a_power_switch_is_switched_off_and_read_back(tmp_path: Path) -> None:
    switch = tmp_path / "power"
    switch.write_text("on")
    assert (await self_test(_dummy(switch))).is_off, "the self-test must succeed"
    assert switch.read_text() == "on"
    outcome = await switch_off(_dummy(switch))
    assert (outcome.is_off, outcome.cause, outcome.method) == (True, "", "dummy")
    assert switch.read_text().strip() == "off"


async def test_all_power_supplies_must_confirm_off(tmp_path: Path) -> None:
    switch = tmp_path / "power"
    switch.write_text("on")
    broken = FenceMethod("both", (*_dummy(switch).calls, AgentCall("fence_dummy", {"type": "fail"})))
    outcome = await switch_off(broken, timeout_s=3.0)
    assert not outcome.is_off
    assert outcome.cause


async def test_hung_agent_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(agents, "CALL_S", 0.5)
    (tmp_path / "power").write_text("on")
    outcome = await switch_off(_dummy(tmp_path / "power", delay="600"), timeout_s=10.0)
    assert not outcome.is_off
    assert "timed out after 0.5 s" in outcome.cause


@pytest.mark.parametrize("last_line", ["wait", "exit 1"])
async def test_timeout_kills_agent_children(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, last_line: str) -> None:
    """A surviving child holds the output pipe open, blocking retries, and may act late."""
    program, pid = tmp_path / "fence_slow", tmp_path / "pid"
    program.write_text(f"#!/bin/sh\ncat >/dev/null\nsleep 20 &\necho $! >{pid}\n{last_line}\n")
    program.chmod(0o755)
    monkeypatch.setattr(agents.shutil, "which", lambda *_, **__: str(program))
    monkeypatch.setattr(agents, "CALL_S", 0.5)
    began = time.monotonic()
    outcome = await self_test(FenceMethod("slow", (AgentCall("fence_slow", {}),)), timeout_s=5.0)
    assert "timed out after 0.5 s" in outcome.cause
    assert time.monotonic() - began < 10
    # A killed process closes the pipe a moment before it becomes a zombie. One that was not killed sleeps for 20 s.
    while (stat := read_stat(int(pid.read_text()))) and stat[0] != "Z":
        assert time.monotonic() - began < 10, "the child was not killed"
        await asyncio.sleep(0.01)


async def test_missing_agent_is_reported() -> None:
    outcome = await switch_off(FenceMethod("x", (AgentCall("fence_no_such_thing", {}),)))
    assert "fence-agents" in outcome.cause
    assert not (await self_test(FenceMethod("x", (AgentCall("fence_no_such_thing", {}),)))).is_off


async def test_spawn_failure_is_reported_not_raised(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def refuses(*_arguments: object, **_options: object) -> None:
        raise OSError(12, "Cannot allocate memory")

    monkeypatch.setattr(agents.asyncio, "create_subprocess_exec", refuses)
    outcome = await switch_off(FenceMethod("x", (AgentCall("fence_dummy", {}),)))
    assert (outcome.is_off, "cannot be run: Cannot allocate memory" in outcome.cause) == (False, True)


async def test_a_method_without_devices_confirms_nothing() -> None:
    assert not (await switch_off(FenceMethod("x", ()))).is_off


async def test_interpreter_error_is_not_treated_as_off(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Python's exit status here equals the agents' "off" status."""
    program = tmp_path / "fence_gone"
    program.write_text(f"#!/bin/sh\nexec /usr/bin/python3 {tmp_path}/unreadable\n")
    program.chmod(0o755)
    monkeypatch.setattr(agents.shutil, "which", lambda *_, **__: str(program))
    method = FenceMethod("gone", (AgentCall("fence_gone", {}),))
    for outcome in (await self_test(method), await switch_off(method, timeout_s=5.0)):
        assert not outcome.is_off
        assert "can't open file" in outcome.cause


async def test_reported_success_with_power_on_does_not_confirm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = tmp_path / "fence_liar"
    program.write_text('#!/bin/sh\ngrep -q action=off && echo "Success: Powered OFF" || echo "Status: ON"\n')
    program.chmod(0o755)
    monkeypatch.setattr(agents.shutil, "which", lambda *_, **__: str(program))
    outcome = await switch_off(FenceMethod("liar", (AgentCall("fence_liar", {}),)), timeout_s=1.0)
    assert not outcome.is_off
    assert "no confirmation within 1 s; status reports that the power is on" in outcome.cause


def test_secrets_go_to_the_standard_input_and_not_to_the_log() -> None:
    parameters = {"passwd": PASSWORD, "ipaddr": "10.0.0.1", "action": "on"}
    assert agent_input(parameters, "off") == f"passwd={PASSWORD}\nipaddr=10.0.0.1\naction=off\n".encode()
    assert without_secrets(f"login with {PASSWORD} failed", parameters) == "login with *** failed"


CONTROLLER = """
name "controller"
set_working_mc 0x20
  startlan 1
    addr 127.0.0.1 {port}
    priv_limit admin
    allowed_auths_callback none md2 md5 straight
    allowed_auths_user none md2 md5 straight
    allowed_auths_operator none md2 md5 straight
    allowed_auths_admin none md2 md5 straight
    guid a123456789abcdefa123456789abcdef
  endlan
  chassis_control "{script}"
  user 1 true "" "" user 10 none md2 md5 straight
  user 2 true "admin" "{password}" admin 10 none md2 md5 straight
"""
# Stores the power state in a file. The simulator calls `get power`, `set power 0`, ...
CHASSIS = """#!/bin/sh
while [ "$1" != get ] && [ "$1" != set ]; do shift; done
if [ "$1" = get ]; then echo "power:$(cat {power})"; else
  shift
  while [ $# -ge 2 ]; do [ "$1" = power ] && echo "$2" >{power}; shift 2; done
fi
"""


@pytest.fixture
def controller(tmp_path: Path) -> Iterator[tuple[FenceMethod, Path]]:
    """OpenIPMI's simulator; the power is a file."""
    power, script, config = tmp_path / "power", tmp_path / "chassis", tmp_path / "lan.conf"
    power.write_text("1\n")
    script.write_text(CHASSIS.format(power=power))
    script.chmod(0o755)
    port = free_port()
    config.write_text(CONTROLLER.format(port=port, script=script, password="secret"))
    commands = tmp_path / "commands"
    commands.write_text("mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n")
    state = tmp_path / "state"
    state.mkdir()
    command = ["ipmi_sim", "-c", str(config), "-f", str(commands), "-s", str(state), "-n"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as one:
        parameters = {
            "ip": "127.0.0.1",
            "ipport": str(port),
            "username": "admin",
            "password": "secret",
            "lanplus": "1",
            # Otherwise ipmitool waits 10 s for a cipher list that the simulator lacks.
            "cipher": "3",
            "power_wait": "0",
        }
        _wait_until_it_listens(port)
        yield FenceMethod("ipmi", (AgentCall("fence_ipmilan", parameters),)), power
        one.kill()


def _wait_until_it_listens(port: int) -> None:
    end = time.monotonic() + 10
    wanted = f":{port:04X} "
    while wanted not in Path("/proc/net/udp").read_text():
        assert time.monotonic() < end, "ipmi_sim does not listen"
        time.sleep(0.02)


async def test_ipmi_controller_powers_off_host(controller: tuple[FenceMethod, Path]) -> None:
    method, power = controller
    assert (await self_test(method)).cause == ""
    outcome = await switch_off(method)
    assert outcome.cause == ""
    assert outcome.is_off
    assert power.read_text().strip() == "0"


async def test_a_controller_that_refuses_the_password_confirms_nothing(controller: tuple[FenceMethod, Path]) -> None:
    method, power = controller
    wrong = FenceMethod("ipmi", (AgentCall("fence_ipmilan", {**method.calls[0].parameters, "password": "wrong"}),))
    outcome = await switch_off(wrong)
    assert not outcome.is_off
    assert "wrong" not in outcome.cause
    assert power.read_text().strip() == "1"
    assert os.access(power, os.R_OK)
