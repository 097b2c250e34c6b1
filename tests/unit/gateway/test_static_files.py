"""Which URL paths select a file of the web UI, and with which headers."""

import subprocess
import sys

import pytest

from gateway import static_files
from gateway.errors import ApiError


@pytest.mark.parametrize(
    "path",
    ["/assets/../server.js", "/assets/..%2Fa.js", "/assets/", "/assets/a.js\n", "/server.py", "/api2/json/version"],
)
def test_other_paths_select_no_file(path):
    assert static_files.file_name(path, "") == ""


@pytest.mark.parametrize("path", ["/manual/../index.html", "/manual/a/../../x.html", "/manual/..html", "/manual/a.py"])
def test_only_pages_of_the_manual_are_selected(path):
    assert static_files.file_name(path, "") == ""
    assert static_files.file_name("/manual/operating/ha.html", "") == "manual/operating/ha.html"


def test_only_the_console_allows_inline_styles_and_framing(tmp_path, monkeypatch):
    monkeypatch.setattr(static_files, "ROOT", tmp_path)
    (tmp_path / "index.html").touch()
    (tmp_path / "console.html").touch()
    page, console = (
        static_files.respond(static_files.file_name("/", query)).headers["Content-Security-Policy"]
        for query in ("", "console=kvm&vmid=100")
    )
    assert "unsafe" not in page
    assert "frame-ancestors 'none'" in page
    assert "script-src 'self';" in console
    assert "frame-ancestors 'self'" in console


def test_missing_build_is_explained(tmp_path, monkeypatch):
    monkeypatch.setattr(static_files, "ROOT", tmp_path)
    with pytest.raises(ApiError, match="make web"):
        static_files.respond("index.html")


def test_files_under_a_private_directory_are_readable_after_dropping_privileges(tmp_path):
    tmp_path.chmod(0o700)
    (root := tmp_path / "static").mkdir(mode=0o755)
    (root / "index.html").write_text("page")
    code = f"""
import pathlib
from gateway import main, static_files
static_files.ROOT = pathlib.Path({str(root)!r})
static_files.keep_readable()
main.drop_privileges("nobody")
static_files.respond("index.html")
print((static_files.ROOT / "index.html").read_text())
"""
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "page\n"
