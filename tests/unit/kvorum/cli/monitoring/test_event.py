"""`kvorum event watch`: text output and resuming after an agent restart."""

from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from kvorum.cli.monitoring.event import followed, line_of
from kvorum.errors import Unreachable
from kvorum.v1 import event_pb2 as pb

EVENT = pb.Event(
    id="r-2", type=pb.EVENT_TYPE_GUEST, action="moved", subject="100", node="n2", details={"from": "n1", "kind": "vm"}
)


class FakeApi:
    """Each watch yields the next list of responses, then raises Unreachable."""

    def __init__(self, *watches: Sequence[pb.WatchEventsResponse]) -> None:
        self.watches = list(watches)
        self.places: list[str] = []

    def watch(self, types: Any, *, after_id: str = "") -> Iterator[pb.WatchEventsResponse]:
        self.places.append(after_id)
        yield from self.watches.pop(0) if self.watches else ()
        raise Unreachable("gone")


def test_event_line_format() -> None:
    assert line_of(EVENT) == "guest 100 moved n2 from=n1 kind=vm"


def test_watch_resumes_after_last_event_on_reconnect() -> None:
    started, event = pb.WatchEventsResponse(started="r-1"), pb.WatchEventsResponse(event=EVENT)
    beat, missed = pb.WatchEventsResponse(heartbeat=True), pb.WatchEventsResponse(missed="s-0")
    api = FakeApi([started, event, beat], [], [missed])
    answers = followed(api, [], "r-0", pause=lambda _seconds: None)  # type: ignore[arg-type]
    assert [next(answers) for _ in range(4)] == [started, event, beat, missed]
    assert api.places == ["r-0", "r-2", "r-2"]


def test_initial_connection_failure_is_an_error() -> None:
    with pytest.raises(Unreachable):
        next(followed(FakeApi(), [], ""))  # type: ignore[arg-type]
