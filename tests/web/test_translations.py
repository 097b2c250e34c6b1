"""All text goes through the catalogues, and the UI works in each language."""

import re
import subprocess
from pathlib import Path

from playwright.sync_api import expect
from web_ui import DESKTOP, PHONE

WEB = Path(__file__).parents[2] / "web"


def check(subject, root=WEB):
    command = ["node", WEB / "tools/catalogues.js", "check", subject]
    result = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=120, check=False)
    assert (result.stderr, result.returncode) == ("", int(bool(result.stdout)))
    return result.stdout.splitlines()


def test_no_text_bypasses_the_catalogue():
    assert check("unmarked") == []


def test_the_catalogues_are_complete_and_keep_their_placeholders():
    assert check("translations") == []


def test_the_browser_and_then_the_user_choose_the_language(new_ui, admin):
    ui = new_ui(locale="de-AT")
    ui.page.goto("/")
    ui.page.get_by_label("Benutzername").fill(admin.user)
    ui.page.get_by_label("Passwort").fill(admin.password)
    ui.click("Anmelden")
    expect(ui.main).to_contain_text(re.compile(r"\d+ CPUs in \d Knoten"))
    ui.go("datacenter/backups")
    ui.click("Backup-Job hinzufügen")
    expect(ui.dialog).to_contain_text(re.compile(r"Nächste Läufe: \w\w\., \d+\. "))
    ui.click("Abbrechen")

    ui.menu(admin.user, "Ελληνικά")
    expect(ui.page.locator("html")).to_have_attribute("lang", "el")
    # Values are not patterns, although a replacement would expand this one.
    ui.page.goto("/#/node/$&")
    expect(ui.main).to_contain_text("Κόμβος $&: δεν υπάρχει")
    ui.go("datacenter/cluster")
    assert not ui.overflows()
    ui.page.set_viewport_size(PHONE)
    ui.check_accessibility()
    assert not ui.overflows()
    ui.page.set_viewport_size(DESKTOP)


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
