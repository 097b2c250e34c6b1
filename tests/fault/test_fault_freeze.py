"""The fault runner does not hang on a file that a client has open on a frozen node's mount."""

import asyncio
import os
import random
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from fault_run import IN_NAMESPACES, Network, Strikes, found

pytestmark = pytest.mark.cluster


async def freeze_until_told(directory):
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    nodes = await found(directory, 2)
    strikes = Strikes(nodes, Network(nodes), random.Random(0), ())
    await nodes[1].client.write("held", b"thawed")
    os.open(nodes[1].mount / "held", os.O_RDWR)
    nodes[1].freeze()
    input("frozen\n")
    await strikes.undo()
    print((nodes[1].mount / "held").read_text())


@contextmanager
def frozen_run(directory):
    command = [*IN_NAMESPACES, sys.executable, __file__, directory]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as run:
        try:
            assert run.stdout.readline() == "frozen\n"
            yield run
        finally:
            run.kill()


def test_a_freeze_can_be_undone(tmp_path):
    with frozen_run(tmp_path) as run:
        assert run.communicate("\n", timeout=30)[0] == "thawed\n"


def test_a_killed_run_leaves_no_process(tmp_path):
    with frozen_run(tmp_path) as run:
        run.kill()
        # The daemons share the pipe, so it ends only when they have gone.
        assert run.stdout.read() == ""


if __name__ == "__main__":
    asyncio.run(freeze_until_told(Path(sys.argv[1])))
