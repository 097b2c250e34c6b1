"""The completion script, run by real bash against a fake kvorum."""

import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvorum.cli.main import root

FAKE = r"""#!/bin/bash
echo "$COMP_CWORD:${COMP_WORDS##*$'\n'}" >&2
echo plain,UPID:n1:0A:qmstart:100:root@pam:
echo plain,UPID:n1:0B:qmstop:100:root@pam:
"""
ASK = r"""
source "$1"; COMP_LINE=$2; COMP_POINT=${#2}; COMP_WORDBREAKS=$3
_kvorum_by_blanks kvorum
printf '%s\n' "${COMPREPLY[@]}"
"""
REST = ["0A:qmstart:100:root@pam:", "0B:qmstop:100:root@pam:"]
WHOLE = [f"UPID:n1:{rest}" for rest in REST]


@pytest.mark.parametrize(
    ("line", "breaks", "asked", "offered"),
    [
        ("kvorum task show UPID:n1:0", " :=", "3:UPID:n1:0", REST),
        ("kvorum task show UPID:n1:", " :=", "3:UPID:n1:", REST),
        ("kvorum task show UPID:n1:", " =", "3:UPID:n1:", WHOLE),
        ("kvorum task cancel UPID:n1:0A:qmstart:100:root@pam: ", " :=", "4:", WHOLE),
    ],
)
def test_bash_completes_names_with_colons(
    tmp_path: Path, line: str, breaks: str, asked: str, offered: list[str]
) -> None:
    script, program = tmp_path / "completion", tmp_path / "kvorum"
    script.write_text(CliRunner().invoke(root, ["completion", "bash"]).output)
    program.write_text(FAKE)
    program.chmod(0o755)
    command = ["bash", "--norc", "-c", f"PATH={tmp_path}:$PATH{ASK}", "bash", script, line, breaks]
    done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=True)
    assert done.stderr.split() == [asked]
    assert done.stdout.split() == offered
