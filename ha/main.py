"""kvorum-ha: the HA manager (active on the Raft leader) and this node's local resource manager.

The daemon waits for cluster membership and runs until SIGTERM. Stopping it does not affect guests: the keeper
continues, the node gets no new guests, and the next instance reads its state from the store. During a host shutdown it
first migrates, stops or freezes guests according to the shutdown policy, within the unit's TimeoutStopSec.
"""

import asyncio
import contextlib
import logging
import os
import signal
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING

from kvorum import logs, systemd
from kvorum.errors import KvorumError, NotFound
from kvorum.node import KEEPER_DIR, RUN, Identity, load_identity

from .process_lock import acquire_process_lock
from .runtime.shutdown import going_down

if TYPE_CHECKING:
    from .runtime.daemon import HaLoop

log = logging.getLogger("kvorum-ha")

IDENTITY_POLL_S = 1.0
LOCK_FILE = KEEPER_DIR / "ha.lock"
# Longer than any likely deadline in datacenter.cfg. The service manager enforces the final limit.
SHUTDOWN_S = 3600.0


def main() -> int:
    logs.set_up()
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    # Two instances would keep invalidating each other's session, and one could release a guest that the other is
    # starting.
    lock = acquire_process_lock("kvorum-ha", LOCK_FILE)
    try:
        asyncio.run(serve())
    finally:
        os.close(lock)
    return 0


async def serve() -> None:
    """Run until SIGTERM or SIGINT, then apply the shutdown policy if the host is shutting down."""
    stopping = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)
    systemd.notify_ready()
    current = Current()
    work = asyncio.create_task(_work(current))
    ended = asyncio.create_task(stopping.wait())
    await asyncio.wait({work, ended}, return_when=asyncio.FIRST_COMPLETED)
    ended.cancel()
    if work.done():
        work.result()  # crash on a broken invariant; the service manager restarts the daemon
    elif current.rounds is not None and (kind := await going_down()):
        log.info("host is shutting down (%s)", kind)
        shutting = asyncio.create_task(current.rounds.shut_down(is_reboot=kind == "reboot", longest_s=SHUTDOWN_S))
        # Also wait on the main loop, because shutdown cannot complete if it crashes.
        await asyncio.wait({work, shutting}, return_when=asyncio.FIRST_COMPLETED)
        if not shutting.cancel():
            shutting.result()
    current.is_stopping = True
    work.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await work


@dataclass(slots=True)
class Current:
    rounds: "HaLoop | None" = None
    is_stopping: bool = False


async def _work(current: Current) -> None:
    from clusterfs.change_counter import STATUS_NAME, ChangeCounterReader
    from clusterfs.client import StoreClient

    from .runtime.daemon import HaLoop
    from .runtime.inputs import KeeperFiles
    from .runtime.lrm_executor import LrmExecutor

    status_counter = ChangeCounterReader(RUN / STATUS_NAME)
    while True:
        identity = await _identity()
        log.info("running on node %s (%s)", identity.name, identity.uid)
        executor = LrmExecutor(identity.name)
        try:
            async with StoreClient(author="ha") as store:
                current.rounds = HaLoop(store, identity, executor, KeeperFiles(), status_counter.value)
                rounds = asyncio.create_task(current.rounds.run())
                try:
                    await _until_changed(identity, rounds)
                finally:
                    loop = current.rounds
                    current.rounds = None
                    rounds.cancel()
                    with contextlib.suppress(asyncio.CancelledError):
                        await rounds
                    if current.is_stopping:
                        await loop.report_stop()
        finally:
            await executor.close()
        log.info("this node has left its cluster")


async def _identity() -> Identity:
    while True:
        with contextlib.suppress(KvorumError):
            return load_identity()
        await asyncio.sleep(IDENTITY_POLL_S)


async def _until_changed(identity: Identity, rounds: "asyncio.Task[None]") -> None:
    while True:
        done, _ = await asyncio.wait({rounds}, timeout=IDENTITY_POLL_S)
        if done:
            rounds.result()
        try:
            if load_identity() != identity:
                return
        except NotFound:
            return
        except KvorumError as error:
            # Keep managing guests if the identity is unreadable.
            log.debug("%s", error)


if __name__ == "__main__":
    sys.exit(main())
