"""The zero filter between a real NBD client and server."""

import asyncio
import random
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.host.commands import run
from agent.migration import relays
from agent.relay.nbd_filter import Ranges, ZeroFilter
from agent.storage import nbd_server
from agent.storage.sources import FileSource

from ..migration.test_streams import SOURCE, TARGET, nodes  # noqa: TID252
from support.ports import free_port

MIB = 2**20
RANGES = st.tuples(st.integers(0, 30), st.integers(1, 6)).map(lambda pair: (pair[0], sum(pair)))


@given(st.lists(RANGES, max_size=8), RANGES)
def test_ranges_agree_with_a_set(added, asked):
    ranges, members = Ranges(), set()
    for start, end in added:
        ranges.add(start, end)
        members.update(range(start, end))
    assert ranges.overlaps(*asked) == bool(members & set(range(*asked)))


@pytest.mark.parametrize("seed", range(3))
async def test_only_needless_zeros_are_dropped(tmp_path, seed):
    (source, target), rng, port = nodes(tmp_path, SOURCE, TARGET), random.Random(seed), free_port()
    image, expected, near, far = tmp_path / "image", bytearray(64 * MIB), tmp_path / "near", tmp_path / "far"
    with image.open("wb") as stream:
        stream.truncate(len(expected))
    async with (
        relays.serve(far, address="127.0.0.1", port=port, source=SOURCE, pki=target),
        nbd_server.serve(far, FileSource(image), "raw", is_writable=True),
        relays.forward(near, address="127.0.0.1", port=port, target=TARGET, pki=source, skips_zeros=True),
    ):
        # Each qemu-io is a new connection, whose zeros must still overwrite the data of an earlier one.
        for commands in (["write -z 0 64M", "write -P 0 0 64M"], [], []):
            for _ in range(12):
                start, count = rng.randrange(2 * MIB), rng.randrange(1, MIB // 4)
                option, byte = rng.choice([("-z", 0), ("-P 0", 0), ("-P 7", 7)])
                commands.append(f"write {option} {start} {count}")
                expected[start : start + count] = bytes([byte]) * count
            arguments = [word for command in commands for word in ("-c", command)]
            await run(["qemu-io", "-f", "raw", *arguments, f"nbd+unix:///?socket={near}"], timeout_s=60)
    assert await asyncio.to_thread(image.read_bytes) == expected
    assert image.stat().st_blocks * 512 < 3 * MIB


async def test_the_targets_server_does_not_see_its_client_leave(tmp_path):
    (source, target), port = nodes(tmp_path, SOURCE, TARGET), free_port()
    image, near, far, ready = (tmp_path / name for name in ("image", "near", "far.disks", "pid"))
    image.write_bytes(bytes(MIB))
    async with (
        relays.serve(far, address="127.0.0.1", port=port, source=SOURCE, pki=target),
        relays.forward(near, address="127.0.0.1", port=port, target=TARGET, pki=source),
    ):
        # Without --persistent, it exits when its client has left.
        server = asyncio.create_task(run(["qemu-nbd", "-fraw", "-k", far, "--pid-file", ready, image], timeout_s=60))
        while not ready.exists():
            assert not (await asyncio.wait([server], timeout=0.02))[0]
        await run(["qemu-io", "-f", "raw", "-c", "write -P 7 0 1M", f"nbd+unix:///?socket={near}"], timeout_s=60)
        assert not (await asyncio.wait([server], timeout=0.3))[0]
    await server
    assert image.read_bytes() == b"\7" * MIB


def test_extended_headers_are_rewritten_and_unknown_messages_are_refused():
    requests, header = ZeroFilter({}), struct.Struct(">IHHQQQ")
    for message in (bytes(4), b"IHAVEOPT" + struct.pack(">III", 7, 7, 1) + b"a" + bytes(2)):
        assert requests.message_size(memoryview(message)) == len(message)
        assert requests.rewrite(memoryview(message)) == message
    write = memoryview(header.pack(0x21E41C71, 32, 1, 9, 4096, 512) + bytes(512))
    assert requests.message_size(write[: header.size]) == len(write)
    assert requests.rewrite(write) == header.pack(0x21E41C71, 0, 4, 9, 4096, 0)
    for bad in (bytes(32), header.pack(0x21E41C71, 0, 1, 9, 0, 2**40)):
        with pytest.raises(ConnectionError):
            requests.message_size(memoryview(bad))
