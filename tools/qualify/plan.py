"""Decide the state of each piece, and which one runs next. Pure."""

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

# The longest tests that cannot be split take nearly 50.
MAX_MINUTES = 60


class QualifyError(Exception):
    """A problem that the user can fix."""


@dataclass(frozen=True)
class Piece:
    name: str
    command: tuple[str, ...]
    minutes: float
    # Git pathspecs.
    covers: tuple[str, ...]
    # If so, it passes only if pytest reports a passed test.
    is_pytest: bool = False


@dataclass(frozen=True)
class Run:
    commit: str
    result: str
    seconds: int


@dataclass(frozen=True)
class Status:
    piece: Piece
    run: Run | None = None
    is_behind: bool = True
    # The time of the run's commit, or 0 if this clone does not have it.
    commit_time: int = 0

    @property
    def state(self) -> str:
        if self.run is None:
            return "never run"
        if self.run.result == "failed":
            return "failed, behind" if self.is_behind else "failed"
        return "behind" if self.is_behind else "passed"

    @property
    def minutes(self) -> float:
        """The expected duration. A failed run may have stopped early, so its duration does not count."""
        return self.run.seconds / 60 if self.run and self.run.result == "passed" else self.piece.minutes


def select(pieces: Sequence[Piece], patterns: Sequence[str]) -> list[Piece]:
    """Return the pieces whose names match a shell pattern, or all if there is no pattern."""
    for pattern in patterns:
        if not any(fnmatchcase(piece.name, pattern) for piece in pieces):
            raise QualifyError(f"ONLY: no piece matches {pattern!r}; `make qualify-status` lists the names")
    return [piece for piece in pieces if any(fnmatchcase(piece.name, pattern) for pattern in patterns or ["*"])]


def next_piece(statuses: Iterable[Status], minutes_left: float, *, repeat_failed: bool) -> Piece | None:
    """Return the due piece with the oldest result that fits, so that short runs on changing code reach every piece."""
    due = [status for status in statuses if status.is_behind or (repeat_failed and status.state == "failed")]
    fitting = [status for status in due if status.minutes <= minutes_left]
    return min(fitting, key=lambda status: status.commit_time).piece if fitting else None


@dataclass(frozen=True)
class Part:
    """A row of a pytest suite's table. `tests` are directories with a final slash, files or test IDs below the suite."""

    name: str
    minutes: float
    covers: tuple[str, ...]
    tests: Sequence[str]
    wrapper: tuple[str, ...] = ()


def partition(target: str, directory: str, parts: Sequence[Part], *, options: Sequence[str] = ()) -> list[Piece]:
    """Split the tests that `make TARGET` runs. A test belongs to the part that names it most exactly.

    One part must name the whole directory, as "", so that every test belongs to exactly one piece.
    """
    owners = {directory + test: part for part in parts for test in part.tests}
    assert directory in owners, f"{target}: no part takes the remaining tests"
    assert len(owners) == sum(len(part.tests) for part in parts), f"{target}: a test is named twice"
    pieces = []
    for part in parts:
        own = tuple(test for test, owner in owners.items() if owner is part)
        others = [f"--deselect={test}" for test in owners if test not in own and test.startswith(own)]
        assert not any(test.startswith(tuple(set(own) - {test})) for test in own), f"{part.name}: nested entries"
        command = (*part.wrapper, "make", target, f"ARGS={shlex.join([*own, *others, *options])}")
        pieces.append(Piece(part.name, command, part.minutes, part.covers, is_pytest=True))
    return pieces
