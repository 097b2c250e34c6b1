"""The next runs of a schedule."""

import pytest

from gateway.handlers.storages.schedules import next_runs
from kvorum.errors import InvalidInput

# Friday, 1 January 2027, 00:00 UTC.
START = 1_798_761_600


def test_runs_follow_each_other():
    assert next_runs("mon..fri 2:30 UTC", START, 2) == [
        {"timestamp": START + 9000, "utc": "Fri Jan  1 02:30:00 2027"},
        {"timestamp": START + 3 * 86400 + 9000, "utc": "Mon Jan  4 02:30:00 2027"},
    ]


def test_a_schedule_that_ends_has_fewer_runs():
    assert len(next_runs("2027-06-01 UTC", START, 10)) == 1
    assert next_runs("02-30", START, 10) == []


def test_an_invalid_schedule_is_refused():
    with pytest.raises(InvalidInput, match="unknown weekday"):
        next_runs("nightly", START, 1)
