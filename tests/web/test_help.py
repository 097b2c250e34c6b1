"""The manual that the node serves, and the links into it."""

import json
import re
from pathlib import Path
from urllib.parse import urljoin

import pytest
from playwright.sync_api import expect

from gateway import static_files

SOURCES = Path(__file__).parents[2] / "web/src"
TOPICS = json.loads((SOURCES / "components/help.json").read_text())


def exists(link):
    path, _, heading = link.partition("#")
    name = static_files.file_name(path, "")
    file = static_files.ROOT / name
    return name and file.is_file() and (not heading or f'id="{heading}"' in file.read_text())


def test_every_help_link_has_a_target():
    links = [re.sub(r"^[\w-]+", r"/manual/operating/\g<0>.html", topic) for topic in TOPICS.values()]
    assert [link for link in links if not exists(link)] == []


def test_every_link_in_the_manual_has_a_target():
    links = {
        urljoin(f"/{page.relative_to(static_files.ROOT)}", link)
        for page in (static_files.ROOT / "manual").rglob("*.html")
        for link in re.findall(r'<\w+ [^>]*?(?:href|src)="((?!https?:)[^"]*)"', page.read_text())
    }
    assert len(links) > 100
    assert sorted(link for link in links if not exists(link)) == []


def test_help_opens_the_section_about_the_page(ui):
    ui.go("node/n1/doctor")
    with ui.page.context.expect_page() as opened:
        ui.page.get_by_role("link", name="Help", exact=True).click()
    expect(opened.value.locator(":target")).to_have_text("Check a node")


@pytest.mark.parametrize(
    ("words", "section"),
    [("replace dead node", "Node lost"), ("restore one file", "Single files and disks"), ("team pool", "Pools")],
)
def test_search_finds_a_task_among_its_first_results(new_ui, words, section):
    page = new_ui().page
    page.goto("/manual/")
    page.get_by_role("searchbox").fill(words)
    page.keyboard.press("Enter")
    results = page.locator("#mkdocs-search-results article:nth-child(-n+5)")
    results.first.wait_for()
    assert section in results.get_by_role("link").all_inner_texts()
    results.get_by_role("link", name=section, exact=True).first.click()
    expect(page.locator(":target")).to_have_text(section)
