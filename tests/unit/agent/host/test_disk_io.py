"""The NBD client, against qemu-nbd and against servers that misbehave."""

import errno
import random
import signal
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager

import pytest

from agent.host.disk_io import NbdDisk

KIB = 1 << 10
SIZE = 4096 * KIB


@contextmanager
def exported(directory, *options):
    image = directory / "disk.qcow2"
    path = directory / "nbd"
    subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", image, str(SIZE)], check=True)
    with subprocess.Popen(["qemu-nbd", "-t", "-e", "2", "-x", "d", "-k", path, *options, image]) as server:
        try:
            deadline = time.monotonic() + 60
            while True:
                with socket.socket(socket.AF_UNIX) as probe:
                    if not probe.connect_ex(str(path)):
                        break
                assert time.monotonic() < deadline
                time.sleep(0.01)
            yield str(path), server
        finally:
            server.kill()


def content(disk):
    disk.read(0, memoryview(data := bytearray(b"?" * disk.size)))
    return data


@pytest.mark.parametrize("is_held", [False, True])
def test_unaligned_writes_read_back_between_zeros(tmp_path, is_held):
    rng = random.Random(1)
    model = bytearray(SIZE)
    held = socket.socket(socket.AF_UNIX).detach() if is_held else None
    with exported(tmp_path) as (path, _), closing(NbdDisk(path, "d", held=held)) as disk:
        for _ in range(20):
            data = rng.randbytes(rng.randrange(1, 200 * KIB))
            offset = rng.randrange(SIZE - len(data))
            disk.write(offset, memoryview(data))
            model[offset : offset + len(data)] = data
        disk.flush()
        assert content(disk) == model


def test_holes_are_reported_and_clear_makes_the_disk_one(tmp_path):
    with exported(tmp_path) as (path, _):
        with closing(NbdDisk(path, "d")) as disk:
            disk.write(128 * KIB, memoryview(b"x" * 64 * KIB))
            assert [(start, size) for start, size, state in disk.extents() if not state] == [(128 * KIB, 64 * KIB)]
            assert (disk.is_hole(0, 128 * KIB), disk.is_hole(64 * KIB, 65 * KIB)) == (True, False)
        with closing(NbdDisk(path, "d")) as disk:
            disk.clear(lambda: None)
            assert content(disk) == bytes(SIZE)


def test_server_errors_are_os_errors(tmp_path):
    with exported(tmp_path, "--read-only") as (path, server):
        with pytest.raises(OSError, match="cannot open the disk"):
            NbdDisk(path, "other")
        with closing(NbdDisk(path, "d")) as disk:
            with pytest.raises(OSError, match="disk access failed at byte 0"):
                disk.write(0, memoryview(b"x"))
            server.kill()
            server.wait()
            with pytest.raises(ConnectionError):
                content(disk)


@pytest.mark.parametrize(
    ("greeting", "expected"), [(b"", errno.ETIMEDOUT), (b'{"QMP": {"version": {}}}' * 20, errno.EPROTO)]
)
def test_a_silent_or_foreign_server_is_refused(tmp_path, greeting, expected):
    accepted = []

    def greet():
        accepted.append(server.accept()[0])
        accepted[0].sendall(greeting)

    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path := str(tmp_path / "nbd"))
        server.listen()
        (thread := threading.Thread(target=greet)).start()
        with pytest.raises(OSError) as caught:
            NbdDisk(path, "d", timeout_s=5 if greeting else 0.1)
        thread.join()
        accepted[0].close()
    assert (errno.ETIMEDOUT if isinstance(caught.value, TimeoutError) else caught.value.errno) == expected


def test_closing_ends_another_threads_read(tmp_path):
    with exported(tmp_path) as (path, server), ThreadPoolExecutor(1) as pool:
        disk = NbdDisk(path, "d")
        server.send_signal(signal.SIGSTOP)
        reading = pool.submit(content, disk)
        assert not wait([reading], timeout=0.2).done
        disk.close()
        with pytest.raises(ConnectionError):
            reading.result(10)
        disk.close()
