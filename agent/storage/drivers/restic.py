"""The `restic` storage driver. Each backup is one snapshot, whose path ends in its name and whose tags annotate it.

A snapshot holds either one uncompressed archive or a file tree (`agent.backup.incremental`). The two have different
tags, so versions that cannot read trees do not list them.
"""

import asyncio
import json
import os
import re
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath
from typing import TypeVar
from urllib.parse import quote, unquote

from agent.background import uninterrupted
from agent.host.commands import CommandAborted, Completed, run
from agent.host.pipeline import Stage, run_pipeline
from agent.storage.connection import report
from agent.storage.driver import Annotations, Status, StorageOptions, StorageType, VolumeInfo
from agent.storage.environment import Environment
from agent.storage.naming import Content, VolumeName, parse_name
from kvorum.backup_names import parse_backup_name
from kvorum.config.options.storage import secret_path
from kvorum.config.sections import Section
from kvorum.errors import (
    PASSING,
    CommandFailed,
    ConfigError,
    InvalidInput,
    KvorumError,
    QuotaExceeded,
    Refused,
    Timeout,
)

from . import restic_lock

T = TypeVar("T")
_TAG, _TREE_TAG, _PROTECTED, _NOTES = "kvorum", "kvorum-tree", "protected", "notes="
CACHE = "/var/cache/kvorum/restic"
_QUERY_S = 120.0
_LOCK_WAIT_S = 3600.0
MAINTENANCE_S = 7 * 86400.0
# Opening a repository takes half a second of CPU time, so a status reuses the last result for this long.
_OPENED_S = 600.0
_NOT_OPENED_S = 30.0
# A file in a local repository. It makes room for the lock and the index that a prune writes before it frees anything.
_RESERVE = "kvorum-reserve"
_RESERVE_BYTES = 16 << 20
_FULL = re.compile("no space left|quota exceeded", re.IGNORECASE)
_NO_REPOSITORY = re.compile(r"unable to open config file.*(no such file|does not exist)", re.IGNORECASE)
# `restic find` prints this in the middle of its JSON.
_NO_TREE = re.compile(r"Unable to load tree \w+\n \.\.\. which belongs to snapshot \w+\n")
# Archive sizes by tree ID, which is a hash of the content.
_sizes: dict[str, int] = {}


class FileError(CommandFailed):
    """restic could not read a file, or its version in the parent snapshot."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    id: str
    tree: str
    name: str
    tags: Sequence[str]

    @property
    def is_tree(self) -> bool:
        return _TREE_TAG in self.tags

    @property
    def is_protected(self) -> bool:
        return _PROTECTED in self.tags

    def fact(self, key: str) -> str:
        """Return the value of a tag `KEY=VALUE`, or an empty string."""
        return "".join(tag.removeprefix(f"{key}=") for tag in self.tags if tag.startswith(f"{key}="))


class ResticStorage(Annotations):
    def __init__(self, section: Section, options: StorageOptions, environment: Environment) -> None:
        super().__init__(section, options, environment)
        self._repository = section["repository"]
        # None for a remote repository.
        self.directory = Path(self._repository) if self._repository.startswith("/") else None
        self._last_secrets: dict[str, bytes | None] = {}

    def parse(self, name: str) -> VolumeName:
        if parse_backup_name(name) is None:
            raise InvalidInput(
                f"invalid backup name {name[:80]!r}", field="volume", remedy="list the storage's content"
            )
        return parse_name(name)

    async def status(self) -> Status:
        """Return the repository's space. Raises if it exists and cannot be opened."""
        space = await self._space()
        checked, until_s, problem = self.environment.access_checks.get(self.options.id, (None, 0.0, ""))
        if checked != (key := await self._access_key()) or time.monotonic() > until_s:
            self._note_access(key, problem := await self._why_closed())
        if problem:
            remedy = "use the repository's password; to change that, run 'kvorum storage change-password'"
            raise CommandFailed(problem, remedy=remedy if "wrong password" in problem else "check its settings")
        return space

    async def _access_key(self) -> tuple[Stage, str]:
        return await self.command(), await self._known_id()

    def _note_access(self, key: tuple[Stage, str], problem: str) -> None:
        until_s = time.monotonic() + (_NOT_OPENED_S if problem else _OPENED_S)
        self.environment.access_checks[self.options.id] = (key, until_s, problem)

    async def _why_closed(self) -> str:
        try:
            found = await self._repository_id()
        except CommandFailed as error:
            return error.message
        if (await self._known_id() or found) != found:
            return str(self._absent("is a different repository than before"))
        return ""

    async def _space(self) -> Status:
        """Return the space of a local repository's file system. Remote ones report none."""
        if not self.directory:
            return Status(0, 0, 0)
        if await self._known_id():
            config = Path(self._repository, "config")
            if (await run(["test", "-e", config], timeout_s=20, ok_codes=(0, 1))).returncode:
                raise self._absent("is missing")
        for path in (self._repository, Path(self._repository).parent):
            done = await run(["stat", "-f", "-c", "%S %b %f %a", path], timeout_s=20, ok_codes=(0, 1))
            if not done.returncode:
                size, total, free, available = map(int, done.text.split())
                return Status(total * size, (total - free) * size, available * size)
        raise CommandFailed(f"the parent directory of {self._repository} does not exist", remedy="create or mount it")

    async def list(self, content: Content) -> Sequence[VolumeInfo]:
        snapshots = await self.snapshots()
        if unknown := {one.id: one.tree for one in snapshots if one.tree not in _sizes and not one.is_tree}:
            _sizes.update({unknown[one]: size for one, size in (await self._archive_sizes()).items() if one in unknown})
        return [*{one.name: self._info(one) for one in snapshots}.values()]

    async def _archive_sizes(self) -> dict[str, int]:
        """Return the readable sizes by snapshot ID. Damage is no error here: verification and repair need the list."""
        try:
            found = await self._run("find", "--no-lock", "--json", "--tag", _TAG, "vzdump-*")
        except (CommandFailed, Timeout) as error:
            report(f"cannot read the sizes of the backups in {self.options.id}: {error.message}")
            return {}
        return {hit["snapshot"]: hit["matches"][0].get("size", 0) for hit in json.loads(_NO_TREE.sub("", found))}

    async def describe(self, name: str) -> VolumeInfo:
        for volume in await self.list(Content.backup):
            if volume.volid == self.volid(name):
                return volume
        raise self.missing(name)

    async def free(self, name: str) -> None:
        await self.forget(lambda one: one.name == name, wait_s=20)

    async def forget(self, wanted: Callable[[Snapshot], bool], wait_s: float = _LOCK_WAIT_S) -> set[str]:
        """Remove snapshots and return their names. They are selected again after each wait for the repository."""

        async def remove() -> set[str]:
            if not (chosen := {one.id: one.name for one in await self.snapshots() if wanted(one)}):
                return set()
            await self._run("forget", *chosen, timeout_s=_LOCK_WAIT_S)
            # restic 0.18 reports success even if it could not delete them.
            if left := chosen.keys() & (await self._run("list", "snapshots", "--no-lock", "--quiet")).split():
                raise CommandFailed(
                    f"restic could not remove {chosen[min(left)]}", remedy="check that the repository allows deletions"
                )
            return {*chosen.values()}

        async with self._reserve_if_needed():
            return await self.when_unlocked(remove, wait_s)

    async def annotate(self, name: str, *, notes: str | None, is_protected: bool | None) -> None:
        snapshot = await self.find(name)
        old = self._info(snapshot)
        kept = [tag for tag in snapshot.tags if tag != _PROTECTED and not tag.startswith(_NOTES)]
        is_protected = old.is_protected if is_protected is None else is_protected
        tags = _tags(kept, old.notes if notes is None else notes, is_protected)
        await self.when_unlocked(lambda: self._run("tag", "--set", tags, snapshot.id), wait_s=10)

    async def prepare(self, like: "ResticStorage | None" = None) -> None:
        """Check that the repository is the one that earlier backups used, or create it for the first backup.

        With `like`, a new repository splits files as that one does, so that copies and direct backups share data.
        """
        settings, known_id = await self._access_key()
        if not known_id:
            async with self.environment.cluster_lock(f"storage-{self.options.id}"):
                if (found := await self._repository_id()) is None:
                    await self._space()
                    await (self._run_from(like, "init", "--copy-chunker-params") if like else self._run("init"))
                    found = await self._repository_id()
                known = await self.environment.read_secret(path := secret_path(self.section, "repository-id")) or b""
                line = f"{found} {self._host}".strip().encode()
                await self.environment.write_secret(path, b"\n".join([*known.splitlines(), line, b""]))
        elif (found := await self._repository_id()) != known_id:
            raise self._absent("is a different repository than before")
        self._note_access((settings, found or ""), "")
        await self._make_reserve()

    async def _make_reserve(self) -> None:
        if self.directory and (await self._space()).free_bytes > 2 * _RESERVE_BYTES:
            await run(
                ["fallocate", "-l", str(_RESERVE_BYTES), self.directory / _RESERVE], timeout_s=60, ok_codes=(0, 1)
            )

    @asynccontextmanager
    async def _reserve_if_needed(self) -> AsyncIterator[bool]:
        """Give up the reserve of a nearly full repository, and yield whether it is. Raises QuotaExceeded."""
        is_full = self.directory is not None and (await self._space()).free_bytes < 4 * _RESERVE_BYTES
        if self.directory and is_full:
            await run(["rm", "-f", self.directory / _RESERVE], timeout_s=60, ok_codes=(0, 1))
        try:
            yield is_full
        except CommandFailed as error:
            if not _FULL.search(error.message):
                raise
            raise QuotaExceeded(
                f"storage {self.options.id} is too full for restic to remove anything",
                remedy="free some space beside the repository, or enlarge it, and run 'kvorum backup prune'",
            ) from error

    @property
    def _host(self) -> str:
        return socket.gethostname() if self._repository.startswith("/") and not self.options.is_shared else ""

    async def _known_ids(self) -> dict[str, str]:
        # Lines of `ID [HOST]`. Unless a storage is shared, a local path is a different repository on each node.
        lines = os.fsdecode(await self.read_secret("repository-id") or b"").splitlines()
        return {host: found for found, _, host in (line.partition(" ") for line in lines)}

    async def _known_id(self) -> str:
        ids = await self._known_ids()
        return ids.get(self._host) or ids.get("", "")

    async def _repository_id(self) -> str | None:
        config = await self._query("cat", "config")
        return None if config is None else str(json.loads(config)["id"])

    def _absent(self, problem: str) -> CommandFailed:
        return CommandFailed(
            f"storage {self.options.id}: the repository {self._repository} {problem}",
            remedy=f"mount it, or start a new one with 'kvorum storage set {self.options.id} --delete repository-id'",
        )

    async def store(self, name: str, source: Sequence[Stage | Path], *, notes: str, is_protected: bool) -> int:
        """Store a pipeline's output, and return the bytes of new data. A failed pipeline leaves no snapshot."""
        output = bytearray()

        async def collect(data: bytes) -> None:
            output[:] = (output + data)[-4096:]

        tags = _tags([_TAG], notes, is_protected)
        arguments = ["--stdin", "--stdin-filename", name.removeprefix("backup/"), "--tag", tags]
        stage = await self.command("backup", "--json", "--quiet", *arguments)
        if any(isinstance(one, Stage) and one.descriptors for one in source):
            # Such a source can run only once, so wait for the repository first.
            await self.when_unlocked(lambda: self._run("cat", "config"))
        await self.when_unlocked(lambda: run_pipeline([*source, stage], on_output=collect))
        return int(match[1]) if (match := re.search(rb'"data_added":(\d+)', output)) else 0

    async def store_tree(
        self,
        enter: Callable[[Stage], Stage],
        arguments: Sequence[str],
        *,
        facts: Mapping[str, object],
        notes: str,
        is_protected: bool,
    ) -> Mapping[str, int]:
        """Store a directory and return restic's summary. `enter` makes a command run in it; its name is the backup's.

        `facts` become tags. After a failure, the caller must `free` the backup.
        """
        output = bytearray()

        async def collect(data: bytes) -> None:
            output[:] = (output + data)[-4096:]

        def stop_at_error(line: str) -> bool:
            # restic would skip the file and save the rest.
            if line.startswith('{"message_type":"error"'):
                raise FileError(f"restic has a problem with a file: {line}")
            return False

        tags = _tags([_TREE_TAG, *(f"{key}={value}" for key, value in facts.items())], notes, is_protected)
        stage = enter(await self.command("backup", "--json", "--quiet", "--tag", tags, *arguments, "."))
        stage = replace(stage, on_line=stop_at_error)
        await self.when_unlocked(lambda: run_pipeline([stage], on_output=collect))
        return {key.decode(): int(value) for key, value in re.findall(rb'"(\w+)":(\d+)[,}]', bytes(output))}

    async def reader(self, snapshot: Snapshot, path: str = "") -> Stage:
        """Return a stage that produces the snapshot's archive, or a file or, as tar, a directory of its tree."""
        # The caller takes one lock for all its commands, with `reading`.
        return await self.command("dump", "--no-lock", snapshot.id, path or snapshot.name.removeprefix("backup"))

    @asynccontextmanager
    async def reading(self) -> AsyncIterator[None]:
        """Keep prunes, and edits that change a snapshot's ID, away. A read-only repository is read without a lock."""
        async with AsyncExitStack() as stack:
            key_list = await self.command("key", "list", "--quiet")
            try:
                await self.when_unlocked(lambda: restic_lock.hold(stack, key_list))
            except CommandFailed as error:
                if "already locked" in error.message:
                    raise
                report(f"reading {self.options.id} without a lock: {error.message}")
            yield

    async def attempt(self, *arguments: str, cwd: Path | None = None) -> Completed:
        """Run a long command whose failure is a result, unless the repository is locked."""
        stage = await self.command(*arguments)
        done = await run(stage.argv, env=stage.env, cwd=cwd, timeout_s=MAINTENANCE_S, ok_codes=range(256))
        if b"already locked" in done.stderr:
            raise CommandFailed(" ".join(done.stderr.decode(errors="replace").split()))
        return done

    async def change_password(self, password: str) -> None:
        """Replace the repository's key. At every step, the stored password opens the repository."""
        if others := sorted((await self._known_ids()).keys() - {"", self._host}) if self._host else ():
            raise Refused(
                f"storage {self.options.id} has another repository on {', '.join(others)}",
                remedy="run 'restic key add' on each node, and then set the storage's password",
            )
        await self.prepare()
        keys = json.loads(await self.when_unlocked(lambda: self._run("key", "list", "--json")))
        old = next(key["id"] for key in keys if key["current"])
        if password == await self._secret("password"):
            raise InvalidInput("this is the current password", field="password")
        add = ("key", "add", "--new-password-file=/dev/stdin")
        # restic opens the repository with the new key before it reports success.
        await self.when_unlocked(lambda: self._run(*add, stdin=password.encode()))
        await self.environment.write_secret(secret_path(self.section, "password"), password.encode())
        report(f"the new password is in use; removing the old key {old[:8]}")
        try:
            await self.when_unlocked(lambda: self._run("key", "remove", old))
        except CommandFailed as error:
            raise CommandFailed(
                f"the new password is in use, but the old one still works: {error.message}",
                remedy=f"run 'restic key remove {old[:8]}'",
            ) from error

    async def copy_from(self, source: "ResticStorage", snapshots: Sequence[Snapshot]) -> None:
        """Copy snapshots, with only the data that this repository lacks."""
        ids = [one.id for one in snapshots]
        await self.when_unlocked(lambda: self._run_from(source, "copy", *ids), also=source)

    async def _run_from(self, source: "ResticStorage", *arguments: str) -> None:
        ours, theirs = await self.command(*arguments, f"--from-repo={source._repository}"), await source.command()
        env = {**theirs.env, **ours.env, "RESTIC_FROM_PASSWORD": theirs.env["RESTIC_PASSWORD"]}
        if any(env[key] != value for key, value in theirs.env.items() if key != "RESTIC_PASSWORD"):
            raise Refused(
                "restic cannot copy between S3 repositories with different keys", remedy="use one key for both"
            )
        await run_pipeline([replace(ours, env=env)])

    async def release_locks(self) -> None:
        """Remove the locks of this node's killed processes, which other nodes respect for 30 minutes."""
        with suppress(KvorumError):
            await self._run("unlock", timeout_s=20)

    async def is_at_least(self, *version: int) -> bool:
        found = re.search(r"(\d+)\.(\d+)\.(\d+)", await self._run("version"))
        return found is not None and tuple(map(int, found.groups())) >= version

    async def reclaim(self) -> None:
        """Delete the data that no backup uses. If space is short, whole files go first, which needs no copies."""

        async def prune(*options: str) -> None:
            try:
                await self.when_unlocked(lambda: self._run("prune", "--quiet", *options, timeout_s=MAINTENANCE_S))
            except CommandFailed as error:
                if not _FULL.search(error.message):
                    await self._explain_damage(error)
                raise

        async def fits() -> bool:
            try:
                await prune()
            except CommandFailed as error:
                if not _FULL.search(error.message):
                    raise
                return False
            return True

        async with self._reserve_if_needed() as is_full:
            if is_full or not await fits():
                await prune("--max-repack-size=0")
                if not await fits():
                    # This also deletes the copies that the failed attempt has made.
                    await prune("--max-repack-size=0")
                    report("only unused files were deleted: there is no room to rewrite the partly used ones")
        await self._make_reserve()

    async def _explain_damage(self, error: CommandFailed) -> None:
        """Raise an error with a safe remedy if damage has made a prune fail."""
        verify = f"run 'kvorum backup verify {self.options.id}'"
        if "Data seems to be missing" in error.message or "not found in repository" in error.message:
            raise CommandFailed(
                "restic frees no space while a backup lacks data", remedy=f"{verify} and delete the backups that fail"
            ) from error
        # Before 0.17, following this advice loses the intact part of a pack whose end is damaged.
        if re.search("restic (rebuild-index|repair index)", error.message):
            raise CommandFailed(
                "restic frees no space while the repository is damaged",
                remedy=f"{verify}; the next backup then tries a repair",
            ) from error
        await self.require_readable_snapshots()

    async def when_unlocked(
        self, work: Callable[[], Awaitable[T]], wait_s: float = _LOCK_WAIT_S, also: "ResticStorage | None" = None
    ) -> T:
        """Repeat `work` while another process has the repository locked, and log which one."""
        deadline = time.monotonic() + wait_s
        pause_s = 0.0
        reported = ""
        while True:
            try:
                return await work()
            except asyncio.CancelledError:
                await uninterrupted(self.release_locks)
                raise
            except CommandFailed as error:
                if "already locked" not in error.message:
                    raise
                holder = match[0] if (match := re.search(r"PID \d+ on \S+", error.message)) else "another process"
                if pause_s and time.monotonic() > deadline:
                    raise CommandFailed(
                        f"the repository is already locked by {holder}", remedy="try again when its task has finished"
                    ) from error
            if pause_s and holder != reported:
                report(f"waiting for storage {self.options.id}, which restic ({holder}) has locked")
                reported = holder
            # This removes only the locks of processes that have died.
            for repository in filter(None, (self, also)):
                await repository.release_locks()
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s + 1, 30)

    def _info(self, snapshot: Snapshot) -> VolumeInfo:
        size = int(known) if (known := snapshot.fact("size")).isdecimal() else _sizes.get(snapshot.tree, 0)
        notes = "".join(unquote(tag.removeprefix(_NOTES)) for tag in snapshot.tags if tag.startswith(_NOTES))
        return VolumeInfo(
            self.volid(snapshot.name),
            Content.backup,
            "",
            size,
            size,
            notes=notes,
            is_protected=snapshot.is_protected,
        )

    async def find(self, name: str) -> Snapshot:
        # If an attempt failed and could not be removed, the newest snapshot with the name is the complete one.
        for snapshot in reversed(await self.snapshots()):
            if snapshot.name == name:
                return snapshot
        raise self.missing(name)

    async def snapshots(self) -> Sequence[Snapshot]:
        """Return the backups, oldest first."""
        rows = json.loads(await self._query("snapshots", "--json", "--tag", _TAG, "--tag", _TREE_TAG) or "[]") or ()
        found = (
            Snapshot(row["id"], row["tree"], f"backup/{PurePosixPath(row['paths'][0]).name}", row["tags"])
            for row in rows
        )
        return [one for one in found if parse_backup_name(one.name)]

    async def require_readable_snapshots(self) -> None:
        """Raise CommandFailed if a snapshot file is damaged. restic leaves such a snapshot out of its list."""

        async def files() -> set[str]:
            return {*(await self._run("list", "snapshots", "--no-lock", "--quiet")).split()}

        before = await files()
        readable = {row["id"] for row in json.loads(await self._run("snapshots", "--json", "--no-lock")) or ()}
        # Another task may have removed one meanwhile.
        if damaged := (before - readable) & await files():
            raise CommandFailed(
                f"a backup is missing from the list, because the file snapshots/{min(damaged)} is damaged",
                remedy="put back a copy of that file, or move it out of the repository to give that backup up",
            )

    async def _query(self, *arguments: str) -> str | None:
        """Run a read-only command. Returns None if the repository does not exist yet."""
        try:
            return await self._run(*arguments, "--no-lock")
        except CommandFailed as error:
            if not _NO_REPOSITORY.search(error.message):
                raise
            if await self._known_id():
                raise self._absent("is missing") from error
            return None

    async def _run(self, *arguments: str, timeout_s: float = _QUERY_S, stdin: bytes | None = None) -> str:
        stage = await self.command(*arguments)
        try:
            return (await run(stage.argv, env=stage.env, timeout_s=timeout_s, input=stdin)).text
        except CommandAborted:
            raise
        except CommandFailed as error:
            cause = " ".join(error.details.get("stderr", error.message).split())[:500]
            if "sftp session" in cause and "subprocess ssh" not in cause:
                # restic sometimes exits before it has passed on what ssh said.
                cause += "; ssh gave up: check that root can log in there without a password or host key prompt"
            raise CommandFailed(f"restic {arguments[0]}: {cause}", remedy=error.remedy) from error

    async def command(self, *arguments: str) -> Stage:
        env = {"RESTIC_PASSWORD": await self._secret("password")}
        if self._repository.startswith("s3:"):
            # Without explicit keys, restic would search for credentials of the host.
            env["AWS_ACCESS_KEY_ID"] = self.section.require("access-key")
            env["AWS_SECRET_ACCESS_KEY"] = await self._secret("secret-key")
        cache = "--no-cache" if self._repository.startswith("/") else f"--cache-dir={CACHE}"
        return Stage(["restic", f"--repo={self._repository}", cache, *arguments], env)

    async def _secret(self, field: str) -> str:
        try:
            self._last_secrets[field] = await self.read_secret(field)
        except PASSING:
            # A backup or restore runs restic several times, and must survive a restart of the store.
            if field not in self._last_secrets:
                raise
        if not (value := self._last_secrets[field]):
            raise ConfigError(f"storage {self.options.id} has no {field}", field=field, remedy="set it on the storage")
        return os.fsdecode(value).rstrip("\n")


def _tags(others: Sequence[str], notes: str, is_protected: bool) -> str:
    return ",".join(filter(None, (*others, _PROTECTED if is_protected else "", notes and _NOTES + quote(notes))))


# Other back ends are excluded because they run programs or carry a password in the address.
TYPE = StorageType("restic", ResticStorage)
