"""One round of the `make fault-ha` faults that tests/cluster/test_ha_lab.py does not cover."""

import secrets
import subprocess
import sys
from pathlib import Path

import pytest
from ha_verdict import Kind


@pytest.mark.cluster
def test_storage_cut_keeps_guests_and_full_isolation_fails_over() -> None:
    kinds = [word for kind in (Kind.storage_cut, Kind.both_cut, Kind.short_cut) for word in ("--only", kind)]
    program = Path(__file__).with_name("fault_ha_run.py")
    done = subprocess.run(
        [
            sys.executable,
            str(program),
            "--rounds",
            "1",
            "--profile",
            "fast",
            "--conditions",
            "none",
            "--name",
            f"fault{secrets.token_hex(3)}",
            *kinds,
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=280,
        check=False,
    )
    print(done.stdout)
    assert done.returncode == 0, done.stdout[-6000:]
