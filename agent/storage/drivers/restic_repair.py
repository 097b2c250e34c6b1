"""Finds the damaged pack files of a restic repository, and takes them out of it. A copy of each is kept."""

import json
import re
import secrets
from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

from agent.host.commands import Completed, run
from kvorum.errors import CommandFailed, Unsupported

from .restic import CACHE, MAINTENANCE_S, ResticStorage

_SALVAGES_SINCE = (0, 17, 0)
_IDS_PER_CALL = 1000


@dataclass(frozen=True, slots=True)
class Check:
    # Empty if the repository is intact.
    error: str
    # The pack files whose content is wrong. One that could not be read at all is not among them.
    packs: frozenset[str] = frozenset()


def _errors(done: Completed) -> str:
    return done.stderr.decode(errors="replace")


def _summary(done: Completed) -> str:
    return " ".join(_errors(done).split())[:500] or f"restic exited with status {done.returncode}"


def _require_success(done: Completed) -> None:
    if done.returncode:
        raise CommandFailed(_summary(done))


def _path(directory: Path, pack: str) -> Path:
    return directory / "data" / pack[:2] / pack


async def salvages(driver: ResticStorage) -> bool:
    """Return whether restic can keep the intact part of a damaged pack."""
    return await driver.is_at_least(*_SALVAGES_SINCE)


async def require_repairable(driver: ResticStorage) -> None:
    if not (driver.directory or await salvages(driver)):
        raise Unsupported("restic before 0.17 cannot repair a remote repository", remedy="install a newer restic")


async def check(driver: ResticStorage) -> Check:
    """Read all data. restic's own lock for this would stop backups, so the caller holds a shared one."""
    if not (done := await driver.attempt("check", "--no-lock", "--read-data")).returncode:
        return Check("")
    packs = " ".join(re.findall(r"^restic repair packs (.*)", _errors(done), re.MULTILINE)).split()
    if not packs and driver.directory:
        # Older versions do not list them. A pack's name is its checksum.
        for pack in set(re.findall(r"(?:pack|want) ([0-9a-f]{64})", _errors(done))):
            found = await run(["sha256sum", _path(driver.directory, pack)], timeout_s=600, ok_codes=(0, 1))
            packs += [pack] if found.text and not found.text.startswith(pack) else []
    return Check(f"restic check: {_summary(done)}", frozenset(packs))


async def incomplete(driver: ResticStorage) -> set[str]:
    """Return the names of the backups that need data which the index lacks. This reads no guest data."""
    done = await driver.attempt("check", "--no-lock")
    if not (trees := re.findall(r"error for tree ([0-9a-f]+)", _errors(done))):
        _require_success(done)
    return await _containing(driver, "tree", trees)


async def depending_on(driver: ResticStorage, packs: Collection[str]) -> set[str]:
    """Return the names of the backups that need data which only these packs have. This changes nothing."""
    # `restic find --pack` would read a pack's header, which may be the damaged part, and it overlooks directories.
    blobs = {blob async for pack, blob in _index(driver) if pack in packs}
    others = set((await _read(driver, "list", "packs")).split()) - set(packs)
    blobs -= {blob async for pack, blob in _index(driver) if pack in others and blob in blobs}
    trees = [blob for kind, blob in blobs if kind == "tree"]
    data = [blob for kind, blob in blobs if kind == "data"]
    return await _containing(driver, "tree", trees) | await _containing(driver, "blob", data)


async def _read(driver: ResticStorage, *arguments: str) -> str:
    _require_success(done := await driver.attempt(*arguments, "--no-lock", "--quiet"))
    return done.text


async def _index(driver: ResticStorage) -> AsyncIterator[tuple[str, tuple[str, str]]]:
    """Yield the pack of each blob in the index, with the blob's type and ID."""
    for name in (await _read(driver, "list", "index")).split():
        for pack in json.loads(await _read(driver, "cat", "index", name))["packs"] or ():
            for blob in pack["blobs"]:
                yield pack["id"], (blob["type"], blob["id"])


async def _containing(driver: ResticStorage, kind: str, ids: Sequence[str]) -> set[str]:
    """Return the names of the backups that contain one of the IDs, whose kind is `tree` or `blob`."""
    found = set()
    for start in range(0, len(ids), _IDS_PER_CALL):
        text = await _read(driver, "find", f"--{kind}", *ids[start:][:_IDS_PER_CALL])
        found |= set(re.findall(r"^ \.\.\. (?:in|which belongs to) snapshot ([0-9a-f]{8})", text, re.MULTILINE))
    # `find` does not match a snapshot's top directory.
    return {one.name for one in await driver.snapshots() if one.id[:8] in found or one.tree.startswith(tuple(ids))}


def new_quarantine(driver: ResticStorage) -> Path:
    return (driver.directory or Path(CACHE)) / "damaged-packs" / secrets.token_hex(4)


async def drop(driver: ResticStorage, packs: Collection[str], quarantine: Path) -> None:
    """Make restic forget these packs and any missing ones, so that backups store their data again.

    This cannot be undone: restic does not index a pack again if its header is damaged or cut off.
    """
    if packs:
        await run(["mkdir", "-p", "-m", "700", quarantine], timeout_s=60)
    if packs and await salvages(driver):
        _require_success(await driver.when_unlocked(lambda: driver.attempt("repair", "packs", *packs, cwd=quarantine)))
    elif driver.directory:
        for pack in packs:
            await run(["mv", _path(driver.directory, pack), quarantine], timeout_s=MAINTENANCE_S)
    command = ["repair", "index"] if await salvages(driver) else ["rebuild-index"]
    _require_success(await driver.when_unlocked(lambda: driver.attempt(*command)))
