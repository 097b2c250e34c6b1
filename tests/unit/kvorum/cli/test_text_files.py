"""Secrets in files are read alike, however they were saved."""

import click
import pytest

from kvorum.cli._text_files import SIZE_MAX, TextFile
from kvorum.errors import InvalidInput

SECRET = " correct hörse\u0a0a"


def read(path, content, method):
    path.write_bytes(content)
    with click.Context(click.Command("c")) as context:
        return getattr(TextFile().convert(str(path), None, context), method)()


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    ("mark", "encoding"), [("", "utf-8"), *(("\ufeff", f"utf-{one}") for one in ("8", "16-le", "16-be"))]
)
def test_marks_and_line_ends_are_not_part_of_a_secret(tmp_path, mark, encoding, end):
    content = f"{mark}{SECRET}{end}more{end}".encode(encoding)
    assert read(tmp_path / "f", content, "readline") == f"{SECRET}\n"
    assert read(tmp_path / "f", content, "read") == f"{SECRET}\nmore\n"


@pytest.mark.parametrize(
    "content", ["hörse".encode("cp1252"), "horse".encode("utf-16-le"), b"x" * (SIZE_MAX + 1)], ids=len
)
def test_other_content_is_refused_without_being_quoted(tmp_path, content):
    with pytest.raises(InvalidInput, match="/f is ") as refused:
        read(tmp_path / "f", content, "read")
    assert "rse" not in refused.value.message
