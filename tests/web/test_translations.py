"""All text goes through the catalogues, and the UI works in each language."""

import subprocess
from pathlib import Path

WEB = Path(__file__).parents[2] / "web"


def check(subject, root=WEB):
    command = ["node", WEB / "tools/catalogues.js", "check", subject]
    result = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=120, check=False)
    assert (result.stderr, result.returncode) == ("", int(bool(result.stdout)))
    return result.stdout.splitlines()


def test_no_text_bypasses_the_catalogue():
    assert check("unmarked") == []


def test_the_checks_find_unmarked_text_and_faulty_translations(tmp_path):
    for folder in ("src", "locales"):
        (tmp_path / folder).mkdir()
    source = [
        '<p class="grow toolbar">{t`Start ${name}`}{t`Stop`}{can("VM.Audit")}</p>;',
        "<p>stopped</p>;",
        '<Button label="Reboot" />;',
        "toast(`${name} is locked`);",
        "<Facts items={{ Uptime: 1 }} />;",
    ]
    (tmp_path / "src/Page.tsx").write_text("\n".join(source))
    (tmp_path / "locales/de.po").write_text('msgid "Start ${0}"\nmsgstr "Starten"\n')
    assert [line.split(":")[1] for line in check("unmarked", tmp_path)] == ["2", "3", "4", "5"]
    assert check("translations", tmp_path) == [
        'locales/de.po: the translation of "Start ${0}" has other placeholders',
        'locales/de.po: no translation of "Stop"',
    ]
