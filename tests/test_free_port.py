import subprocess
import sys
from pathlib import Path

from support.ports import free_port


def test_no_port_is_returned_twice_in_any_process():
    ours = [free_port() for _ in range(300)]
    program = "from support.ports import free_port; print(*(free_port() for _ in range(300)))"
    theirs = subprocess.check_output([sys.executable, "-c", program], cwd=Path(__file__).parent).split()
    assert len({*ours, *map(int, theirs)}) == 600
