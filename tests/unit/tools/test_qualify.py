"""The driver of `make qualify`, as a process, in real repositories and with real commands."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tools.qualify import record
from tools.qualify.plan import QualifyError

ROOT = Path(__file__).parents[3]
PROGRAM = """
import json, pathlib, sys
from tools.qualify.driver import Driver
from tools.qualify.plan import Piece
pieces, limit_s = json.loads(sys.argv[1])
sys.exit(Driver(pathlib.Path.cwd(), [Piece(**piece) for piece in pieces], limit_s).main(sys.argv[2:]))
"""
# Like a test with a fixture: its clean-up takes time, and a second interrupt would abort it.
WAITING = """
import os, pathlib, time
try:
    pathlib.Path("build/pid.new").write_text(str(os.getpid()))
    os.rename("build/pid.new", "build/pid")
    time.sleep(100)
finally:
    time.sleep(0.3)
    pathlib.Path("build/cleaned").touch()
"""
ENTRY = {"commit": "a" * 40, "result": "passed", "seconds": 1}


def piece(name, script="true", **fields):
    command = ["sh", "-c", f"echo {name} >>build/ran; {script}"]
    return {"name": name, "command": command, "minutes": 1, "covers": [".", ":!docs"], **fields}


def waiting(name):
    return piece(name, command=[sys.executable, "-c", WAITING])


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


class Repository:
    def __init__(self, path):
        self.path = path

    def git(self, *arguments):
        return subprocess.check_output(["git", *arguments], cwd=self.path, text=True).strip()

    def commit(self, files=None):
        for name, text in (files or {}).items():
            (self.path / name).parent.mkdir(exist_ok=True)
            (self.path / name).write_text(text)
        self.git("add", ".")
        self.git("commit", "-qm", "change")

    def clone(self, *options):
        self.git("clone", "-q", *options, self.path.as_uri(), "../clone")
        return Repository(self.path.parent / "clone")

    def start(self, pieces, *arguments, limit_s=100):
        command = [sys.executable, "-c", PROGRAM, json.dumps([pieces, limit_s]), *arguments]
        return subprocess.Popen(command, cwd=self.path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def qualify(self, pieces, *arguments, **options):
        process = self.start(pieces, *arguments, **options)
        self.output = process.communicate()[0]
        return process.returncode

    def results(self):
        return {name: run.result for name, run in record.read(self.path).items()}

    def ran(self):
        path = self.path / "build/ran"
        return path.read_text().split() if path.exists() else []


@pytest.fixture
def repo(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    for role in ("AUTHOR", "COMMITTER"):
        monkeypatch.setenv(f"GIT_{role}_NAME", "test")
        monkeypatch.setenv(f"GIT_{role}_EMAIL", "test@example.org")
    repo = Repository(tmp_path / "origin")
    repo.path.mkdir()
    repo.git("init", "-q")
    repo.commit({".gitignore": "/build/\n__pycache__/\n", "code": "1", "docs/page": "1"})
    return repo


def test_a_pass_holds_until_a_covered_file_changes(repo):
    pieces = [piece("code", "echo hello"), piece("all", covers=["."])]
    assert repo.qualify(pieces, "status") == 1
    assert repo.qualify(pieces, "run") == 0
    assert record.read(repo.path)["code"].commit == repo.git("rev-parse", "HEAD")
    assert (repo.path / "build/qualify/code.log").read_text() == "hello\n"
    repo.commit()
    assert repo.qualify(pieces, "status") == 0

    repo.commit({"docs/page": "2"})
    assert repo.qualify(pieces, "status") == 1
    assert [line.split()[:2] for line in repo.output.splitlines()[:2]] == [["code", "passed"], ["all", "behind"]]
    assert repo.qualify(pieces, "run") == 0
    assert repo.ran() == ["code", "all", "all"]
    repo.commit({"new/file": "1"})
    assert repo.qualify(pieces, "status", "--only=code") == 1


def test_an_unknown_commit_is_behind(repo):
    repo.qualify([piece("a")], "run")
    repo.commit()
    clone = repo.clone("--depth=1")
    assert clone.qualify([piece("a")], "status") == 1
    assert "behind" in clone.output


def test_a_failure_is_recorded_and_repeated_only_on_request(repo):
    pieces = [piece("bad", "test -e build/fixed"), piece("good")]
    assert repo.qualify(pieces, "run") == 1
    assert repo.results() == {"bad": "failed", "good": "passed"}
    (repo.path / "build/fixed").touch()
    assert (repo.qualify(pieces, "run"), repo.qualify(pieces, "status")) == (1, 1)
    assert repo.qualify(pieces, "run", "--only=b* good") == 0
    assert repo.ran() == ["bad", "good", "bad"]


def test_only_pieces_that_fit_the_budget_start(repo):
    assert repo.qualify([piece("long", minutes=30), piece("short")], "run", "--minutes=10") == 0
    assert repo.results() == {"short": "passed"}


@pytest.mark.parametrize("argument", ["--only=a typo", "--minutes=0", "--minutes=nan", "--minutes=2h"])
def test_bad_arguments_run_nothing(repo, argument):
    assert repo.qualify([piece("a")], "run", argument) == 2
    assert repo.ran() == []


@pytest.mark.parametrize("name", ["code", "untracked"])
def test_uncommitted_changes_are_refused(repo, name):
    (repo.path / name).write_text("2")
    assert repo.qualify([piece("a")], "run") == 2
    assert f"uncommitted changes ('{name}')" in repo.output
    assert (repo.ran(), repo.results()) == ([], {})


@pytest.mark.parametrize(
    ("script", "results"),
    [
        ("echo 2 >code", {}),
        ("echo 2 >new", {}),
        ("echo 2 >code; git commit -qam change", {}),
        ("sleep 0.1; echo 2 >code; printf 1 >code", {}),
        ("echo 2 >docs/page; git commit -qam change", {"a": "passed"}),
    ],
)
def test_a_change_during_the_run_is_not_recorded_if_it_is_covered(repo, script, results):
    assert repo.qualify([piece("a", script)], "run") == (0 if results else 1)
    assert repo.results() == results


def test_a_piece_over_the_limit_fails_and_cleans_up(repo):
    assert repo.qualify([waiting("slow")], "run", limit_s=3) == 1
    assert "exceeded" in repo.output
    assert repo.results() == {"slow": "failed"}
    assert (repo.path / "build/cleaned").exists()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_an_interrupted_run_cleans_up_and_continues_in_another_clone(repo, number):
    with repo.start([piece("first"), waiting("second"), piece("third")], "run") as process:
        try:
            until((repo.path / "build/pid").exists)
            assert repo.qualify([piece("third")], "run") == 2
            assert "another run" in repo.output
        finally:
            process.send_signal(number)
        assert process.wait() == (-number if number == signal.SIGKILL else 130)
    child = Path("/proc", (repo.path / "build/pid").read_text())
    assert number == signal.SIGKILL or not child.exists()
    until(lambda: not child.exists())
    assert (repo.path / "build/cleaned").exists()
    assert repo.results() == {"first": "passed"}

    repo.commit()
    clone = repo.clone()
    pieces = [piece("first"), piece("second"), piece("third")]
    assert (clone.qualify(pieces, "run"), clone.qualify(pieces, "status")) == (0, 0)
    assert clone.ran() == ["second", "third"]


def test_pytest_must_pass_a_test(repo, monkeypatch):
    monkeypatch.setenv("PYTEST_ADDOPTS", "--collect-only")
    repo.commit({"test_it.py": "import pytest\ndef test_real(): pass\ndef test_skipped(): pytest.skip()\n"})
    command = f"PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 {sys.executable} -m pytest -q -p no:cacheprovider -k"
    repo.qualify([piece(name, f"{command} {name}", is_pytest=True) for name in ("real", "skipped", "absent")], "run")
    assert repo.results() == {"real": "passed", "skipped": "failed", "absent": "failed"}


def test_variables_of_make_do_not_reach_a_piece(repo, monkeypatch):
    for name in ("MAKEFLAGS", "MINUTES", "ONLY", "MODEL_STEPS", "LIFE_STEPS", "KVORUM_HA_SEEDS", "KVORUM_MIRROR"):
        monkeypatch.setenv(name, "inherited")
    repo.qualify([piece("a", "env | grep =inherited")], "run")
    assert (repo.path / "build/qualify/a.log").read_text() == "KVORUM_MIRROR=inherited\n"


def test_a_damaged_record_is_not_replaced(repo):
    (repo.path / record.NAME).write_text("<<<<<<< HEAD\n")
    assert repo.qualify([piece("a")], "run") == 2
    assert "qualification.json is damaged: Expecting value: line 1" in repo.output
    assert (repo.ran(), (repo.path / record.NAME).read_text()) == ([], "<<<<<<< HEAD\n")


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("[]", "expected an object"),
        ('{"a": 1, "a": 1}', "'a' appears twice"),
        ('{"a": {}}', "exactly the fields"),
        (json.dumps({"a": ENTRY | {"commit": "HEAD"}}), "the commit of 'a'"),
        (json.dumps({"a": ENTRY | {"result": "ok"}}), "the result of 'a'"),
        (json.dumps({"a": ENTRY | {"seconds": -1}}), "the seconds of 'a'"),
        pytest.param(" " * 2**21, "larger than", id="large"),
    ],
)
def test_damage_is_named(tmp_path, content, cause):
    (tmp_path / record.NAME).write_text(content)
    with pytest.raises(QualifyError, match=cause):
        record.read(tmp_path)
