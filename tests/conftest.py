"""Options shared by all tests: soak selection, golden files and the checks for crashes and leftover resources."""

import re
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

import children  # noqa: F401 - before gRPC
import pytest
from hypothesis import HealthCheck, settings
from leftovers import Traces, observe

from lab.cluster import Lab

# Recently killed processes may still be exiting.
MAX_WAIT_S = 10.0
# SIGABRT, SIGBUS and SIGSEGV. Tests kill daemons only with other signals.
CRASH = re.compile(r".* kvorum-\w+: exited with status -(?:6|7|11) .*")
LOG_LINES = 25

before = pytest.StashKey[Traces]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="update golden files instead of comparing with them")
    parser.addoption("--soak", action="store_true", help="also run the tests marked soak")
    parser.addoption(
        "--leaves-nothing",
        action="store_true",
        help="fail if namespaces, mounts, loop devices, control groups or processes are left; not while a lab is up",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Give property tests fixed seeds and no time limits, so that a run is repeatable. Soak runs use new seeds."""
    settings.register_profile(
        "kvorum",
        derandomize=not config.getoption("soak"),
        database=None,
        deadline=None,
        print_blob=True,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("kvorum")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not config.getoption("soak"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("soak")])
        items[:] = [item for item in items if not item.get_closest_marker("soak")]


@pytest.fixture(scope="session", autouse=True)
def report_lab_crashes():
    """Make `Lab.down` fail if a daemon has crashed. The node restarts it, so a test would not notice."""
    down = Lab.down

    def checked_down(lab):
        try:
            consoles = lab.layout.directory.glob("n*/console.log")
            crashes = [f"{log}: {line}" for log in consoles for line in CRASH.findall(log.read_text(errors="replace"))]
        finally:
            down(lab)
        assert not crashes

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Lab, "down", checked_down)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Add the end of each daemon's log to a failed test that has a lab fixture, because teardown deletes the logs."""
    report = yield
    if report.failed:
        for directory in {value.layout.directory for value in item.funcargs.values() if isinstance(value, Lab)}:
            for log in sorted(directory.glob("n*/disk/var/log/kvorum/kvorum-*.log")):
                lines = log.read_text(errors="replace").splitlines()[-LOG_LINES:]
                report.sections.append((f"{log.relative_to(directory).parts[0]} {log.stem}", "\n".join(lines)))
    return report


def pytest_sessionstart(session: pytest.Session) -> None:
    session.config.stash[before] = observe()


# Runs after any workers have exited.
@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    is_worker = hasattr(session.config, "workerinput")
    if is_worker or not session.config.getoption("leaves_nothing"):
        return
    deadline = time.monotonic() + MAX_WAIT_S
    while (left := observe().added_since(session.config.stash[before])) and time.monotonic() < deadline:
        time.sleep(0.2)
    if left:
        print("\nLeft behind by the tests:", *left, sep="\n  ")
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
