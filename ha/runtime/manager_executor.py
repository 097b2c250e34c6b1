"""Executor for the manager's store actions: fence leases, move configs, persist stops and delete answered commands.

Each action is conditional on the version it was decided on. Losing a race to another writer is not an error.
"""

import logging
from collections.abc import Iterable
from typing import TYPE_CHECKING

from ha import manager
from ha.config.resources import RESOURCES_CFG, find_section, parse_request, with_changed
from ha.view import MIGRATION_MARK, PENDING_MARK
from kvorum.config import GuestConfig, SectionConfig
from kvorum.errors import (
    PASSING,
    AlreadyExists,
    KvorumError,
    NotFound,
    StaleVersion,
)

if TYPE_CHECKING:
    from clusterfs.client import StoreClient

log = logging.getLogger(__name__)

AUTHOR = "ha"


class ManagerExecutor:
    def __init__(self, store: "StoreClient") -> None:
        self._store = store

    async def perform_all(self, actions: Iterable[manager.Action]) -> None:
        """Run all actions, then raise the first error, so that one failure does not delay other guests.

        Transient errors such as NoQuorum are raised immediately because they affect every action. The next round
        retries.
        """
        problems: list[KvorumError] = []
        for action in actions:
            try:
                await self.perform(action)
            except PASSING:
                raise
            except KvorumError as error:
                problems.append(error)
        if problems:
            raise problems[0]

    async def perform(self, action: manager.Action) -> None:
        """Run one action, ignoring version conflicts. Raises other store errors, such as NoQuorum."""
        try:
            match action:
                case manager.FenceLease():
                    await self._store.fence_lease(action.uid, action.incarnation, action.renewal)
                    log.warning("fenced %s (lease %d): %s", action.node, action.incarnation, action.cause)
                case manager.MoveConfig():
                    await self._move(action)
                case manager.RequestStopped():
                    await self._request_stopped(action)
                case manager.DeleteCommand():
                    await self._store.delete(
                        action.path,
                        expected_version=action.expected_version,
                        reason="answered",
                        author=AUTHOR,
                    )
        except (StaleVersion, NotFound, AlreadyExists) as error:
            log.info("overtaken: %s", error)

    async def _move(self, action: manager.MoveConfig) -> None:
        version = action.expected_version
        if action.unlock:
            version = await self._unlock(action)
        await self._store.move(
            action.path,
            action.new_path,
            expected_version=version,
            reason=action.cause,
            author=AUTHOR,
        )
        log.info("%s: moved %s to %s (%s)", action.sid, action.path, action.new_path, action.cause)

    async def _unlock(self, action: manager.MoveConfig) -> int:
        """Remove a fenced node's guest lock, which would block every start, and return the config's version."""
        entry = await self._store.get(action.path)
        if entry.version != action.expected_version:
            raise StaleVersion(f"{action.path} has changed")
        config = GuestConfig.parse(entry.content, action.path)
        # Keep a lock that has a final migration mark. It does not block starts, and removing it would invalidate the
        # paused copy on the target.
        is_final = not config.get(MIGRATION_MARK, PENDING_MARK).startswith(PENDING_MARK)
        if config.get("lock") != action.unlock or is_final:
            return entry.version
        written = await self._store.write(
            action.path,
            config.without("lock", MIGRATION_MARK).to_bytes(),
            expected_version=entry.version,
            reason=f"lock holder is fenced: {action.cause}",
            author=AUTHOR,
        )
        log.warning("%s: removed the %s lock because its holder is fenced", action.sid, action.unlock)
        return written.version

    async def _request_stopped(self, action: manager.RequestStopped) -> None:
        entry = await self._store.get(RESOURCES_CFG)
        config = SectionConfig.load(entry.content, RESOURCES_CFG)
        section = find_section(config, action.sid)
        if parse_request(section.get("state", "started")) != "started":
            return
        changed = with_changed(config, action.sid, {"state": "stopped"})
        await self._store.write(
            RESOURCES_CFG,
            changed.to_bytes(),
            expected_version=entry.version,
            reason=f"stop requested for {action.sid}",
            author=AUTHOR,
        )
