"""How `make test` handles a failure or an interrupt."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
# Like pytest, this handles SIGINT and exits with a status of its own.
FAILING_RUN = """
import os, signal, sys
print("run", flush=True)
signal.signal(signal.SIGINT, signal.SIG_IGN)
if sys.argv[1] == "interrupt":
    os.killpg(0, signal.SIGINT)
sys.exit(2)
"""
LAB_TESTS = """
import pytest
from lab.cluster import Lab

@pytest.fixture
def lab(tmp_path):
    lab = Lab("logs", base=tmp_path)
    log = lab.layout.node(2).disk / "var/log/kvorum/kvorum-ha.log"
    log.parent.mkdir(parents=True)
    log.write_text("".join(f"line {number}\\n" for number in range(1000)))
    return lab

@pytest.fixture
def client(lab):
    return None

def test_fails(client):
    assert client
"""


@pytest.mark.parametrize(("event", "runs"), [("failure", 3), ("interrupt", 1)])
def test_only_an_interrupt_skips_the_remaining_runs(tmp_path, event, runs):
    (tmp_path / "run.py").write_text(FAILING_RUN)
    make = ["make", "--assume-old=.venv/.stamps/dev", "--assume-old=web", "test"]
    result = subprocess.run(
        ["env", "--default-signal=INT", *make, f"DECLARED={sys.executable} {tmp_path}/run.py {event}"],
        cwd=ROOT,
        env={"PATH": os.environ["PATH"]},
        start_new_session=True,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode != 0
    assert result.stdout.split() == ["run"] * runs


def test_a_failed_lab_test_shows_the_end_of_the_daemons_logs(tmp_path):
    (tmp_path / "test_lab.py").write_text(LAB_TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", f"--basetemp={tmp_path}/run", tmp_path]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    assert "n2 kvorum-ha" in output
    assert "line 999\n" in output
    assert "line 0\n" not in output
