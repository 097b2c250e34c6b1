"""Entry point of kvorum-keeper: one instance per node, with locked memory, real-time priority and no garbage
collection.

See `guard` for the loop and `core` for the state machine.
"""

import ctypes
import gc
import logging
import logging.handlers
import os
import queue
import signal
import sys
import time
from contextlib import closing, suppress

from ha.lease_state import GUESTS_FILE, STATE_FILE, boot_id
from ha.process_lock import acquire_process_lock
from kvorum.errors import KvorumError, NotFound
from kvorum.node import CLUSTERFS_SOCKET, load_identity
from kvorum.systemd import notify_ready

from . import incidents
from .guard import Guard, read_slot
from .link import Link, SupervisorLost
from .processes import GuestProcesses
from .slot_writer import SlotWriterClient, serve_writes
from .store_worker import StoreWorker
from .supervisor import start_supervisor
from .watchdog import SOCKET_ENV, Device, boot_status, find
from .watchdog_choice import Devices

log = logging.getLogger("kvorum-keeper")

IDENTITY_POLL_S = 1.0
PRIORITY = 10
_MCL_CURRENT, _MCL_FUTURE, _MCL_ONFAULT = 1, 2, 4


def lock_memory() -> None:
    """Lock the process's memory so that swapping cannot stall the guard. Best effort."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mlockall(_MCL_CURRENT | _MCL_FUTURE | _MCL_ONFAULT) != 0:
        log.warning("cannot lock memory: %s", os.strerror(ctypes.get_errno()))


def set_realtime_priority() -> None:
    """Switch to real-time scheduling. Best effort."""
    try:
        os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(PRIORITY))
    except OSError as error:
        log.warning("cannot enable real-time scheduling: %s", error)


def disable_gc() -> None:
    """Disable garbage collection to avoid pauses. The guard loop creates no reference cycles."""
    gc.collect()
    gc.freeze()
    gc.disable()


def start_log_thread() -> None:
    """Route logging through a thread, because writes to stderr block if the reader stalls."""
    lines: queue.SimpleQueue[logging.LogRecord] = queue.SimpleQueue()
    writer = logging.StreamHandler(sys.stderr)
    writer.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    root = logging.getLogger()
    root.setLevel(logging.INFO)
    root.handlers[:] = [logging.handlers.QueueHandler(lines)]
    logging.handlers.QueueListener(lines, writer).start()


def reexec() -> None:
    """Restart the keeper with exec, without waiting for the service manager. Does not return."""
    with suppress(OSError):
        # Workers forked at startup must not inherit real-time priority.
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    os.execv(sys.executable, [sys.executable, "-Pm", "ha.keeper.main"])  # noqa: S606


def wait_for_identity() -> str:
    """Wait for cluster membership and return the node's UUID.

    Returns an empty string if the node has left its cluster but a guest list remains to be cleaned up.
    """
    chosen, _ = Devices().choose()
    with closing(Device(chosen.path, facts=chosen.facts) if chosen else Device()) as device:
        # A nowayout watchdog that was armed in a previous cluster must still be fed.
        must_adopt = chosen is not None and not os.environ.get(SOCKET_ENV) and device.is_unstoppable()
        while True:
            try:
                return load_identity().uid
            except NotFound:
                if GUESTS_FILE.exists():
                    return ""
                if must_adopt:
                    device.disarm()
                    must_adopt = False
            except KvorumError as error:
                log.error("%s (%s)", error, error.remedy)
            device.pet()
            time.sleep(IDENTITY_POLL_S)


def main() -> None:
    """Wait until the node joins a cluster, then maintain its lease until SIGTERM or until the node leaves."""
    logging.basicConfig(stream=sys.stderr, level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, _exit)
    # Reap children automatically. The supervisors restart the workers.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    # A second keeper could renew a lease that the first has given up.
    lock = acquire_process_lock("kvorum-keeper", STATE_FILE.parent / "lock")
    notify_ready()
    uid = wait_for_identity()
    # This forks, so it must precede starting threads and locking memory.
    to_worker = start_supervisor(lambda theirs: StoreWorker(uid, CLUSTERFS_SOCKET, theirs).run(), close_in_child=[lock])
    line = Link(to_worker)
    if read_slot() is not None:
        line.slots = SlotWriterClient(start_supervisor(serve_writes, close_in_child=[lock, to_worker.fileno()]), uid)
    start_log_thread()
    box = incidents.IncidentRecorder()
    watchdog = find(Devices())
    last_reset = max((boot_status(one.facts) for one in Devices().candidates()), default="")
    if missed := incidents.detect_unclean_shutdown(incidents.read(), boot_id(), uid=uid, boot_status=last_reset):
        log.warning("%s", missed.cause)
        box.put(missed)
    box.start()
    guard = Guard(uid, line=line, watchdog=watchdog, guests=GuestProcesses(), box=box)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda _number, _frame: guard.stop())
    lock_memory()
    set_realtime_priority()
    disable_gc()
    try:
        if uid:
            log.info("guarding node %s", uid)
            guard.run()
        if guard.needs_restart:
            log.info("restarting to add a slot writer")
            box.flush(0.2)
            reexec()
        if not guard.is_stopping:
            log.info("this node has left its cluster")
            guard.end()
    except SupervisorLost as error:
        # Renewal is impossible without the worker. The restarted keeper resumes the lease.
        if not guard.is_stopping:
            log.error("restarting: %s", error)
            box.flush(0.2)
            reexec()
    box.flush(1.0)
    if not guard.is_stopping:
        # Restart with clean state for the next cluster.
        reexec()


def _exit(_number: int, _frame: object) -> None:
    raise SystemExit(0)


if __name__ == "__main__":
    main()
