"""`python -m bench.simulated NODES`: run a kvorum-clusterfs daemon that reports a large simulated cluster.

Used to measure the cost of listing a large cluster. The daemon and store are real; only the member list is padded with
fake connected nodes. The caller must publish their load records. Exits when stdin is closed.
"""

import os
import signal
import sys
import threading
import uuid
from pathlib import Path
from typing import Any

from clusterfs import main
from clusterfs.services.replica import ReplicaService
from kvorum.v1 import replica_pb2


def program(module: str, *arguments: str) -> list[str]:
    """Return the command that runs a bench module on a lab node, where this package is not on the Python path."""
    root = Path(__file__).resolve().parent.parent
    return ["env", f"PYTHONPATH={root}", sys.executable, "-Pm", module, *arguments]


def name(number: int) -> str:
    return f"s{number}"


def simulate(nodes: int) -> None:
    honest = ReplicaService.GetReplicaStatus
    made_up = [
        replica_pb2.Member(
            uid=str(uuid.uuid5(uuid.NAMESPACE_OID, name(number))), name=name(number), address=f"192.0.2.{number}",
            number=number, connected=True,
        )
        for number in range(2, nodes + 1)
    ]  # fmt: skip

    def answer(self: ReplicaService, request: Any, context: Any) -> replica_pb2.GetReplicaStatusResponse:
        status = honest(self, request, context)
        if status.active:
            status.members.extend(made_up)
        return status

    ReplicaService.GetReplicaStatus = answer  # type: ignore[method-assign]


def exit_on_stdin_eof() -> None:
    """Terminate when stdin is closed. A signal from outside would only reach the wrapper that entered the node."""
    sys.stdin.read()
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    simulate(int(sys.argv.pop(1)))
    threading.Thread(target=exit_on_stdin_eof, daemon=True).start()
    main.main()
