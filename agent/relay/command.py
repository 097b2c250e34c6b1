"""The command line of a relay."""

import sys

from kvorum.node import Pki


def relay_command(mode: str, pki: Pki, peer_uid: str) -> list[str]:
    identity = [f"--ca={pki.ca}", f"--certificate={pki.certificate}", f"--key={pki.key}"]
    return [sys.executable, "-P", "-m", "agent.relay", mode, f"--peer={peer_uid}", *identity]
