"""The result of a verification stays with its backup."""

import asyncio
import shutil
import subprocess
from functools import partial
from types import SimpleNamespace

import pytest

from agent.backup import prune
from agent.backup.verifications import list_backups, verify_all, with_results
from agent.host.pipeline import run_pipeline
from agent.storage import Storages
from agent.tasks.inline import InlineHandle
from kvorum.errors import CommandFailed, KvorumError, NotFound, QuotaExceeded

from support.guest_fakes import FakeStore, fake_host

GOOD, BAD = (f"vzdump-lxc-100-2026_01_0{day}-00_00_00.tar.gz" for day in (1, 2))


class Store(dict):
    async def get(self, path, **options):
        if path not in self:
            raise NotFound(path)
        return SimpleNamespace(content=self[path], version=1)

    async def list(self, path, **options):
        return [SimpleNamespace(path=name, content=content) for name, content in self.items()]

    async def write(self, path, content, **options):
        self[path] = content
        return await self.get(path)


@pytest.mark.parametrize("shared", [0, 1])
async def test_results_are_listed_with_their_backups_and_leave_with_them(tmp_path, shared):
    (dump := tmp_path / "dump").mkdir()
    subprocess.run(["tar", "-czf", dump / GOOD, "-C", "/etc", "passwd"], check=True)
    (dump / BAD).write_bytes((dump / GOOD).read_bytes()[:-20])
    storages, store = Storages.parse(f"dir: one\n\tpath {tmp_path}\n\tcontent backup\n\tshared {shared}\n"), Store()

    async def load():
        return storages

    def node(name):
        return SimpleNamespace(store=store, node=lambda: name, storages=load)

    async def states(name):
        volumes = await with_results(node(name), storages, await storages.list("one", "backup"))
        return [one.verification and one.verification.is_ok for one in sorted(volumes, key=lambda one: one.volid)]

    assert await states("n1") == [None, None]
    with pytest.raises(CommandFailed, match="1 backup"):
        await verify_all(node("n1"), InlineHandle(), storage="one", archive="")
    assert await states("n1") == [True, False]
    # Another node's local storage has other files under the same names.
    assert await states("n2") == ([True, False] if shared else [None, None])

    (dump / BAD).unlink()
    await verify_all(node("n1"), InlineHandle(), storage="", archive=f"one:backup/{GOOD}")
    assert [BAD.encode() in content for content in store.values()] == [False]


@pytest.mark.parametrize(("pruning_node", "shared"), [("n2", 0), ("n1", 1)])
async def test_a_failure_recorded_under_another_node_or_setting_stops_a_prune(tmp_path, caplog, pruning_node, shared):
    """All nodes may see a storage that is not marked as shared."""
    (dump := tmp_path / "dump").mkdir()
    subprocess.run(["tar", "-czf", dump / GOOD, "-C", "/etc", "passwd"], check=True)
    (dump / BAD).write_bytes((dump / GOOD).read_bytes()[:-20])
    for name in (GOOD, BAD):
        shutil.copy(dump / GOOD, dump / name.replace("100", "101"))
    store = FakeStore()

    def host(name, shared):
        storages = Storages.parse(f"dir: one\n\tpath {tmp_path}\n\tcontent backup\n\tshared {shared}\n")
        return fake_host(store, node=name, storages=storages)

    async def verify(context):
        with pytest.raises(CommandFailed, match="1 backup"):
            await verify_all(context, InlineHandle(), storage="one", archive="")

    async def marks():
        caplog.clear()
        return [*(await prune.plan(host(pruning_node, shared), "one", "keep-last=1", bool)).values()]

    await verify(host("n1", 0))
    assert await marks() == ["keep", "keep", "remove", "keep"]
    assert f"{BAD} failed a verification" in caplog.text and "kvorum backup verify one" in caplog.text
    await verify(host(pruning_node, shared))
    assert await marks() == ["keep", "keep", "remove", "keep"] and not caplog.text


@pytest.fixture
def node(tmp_path):
    """A node whose storage 'one' has an intact backup."""
    (dump := tmp_path / "dump").mkdir()
    subprocess.run(["tar", "-czf", dump / GOOD, "-C", "/etc", "passwd"], check=True)

    async def load():
        return Storages.parse(f"dir: one\n\tpath {tmp_path}\n\tcontent backup\n")

    return SimpleNamespace(store=Store(), node=lambda: "n1", storages=load)


async def result_on(node):
    [volume] = await list_backups(node, await node.storages(), "one")
    return volume.verification


@pytest.mark.parametrize("is_full", [False, True])
async def test_a_scratch_directory_that_fails_does_not_mark_backups_as_damaged(node, tmp_path, monkeypatch, is_full):
    if is_full:
        # Reading a container from Proxmox Backup Server downloads it under this guard.
        monkeypatch.setattr("agent.backup.archives.reader", lambda _, space, __: space.guard_space(asyncio.sleep(5)))
        monkeypatch.setattr("agent.backup.scratch.RESERVE_BYTES", 1 << 60)
    # Not even root can create a directory in /proc.
    tmpdir = tmp_path if is_full else "/proc/self"
    node.store["vzdump.conf"] = f"tmpdir: {tmpdir}\n".encode()
    with pytest.raises(QuotaExceeded if is_full else CommandFailed, match=f"^{tmpdir}"):
        await verify_all(node, InlineHandle(), storage="one", archive="")
    assert await result_on(node) is None


@pytest.mark.parametrize(
    ("script", "message"),
    [(None, "tar is not installed"), ("kill -KILL $$", "tar was killed"), ("exec sleep 60", "makes no progress")],
)
async def test_a_tool_that_cannot_finish_does_not_mark_backups_as_damaged(node, tmp_path, monkeypatch, script, message):
    (programs := tmp_path / "bin").mkdir()
    for name in ("setpriv", "dd", "pigz", "rm", "sleep"):
        (programs / name).symlink_to(shutil.which(name))
    if script:
        (programs / "tar").write_text(f"#!/bin/sh\n{script}\n")
        (programs / "tar").chmod(0o755)
    monkeypatch.setenv("PATH", str(programs))
    if "progress" in message:
        monkeypatch.setattr("agent.backup.archives.run_pipeline", partial(run_pipeline, stall_s=0.4))
    with pytest.raises(KvorumError, match=message):
        await verify_all(node, InlineHandle(), storage="one", archive="")
    assert await result_on(node) is None


@pytest.mark.parametrize("conf", ["tmpdir: /does/not/exist\n", "compress: wrong\n"])
async def test_an_unusable_tmpdir_setting_is_reported_and_does_not_prevent_reading(node, caplog, conf):
    node.store["vzdump.conf"] = conf.encode()
    caplog.set_level("INFO")
    await verify_all(node, InlineHandle(), storage="one", archive="")
    assert (await result_on(node)).is_ok
    assert "using /var/tmp for scratch files" in caplog.text
