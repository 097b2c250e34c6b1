"""FUSE handlers that expose the replicated tree with the layout, modes and errnos of pmxcfs.

Handlers translate inodes to paths, check the path rules and propose commands. The session thread answers in-memory
requests. Commits run on its pool with a deadline and fail with an errno.

The kernel can cache names, attributes and content because each file version has its own inode (`inodes`). Every open is
checked against the current tree; for an outdated inode, ESTALE makes the kernel repeat the lookup (`read_cache`). The
same mechanism redirects writers to the writer inode. See also `handles` (buffered writes), `attributes` (stat),
`invalidation`, `history_inodes` (`.history`) and `mountpoint`.
"""

import errno
import logging
import os
import stat
from collections.abc import Callable, Mapping
from pathlib import Path

from clusterfs.errors import to_errno
from clusterfs.replica.proposer import DEADLINE_S
from clusterfs.state import path_rules
from clusterfs.state.apply import check
from clusterfs.state.commands import Delete, Envelope, Mkdir, Move, Op, Touch, Unlock, Write
from clusterfs.state.results import Done, Refusal, Result
from clusterfs.state.tree import Directory, File, Parts, crosses_file, join, lookup
from kvorum.errors import KvorumError

from . import protocol as wire
from .attributes import AttributeProvider
from .backend import MountBackend
from .handles import OpenFile, OpenFiles, clear_buffer, truncate_edit
from .history_inodes import HistoryFiles
from .inodes import DirectoryInode, FileInode, HistoryInode, Inode, Inodes, WriterInode
from .inotify import InotifyReplayer
from .invalidation import CacheInvalidator, LocalChanges
from .procfs import is_still_open
from .protocol import FuseRequest
from .read_cache import CACHED_HANDLE, WRITE_FLAGS, CachedReads
from .session import FuseSession, Handler

log = logging.getLogger(__name__)

# Cache timeout. It can be long because every change is invalidated explicitly.
CACHE_TIMEOUT_S = 3600
# The file handle used by inotify replay (`clusterfs.fuse.inotify`).
_REPLAY_HANDLE = 1 << 63
_OPEN_REPLAY = wire.open_reply(_REPLAY_HANDLE, wire.FOPEN_DIRECT_IO | wire.FOPEN_NOFLUSH)
_DONE = b""
# Limit on threads tracked for a retry after ESTALE, since some never retry.
_MAX_PENDING_RETRIES = 1024


class Mount:
    """The FUSE request handlers, attached to one session at a time."""

    def __init__(self, store: MountBackend, *, mountpoint: Path, gid: int, deadline_s: float = DEADLINE_S) -> None:
        self._store = store
        self._mountpoint = mountpoint.absolute()
        self._gid = gid
        self._deadline_s = deadline_s
        self._files = OpenFiles(
            root=self._root,
            propose=self._propose,
            max_file_bytes=lambda: self._store.state().settings.max_file_bytes,
        )
        self._inodes = Inodes()
        self._own = LocalChanges()
        self._shown = AttributeProvider(
            state=self._store.state,
            is_quorate=self._is_quorate,
            inodes=self._inodes,
            files=self._files,
            specials=store.specials,
            links=store.links,
            gid=gid,
        )
        self._under_way = store.under_way
        self._cached = CachedReads(
            state=self._store.state,
            inodes=self._inodes,
            files=self._files,
            under_way=self._under_way,
            soon=self._soon,
        )
        self.express = self._cached.express
        self._past = HistoryFiles(state=self._store.state, inodes=self._inodes, files=self._files, gid=gid)
        self._session: FuseSession
        self._follower: CacheInvalidator
        self._echo = InotifyReplayer(mountpoint=self._mountpoint, inodes=self._inodes)
        self.handlers = self._handlers()
        self._was_quorate: bool | None = None
        # Threads that received ESTALE to redirect them to the writer inode.
        self._led: dict[int, WriterInode] = {}

    def attach(self, session: FuseSession) -> Mapping[int, Handler]:
        """Attach to `session` and return the handlers by opcode."""
        self._session = session
        self._follower = CacheInvalidator(
            events_after=self._store.events_after,
            index=self._store.index,
            root=self._root,
            inodes=self._inodes,
            session=session,
            own=self._own,
            check_quorum=self._is_quorate,
            quorum_poll_s=self._store.quorum_poll_s,
            echo=self._echo.notify,
        )
        return self.handlers

    def _handlers(self) -> dict[int, Handler]:
        return {
            wire.LOOKUP: self._lookup,
            wire.FORGET: self._forget,
            wire.BATCH_FORGET: self._forget,
            wire.GETATTR: self._getattr,
            wire.SETATTR: self._setattr,
            wire.READLINK: self._readlink,
            wire.OPENDIR: lambda _call: wire.open_reply(0, 0),
            wire.READDIR: self._readdir,
            wire.RELEASEDIR: lambda _call: _DONE,
            wire.STATFS: lambda _call: self._shown.statfs(),
            wire.OPEN: self._open,
            wire.CREATE: self._create,
            wire.READ: self._read,
            wire.WRITE: self._write,
            wire.FLUSH: self._flush,
            wire.FSYNC: self._fsync,
            wire.RELEASE: self._release,
            wire.SYMLINK: self._symlink,
            wire.MKNOD: self._mknod,
            wire.MKDIR: self._mkdir,
            wire.UNLINK: self._unlink,
            wire.RMDIR: self._rmdir,
            wire.RENAME: self._rename,
            wire.RENAME2: self._rename,
            wire.LINK: self._link,
        }

    def mounted(self) -> None:
        """Start the background threads once the FUSE handshake is complete."""
        self._follower.start()
        self._echo.start()

    def stop(self) -> None:
        self._echo.stop()
        self._follower.stop()

    # Lookups

    def _lookup(self, call: FuseRequest) -> bytes | None:
        parent = self._inode(call)
        if self._past.is_asked(call, parent):
            return self._handle_history(call, parent)
        name, parts = self._child(parent, wire.name(call.body))
        if call.pid == self._echo.thread_id:
            step = self._echo.step
            if parts == step.absent:
                raise OSError(errno.ENOENT, "hidden for inotify replay")
            if parts == step.present:
                return self._replay_entry(parent, name, parts)
        led = self._led.get(call.pid)
        if led is not None and led.parent is parent and led.name == name:
            return self._entry(led)
        if self._shown.is_computed(parts):
            return self._entry(self._inodes.computed(name))
        index = self._under_way.index_for(parts)
        if index and not isinstance(lookup(self._root(), parts), Directory):

            def work() -> bytes:
                self._under_way.wait(index)
                # The directory may have been moved or removed during the wait.
                return self._found(call, parent, *self._child(parent, name.encode()))

            if self._soon(call, work):
                return None
        return self._found(call, parent, name, parts)

    def _found(self, call: FuseRequest, parent: Inode, name: str, parts: Parts) -> bytes:
        inode = self._public(parent, name, parts)
        if inode is None:
            pending = self._files.pending(parts)
            if pending is None or not pending.is_new:
                self._cached.lookup_failed(call.pid)
                raise OSError(self._missing(parts), name)
            inode = self._inodes.writer(parent, name, None)
        self._cached.looked_up(call.pid, inode)
        return self._entry(inode)

    def _public(self, parent: Inode, name: str, parts: Parts) -> Inode | None:
        """Return the reader inode. Registers it before confirming that it is current, so no invalidation is missed."""
        while True:
            root = self._root()
            node = lookup(root, parts)
            if node is None:
                return None
            inode = self._inodes.public(parent, name, node)
            if self._root() is root:
                return inode

    def _forget(self, call: FuseRequest) -> None:
        self._inodes.forget(wire.forgets(call))

    def _handle_history(self, call: FuseRequest, inode: Inode) -> bytes | None:
        if self._past.is_cheap(call, inode):
            return self._past.answer(call, inode)
        self._session.later(call, lambda: self._past.answer(call, inode))
        return None

    def _getattr(self, call: FuseRequest) -> bytes | None:
        inode = self._inode(call)
        return self._handle_history(call, inode) if isinstance(inode, HistoryInode) else self._attributes(inode)

    def _readlink(self, call: FuseRequest) -> bytes:
        target = self._store.links.get(self._inode(call).name)
        if target is None:
            raise OSError(errno.EINVAL, "not a symlink")
        return target.encode()

    def _readdir(self, call: FuseRequest) -> bytes | None:
        inode = self._inode(call)
        if isinstance(inode, HistoryInode):
            return self._handle_history(call, inode)
        _handle, offset, size = wire.transfer(call.body)
        entries = self._shown.listing(inode)
        if entries is None:
            raise OSError(errno.ENOENT, "directory no longer exists")
        return wire.directory_page(entries, offset, size)

    # Open files

    def _open(self, call: FuseRequest) -> bytes | None:
        inode = self._inode(call)
        flags = wire.flags(call.body)
        if not isinstance(inode, FileInode):
            if isinstance(inode, WriterInode):
                self._led.pop(call.pid, None)
                return self._open_directly(call, inode, flags)
            return self._handle_history(call, inode) if isinstance(inode, HistoryInode) else self._open_computed(inode)
        if flags & WRITE_FLAGS:
            if call.pid == self._echo.thread_id:
                return _OPEN_REPLAY
            raise self._redirect_writer(call, inode)
        return self._cached.open(call, inode)

    def _redirect_writer(self, call: FuseRequest, inode: FileInode) -> OSError:
        """Return ESTALE to redirect a writer, which must not share the reader inode's size and cached pages."""
        self._need_quorum()
        assert inode.parent is not None
        led = self._led.pop(call.pid, None)
        if led is None or (led.parent, led.name) != (inode.parent, inode.name):
            node = lookup(self._root(), self._inodes.parts(inode))
            if isinstance(node, File):
                if len(self._led) >= _MAX_PENDING_RETRIES:
                    self._led.clear()
                self._led[call.pid] = self._inodes.writer(inode.parent, inode.name, node)
        return OSError(errno.ESTALE, "retry with the writer inode")

    def _open_directly(self, call: FuseRequest, inode: WriterInode, flags: int) -> bytes | None:
        parts = self._inodes.parts(inode)
        if flags & WRITE_FLAGS:
            self._need_quorum()
        pending = self._files.pending(parts)
        if pending is not None and pending.is_new:
            # A second open of an uncommitted new file commits it first.
            self._session.later(call, lambda: self._opened_after(pending, inode, parts, flags, call.pid))
            return None
        return self._opened(inode, parts, flags, call.pid)

    def _opened_after(self, pending: OpenFile, inode: WriterInode, parts: Parts, flags: int, opener: int) -> bytes:
        self._settle(pending)
        return self._opened(inode, parts, flags, opener)

    def _opened(self, inode: WriterInode, parts: Parts, flags: int, opener: int) -> bytes:
        node = lookup(self._root(), parts)
        if not isinstance(node, File) or inode.is_gone:
            raise OSError(errno.EISDIR if isinstance(node, Directory) else errno.ESTALE, "file no longer exists")
        file = OpenFile(parts, opener, is_append=bool(flags & os.O_APPEND), snapshot=node.content)
        if flags & os.O_TRUNC:
            self._files.change(file, clear_buffer)
        if flags & WRITE_FLAGS:
            inode.latest = file
        return wire.open_reply(self._files.add(file), wire.FOPEN_DIRECT_IO)

    def _open_computed(self, inode: Inode) -> bytes:
        special = self._store.specials.get(inode.name)
        if special is None or inode.parent is not self._inodes.root:
            raise OSError(errno.EISDIR, inode.name)
        file = OpenFile((inode.name,), special=special())
        return wire.open_reply(self._files.add(file), wire.FOPEN_DIRECT_IO | wire.FOPEN_NOFLUSH)

    def _create(self, call: FuseRequest) -> bytes | None:
        parent = self._inode(call)
        name, parts = self._child(parent, wire.name(call.body, 16))
        flags = wire.flags(call.body)
        if call.pid == self._echo.thread_id:
            return self._replay_entry(parent, name, parts) + _OPEN_REPLAY
        self._need_quorum()
        command = Write(join(parts), b"", absent=bool(flags & os.O_EXCL))
        if command.absent:
            self._session.later(call, lambda: self._create_exclusively(command, parent, name, flags, call.pid))
            return None
        node = lookup(self._root(), parts)
        if node is not None:
            # The file was created after the kernel's lookup.
            inode = self._inodes.writer(parent, name, node)
            opened = self._opened(inode, parts, flags, call.pid)
            return self._entry(inode) + opened
        self._check(command)
        return self._created(parent, name, parts, flags, call.pid, is_new=True)

    def _create_exclusively(self, command: Write, parent: Inode, name: str, flags: int, opener: int) -> bytes:
        self._execute(command)
        parts = (*self._inodes.parts(parent), name)
        return self._created(parent, name, parts, flags, opener, is_new=False)

    def _created(self, parent: Inode, name: str, parts: Parts, flags: int, opener: int, *, is_new: bool) -> bytes:
        file = OpenFile(parts, opener, is_append=bool(flags & os.O_APPEND), is_new=is_new)
        if is_new:
            self._files.change(file, clear_buffer)
        inode = self._inodes.writer(parent, name, lookup(self._root(), parts))
        inode.latest = file
        opened = wire.open_reply(self._files.add(file), wire.FOPEN_DIRECT_IO)
        return self._entry(inode) + opened

    def _read(self, call: FuseRequest) -> bytes:
        handle, offset, size = wire.transfer(call.body)
        if handle != CACHED_HANDLE:
            return self._files.read(self._files.get(handle), size, offset)
        inode = self._inode(call)
        assert isinstance(inode, FileInode)
        return inode.content[offset : offset + size]

    def _write(self, call: FuseRequest) -> bytes:
        handle, offset, _size = wire.transfer(call.body)
        data = wire.written(call.body)
        file = self._files.get(handle)
        if file.special is not None:
            return wire.write_reply(self._write_special(file, data))
        if not file.is_dirty:
            self._need_quorum()
        # The kernel's file size may be stale, so the buffer and the commit determine the append offset.
        at = None if file.is_append else offset
        return wire.write_reply(self._files.change(file, lambda buffer: buffer.write(data, at)))

    def _flush(self, call: FuseRequest) -> bytes | None:
        """Commit on close(2). On failure, report the error and discard the edits, since the caller cannot retry."""
        file = self._dirty(call)
        if file is None:
            return _DONE

        def work() -> bytes:
            if self._is_more_to_come(call, file):
                return _DONE
            try:
                return self._settle(file)
            except (KvorumError, OSError):
                self._drop(file)
                raise

        self._session.later(call, work)
        return None

    def _fsync(self, call: FuseRequest) -> bytes | None:
        file = self._dirty(call)
        if file is None:
            return _DONE
        self._session.later(call, lambda: self._settle(file, in_step=False))
        return None

    def _release(self, call: FuseRequest) -> bytes | None:
        """Release a handle after the last close, committing edits that flush deferred. Failures can only be logged."""
        handle = wire.handle(call.body)
        if handle == CACHED_HANDLE:
            return self._cached.release(call.node)
        if handle == _REPLAY_HANDLE:
            return _DONE
        file = self._dirty(call)
        if file is None:
            self._files.discard(handle)
            return _DONE

        def work() -> bytes:
            try:
                self._settle(file)
            except (KvorumError, OSError) as error:
                log.warning("%s: not saved: %s", join(file.parts), error)
            finally:
                self._files.discard(handle)
            return _DONE

        self._session.later(call, work)
        return None

    # Directory operations

    def _mknod(self, call: FuseRequest) -> bytes | None:
        parent = self._inode(call)
        name, parts = self._child(parent, wire.name(call.body, 16))
        if not stat.S_ISREG(wire.flags(call.body)):
            raise OSError(errno.ENOSYS, "only regular files and directories are supported")
        return self._make(call, parent, name, Write(join(parts), b"", absent=True))

    def _symlink(self, call: FuseRequest) -> bytes:
        self._child(self._inode(call), wire.name(call.body))
        raise OSError(errno.ENOSYS, "only regular files and directories are supported")

    def _mkdir(self, call: FuseRequest) -> bytes | None:
        parent = self._inode(call)
        name, parts = self._child(parent, wire.name(call.body, 8))
        if call.pid == self._echo.thread_id:
            return self._replay_entry(parent, name, parts)
        return self._make(call, parent, name, Mkdir(join(parts)))

    def _make(self, call: FuseRequest, parent: Inode, name: str, command: Write | Mkdir) -> bytes | None:
        self._need_quorum()

        def work() -> bytes:
            self._execute(command)
            inode = self._public(parent, name, (*self._inodes.parts(parent), name))
            if inode is None:
                raise OSError(errno.ENOENT, "entry was removed right after its creation")
            return self._entry(inode)

        self._session.later(call, work)
        return None

    def _unlink(self, call: FuseRequest) -> bytes | None:
        return self._remove(call, is_directory=False)

    def _rmdir(self, call: FuseRequest) -> bytes | None:
        return self._remove(call, is_directory=True)

    def _remove(self, call: FuseRequest, *, is_directory: bool) -> bytes | None:
        parent = self._inode(call)
        name, parts = self._child(parent, wire.name(call.body))
        if call.pid == self._echo.thread_id:
            return _DONE
        self._need_quorum()

        def work() -> bytes:
            if is_directory and self._files.new_names(parts):
                raise OSError(errno.ENOTEMPTY, name)
            # Mark it unlinked only on success, so that a refused unlink does not discard buffered writes.
            if not self._files.is_only_pending(parts) or lookup(self._root(), parts) is not None:
                self._files.hold(parts)
                self._execute(Delete(join(parts), only="directory" if is_directory else "file"))
            self._files.unlinked(parts)
            self._inodes.unlinked(parent, name)
            return _DONE

        self._session.later(call, work)
        return None

    def _rename(self, call: FuseRequest) -> bytes | None:
        is_plain = call.opcode == wire.RENAME
        flags = 0 if is_plain else wire.flags(call.body[8:12])
        if flags & ~wire.RENAME_NOREPLACE:
            raise OSError(errno.EINVAL, "unsupported rename flags")
        old, new = wire.two_names(call.body, 8 if is_plain else 16)
        new_parent = self._inodes.by_id.get(wire.handle(call.body))
        if new_parent is None:
            raise OSError(errno.ESTALE, "no such inode")
        _name, parts = self._child(self._inode(call), old)
        _name, target = self._child(new_parent, new)
        if call.pid == self._echo.thread_id:
            return _DONE
        self._need_quorum()

        def work() -> bytes:
            self._files.settle(parts)
            done = self._execute(Move(join(parts), join(target), replace=not flags))
            if parts != target:
                node = lookup(self._root(), target)
                if node is not None:
                    self._follower.moved(done.index, parts, target, node)
                self._files.moved(parts, target)
            return _DONE

        self._session.later(call, work)
        return None

    def _link(self, call: FuseRequest) -> bytes:
        self._child(self._inode(call), wire.name(call.body, 8))
        raise OSError(errno.EPERM, "hard links are not supported")

    # Attributes

    def _setattr(self, call: FuseRequest) -> bytes | None:
        inode = self._inode(call)
        self._past.require_writable(inode)
        wanted = wire.set_attributes(call.body)
        if call.pid == self._echo.thread_id:
            return self._attributes(inode)
        if wanted.valid & wire.FATTR_MODE and not path_rules.is_chmod_allowed(wanted.mode):
            raise OSError(errno.EPERM, "the mode is determined by the path")
        if (wanted.valid & wire.FATTR_UID and wanted.uid != 0) or (
            wanted.valid & wire.FATTR_GID and wanted.gid not in (0, self._gid)
        ):
            raise OSError(errno.EPERM, "ownership cannot be changed")
        if wanted.valid & wire.FATTR_SIZE:
            return self._truncate(call, inode, wanted)
        if wanted.valid & wire.FATTR_MTIME:
            self._need_quorum()
            self._session.later(call, lambda: self._touch(inode, wanted))
            return None
        return self._attributes(inode)

    def _truncate(self, call: FuseRequest, inode: Inode, wanted: wire.SetAttributes) -> bytes | None:
        self._need_quorum()
        if wanted.valid & wire.FATTR_FH and wanted.handle != CACHED_HANDLE:
            file = self._files.get(wanted.handle)
            if file.special is None:
                self._files.change(file, truncate_edit(wanted.size))
                return self._attributes(inode)
        if isinstance(inode, FileInode):
            raise self._redirect_writer(call, inode)
        if not isinstance(inode, WriterInode):
            raise OSError(errno.EIO, "virtual file is read-only")
        self._led.pop(call.pid, None)
        self._session.later(call, lambda: self._truncate_now(inode, wanted.size))
        return None

    def _truncate_now(self, inode: WriterInode, size: int) -> bytes:
        parts = self._inodes.parts(inode)
        self._files.settle(parts)
        if not isinstance(lookup(self._root(), parts), File):
            raise OSError(errno.ESTALE, "file no longer exists")
        file = OpenFile(parts)
        self._files.change(file, truncate_edit(size))
        self._settle(file, in_step=False)
        return self._attributes(inode)

    def _touch(self, inode: Inode, wanted: wire.SetAttributes) -> bytes:
        parts = self._inodes.parts(inode)
        self._files.settle(parts)
        node = lookup(self._root(), parts)
        mtime = None if wanted.valid & wire.FATTR_MTIME_NOW else wanted.mtime
        if mtime == 0 and isinstance(node, Directory) and path_rules.is_lock(parts, node):
            self._break_lock(parts, node)
            self._follower.refresh(parts)
        elif parts:  # the root has no stored time, but restoring a backup sets one
            self._execute(Touch(join(parts), mtime))
            node = lookup(self._root(), parts)
            if isinstance(inode, FileInode) and isinstance(node, File) and inode.is_version(node):
                inode.mtime = node.mtime
        return self._attributes(inode)

    # Helpers

    def _soon(self, call: FuseRequest, work: Callable[[], bytes]) -> bool:
        return self._session.soon(call, work)

    def _inode(self, call: FuseRequest) -> Inode:
        inode = self._inodes.by_id.get(call.node)
        if inode is None:
            raise OSError(errno.ESTALE, "no such inode")
        return inode

    def _child(self, parent: Inode, label: bytes) -> tuple[str, Parts]:
        self._past.require_writable(parent)
        try:
            name = label.decode()
        except UnicodeDecodeError:
            raise OSError(errno.EILSEQ, "name is not valid UTF-8") from None
        parts = (*self._inodes.parts(parent), name)
        verdict = path_rules.split(join(parts))
        if isinstance(verdict, Refusal):
            raise OSError(to_errno(verdict), verdict.message)
        if parent.is_gone:
            raise OSError(errno.ENOENT, "directory no longer exists")
        return name, parts

    def _entry(self, inode: Inode) -> bytes:
        is_kept = isinstance(inode, FileInode | DirectoryInode) and not inode.is_gone
        keep_s = CACHE_TIMEOUT_S if is_kept else 0
        self._inodes.mark_notified(inode)
        return wire.entry(inode.id, self._shown.of(inode), name_s=keep_s, attributes_s=keep_s)

    def _attributes(self, inode: Inode) -> bytes:
        is_kept = isinstance(inode, FileInode | DirectoryInode)
        return wire.attributes_reply(self._shown.of(inode), valid_s=CACHE_TIMEOUT_S if is_kept else 0)

    def _replay_entry(self, parent: Inode, name: str, parts: Parts) -> bytes:
        """Return an entry for inotify replay, with a transient inode if the store has no matching entry."""
        step = self._echo.step
        inode = self._public(parent, name, parts) if step.is_real else None
        if inode is None or isinstance(inode, DirectoryInode) != isinstance(step.node, Directory):
            inode = self._inodes.loose(parent, name, step.node)
        self._inodes.mark_notified(inode)
        return wire.entry(inode.id, self._shown.of(inode), name_s=0, attributes_s=0)

    def _root(self) -> Directory:
        return self._store.state().root

    def _propose(self, op: Op) -> Result:
        paths = (op.path, op.new_path) if isinstance(op, Move) else (getattr(op, "path", ""),)
        with self._own.making(*paths) as made:
            result = self._store.propose(op, self._deadline_s)
            made(result)
            return result

    def _execute(self, op: Op) -> Done:
        result = self._propose(op)
        if isinstance(result, Refusal):
            raise OSError(to_errno(result), result.message)
        return result

    def _check(self, op: Op) -> None:
        """Check a deferred command against the current state, raising OSError if it would be refused."""
        refusal = check(self._store.state(), Envelope(op, node=self._store.node_uid))
        if refusal is not None:
            raise OSError(to_errno(refusal), refusal.message)

    def check_quorum(self) -> None:
        """Update the file modes if quorum was lost or regained. Never blocks."""
        self._is_quorate()

    def _is_quorate(self) -> bool:
        is_quorate = self._store.is_quorate()
        if is_quorate != self._was_quorate:
            is_first, self._was_quorate = self._was_quorate is None, is_quorate
            if not is_first:
                self._follower.attributes_changed()
        return is_quorate

    def _need_quorum(self) -> None:
        if not self._is_quorate():
            # A full disk also costs a single node its quorum, but it needs a different fix.
            if self._store.is_disk_full():
                raise OSError(errno.ENOSPC, "no space for the log")
            raise OSError(errno.EACCES, "no quorum")

    def _dirty(self, call: FuseRequest) -> OpenFile | None:
        handle = wire.handle(call.body)
        if handle in (CACHED_HANDLE, _REPLAY_HANDLE):
            return None
        file = self._files.get(handle)
        return file if file.is_dirty else None

    def _settle(self, file: OpenFile, *, in_step: bool = True) -> bytes:
        """Commit an open file. With `in_step`, also invalidate the kernel's cache before returning.

        Pass False when the kernel holds the inode lock (all calls except open, close and release), because the
        notification would deadlock. The invalidation thread then handles it.
        """
        was_new = file.is_new
        self._files.commit(file)
        parts = file.parts
        parent, node = self._inodes.at(parts[:-1]), lookup(self._root(), parts)
        if was_new and parent is not None and node is not None:
            self._inodes.committed(parent, parts[-1], node)
        if in_step:
            self._follower.refresh(parts)
        return _DONE

    def _break_lock(self, parts: Parts, node: Directory) -> None:
        if not path_rules.lock_may_be_broken(self._store.lock_age_s(join(parts), node.version)):
            raise OSError(errno.EACCES, "the lock has not expired")
        self._execute(Unlock(join(parts), node.version))

    def _write_special(self, file: OpenFile, data: bytes) -> int:
        if file.parts != (".debug",) or data not in (b"0\n", b"1\n"):
            raise OSError(errno.EIO, "virtual file is read-only")
        self._store.set_debug(data == b"1\n")
        return len(data)

    def _drop(self, file: OpenFile) -> None:
        with file.mutex:
            file.is_new = False
            if file.buffer is not None:
                file.buffer.drop()

    def _is_more_to_come(self, call: FuseRequest, file: OpenFile) -> bool:
        """Return whether another close will follow, so that committing now would publish an empty or partial file."""
        inode = self._inodes.by_id.get(call.node)
        is_blank = file.buffer is not None and file.buffer.is_blank
        return inode is not None and is_still_open(
            closer=call.pid, opener=file.opener, mountpoint=self._mountpoint, ino=inode.ino, is_blank=is_blank
        )

    def _missing(self, parts: Parts) -> int:
        return errno.ENOTDIR if crosses_file(self._root(), parts) else errno.ENOENT
