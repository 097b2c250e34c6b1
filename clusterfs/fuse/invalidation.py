"""Invalidation of the kernel's dentry and attribute caches, and inotify forwarding, when the store changes.

A thread follows the store's events and invalidates the affected entries. It holds no locks while doing so, because the
kernel may block it behind a change in the same directory. Opens do not depend on it, since `clusterfs.fuse.filesystem` checks the
current tree. It only determines how quickly stat and inotify reflect another node's changes.
"""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from clusterfs.replica.state_machine import Compacted, EventBatch
from clusterfs.state.results import Deleted, Event, Moved, Result, Written
from clusterfs.state.tree import Directory, File, Node, Parts, lookup

from . import protocol as wire
from .inodes import DirectoryInode, FileInode, Inodes
from .session import FuseSession

log = logging.getLogger(__name__)

# Commits within this interval are handled as one batch.
_PAUSE_S = 0.002
_CLOSED_S = 0.05
_MAX_TRACKED = 4096

EventsAfter = Callable[[int, float], tuple[list[EventBatch], int]]


class LocalChanges:
    """The changes made through this mount, for which the kernel already generates inotify events."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._under_way: list[str] = []
        self._indexes: deque[int] = deque(maxlen=_MAX_TRACKED)

    @contextmanager
    def making(self, *paths: str) -> Iterator[Callable[[Result], None]]:
        """Track a local change to `paths`. Pass the result to the yielded callback before publishing it."""
        with self._mutex:
            self._under_way.extend(paths)
        try:
            yield lambda result: self._indexes.append(getattr(result, "index", 0))
        finally:
            with self._mutex:
                for path in paths:
                    self._under_way.remove(path)

    def has(self, index: int, paths: Sequence[str]) -> bool:
        with self._mutex:
            return index in self._indexes or any(path in self._under_way for path in paths)


class CacheInvalidator:
    """The thread that invalidates kernel caches.

    `root` returns the current tree. `echo` forwards changes made outside this mount to inotify.
    """

    def __init__(
        self,
        *,
        events_after: EventsAfter,
        index: Callable[[], int],
        root: Callable[[], Directory],
        inodes: Inodes,
        session: FuseSession,
        own: LocalChanges,
        check_quorum: Callable[[], object],
        quorum_poll_s: float,
        echo: Callable[[Event, bool], None],
    ) -> None:
        self._events_after = events_after
        self._index = index
        self._root = root
        self._inodes = inodes
        self._session = session
        self._own = own
        self._check_quorum = check_quorum
        self._quorum_poll_s = quorum_poll_s
        self._echo = echo
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._follow, name="mount-follower", daemon=True)
        self._moves: deque[int] = deque(maxlen=_MAX_TRACKED)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join(timeout=2.0)

    def attributes_changed(self) -> None:
        """Invalidate the attributes of all inodes, since file modes depend on quorum. Never blocks."""
        for inode in (self._inodes.root, *self._inodes.current()):
            self._session.notify(wire.inode_changed(inode.id, pages=False))

    def moved(self, index: int, parts: Parts, target: Parts, node: Node) -> None:
        """Apply a rename to the inode table. Only the first call for a log index has an effect."""
        with self._inodes.mutex:
            if index in self._moves:
                return
            self._moves.append(index)
            parent, new_parent = self._inodes.at(parts[:-1]), self._inodes.at(target[:-1])
            if parent is not None and new_parent is not None:
                self._inodes.moved(parent, parts[-1], new_parent, target[-1], node)
            elif parent is not None:
                self._inodes.unlinked(parent, parts[-1])
            elif new_parent is not None:
                self._inodes.unlinked(new_parent, target[-1])

    def refresh(self, parts: Parts) -> None:
        """Invalidate the kernel's outdated cache entries for `parts`."""
        inode = self._inodes.at(parts)
        node = lookup(self._root(), parts)
        if inode is None or inode.parent is None:
            return
        if isinstance(inode, FileInode) and isinstance(node, File) and inode.is_version(node):
            inode.mtime = node.mtime
        elif not (isinstance(inode, DirectoryInode) and isinstance(node, Directory)):
            self._inodes.drop(inode)
            label = inode.name.encode()
            if not isinstance(inode, FileInode) or not self._session.notify(
                wire.name_deleted(inode.parent.id, inode.id, label)
            ):
                self._session.notify(wire.name_changed(inode.parent.id, label))
            return
        self._session.notify(wire.inode_changed(inode.id, pages=False))

    def _refresh_unless_gone(self, parts: Parts, event: Event) -> None:
        """Refresh `parts`, unless a later event has already removed it from the tree.

        The tree may be ahead of the event stream. Dropping a directory's inode early would prevent the later move event
        from finding it.
        """
        if isinstance(event, Deleted) or lookup(self._root(), parts) is not None:
            self.refresh(parts)

    def _grow_readers(self, parts: Parts) -> None:
        parent, node = self._inodes.at(parts[:-1]), lookup(self._root(), parts)
        if parent is not None and isinstance(node, File):
            for inode in self._inodes.read_on(parent, parts[-1]):
                self._grow(inode, node)

    def _grow(self, inode: FileInode, node: File) -> None:
        """Expose appended data to existing readers if the new version extends the one they opened.

        Cached pages must be invalidated before the kernel sees the new size, or readers would get zeros instead of the
        appended data.
        """
        if inode.readers <= 0 or len(node.content) <= inode.size or not node.content.startswith(inode.content):
            return
        inode.content = node.content
        self._session.notify(wire.inode_changed(inode.id, pages=True))
        inode.size = len(node.content)
        self._session.notify(wire.inode_changed(inode.id, pages=False))

    def _follow(self) -> None:
        index = self._index()
        while not self._stopping.is_set():
            asked_at = time.monotonic()
            try:
                batches, upto = self._events_after(index, self._quorum_poll_s)
            except Compacted:
                index = self._index()
                self._everything()
                continue
            try:
                for batch in batches:
                    for event in batch.events:
                        self._notify(batch.index, event)
                self._check_quorum()
            except Exception:
                # Opens remain correct regardless. Revalidate all other cached data.
                log.exception("failed to process store events")
                self._everything()
            if upto != index:
                self._stopping.wait(_PAUSE_S)
            elif time.monotonic() - asked_at < _CLOSED_S:
                # A closed store always returns immediately, so avoid a busy loop.
                self._stopping.wait(_CLOSED_S)
            index = upto

    def _everything(self) -> None:
        for inode in sorted(self._inodes.current(), key=lambda inode: len(self._inodes.parts(inode))):
            if isinstance(inode, FileInode | DirectoryInode):
                self.refresh(self._inodes.parts(inode))

    def _notify(self, index: int, event: Event) -> None:
        was_directory = False
        match event:
            case Written(path=path) | Deleted(path=path):
                parts = tuple(path.split("/"))
                was_directory = isinstance(self._inodes.at(parts), DirectoryInode)
                self._refresh_unless_gone(parts, event)
                self._grow_readers(parts)
                paths: tuple[str, ...] = (path,)
            case Moved(path=path, new_path=new_path, node=node):
                parts, target = tuple(path.split("/")), tuple(new_path.split("/"))
                is_own = self._own.has(index, (path, new_path))
                old_parent = self._inodes.at(parts[:-1])
                self.moved(index, parts, target, node)
                if not is_own and old_parent is not None:
                    self._session.notify(wire.name_changed(old_parent.id, parts[-1].encode()))
                self._refresh_unless_gone(target, event)
                paths = (path, new_path)
            case _:
                return
        if not self._own.has(index, paths):
            self._echo(event, was_directory)
