"""The guard against children that deadlock a test which serves a mount."""

import os
import subprocess
import sys


def test_children_are_not_started_with_posix_spawn(monkeypatch):
    monkeypatch.delattr(os, "posix_spawn")
    # Python before 3.13 would choose it only without `close_fds`.
    assert subprocess.run([sys.executable, "-c", ""], close_fds=False, check=False).returncode == 0
