"""One busy file does not push out the history of the others."""

import itertools

from clusterfs.replica.history_share import HistoryShare
from clusterfs.replica.state_machine import StoreMachine
from clusterfs.state import history, history_edits
from clusterfs.state.commands import Envelope, Write, encode


def run(writes):
    machine, share, indexes = StoreMachine(), HistoryShare(), itertools.count(1)
    for path, content in writes:
        machine.apply(next(indexes), encode(Envelope(Write(path, content))))
        if forget := share.next_step(machine.state.history, machine.state.settings.history_bytes):
            machine.apply(next(indexes), encode(Envelope(forget)))
    return machine.state


def kept(state, path):
    versions = history.versions(state.history, state.root, path)
    return [one.content for one in versions if not history_edits.is_redacted(one.content)]


def test_the_file_that_uses_most_makes_room():
    quiet = [b"%d" % number * 1000 for number in range(133)]
    busy = [b"%05d" % number * 29_000 for number in range(400)]
    state = run([*(("user.cfg", one) for one in quiet), *(("busy", one) for one in busy)])
    assert kept(state, "user.cfg") == quiet
    assert len(recent := kept(state, "busy")) > 25 and recent == busy[-len(recent) :]


def test_files_of_like_size_lose_their_oldest_versions_together():
    state = run((f"f{number % 5}", b"%05d" % number * 29_000) for number in range(200))
    assert not any(history_edits.is_redacted(one.after.content) for one in state.history)
