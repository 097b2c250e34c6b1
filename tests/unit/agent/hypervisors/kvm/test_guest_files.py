"""File transfers against a real qemu-ga, which serves only its file commands here, on temporary files."""

import asyncio
import json
import random
import subprocess

import pytest

from agent.hypervisors.kvm import guest_agent, guest_files
from kvorum.errors import CommandFailed, InvalidInput
from lab.images import linux


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    """Return qemu-ga from the test guest's cpio archive, in which the size field is 56 bytes before the name."""
    archive = linux.build_with_agent().initrd.read_bytes()
    name = archive.rindex(b"bin/qemu-ga\0")
    start = (name + len(b"bin/qemu-ga\0") + 3) & ~3
    path = tmp_path_factory.mktemp("bin") / "qemu-ga"
    path.write_bytes(archive[start : start + int(archive[name - 56 : name - 48], 16)])
    path.chmod(0o700)
    return path


@pytest.fixture
async def ask(tmp_path, program):
    names = subprocess.run([program, "-b", "help"], capture_output=True, text=True, check=False).stdout.split()
    assert "guest-shutdown" in names
    blocked = ",".join(name for name in names if not name.startswith("guest-file-"))
    socket = tmp_path / "ga.sock"
    process = await asyncio.create_subprocess_exec(
        program, "-m", "unix-listen", "-p", socket, "-t", tmp_path, "-f", tmp_path / "pid", "-b", blocked,
        "-l", tmp_path / "log",
    )  # fmt: skip
    try:
        async with asyncio.timeout(20):
            while True:
                try:
                    reader, writer = await asyncio.open_unix_connection(socket, limit=4 << 20)
                    break
                except OSError:
                    await asyncio.sleep(0.02)

        async def send(command):
            send.sent.append(json.loads(command)["execute"])
            writer.write(command.encode())
            reply = json.loads(await reader.readline())
            if "error" in reply:
                raise CommandFailed(reply["error"]["desc"])
            return reply["return"]

        send.sent = []
        yield send
        writer.close()
    finally:
        process.kill()
        await process.wait()


@pytest.mark.soak
async def test_files_are_read_whole_or_in_parts(ask, tmp_path):
    path, content = tmp_path / "ü b", random.Random(1).randbytes(guest_files.CHUNK + 5)
    path.write_bytes(content)
    assert await guest_files.read(ask, str(path)) == (content, False)
    assert await guest_files.read(ask, str(path), offset=3, count=4) == (content[3:7], True)
    assert await guest_files.read(ask, str(path), offset=len(content) + 1) == (b"", False)


@pytest.mark.soak
async def test_a_write_replaces_the_file(ask, tmp_path):
    for content in (b"\0\xff" * 30_000, b"short", b""):
        await guest_files.write(ask, str(tmp_path / "a"), content)
        assert (tmp_path / "a").read_bytes() == content


@pytest.mark.soak
async def test_failures_are_reported_and_close_the_file(ask, tmp_path):
    with pytest.raises(CommandFailed, match="No such file"):
        await guest_files.read(ask, str(tmp_path / "missing"))
    with pytest.raises(CommandFailed):
        await guest_files.read(ask, str(tmp_path))
    assert ask.sent[-1] == "guest-file-close"
    with pytest.raises(CommandFailed):
        await guest_files.write(ask, "/dev/full", b"buffered until the close")
    with pytest.raises(InvalidInput):
        await guest_files.write(ask, str(tmp_path / "a"), bytes(guest_files.WRITE_MAX + 1))
    assert not (tmp_path / "a").exists()


@pytest.mark.parametrize(("user", "password"), [("", "secret"), ("a:b", "secret"), ("a", "abc"), ("a", "x\nroot:y")])
def test_a_password_changes_only_one_account(user, password):
    with pytest.raises(InvalidInput):
        guest_agent.set_password(user, password, is_crypted=False)
