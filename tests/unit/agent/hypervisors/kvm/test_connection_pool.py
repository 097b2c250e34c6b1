import threading
from contextlib import closing

import libvirt
import pytest

from agent.hypervisors.kvm.connection_pool import ConnectionPool
from kvorum.errors import Timeout

UP = "test:///default"


@pytest.fixture
def down(tmp_path):
    return f"qemu+unix:///system?socket={tmp_path}/none"


def pool_of(connect, *, timeout_s=60, restart_s=60):
    return closing(ConnectionPool(connect, timeout_s=timeout_s, restart_s=restart_s))


def test_a_connection_is_reused_only_while_it_is_idle_and_alive():
    with pool_of(lambda: libvirt.open(UP)) as pool:
        with pool.lend() as first, pool.lend() as second:
            assert first is not second
        second.isAlive = lambda: 0
        with pool.lend() as reused, pool.lend() as third:
            assert reused is first
            assert third not in (first, second)
        with pool.lend(is_new=True) as fourth:
            assert fourth not in (first, second, third)


def test_waits_for_a_restarting_daemon(down):
    uris = iter([down, UP])
    with pool_of(lambda: libvirt.open(next(uris))) as pool, pool.lend() as connection:
        assert connection.getURI() == UP


def test_fails_if_the_daemon_stays_down(down):
    with pool_of(lambda: libvirt.open(down), restart_s=0) as pool, pytest.raises(libvirt.libvirtError), pool.lend():
        pass


def test_times_out_if_the_daemon_hangs():
    release = threading.Event()
    with pool_of(lambda: release.wait(60), timeout_s=0.01) as pool, pytest.raises(Timeout), pool.lend():
        pass
    release.set()
