"""Probes KVM with a QEMU that gets no CPU time at first, and prints each answer. Runs on a host."""

import asyncio
import tempfile
from pathlib import Path

from agent.hypervisors.kvm import accel
from kvorum.errors import Busy


async def main(directory):
    busy = directory / "busy"
    busy.touch()
    emulator = directory / "qemu"
    emulator.write_text(f'#!/bin/sh\nwhile [ -e {busy} ]; do sleep 1; done\nexec {accel.EMULATOR} "$@"\n')
    emulator.chmod(0o755)
    # A short first limit saves time. It doubles until the host can meet it.
    accel.WALL_LIMIT_S = 3.0
    accelerator = accel.Accelerator(cache=None, emulator=emulator)
    background = asyncio.create_task(accelerator.run())
    try:
        # Long enough for both the boot under KVM and its control to time out.
        print(await accelerator.detect(5))
    except Busy:
        print("busy")
    print(accelerator.current or "unknown")
    busy.unlink()
    await asyncio.wait([background], timeout=120)
    print(accelerator.current or "unknown")


with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
    asyncio.run(main(Path(name)))
