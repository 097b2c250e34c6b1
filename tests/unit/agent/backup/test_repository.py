"""Damage, repair, locks, passwords and full disks, with the restic on PATH. Run it with 0.14 and with 0.17 or later."""

import asyncio
import io
import json
import os
import random
import re
import shutil
import subprocess
import tarfile
import time

import pytest

from agent.backup import prune, repair, verifications
from agent.backup.copies import copy_backups
from agent.datacenter import storage_config
from agent.storage import Storages
from agent.storage.drivers import restic_repair
from agent.storage.environment import Environment
from agent.tasks.handle import run_as
from kvorum.config.backup import BackupOptions
from kvorum.errors import CommandFailed, NotFound, Refused, Unreachable

from support import restic
from support.guest_fakes import FakeHandle, FakeStore, fake_host
from support.small_disk import small_disk

soak = pytest.mark.soak


class Site:
    def __init__(self, root):
        self.root = root
        self.store = FakeStore()
        self.handle = FakeHandle()
        self.handle.upid = f"UPID:n1:00000001:00000001:{int(time.time()):08X}:verifybackups::root@pam:"
        text = ""
        for name in ("vault", "offsite"):
            restic.make_repository(root / name)
            self.store._put(f"priv/storage/{name}.pw", restic.PASSWORD.encode(), placed=True)
            text += f"restic: {name}\n\trepository {root / name}\n\tshared 1\n\n"
        self.store._put("storage.cfg", text.encode(), placed=True)
        self.storages = Storages.parse(text, "n1", Environment(self.read, write_secret=self.write))
        self.host = fake_host(self.store, node="n1", storages=self.storages)
        self.driver = self.storages.driver("vault")

    async def read(self, path):
        try:
            return (await self.store.get(path)).content
        except NotFound:
            return None

    async def write(self, path, content):
        self.store._put(path, content, placed=True)

    async def back_up(self, day, *seeds):
        """Store an archive with 3 MiB for each seed."""
        with tarfile.open(path := self.root.parent / f"{self.root.name}.tar", "w") as archive:
            member = tarfile.TarInfo("data")
            member.size = len(seeds) * 3 << 20
            archive.addfile(member, io.BytesIO(b"".join(random.Random(seed).randbytes(3 << 20) for seed in seeds)))
        name = f"backup/vzdump-lxc-100-2026_01_{day:02}-00_00_00.tar"
        await self.driver.store(name, [path], notes="", is_protected=False)
        return f"vault:{name}"

    def packs(self):
        return set(self.root.glob("vault/data/*/*"))

    def locks(self):
        return [*self.root.glob("vault/locks/*")]

    async def states(self, storage="vault"):
        return [
            verifications.state_of(one) for one in await verifications.list_backups(self.host, self.storages, storage)
        ]

    async def verify(self, archive=""):
        await verifications.verify_all(self.host, self.handle, storage="vault", archive=archive)

    async def prune(self, retention):
        run_as(self.handle)
        await prune.remove(self.host, self.handle, "vault", await prune.plan(self.host, "vault", retention, bool))


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path / "site")


def damage(packs, offset=100):
    with max(packs, key=lambda path: path.stat().st_size).open("r+b") as pack:
        pack.seek(offset)
        pack.write(b"damage")


@soak
@pytest.mark.parametrize("has_data", [True, False])
async def test_the_next_backup_repairs_and_no_damaged_one_displaces_a_good_one(site, has_data):
    first = await site.back_up(1, 1)
    before = site.packs()
    second = await site.back_up(2, 2)
    damage(site.packs() - before)
    with pytest.raises(CommandFailed, match="1 backup"):
        await site.verify()
    await site.prune("keep-last=1")
    assert await site.states() == ["ok", "failed"]
    await verifications.require_trusted(site.host, first)
    with pytest.raises(Refused, match="failed verification"):
        await verifications.require_trusted(site.host, second)
    assert await repair.drop_damage(site.host, site.handle, "vault") == ""
    await site.back_up(3, 2 if has_data else 3)
    assert await repair.recheck(site.host, site.handle, "vault") == ([] if has_data else [second])
    assert await site.states() == ["ok", "ok" if has_data else "failed", ""]
    assert len([*site.root.glob("vault/damaged-packs/*/*")]) == 1
    await site.prune("keep-last=1")
    await site.verify()
    assert await site.states() == ["ok"] and not site.locks()


@soak
async def test_two_nodes_repair_only_once(site):
    await site.back_up(1, 1)
    damage(site.packs())
    with pytest.raises(CommandFailed, match="1 backup"):
        await site.verify()
    assert await asyncio.gather(*(repair.drop_damage(site.host, site.handle, "vault") for _ in "ab")) == ["", ""]
    assert not await verifications.is_damaged(site.host, site.storages, "vault")
    assert len([*site.root.glob("vault/damaged-packs/*")]) == 1


@soak
async def test_a_repair_never_harms_an_intact_backup(site):
    await site.back_up(1, 1, 2, 3, 4)

    async def cat(*arguments):
        return json.loads((await site.driver.attempt("cat", "--quiet", *arguments)).text)

    (snapshot,) = await site.driver.snapshots()
    first = (await cat("blob", snapshot.tree))["nodes"][0]["content"][0]
    (index,) = site.root.glob("vault/index/*")
    for pack in (await cat("index", index.name))["packs"]:
        for blob in (one for one in pack["blobs"] if one["id"] == first):
            damage(site.root.glob(f"vault/data/*/{pack['id']}"), blob["offset"] + 100)
    # This shares the damaged pack, but not its damaged part.
    intact = await site.back_up(2, 5, 2, 3, 4)
    with pytest.raises(CommandFailed, match="1 backup"):
        await site.verify()
    problem = await repair.drop_damage(site.host, site.handle, "vault")
    assert (
        problem == "" if await restic_repair.salvages(site.driver) else re.search("is intact.*install restic", problem)
    )
    await site.verify(intact)


@pytest.mark.parametrize("part", ["data", "directories"])
async def test_a_repair_keeps_a_backup_whose_pack_has_a_damaged_header(site, part):
    """restic reads a backup through its index, but cannot index such a pack again."""
    await site.back_up(1, 1)
    pack = (max if part == "data" else min)(site.packs(), key=lambda path: path.stat().st_size)
    damage([pack], pack.stat().st_size - 20)
    with pytest.raises(CommandFailed, match="all backups are intact"):
        await site.verify()
    problem = await repair.drop_damage(site.host, site.handle, "vault")
    assert await site.states() == ["ok"]
    assert (
        problem == "" if await restic_repair.salvages(site.driver) else re.search("is intact.*install restic", problem)
    )
    await site.verify((await site.storages.list("vault", "backup"))[0].volid)


@pytest.mark.parametrize("files", ["data/*/*", pytest.param("index/*", marks=soak)])
async def test_damaged_metadata_leaves_the_backups_listed_and_repairable(site, files):
    intact = await site.back_up(1, 11)
    before = set(site.root.glob(f"vault/{files}"))
    await site.back_up(2, 12)
    # The smaller pack has the directory, and so the archive's size.
    damage([min(set(site.root.glob(f"vault/{files}")) - before, key=lambda path: path.stat().st_size)], 20)
    with pytest.raises(CommandFailed, match="verification failed"):
        await site.verify()
    assert await repair.drop_damage(site.host, site.handle, "vault") == ""
    await repair.recheck(site.host, site.handle, "vault")
    assert await site.states() == ["ok", "ok" if files == "index/*" else "failed"]
    assert (await site.driver.describe(intact.partition(":")[2])).size_bytes > 3 << 20


@soak
async def test_a_prune_does_not_advise_rebuilding_the_index(site):
    """With restic before 0.17, that would lose every backup that needs a part of the truncated pack."""
    await site.back_up(1, 1, 2, 3)
    pack = max(site.packs(), key=lambda path: path.stat().st_size)
    await site.back_up(2, 2, 3)
    os.truncate(pack, pack.stat().st_size - 20)
    with pytest.raises(CommandFailed, match=r"^restic frees no space while the repository is damaged$") as caught:
        await site.prune("keep-last=1")
    assert "kvorum backup verify vault" in caught.value.remedy


@soak
async def test_a_damaged_snapshot_file_is_named_with_its_remedy(site):
    await site.back_up(1, 1)
    (file,) = site.root.glob("vault/snapshots/*")
    await site.back_up(2, 2)
    damage([file], 20)
    for work in (site.verify(), site.prune("keep-last=1")):
        with pytest.raises(CommandFailed, match=f"a backup is missing from the list.*snapshots/{file.name}"):
            await work
    assert re.search(f"{file.name}.*move it out", await repair.drop_damage(site.host, site.handle, "vault"))
    file.rename(site.root / "moved")
    assert await repair.drop_damage(site.host, site.handle, "vault") == ""
    await site.prune("keep-last=1")
    await site.verify()
    assert await site.states() == ["ok"]


@soak
async def test_a_backup_depends_on_the_packs_with_the_only_copy_of_its_data(site):
    first = await site.back_up(1, 1, 2, 3)
    packs = {one.name for one in site.packs()}
    second = await site.back_up(2, 1, 2, 3)
    await site.back_up(3, 4, 5)

    async def depending():
        return {site.driver.volid(name) for name in await restic_repair.depending_on(site.driver, packs)}

    assert await depending() == {first, second}
    # With the index out of sight, restic stores the data a second time, as after an interrupted prune.
    (site.root / "vault/index").rename(site.root / "index")
    (site.root / "vault/index").mkdir()
    before = site.packs()
    fourth = await site.back_up(4, 1, 2, 3)
    shutil.copytree(site.root / "index", site.root / "vault/index", dirs_exist_ok=True)
    # The first backup's directory has no second copy.
    assert await depending() == {first}
    max(site.packs() - before, key=lambda path: path.stat().st_size).unlink()
    assert await depending() == {first, second, fourth}


@soak
async def test_unread_backups_of_a_guest_with_a_damaged_one_are_suspect(site):
    await site.back_up(1, 1)
    before = site.packs()
    second = await site.back_up(2, 2)
    damage(site.packs() - before)
    with pytest.raises(CommandFailed):
        await site.verify(second)
    assert await site.states() == ["suspect", "failed"]


async def test_a_prune_waits_for_a_reader_and_says_so(site):
    await site.back_up(1, 1)
    await site.back_up(2, 1)
    async with site.driver.reading():
        pruning = asyncio.create_task(site.prune("keep-last=1"))
        while not any("waiting for storage vault" in line for line in site.handle.lines):
            assert not (await asyncio.wait([pruning], timeout=0.1))[0]
        assert len(await site.states()) == 2
    await pruning
    assert len(await site.states()) == 1 and not site.locks()


@soak
async def test_a_cancelled_prune_leaves_no_lock(site):
    await site.back_up(1, 1)
    pruning = asyncio.create_task(site.prune("keep-last=1"))
    while not [one for one in site.locks() if "tmp" not in one.name]:
        await asyncio.sleep(0.005)
    pruning.cancel()
    await asyncio.wait([pruning])
    assert pruning.cancelled() and not site.locks()


@soak
async def test_a_read_only_repository_is_read_without_a_lock(tmp_path):
    with small_disk(tmp_path / "disk", 20) as disk:
        site = Site(disk)
        archive = await site.back_up(1, 1)
        subprocess.run(["mount", "-o", "remount,ro", disk], check=True)
        async with asyncio.timeout(30):
            await site.verify(archive)
        assert await site.states() == ["ok"]


@soak
async def test_a_prune_frees_space_on_a_full_disk(tmp_path):
    with small_disk(tmp_path / "disk", 80) as disk:
        site = Site(disk)
        await site.driver.prepare()
        await site.back_up(1, 1, 2, 3, 4)
        await site.back_up(2, 5, 6)
        await site.back_up(3, 1, 2)
        subprocess.run(["dd", "if=/dev/zero", f"of={disk}/other", "bs=4k"], capture_output=True, check=False)
        assert shutil.disk_usage(disk).free == 0
        await site.prune("keep-last=1")
        assert sum(pack.stat().st_size for pack in site.packs()) < 14 << 20
        await site.verify()


@soak
async def test_a_deletion_that_the_repository_refuses_fails(site):
    archive = await site.back_up(1, 1)
    subprocess.run(["chattr", "+a", snapshots := site.root / "vault/snapshots"], check=True)
    try:
        with pytest.raises(CommandFailed):
            await site.driver.free(archive.partition(":")[2])
    finally:
        subprocess.run(["chattr", "-a", snapshots], check=True)


@soak
async def test_a_copy_is_protected_once_its_original_is(site):
    options = BackupOptions({"storage": "vault", "target": "offsite", "prune-backups": "keep-last=1"})
    first = await site.back_up(1, 1)
    await copy_backups(site.host, site.handle, options)
    await site.storages.annotate(first, is_protected=True)
    await site.back_up(2, 1)
    await copy_backups(site.host, site.handle, options)
    assert sorted(one.is_protected for one in await site.storages.list("offsite")) == [False, True]


async def test_a_password_is_stored_only_if_it_opens_the_repository(site):
    for options, deleted in (
        ({"password": "wrong"}, []),
        ({"password": "wrong", "disable": "1"}, []),
        ({}, ["password"]),
    ):
        with pytest.raises(Refused, match="password"):
            await storage_config.update_storage(site.host, "vault", options, deleted)
    with pytest.raises(Refused, match="has no password"):
        await storage_config.add_storage(site.host, "new", "restic", {"repository": str(site.root / "new")})
    await storage_config.update_storage(site.host, "vault", {"password": f"{restic.PASSWORD} "})
    assert await site.read("priv/storage/vault.pw") == restic.PASSWORD.encode()
    await site.storages.status("vault")
    await site.write("priv/storage/vault.pw", b"edited")
    with pytest.raises(CommandFailed, match="wrong password"):
        await site.storages.status("vault")


@soak
async def test_changing_the_password_replaces_the_key(site):
    await site.back_up(1, 1)
    await site.driver.change_password("another")
    assert await site.read("priv/storage/vault.pw") == b"another" and await site.states() == [""]
    assert len([*site.root.glob("vault/keys/*")]) == 1
    with pytest.raises(Refused, match="wrong password"):
        await storage_config.update_storage(site.host, "vault", {"password": restic.PASSWORD})


@pytest.mark.cluster
async def test_a_share_is_mounted_with_its_new_password_before_that_is_stored(site, tmp_path, monkeypatch):
    script = '#!/bin/sh\ngrep -q password=right "${4##*credentials=}" && mount -t tmpfs "$1" "$2"\n'
    (helper := tmp_path / "mount.cifs").write_text(script)
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    site.store._put("storage.cfg", b"cifs: nas\n\tserver 127.0.0.1\n\tshare one\n\tusername bob\n", placed=True)
    with pytest.raises(Refused, match="cannot mount"):
        await storage_config.update_storage(site.host, "nas", {"password": "wrong"})
    assert await site.read("priv/storage/nas.pw") is None
    await storage_config.update_storage(site.host, "nas", {"password": "right"})
    assert b"right" in await site.read("priv/storage/nas.pw") and not [*tmp_path.glob("kvorum-probe-*")]


@pytest.mark.parametrize("verb", ["snapshots", "dump"])
async def test_a_killed_restic_does_not_mark_a_backup_as_damaged(tmp_path, monkeypatch, verb):
    site = Site(tmp_path)
    volid = await site.back_up(1, 1)
    listed = await site.storages.list("vault", "backup")
    (wrapper := tmp_path / "restic").write_text(
        f'#!/bin/sh\ncase " $* " in *" {verb} "*) rm "$0"; kill -KILL $$;; esac\nexec {shutil.which("restic")} "$@"\n'
    )
    wrapper.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with pytest.raises(CommandFailed, match="killed"):
        await verifications.read_each(site.host, site.handle, listed, [volid])
    assert [one.verification for one in await verifications.list_backups(site.host, site.storages, "vault")] == [None]


async def test_an_opened_repository_stays_readable_while_the_store_is_down(tmp_path):
    """A live restore runs restic for each disk, and its failure would stop the VM."""
    site = Site(tmp_path)
    await site.back_up(1, 1)
    (snapshot,) = await site.driver.snapshots()

    async def fail(_):
        raise Unreachable("the config store of this node does not answer")

    site.store.get = fail
    assert (await site.driver.reader(snapshot, "/")).env["RESTIC_PASSWORD"] == restic.PASSWORD
