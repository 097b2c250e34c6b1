"""Entry point of kvorum-agent, which manages the host and serves the cluster API.

The daemons can start in any order: the agent logs a missing dependency once and waits for it. SIGTERM shuts it down
cleanly, and guests keep running.
"""

import argparse
import asyncio
import gc
import logging
import os
import resource
import signal
import sys
from collections.abc import Sequence

from kvorum import logs, systemd, tracing
from kvorum.errors import KvorumError
from kvorum.node import AGENT_PORT

from .host.paths import Paths
from .rpc.tls_version import require_tls_1_3

log = logging.getLogger(__name__)

# Each client of port 8005 uses three descriptors (`agent.rpc.sni_proxy`), so clients could exhaust systemd's default of 1024.
FILES_MAX = 8192


def main(arguments: Sequence[str] | None = None) -> int:
    options = _parser().parse_args(arguments)
    logs.set_up(options.log_level)
    os.umask(0o022)
    # Must be set before gRPC is imported, or it logs every rejected handshake.
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    # PAM modules fork helpers. gRPC's fork handlers can abort those, and PAM then rejects a correct password.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    require_tls_1_3()
    present, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    enough = FILES_MAX if most == resource.RLIM_INFINITY else min(most, FILES_MAX)
    if present != resource.RLIM_INFINITY:
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(present, enough), most))
    try:
        with tracing.exporting("kvorum-agent"):
            asyncio.run(run(options))
    except KvorumError as error:
        log.error("%s%s", error, f" ({error.remedy})" if error.remedy else "")
        return 1
    return 0


async def run(options: argparse.Namespace) -> None:
    """Run the agent until SIGTERM or SIGINT."""
    from agent.app import Agent
    from agent.guests.power import END_LATE_START
    from agent.hypervisors.kvm import accel
    from agent.services.cluster_tasks import ClusterTasks
    from agent.shutdown import shut_down

    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    paths = Paths()
    agent = Agent(paths=paths, port=options.port, listen=options.listen, accelerator=accel.Accelerator(options.accel))
    tasks, known = agent.context.tasks, ClusterTasks(agent.context.store)
    agent.background.start("task list", known.publish(tasks))
    # Imported modules are never garbage, and would be most of what each full collection scans.
    gc.freeze()
    try:
        await agent.start()
        systemd.notify_ready()
        await stopping.wait()
        log.info("shutting down")
    finally:
        steps = [lambda: known.publish_final(tasks), agent.stop]
        await shut_down(tasks, steps, outlasting=END_LATE_START, is_ordered=stopping.is_set())


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="kvorum-agent", description="The Kvorum node agent.")
    parser.add_argument("--port", type=int, default=AGENT_PORT, help="TCP port of the API (default: %(default)s)")
    parser.add_argument(
        "--listen",
        action="append",
        default=[],
        metavar="ADDRESS",
        help="listen on this address in addition to the node address and 127.0.0.1 (repeatable)",
    )
    parser.add_argument(
        "--accel",
        choices=("auto", "kvm", "tcg"),
        default=os.environ.get("KVORUM_ACCEL", "auto"),
        help="VM accelerator (default: $KVORUM_ACCEL, or auto)",
    )
    parser.add_argument("--log-level", choices=("debug", "info", "warning", "error"), default="info")
    return parser


if __name__ == "__main__":
    sys.exit(main())
