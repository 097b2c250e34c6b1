"""Running external commands with timeouts and cancellation."""

import asyncio
import os
import signal
import time
from pathlib import Path
from typing import Any

import pytest

from agent.host.commands import last_line, run, run_blocking
from kvorum.errors import CommandFailed, Timeout


async def test_output_and_status_are_returned() -> None:
    done = await run(["sh", "-c", "cat; echo said >&2"], timeout_s=10, input=b"given")
    assert (done.returncode, done.stdout, done.stderr, done.text) == (0, b"given", b"said\n", "given")
    assert (await run(["sh", "-c", "exit 3"], timeout_s=10, ok_codes=(0, 3))).returncode == 3
    assert run_blocking(["cat"], timeout_s=10, input=b"given").text == "given"


async def test_an_open_file_can_be_the_input(tmp_path: Path) -> None:
    (tmp_path / "in").write_text("from a file")
    with (tmp_path / "in").open("rb") as stream:
        assert (await run(["cat"], timeout_s=10, input=stream)).text == "from a file"


async def test_command_gets_no_terminal_and_c_locale() -> None:
    assert (await run(["sh", "-c", "cat; echo $LC_ALL $MORE"], timeout_s=10, env={"MORE": "x"})).text == "C x\n"


async def test_failure_reports_last_stderr_line() -> None:
    with pytest.raises(CommandFailed, match=r"^sh: at last \(exit status 2\)$") as caught:
        await run(["sh", "-c", "echo first >&2; echo at last >&2; echo >&2; exit 2"], timeout_s=10, remedy="do this")
    assert caught.value.remedy == "do this"
    assert caught.value.details["stderr"] == "first\nat last"
    with pytest.raises(CommandFailed, match="killed by SIGTERM"):
        run_blocking(["sh", "-c", "kill -TERM $$"], timeout_s=10)


async def test_error_names_missing_program() -> None:
    for_both = "cannot run no-such-program: No such file"
    with pytest.raises(CommandFailed, match=for_both):
        await run(["no-such-program"], timeout_s=10)
    with pytest.raises(CommandFailed, match=for_both) as caught:
        run_blocking(["no-such-program"], timeout_s=10)
    assert "install" in caught.value.remedy


LONG_WITH_HELPER = 'sleep 60 & echo $! >"$0"; wait'


def is_gone(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


async def helper_pid(path: Path) -> int:
    for _ in range(500):
        if path.exists() and path.read_text().endswith("\n"):
            return int(path.read_text())
        await asyncio.sleep(0.01)
    raise AssertionError("the program did not start")


async def all_gone(pid: int) -> bool:
    for _ in range(500):
        if is_gone(pid):
            return True
        await asyncio.sleep(0.01)
    return False


async def test_timeout_kills_process_and_children(tmp_path: Path) -> None:
    began = time.monotonic()
    with pytest.raises(Timeout, match="did not finish within"):
        await run(["sh", "-c", LONG_WITH_HELPER, str(tmp_path / "pid")], timeout_s=0.5)
    assert time.monotonic() - began < 10
    assert await all_gone(await helper_pid(tmp_path / "pid"))
    with pytest.raises(Timeout):
        run_blocking(["sh", "-c", LONG_WITH_HELPER, str(tmp_path / "pid2")], timeout_s=0.5)
    assert await all_gone(await helper_pid(tmp_path / "pid2"))


async def test_a_daemon_that_keeps_its_output_open_is_not_awaited(tmp_path: Path) -> None:
    script = 'sleep 60 & echo $! >"$0"; exit 3'
    done = await run(["sh", "-c", script, tmp_path / "pid"], timeout_s=30, ok_codes=(3,), leaves_daemons=True)
    os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
    assert (done.returncode, done.text) == (3, "")


async def test_cancel_kills_process_and_children(tmp_path: Path) -> None:
    work = asyncio.ensure_future(run(["sh", "-c", LONG_WITH_HELPER, str(tmp_path / "pid")], timeout_s=60))
    helper = await helper_pid(tmp_path / "pid")
    work.cancel()
    with pytest.raises(asyncio.CancelledError):
        await work
    assert await all_gone(helper)


async def test_cancel_during_spawn_kills_process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Pipes are connected after the program has started, which takes a while on a busy machine."""
    create = asyncio.create_subprocess_exec

    async def slow(*command: Any, **options: Any) -> Any:
        try:
            return await create(*command, **options)
        finally:
            await asyncio.sleep(0.3)

    monkeypatch.setattr(asyncio, "create_subprocess_exec", slow)
    work = asyncio.ensure_future(run(["sh", "-c", LONG_WITH_HELPER, str(tmp_path / "pid")], timeout_s=60))
    helper = await helper_pid(tmp_path / "pid")
    work.cancel()
    with pytest.raises(asyncio.CancelledError):
        await work
    assert await all_gone(helper)


async def test_a_failure_of_tar_names_its_cause_and_not_its_summary(tmp_path) -> None:
    for arguments in (["--create", "--file=/dev/null", tmp_path / "absent"], ["--list", "--file", tmp_path / "absent"]):
        with pytest.raises(CommandFailed, match="No such file or directory"):
            await run(["tar", *arguments], timeout_s=20)


def test_last_line_skips_blank_lines() -> None:
    assert last_line(b"one\n two \n\n \n") == "two"
    assert last_line(b"") == ""
    assert last_line(b"\xff") == "�"


async def test_admitted_command_keeps_argv_and_is_child_of_admitted_pid() -> None:
    admitted: list[int] = []

    async def admit(pid: int) -> None:
        admitted.append(pid)

    done = await run(["sh", "-c", 'printf "%s|" $PPID "$@"', "sh", "a 'b", "", "$c\n"], timeout_s=30, admit=admit)
    assert done.text == f"{admitted[0]}|a 'b||$c\n|"
    with pytest.raises(CommandFailed, match="sh: no way"):
        await run(["sh", "-c", "echo no way >&2; exit 1"], timeout_s=30, admit=admit)


async def test_command_does_not_run_if_admission_fails(tmp_path: Path) -> None:
    async def refuse(_pid: int) -> None:
        await asyncio.sleep(0.2)
        raise PermissionError

    with pytest.raises(PermissionError):
        await run(["touch", tmp_path / "begun"], timeout_s=30, admit=refuse)
    assert not (tmp_path / "begun").exists()


async def test_an_error_shows_its_cause_and_not_the_pointer_to_help():
    with pytest.raises(CommandFailed, match="unrecognized option"):
        await run(["ls", "--no-such-option"], timeout_s=10)
