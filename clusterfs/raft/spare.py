"""Space for the log's next segments, which is claimed before the disk can fill up."""

import contextlib
import logging
import threading

from .files import File, Files, is_full
from .segments import SPARE

log = logging.getLogger(__name__)


class SpareSegment:
    """The next segment file. Allocation is slow, so it happens in advance and on another thread if possible.

    Behind it are `reserve` more files, which become segments only when the disk has no room for a new one.
    """

    def __init__(self, files: Files, size: int, *, reserve: int) -> None:
        self._files = files
        self._size = size
        self._reserve = [f"log.reserve{number}" for number in range(reserve)]
        self._mutex = threading.Lock()
        self._file: File | None = None
        self._is_asked_for = False

    def is_wanted(self) -> bool:
        """Return True once per segment, to tell the caller to start preallocation."""
        is_asked_for = self._is_asked_for
        self._is_asked_for = True
        return not is_asked_for

    def make(self) -> None:
        with self._mutex:
            if not self._is_asked_for:
                # The writer did not wait, and its segment may still have the spare's name.
                return
            try:
                self._make()
            except OSError as error:
                # `take` retries and reports the error to the waiting callers.
                log.warning("%s: cannot preallocate a log segment: %s", self._files.path, error)
        self.fill_reserve()

    def fill_reserve(self) -> None:
        """Create the missing reserve files, as far as there is room."""
        with self._mutex, contextlib.suppress(OSError):
            for name in sorted(set(self._reserve) - set(self._files.names())):
                with contextlib.closing(self._files.create(name)) as file:
                    try:
                        file.reserve(self._size)
                    except OSError:
                        self._files.remove(name)
                        raise

    def take(self) -> File:
        with self._mutex:
            file = self._make()
            self._file = None
            self._is_asked_for = False
            return file

    def drop(self) -> None:
        with self._mutex:
            self._files.remove(SPARE)

    def close(self) -> None:
        with self._mutex:
            if self._file is not None:
                self._file.close()
                self._file = None

    def _make(self) -> File:
        if self._file is None:
            try:
                self._file = self._allocate()
            except OSError as error:
                left = sorted(set(self._reserve) & set(self._files.names()))
                if not (is_full(error) and left):
                    raise
                log.warning("%s: the disk is full; %d log segments remain in reserve", self._files.path, len(left) - 1)
                self._files.rename(left[0], SPARE)
                self._file = self._files.open(SPARE)
        return self._file

    def _allocate(self) -> File:
        file = self._files.create(SPARE)
        try:
            file.allocate(self._size)
            file.datasync()
        except OSError:
            file.close()
            self._files.remove(SPARE)
            raise
        return file
