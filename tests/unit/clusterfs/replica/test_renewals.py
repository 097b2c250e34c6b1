"""What a lease holder is told while its renewal waits for slow disks."""

import threading

import pytest

from clusterfs.replica.renewals import Renewals
from clusterfs.state.results import Done
from kvorum.errors import OutcomeUnknown

DONE = Done(index=1, number=7)


@pytest.fixture
def stalled():
    released = threading.Event()
    yield lambda: released.wait(60)
    released.set()


def test_an_earlier_renewal_is_reported_as_soon_as_it_is_applied(stalled):
    renewals = Renewals()
    assert renewals.renew(lambda: DONE, 1000, lambda: 0, 60) == DONE
    applied = iter([1000, 1000, 2000])
    assert renewals.renew(stalled, 3000, lambda: next(applied), 60) == 2000


def test_the_known_renewal_is_repeated_before_the_deadline(stalled):
    renewals = Renewals()
    renewals.renew(lambda: DONE, 1000, lambda: 0, 60)
    assert renewals.renew(stalled, 2000, lambda: 1000, 0.5) == 1000


def test_the_error_is_raised_if_nothing_may_be_reported():
    def fail():
        threading.Event().wait(0.4)
        raise OutcomeUnknown("quorum was lost")

    with pytest.raises(OutcomeUnknown):
        Renewals().renew(fail, 2000, lambda: 0, 0.1)
