"""Reading the output of a pipeline in the agent, whole or as a stream."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress

from agent.host.commands import CommandAborted
from agent.host.pipeline import run_pipeline
from kvorum.errors import CommandFailed, InvalidInput

from .scratch import Pipeline
from .vma import damaged

_OUTPUT_MAX = 64 << 20


async def output_of(parts: Pipeline, *, stops_early: bool = False) -> bytes:
    output = bytearray()

    async def collect(data: bytes) -> None:
        output.extend(data)
        if len(output) > _OUTPUT_MAX:
            raise damaged(f"its metadata is larger than {_OUTPUT_MAX >> 20} MiB")

    try:
        await run_pipeline(parts, on_output=collect, stops_early=stops_early)
    except CommandAborted:
        raise
    except CommandFailed as error:
        raise InvalidInput(f"cannot read the backup: {error.message}", field="archive", remedy=error.remedy) from error
    return bytes(output)


async def stream_of(parts: Pipeline) -> AsyncGenerator[bytes, None]:
    chunks = asyncio.Queue[bytes](2)

    async def produce() -> None:
        try:
            await run_pipeline(parts, on_output=chunks.put)
        finally:
            with suppress(asyncio.QueueFull):
                chunks.put_nowait(b"")

    running = asyncio.create_task(produce())
    try:
        while not (running.done() and chunks.empty()) and (data := await chunks.get()):
            yield data
        await running
    finally:
        running.cancel()
        await asyncio.wait([running])
