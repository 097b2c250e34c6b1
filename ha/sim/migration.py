"""Model of a live migration: prepare, copy, switch over, resume. Any step or either host may fail.

The source moves the config, as the real protocol does when the target cannot. It moves only after the source's copy has
ended and the target's copy is complete and paused.

The target resumes its copy once it owns the config, its lease is live and the guest is registered with its keeper. The
copy is discarded if the guest was restarted on the source. The invariant checks verify the result.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from random import Random

from ha.lease_state import may_start
from ha.view import config_path
from kvorum.errors import Fenced

from .host import MIGRATE_LOCK, Process, SimHost
from .store import Answer, Done, Move, Refused, Write
from .timeline import Timeline

POLL_S = (0.2, 1.0)
MOVE_LIMIT_S = 120.0


@dataclass(eq=False)
class Migration:
    """One migration attempt. `fails` is the probability that a copy step fails spontaneously."""

    timeline: Timeline
    random: Random
    sid: str
    source: SimHost
    target: SimHost
    can_talk: Callable[[str, str], bool]
    done: Callable[[str], None]
    fails: float = 0.0
    copy: Process | None = None
    # Version of the config file that holds this attempt's lock.
    version: int = 0
    # The source's copy has exited, so the migration can no longer be rolled back.
    has_left: bool = False
    is_over: bool = False

    def begin(self) -> None:
        """Lock the guest and start the migration. Removing the lock invalidates this attempt."""
        if self.sid in self.source.migrating:
            # Like the real executor, follow the migration that began before the daemon restarted.
            self.source.migrating[self.sid].append(self.done)
            return
        store, path = self.source.store, config_path(self.sid, self.source.name)
        file = store.truth.files.get(path) if store.has_majority(self.source.name) else None
        if file is None:
            self._answer("the guest is not owned by this node")
            return
        if file.content not in ("", MIGRATE_LOCK):
            self._answer(f"the guest is locked ({file.content})")
            return
        self.source.migrating[self.sid] = [self.done]

        def locked(answer: Answer) -> None:
            if isinstance(answer, Done):
                self.version = answer.number
                self.source.after(self.random.uniform(0.05, 0.5), self._prepare)
            else:
                self._end("the guest config has changed")

        store.propose(self.source.name, Write(path, MIGRATE_LOCK, file.version), locked, deadline_s=3.0)

    def _prepare(self) -> None:
        process = self.source.processes.get(self.sid)
        if process is None:
            self.has_left = True
            self._hand_over(self.timeline.now + MOVE_LIMIT_S)
            return
        if process.is_starting or process.is_dying or process.hangs or process.is_incoming:
            self._end("the guest is not in a state that allows migration")
            return
        is_able = self.can_talk(self.source.name, self.target.name) and not self.target.is_cut_off
        if not is_able or self.sid in self.target.processes:
            self._end(f"{self.target.name} cannot accept the guest")
            return
        self.copy = Process(is_starting=False, is_incoming=True)
        self.target.processes[self.sid] = self.copy
        self._look_again()
        self._copy(process, self.timeline.now + self.random.uniform(0.3, 8.0))

    def _copy(self, process: Process, until: float) -> None:
        is_well = self.source.processes.get(self.sid) is process and not process.is_dying and not process.hangs
        breaks = self.random.random() < self.fails
        if not is_well or breaks or not self._is_copy_there() or not self.can_talk(self.source.name, self.target.name):
            self._call_off("the memory transfer failed")
            return
        if self.timeline.now < until or process.is_paused:
            self.source.after(self.random.uniform(0.1, 0.4), partial(self._copy, process, until))
            return
        # Switch-over: the source's copy exits and the target's copy is complete.
        del self.source.processes[self.sid]
        self.has_left = True
        self.source.watcher.log(f"{self.source.name}: {self.sid} switched over to {self.target.name}")
        self._hand_over(self.timeline.now + MOVE_LIMIT_S)

    def _call_off(self, why: str) -> None:
        self.is_over = True
        if self._is_copy_there() and self.can_talk(self.source.name, self.target.name):
            self._discard()
        self._end(why)

    def _hand_over(self, until: float) -> None:
        """Move the config to the target, retrying until the majority confirms the outcome or the deadline passes."""
        store, source = self.source.store, self.source.name
        path, new_path = config_path(self.sid, source), config_path(self.sid, self.target.name)
        truth = store.truth.files
        if store.has_majority(source) and new_path in truth:
            self._moved(Done(0))
            return
        is_ours = path in truth and truth[path].version == self.version
        if (store.has_majority(source) and not is_ours) or self.timeline.now > until:
            self._moved(Refused("the config changed or the move timed out"))
            return

        def answered(answer: Answer) -> None:
            again = partial(self._hand_over, until)
            self.source.after(0.3, partial(self._moved, answer) if isinstance(answer, Done) else again)

        store.propose(source, Move(path, new_path, self.version), answered, deadline_s=3.0)

    def _moved(self, answer: Answer) -> None:
        if isinstance(answer, Done):
            self._end("")
            return
        self.is_over = True
        if self._is_copy_there() and self.can_talk(self.source.name, self.target.name):
            self._discard()
        self._end("the config could not be moved to the target")

    def _end(self, cause: str) -> None:
        """Finish the attempt. The lock stays until the next start or migration clears it."""
        for done in self.source.migrating.pop(self.sid, ()):
            self.source.after(0.01, partial(done, cause))

    def _answer(self, cause: str) -> None:
        self.source.after(0.01, partial(self.done, cause))

    # The target's agent

    def _is_copy_there(self) -> bool:
        return self.copy is not None and self.target.processes.get(self.sid) is self.copy

    def _discard(self) -> None:
        if self._is_copy_there():
            del self.target.processes[self.sid]

    def _look_again(self) -> None:
        self.target.after(self.random.uniform(*POLL_S), self._look)

    def _look(self) -> None:
        if not self._is_copy_there() or self.copy is None or self.copy.is_dying:
            return
        store = self.target.store
        if not store.has_majority(self.target.name):
            self._look_again()
            return
        files = store.truth.files
        is_mine = config_path(self.sid, self.target.name) in files
        is_sources = config_path(self.sid, self.source.name) in files
        # The copy is stale if the source has abandoned the migration or has a process for the guest.
        is_stale = self.is_over or self.sid in self.source.processes
        if is_mine and self.has_left and not is_stale:
            self.target.after(self.random.uniform(0.0, 0.2), self._resume)
            return
        is_hopeless = not self.has_left and not self.can_talk(self.source.name, self.target.name)
        if self.is_over or (is_stale and self.has_left) or not (is_mine or is_sources) or is_mine or is_hopeless:
            self._discard()
            return
        self._look_again()

    def _resume(self) -> None:
        if not self._is_copy_there() or self.copy is None or self.copy.is_dying:
            return
        try:
            may_start(self.target.published, self.target.clock(), self.sid)
        except Fenced:
            self._look_again()
            return
        self.copy.is_incoming = False
        self.target.watcher.log(f"{self.target.name}: {self.sid} resumed after migration from {self.source.name}")
        self.target.watcher.guest_arrived(self.target, self.sid)
        self.target.watcher.guest_runs(self.sid)
