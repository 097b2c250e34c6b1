"""Prints this host's checks as JSON. The CLI runs this module, because it cannot import the agent."""

import asyncio
import os
import sys

import msgspec


def main() -> None:
    # gRPC reads this when it is imported.
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    from agent.host.paths import Paths
    from agent.hypervisors.kvm.accel import Accelerator

    from .report import diagnose

    sys.stdout.buffer.write(msgspec.json.encode(asyncio.run(diagnose(Paths(), Accelerator()))))


if __name__ == "__main__":
    main()
