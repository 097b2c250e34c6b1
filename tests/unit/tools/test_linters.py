"""The linters see programs that have no suffix."""

import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[3]


def test_ruff_sees_every_python_program_in_tools():
    files = [path for path in (ROOT / "tools").iterdir() if path.is_file()]
    programs = {str(path) for path in files if "python" in path.read_text().partition("\n")[0]}
    seen = subprocess.check_output(
        [sys.executable, "-m", "ruff", "check", "--show-files", "tools"], cwd=ROOT, text=True
    )
    assert programs
    assert programs - set(seen.splitlines()) == set()


def test_shell_scripts_are_found_by_suffix_or_first_line(tmp_path):
    """ShellCheck is installed only for `make check`, so a stand-in prints the names."""
    files = {
        "library.sh": "true\n",
        "with space": "#!/bin/sh -e\n",
        "by-env": "#!/usr/bin/env bash\n",
        "python": "#!/usr/bin/python3\n",
        "page.md": "Example:\n#!/bin/sh\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    subprocess.run(["git", "add", "."], cwd=tmp_path, check=True)
    tools = tmp_path / "tools"
    tools.mkdir()
    shutil.copy(ROOT / "tools/check-shell", tools)
    (tools / "shellcheck").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (tools / "shellcheck").chmod(0o755)
    found = subprocess.check_output([tools / "check-shell"], env={"PATH": f"{tools}:/usr/bin:/bin"}, text=True)
    assert found.splitlines() == ["by-env", "library.sh", "with space"]
