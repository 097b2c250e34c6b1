"""The test VM and the test container. Each knows what its data must be, and can change and verify it."""

import asyncio
import hashlib
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import ClassVar, Self

from kvorum.client.aio import AioClient
from kvorum.errors import CommandFailed, TaskFailed
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER, GUEST_KIND_VM, GUEST_STATE_RUNNING

from . import images
from .resources import NAME, POLL_S, run_task

_NOTE = "Temporary guest of 'kvorum selftest'. It is removed when the test finishes."


@dataclass
class SampleGuest(ABC):
    client: AioClient
    vmid: int
    seed: bytes
    # Counts the changes to the guest's data.
    revision: int = 1

    # True if snapshots include memory.
    with_ram: ClassVar[bool]

    @abstractmethod
    async def create(self, node: str, storage: str, image: str) -> None:
        """Create and start the guest from an uploaded image, with its data at revision 1."""

    @abstractmethod
    async def change_data(self) -> None:
        """Make the guest write the next revision of its data."""

    @abstractmethod
    async def verify(self) -> str:
        """Have the running guest read its data, and describe the checksum. Raises TaskFailed if it is wrong."""

    def booted_as(self, vmid: int) -> Self:
        """Return the guest that results from starting a copy of this one's disk."""
        return replace(self, vmid=vmid)


class SampleVm(SampleGuest):
    """Changes its data at every boot, so the checksum also shows whether it has restarted."""

    with_ram = True

    async def create(self, node: str, storage: str, image: str) -> None:
        settings = {
            "name": NAME,
            "tags": NAME,
            "description": _NOTE,
            "memory": "32",
            "balloon": "0",
            "scsihw": "virtio-scsi-pci",
            "scsi0": f"{storage}:0,import-from={image}",
            "serial0": "socket",
            "vga": "none",
        }
        await run_task(
            self.client, self.client.guests.create(self.vmid, GUEST_KIND_VM, settings, node=node, start=True)
        )

    async def change_data(self) -> None:
        await run_task(self.client, self.client.guests.stop(self.vmid))
        await run_task(self.client, self.client.guests.start(self.vmid))
        self.revision += 1

    def booted_as(self, vmid: int) -> Self:
        return replace(self, vmid=vmid, revision=self.revision + 1)

    async def verify(self) -> str:
        expected = await asyncio.to_thread(images.vm_checksum, self.seed, self.revision)
        beat = await self._fresh_heartbeat()
        if (beat.memory, beat.disk) != (expected, expected):
            raise TaskFailed(
                f"wrong data in VM {self.vmid}: the checksum of its disk is {beat.disk:08x} and that of its memory "
                f"{beat.memory:08x}, instead of {expected:08x}"
            )
        return f"disk and memory checksum {expected:08x}"

    async def _fresh_heartbeat(self) -> images.Heartbeat:
        # The log's last line may be old, and the next one may have been computed before the operation.
        seen: list[images.Heartbeat | None] = []
        while True:
            console = await self.client.guests.console_log(self.vmid, tail_bytes=256)
            if console.rstrip().endswith(images.DISK_ERROR):
                raise TaskFailed(f"VM {self.vmid} cannot read or write its disk")
            if [beat := images.last_heartbeat(console)] != seen[-1:]:
                seen.append(beat)
                if beat and len(seen) > 2:
                    return beat
            elif (guest := await self.client.guests.get(self.vmid)).state != GUEST_STATE_RUNNING:
                raise TaskFailed(f"VM {self.vmid} is not running", remedy=guest.pause_reason)
            await asyncio.sleep(POLL_S)


class SampleContainer(SampleGuest):
    with_ram = False

    async def create(self, node: str, storage: str, image: str) -> None:
        settings = {
            "hostname": NAME,
            "tags": NAME,
            "description": _NOTE,
            "memory": "64",
            "ostype": "unmanaged",
            "unprivileged": "1",
            "rootfs": f"{storage}:0.0625",
        }
        await run_task(
            self.client,
            self.client.guests.create(self.vmid, GUEST_KIND_CONTAINER, settings, node=node, template=image, start=True),
        )
        await self._write()

    async def change_data(self) -> None:
        self.revision += 1
        await self._write()

    async def verify(self) -> str:
        found = hashlib.sha256(await self._run(["/bin/cat", "/root/data"])).hexdigest()
        expected = hashlib.sha256(self._data()).hexdigest()
        if found != expected:
            raise TaskFailed(f"wrong data in container {self.vmid}: SHA-256 {found[:16]} instead of {expected[:16]}")
        return f"file checksum {expected[:8]}"

    def _data(self) -> bytes:
        return hashlib.shake_128(self.seed + bytes([self.revision])).digest(images.DATA_BYTES)

    async def _write(self) -> None:
        await self._run(["/bin/sh", "-c", "/bin/cat > /root/data"], [self._data()])

    async def _run(self, command: Sequence[str], stdin: Sequence[bytes] = ()) -> bytes:
        answers = [answer async for answer in self.client.containers.run(self.vmid, command, stdin)]
        if not answers or answers[-1].exit_code:
            error = b"".join(answer.stderr for answer in answers).decode(errors="replace")
            raise CommandFailed(f"a command in container {self.vmid} failed: {error}")
        return b"".join(answer.stdout for answer in answers)
