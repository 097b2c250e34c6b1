"""The counter that notifies other processes changes whenever the store may have changed."""

import itertools
import random
from pathlib import Path

from clusterfs.change_counter import NO_COUNTER, ChangeCounter, ChangeCounterReader, TreeCounter
from clusterfs.replica.state_machine import StoreMachine
from clusterfs.state.commands import Delete, Envelope, LeaseAcquire, LeaseRenew, Mkdir, Move, Write, encode
from clusterfs.state.tree import crosses_file, lookup

N1 = "11111111-1111-4111-8111-111111111111"


def entry(op: Write | LeaseAcquire | LeaseRenew) -> bytes:
    return encode(Envelope(op, node=N1, time_ms=1_000_000))


def test_counter_changes_only_with_tree(tmp_path: Path) -> None:
    reader = ChangeCounterReader(tmp_path / "run/mark")
    assert reader.value() == NO_COUNTER
    mark = TreeCounter(tmp_path / "run/mark")
    machine = StoreMachine(on_change=mark.change)
    seen = [reader.value()]
    for index, op in enumerate([Write("a", b"1"), LeaseAcquire(N1), LeaseRenew(N1, 1), Write("a", b"2")], start=1):
        machine.apply(index, entry(op))
        seen.append(reader.value())
    assert seen[0] != NO_COUNTER and seen[1] not in (seen[0], seen[4])
    assert seen[1] == seen[2] == seen[3] != seen[4]
    machine.restore(9, machine.snapshot()())
    assert reader.value() not in seen
    mark.close()
    assert reader.value() == NO_COUNTER


def test_existing_reader_sees_new_value_after_restart(tmp_path: Path) -> None:
    first = ChangeCounter(tmp_path / "mark")
    reader = ChangeCounterReader(tmp_path / "mark")
    before = reader.value()
    del first  # simulates a kill: no close()
    ChangeCounter(tmp_path / "mark")
    assert reader.value() not in (NO_COUNTER, before)
    (tmp_path / "mark").unlink()
    assert reader.value() == NO_COUNTER
    ChangeCounter(tmp_path / "mark")
    assert reader.value() not in (NO_COUNTER, before)


def test_a_stamp_changes_whenever_a_read_of_its_path_would(tmp_path):
    paths = ["", *("/".join(parts) for depth in (1, 2, 3) for parts in itertools.product("ab", repeat=depth))]
    machine = StoreMachine(on_change=TreeCounter(tmp_path / "mark").change)
    reader = ChangeCounterReader(tmp_path / "mark")
    rng = random.Random(1)

    def reads():
        root = machine.state.root
        parts = {path: tuple(filter(None, path.split("/"))) for path in paths}
        return {path: (reader.stamp(path), lookup(root, at), crosses_file(root, at)) for path, at in parts.items()}

    spared = 0
    for index in range(1, 1000):
        one, other = rng.sample(paths[1:], 2)
        ops = [
            Write(one, b"%d" % index, parents=True),
            Mkdir(one, parents=True),
            Delete(one, recursive=True),
            Move(one, other),
        ]
        before = reads()
        machine.apply(index, entry(rng.choice(ops)))
        after = reads()
        kept = [path for path in paths if before[path][0] == after[path][0]]
        assert all(before[path] == after[path] for path in kept)
        if len(kept) < len(paths):
            assert reader.index() == index
            spared += len(kept)
    assert spared > 1000


def test_the_table_of_an_earlier_daemon_is_not_trusted(tmp_path):
    TreeCounter(tmp_path / "mark").change(["a"], 5)
    reader = ChangeCounterReader(tmp_path / "mark")
    stamps = [reader.stamp("b")]
    older_release = ChangeCounter(tmp_path / "mark")
    stamps.append(reader.stamp("b"))
    older_release.change()
    stamps.append(reader.stamp("b"))
    assert reader.index() == 0
    TreeCounter(tmp_path / "mark")
    assert len({*stamps, reader.stamp("b")}) == 4
