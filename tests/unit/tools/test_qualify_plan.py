"""The planner of `make qualify`, and its table of pieces."""

import re
import shlex
from functools import cache
from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

from tools.qualify import record
from tools.qualify.pieces import PIECES
from tools.qualify.plan import MAX_MINUTES, Part, Piece, Run, Status, next_piece, partition

ROOT = Path(__file__).parents[3]
RUNS = st.builds(Run, st.just("a" * 40), st.sampled_from(["passed", "failed"]), st.integers(0, 2700))
PLACES = ["a/", "a/b/", "a/b/test_x.py", "a/test_x.py", "a/test_x.py::test_y", "a/test_x.py::test_y[1]", "test_z.py"]


@st.composite
def statuses(draw):
    found = []
    for number in range(draw(st.integers(0, 6))):
        piece = Piece(str(number), ("true",), draw(st.integers(1, MAX_MINUTES)), (".",))
        run = draw(st.none() | RUNS)
        found.append(Status(piece, run, draw(st.booleans()), draw(st.integers(0, 3))) if run else Status(piece))
    return found


@given(statuses(), st.integers(-1, 60), st.booleans())
def test_the_next_piece_is_the_oldest_that_is_due_and_fits(statuses, minutes, repeat_failed):
    due = {"never run", "behind", "failed, behind", *(["failed"] if repeat_failed else [])}
    times = {
        status.piece: status.commit_time for status in statuses if status.state in due and status.minutes <= minutes
    }
    piece = next_piece(statuses, minutes, repeat_failed=repeat_failed)
    assert times[piece] == min(times.values()) if times else piece is None


@cache
def arguments(piece):
    """Return what the piece asks pytest to select, and to deselect."""
    words = shlex.split(piece.command[-1].removeprefix("ARGS="))
    deselected = tuple(word.removeprefix("--deselect=") for word in words if word.startswith("--deselect="))
    return tuple(word for word in words if not word.startswith("-")), deselected


def owners(pieces, test):
    selections = {piece.name: arguments(piece) for piece in pieces}
    return [name for name, (own, others) in selections.items() if test.startswith(own) and not test.startswith(others)]


def pieces_of(*targets):
    return [piece for piece in PIECES if piece.command[-1].startswith("ARGS=") and piece.command[-2] in targets]


@given(st.lists(st.sampled_from(PLACES), unique=True))
def test_a_partition_runs_no_test_twice_and_loses_none(places):
    pieces = partition("soak", "tests/", [Part(place, 1, (".",), [place]) for place in [*places, ""]])
    for place in ["", *PLACES]:
        assert len(owners(pieces, f"tests/{place}new")) == 1


def test_every_test_file_belongs_to_one_piece():
    suites = {"host": pieces_of("test-host"), "kvm": pieces_of("test-kvm")}
    files = [path.relative_to(ROOT) for path in ROOT.glob("tests/**/test_*.py")]
    assert len(files) > 100
    for file in files:
        pieces = suites.get(file.parts[1]) or pieces_of("soak", "test-upgrade")
        assert len(owners(pieces, f"{file}::test_new")) == 1, file


def test_the_table_names_existing_tests_unambiguously():
    """pytest selects a function by its whole name but deselects by prefix, so a longer name would be in no piece."""
    for piece in pieces_of("soak", "test-upgrade", "test-host", "test-kvm"):
        for test in arguments(piece)[0]:
            file, _, function = test.partition("[")[0].partition("::")
            assert (ROOT / file).exists(), test
            if function:
                assert re.findall(rf"def ({function}\w*)", (ROOT / file).read_text()) == [function], test


def test_pieces_have_distinct_names_and_fit_the_limit():
    assert len({piece.name for piece in PIECES}) == len(PIECES)
    assert all(0 < piece.minutes <= MAX_MINUTES for piece in PIECES)


def test_the_committed_record_is_valid():
    assert (ROOT / record.NAME).exists()
    record.read(ROOT)
