"""Reading and writing firewall files in the cluster store, with rollback of unconfirmed changes."""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable, Iterable, Mapping

import msgspec

from agent.access.audit_log import note_change
from agent.guests.context import OperationStore
from agent.network.sdn import addresses
from agent.network.sdn import store as sdn_store
from agent.store.edit import TRIES, load
from agent.store.reader import StoredEntry
from kvorum.config.lines import read_lines
from kvorum.config.problems import Problem
from kvorum.config.sdn import Name, Objects, zones_by_vnet
from kvorum.errors import AlreadyExists, ConfigError, InvalidInput, NotFound, Refused, StaleVersion
from kvorum.firewall.document import FirewallFile
from kvorum.firewall.scope import CLUSTER, Scope
from kvorum.firewall.values import Ranges

from .compiler import check_files, resolve_files
from .sdn_sets import mentioned, sdn_sets

FILE_BYTES_MAX = 1 << 20
COMMENT_MAX = 1024
ROLLBACK_SECONDS_MAX = 3600
ROLLBACK_SUFFIX = ".rollback"


class Rollback(msgspec.Struct, frozen=True):
    """The content to restore after `seconds`. Stored as JSON beside the file, so that any node can restore it."""

    content: bytes
    seconds: int


async def read_all(store: OperationStore) -> tuple[dict[Scope, bytes], dict[Scope, tuple[Rollback, int]]]:
    """Return all firewall files, and the pending rollbacks with their versions. Raises NoQuorum."""
    # A replica that is still catching up would look like a cluster without a firewall.
    await load(store, CLUSTER.path, linearizable=True)
    entries: list[StoredEntry] = []
    for directory in ("firewall", "sdn/firewall"):
        with contextlib.suppress(NotFound):
            entries += await store.list(directory, with_content=True)
    with contextlib.suppress(NotFound):
        for node in await store.list("nodes"):
            with contextlib.suppress(NotFound, InvalidInput, Refused):
                entries += await store.list(node.path, with_content=True)
    files, rollbacks = {}, {}
    for entry in entries:
        if scope := Scope.of_path(entry.path):
            files[scope] = entry.content
        elif scope := Scope.of_path(entry.path.removesuffix(ROLLBACK_SUFFIX)):
            with contextlib.suppress(msgspec.DecodeError):
                rollbacks[scope] = msgspec.json.decode(entry.content, type=Rollback), entry.version
    return files, rollbacks


async def read_sdn(store: OperationStore) -> Objects:
    """Return the applied SDN objects, and the vnets that are only pending, so that rules can be ready before them."""
    applied, pending = await sdn_store.running(store), (await sdn_store.pending(store)).objects
    known = zones_by_vnet(applied)
    return {name: settings for name, settings in pending.items() if Name.parse(name).vnet not in known} | applied


async def read_sdn_sets(store: OperationStore, contents: Iterable[bytes]) -> Mapping[str, Ranges]:
    """Return the SDN sets that these files use. Raises ConfigError."""
    if not (names := mentioned(contents)):
        return {}
    return sdn_sets(names, await read_sdn(store), [(one.vmid, one.ip) for one in await addresses.read(store)])


def check_import(files: Mapping[str, bytes], objects: Objects) -> list[Problem]:
    """Return the errors and warnings of the firewall files among these store paths, given the SDN objects."""
    scoped = {scope: content for path, content in files.items() if (scope := Scope.of_path(path))}
    return check_files(scoped, sdn_sets(mentioned(scoped.values()), objects))


async def check_sdn_change(store: OperationStore, objects: Objects) -> None:
    """Raise Refused if a rule uses an SDN set that exists now, but not with these objects."""
    vnets = zones_by_vnet(objects)
    files = {one: text for one, text in (await read_all(store))[0].items() if one.level != "vnet" or one.id in vnets}
    names = mentioned(files.values())
    try:
        before, after = sdn_sets(names, await read_sdn(store)), sdn_sets(names, objects)
    except ConfigError:
        # Applying the SDN configuration is how a damaged one is repaired.
        return
    if before.keys() - after.keys():
        known, found = [await asyncio.to_thread(check_files, files, sets) for sets in (before, after)]
        for problem in sorted(one for one in set(found) - set(known) if not one.is_warning):
            raise Refused(f"this change would cause an error: {problem}", remedy="remove that firewall rule first")


async def remove_file(store: OperationStore, scope: Scope, reason: str) -> None:
    """Remove the firewall of a deleted guest or vnet, which a new one of the same name must not inherit."""
    for suffix in (ROLLBACK_SUFFIX, ""):
        with contextlib.suppress(NotFound):
            await store.delete((await store.get(scope.path + suffix)).path, reason=reason)


def check_change(
    files: Mapping[Scope, bytes],
    scope: Scope,
    content: bytes,
    sdn: Mapping[str, Ranges] | None = None,
    *,
    is_edit: bool = False,
) -> list[str]:
    """Raise InvalidInput if the new content adds an error. Return the problems that remain in its file.

    The edit of one entry may not add an invalid disabled rule either. In a damaged file it must remove an error,
    because it would have no effect otherwise.
    """
    if _long_comments(content) - _long_comments(files.get(scope, b"")):
        raise InvalidInput(f"a comment exceeds {COMMENT_MAX} characters", field="comment", remedy="shorten it")
    affected = {one: text for one, text in files.items() if scope == CLUSTER or one in (CLUSTER, scope)}
    old, new = (resolve_files({**affected, scope: text}, sdn) for text in (files.get(scope, b""), content))
    before = Counter((one.path, one.cause) for file in old.values() for one in (*file.errors, *file.disabled_errors))
    for file in new.values():
        for problem in (*file.errors, *(file.disabled_errors if is_edit else ())):
            before[problem.path, problem.cause] -= 1
            if before[problem.path, problem.cause] < 0:
                raise InvalidInput(f"this change would cause an error: {problem}", field=problem.entry)
    damage = None if new[scope].is_turned_off else new[scope].damage
    if is_edit and damage and len(new[scope].errors) >= len(old[scope].errors):
        raise InvalidInput(str(damage), remedy="correct this line first")
    return [str(problem) for problem in sorted([*new[scope].errors, *new[scope].warnings])]


def _long_comments(content: bytes) -> set[str]:
    comments = (line.text.partition("#")[2].strip() for line in read_lines(content))
    return {comment for comment in comments if len(comment) > COMMENT_MAX}


async def edit_file(
    store: OperationStore,
    scope: Scope,
    edit: Callable[[FirewallFile], str],
    version: int | None,
    *,
    rollback_s: int = 0,
    dry_run: bool = False,
) -> list[str]:
    """Apply one of `edits` to a file, which must have `version` unless that is None. See `replace_file`."""
    for _ in range(TRIES):
        content, current = await load(store, scope.path, linearizable=True)
        if version not in (None, current):
            break
        file = await asyncio.to_thread(FirewallFile, scope, content)
        done = await asyncio.to_thread(edit, file)
        note_change(done)
        with contextlib.suppress(StaleVersion):
            return await replace_file(
                store, scope, file.to_bytes(), current, rollback_s=rollback_s, dry_run=dry_run, edit=done
            )
    raise StaleVersion(f"{scope.path} has changed", remedy="read it again")


async def replace_file(
    store: OperationStore,
    scope: Scope,
    content: bytes,
    version: int,
    *,
    rollback_s: int = 0,
    dry_run: bool = False,
    edit: str = "",
) -> list[str]:
    """Validate and write a file, and return its warnings. Raises InvalidInput, Refused or StaleVersion.

    `edit` describes the change if it is that of one entry.
    """
    if len(content) > FILE_BYTES_MAX:
        raise InvalidInput("the firewall file exceeds 1 MiB", field="content")
    if rollback_s > ROLLBACK_SECONDS_MAX:
        raise InvalidInput(f"the rollback time exceeds {ROLLBACK_SECONDS_MAX} s", field="rollback")
    files, rollbacks = await read_all(store)
    old, current = await load(store, scope.path)
    stale = StaleVersion(f"{scope.path} has changed", remedy="read it again")
    if current != version:
        raise stale
    if scope in rollbacks:
        # The rollback would silently undo this change too.
        raise Refused(f"{scope.path} has an unconfirmed change", remedy="confirm or revert it first")
    sdn = await read_sdn_sets(store, [*files.values(), content])
    warnings = await asyncio.to_thread(check_change, files, scope, content, sdn, is_edit=bool(edit))
    if dry_run:
        return warnings
    if rollback_s:
        record = msgspec.json.encode(Rollback(old, rollback_s))
        await store.write(scope.path + ROLLBACK_SUFFIX, record, absent=True, parents=True, reason="firewall rollback")
    reason = f"firewall: {edit or 'replace the file'}"
    try:
        await store.write(
            scope.path, content, expected_version=version or None, absent=not version, parents=True, reason=reason
        )
    except (StaleVersion, AlreadyExists):
        if rollback_s:
            await confirm(store, scope)
        raise stale from None
    return warnings


async def confirm(store: OperationStore, scope: Scope) -> None:
    """Cancel the pending rollback. Raises Refused if there is none."""
    try:
        await store.delete(scope.path + ROLLBACK_SUFFIX, reason="confirm firewall change")
    except NotFound:
        raise _nothing_unconfirmed(scope) from None


async def revert(store: OperationStore, scope: Scope) -> None:
    """Undo an unconfirmed change now. Raises Refused if there is none."""
    _, rollbacks = await read_all(store)
    if scope not in rollbacks or not await roll_back(store, scope, *rollbacks[scope]):
        raise _nothing_unconfirmed(scope)


def _nothing_unconfirmed(scope: Scope) -> Refused:
    return Refused(f"{scope.path} has no unconfirmed change", remedy="it may have been rolled back; check the rules")


async def roll_back(store: OperationStore, scope: Scope, rollback: Rollback, version: int) -> int:
    """Restore the content and return its version, or 0 if the change was confirmed or another node has restored it."""
    restored = 0
    _, current = await load(store, scope.path, linearizable=True)
    with contextlib.suppress(StaleVersion, NotFound):
        if (await store.get(scope.path + ROLLBACK_SUFFIX)).version == version:
            reason = "roll back an unconfirmed firewall change"
            entry = await store.write(scope.path, rollback.content, expected_version=current or None, reason=reason)
            restored = entry.version
            await store.delete(scope.path + ROLLBACK_SUFFIX, expected_version=version, reason=reason)
    return restored
