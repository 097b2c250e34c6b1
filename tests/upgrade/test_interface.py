"""The released Python names, CLI options and REST routes still exist, with the same result types and exit codes.

`interface.py` and `results.py` recorded them at each release.
"""

import lzma
import os
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from pathlib import Path

import pytest
from upgrade.release import DATA, RELEASES, ROOT, since

from kvorum.client import client, connection
from kvorum.moved import MOVED

# 0.1.0 listed the options of VMs for containers and the reverse. The record of 0.2.0 guards these routes.
MIXED_UP = re.compile(r"\w+ /nodes/{node}/(qemu|lxc)(/{vmid}/config)? (?!\|)")
DECLARED_TYPE = re.compile(r"\w+ \S+ returns data\S*: ")


def output_of(script, *arguments):
    command = [sys.executable, "-P", Path(__file__).with_name(script), *arguments]
    return subprocess.check_output(command, text=True, env=os.environ | {"PYTHONPATH": str(ROOT / "tests")})


def recorded(release, part):
    lines = lzma.decompress((DATA / f"{release}-{part}.txt.xz").read_bytes()).decode().splitlines()
    assert len(lines) > 2000
    return {line for line in lines if not (release.version == "0.1.0" and MIXED_UP.match(line))}


def accepted(release):
    lines = (DATA / "accepted-changes.txt").read_text().splitlines()
    entries = [line.split(" | ") for line in lines if line and not line.startswith("#")]
    assert {version for versions, _ in entries for version in versions.split()} <= {one.version for one in RELEASES}
    return sorted(change for versions, change in entries if release.version in versions.split())


def by_subject(lines):
    found = defaultdict(set)
    for line in lines:
        subject, _, value = line.rpartition(": ")
        found[subject].add(value)
    return found


def changes(released, current):
    """Describe each released subject that has other types or another exit code, or is gone while its parent is not."""
    before, now = by_subject(released), by_subject(current)
    gone = before.keys() - now.keys()
    return sorted(
        f"{subject}: {'/'.join(sorted(values))} -> {'/'.join(sorted(now[subject])) or 'absent'}"
        for subject, values in before.items()
        if values != now[subject] and re.sub(r"(\.[^. \[]+|\[\])$", "", subject) not in gone - {subject}
    )


@pytest.fixture(scope="module")
def current():
    text = output_of("interface.py", *MOVED)
    # The old module provides these two lazily, so they are not listed.
    assert (connection.Client, connection.connect) == (client.Client, client.connect)
    return set((text + text.replace("kvorum.client.client.", "kvorum.client.connection.")).splitlines())


@pytest.fixture(scope="module")
def results():
    return set(output_of("results.py", ROOT).splitlines())


@pytest.fixture(params=RELEASES, ids=str)
def released(request):
    return recorded(request.param, "interface")


def test_nothing_released_is_removed_renamed_or_reordered(released, current):
    gone = (line for line in released - current if not DECLARED_TYPE.match(line))
    assert sorted(line for line in gone if not line.endswith((" is required", ".TYPE_CHECKING"))) == []


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_result_types_and_exit_codes_have_only_the_accepted_changes(release, current, results):
    declared = changes(filter(DECLARED_TYPE.match, recorded(release, "interface")), current)
    assert sorted(declared + changes(recorded(release, "results"), results)) == accepted(release)


def test_no_change_is_accepted_after_0_3_0():
    assert [change for release in since("0.3.0") for change in accepted(release)] == []


def test_the_manual_lists_exactly_the_exit_codes_that_occur(results):
    text = "\n".join(results)
    documented = set(re.findall(r"^the manual has exit code (\d+)", text, re.M))
    assert set(re.findall(r"^kvorum .* exits\b[ a-z]*: (.*)", text, re.M)) == documented


def test_nothing_released_requires_a_new_argument(released, current):
    demands = (line for line in current - released if line.endswith(" is required"))
    assert sorted(line for line in demands if line.partition(" | ")[0] in released) == []


def test_a_new_name_is_public_only_if_the_reference_lists_it():
    released = set().union(*(recorded(release, "interface") for release in RELEASES))
    names = {line for line in output_of("interface.py").splitlines() if re.fullmatch(r"kvorum(\.\w+)+", line)}
    listed = set(re.findall(r"(?m)^\| `(kvorum\.[\w.]+)` \| \w", (ROOT / "docs/reference/python.md").read_text()))
    assert len(names) > 1900
    names = {name for name in names if not name.endswith(".TYPE_CHECKING")}
    assert sorted(names - released - listed) == [], "start the name or its module with _, or document it"
    assert sorted(listed - names) == []


def test_the_version_is_not_older_than_a_release():
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    versions = [tuple(map(int, str(one).split("."))) for one in (*RELEASES, version)]
    assert versions == sorted(versions)
