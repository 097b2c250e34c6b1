"""`make bench`: start a three-node lab and compare one node's mount with local file systems."""

import subprocess
import sys
from pathlib import Path

KVORUM = Path(sys.executable).parent / "kvorum"
LAB = "bench"


def main() -> int:
    def lab(*arguments: str) -> None:
        subprocess.run([KVORUM, "lab", "--name", LAB, *arguments], check=True)

    lab("up", "--nodes", "3")
    try:
        files = [f"{name}={path}" for name, path in PLACES.items()]
        lab("exec", "n1", "--", sys.executable, "-Pm", "bench.files", *files)
    finally:
        lab("down")
    print(
        "for comparison, pmxcfs 9.1 on three nodes of a similar machine (p50): create 2.5 ms, tmp+rename 4.0 "
        "ms, read 80 us"
    )
    return 0


PLACES = {"kvorum": "/etc/kvorum/bench", "disk": "/var/lib/vz/bench", "tmpfs": "/dev/shm/kvorum-bench"}  # noqa: S108

if __name__ == "__main__":
    sys.exit(main())
