"""The links, commands and flags in the documentation exist."""

import re
import runpy
from itertools import takewhile

import click
import pytest
import yaml

from kvorum.cli.main import root

from support import manual
from support.manual import ROOT

PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").rglob("*.md"))]
GETTING_STARTED = "docs/operating/getting-started.md"


def anchors(page):
    headings = re.findall(r"^#+ (.*)", manual.prose(page.read_text()), re.M)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def is_broken(page, link):
    path, _, anchor = link.partition("#")
    target = page.parent / path if path else page
    return not target.exists() or (anchor and anchor not in anchors(target))


def unknown_words(line):
    """Yield the subcommands and flags that do not exist in a line's calls of `kvorum`."""
    line = re.sub(r"'[^']*'|\"[^\"]*\"", "TEXT", line)
    for call in re.findall(r"(?:^|(?<=# )|(?<=\$ )|(?<=[;|&] )|(?<=\$\())kvorum ([^;|&#)<>]*)", line):
        command = root
        words = takewhile(lambda word: word != "--", (word.strip("[]") for word in call.split()))
        for word in words:
            context = click.Context(command)
            if re.match(r"--?[a-z]", word):
                options = {name: one for one in command.get_params(context) for name in one.opts + one.secondary_opts}
                if (option := options.get(word.partition("=")[0])) is None:
                    yield word
                elif isinstance(command, click.Group) and not option.is_flag and "=" not in word:
                    next(words, None)
            elif isinstance(command, click.Group) and word != "...":
                command = command.get_command(context, word)
                if command is None:
                    yield word
                    break


@pytest.mark.parametrize(
    ("line", "unknown"),
    [
        ("kvorum --context lab ct exec 100 -- ls --all  # or --any", []),
        ("n1# kvorum vm begin 100", ["begin"]),
        ("kvorum node startall [--force] [--now]; kvorum vms", ["--now", "vms"]),
        ("task=$(kvorum vm start 200 --nowait)", ["--nowait"]),
    ],
)
def test_unknown_commands_and_flags_are_found(line, unknown):
    assert list(unknown_words(line)) == unknown


def test_commands_and_flags_exist():
    assert [
        f"{page.name}: {word} in: {line}"
        for page in PAGES
        for lines in (manual.inline(page.read_text()), *manual.blocks(page.read_text()))
        for line in lines
        for word in unknown_words(line)
    ] == []


def test_links_lead_to_a_file_and_a_heading():
    assert [
        f"{page.name}: {link}"
        for page in PAGES
        for link in re.findall(r"\]\((?!https?:)([^)]+)\)", manual.prose(page.read_text()))
        if is_broken(page, link)
    ] == []


def test_the_start_page_has_the_parts_and_pages_of_the_navigation():
    _, *parts = yaml.safe_load((ROOT / "mkdocs.yml").read_text())["nav"]
    titles = [title for part in parts for title in part]
    assert re.findall(r"\[(.*?)\]\(docs/index.md#", (ROOT / "README.md").read_text()) == titles
    for title, pages in (item for part in parts[:-1] for item in part.items()):
        assert re.findall(r"\]\((.*)\)", manual.section("docs/index.md", title)) == pages


def test_the_command_pages_are_current():
    pages = runpy.run_path(str(ROOT / "tools/command-reference"))["pages"]()
    assert {page.name: page.read_text() for page in (ROOT / "docs/commands").iterdir()} == pages, "run make reference"


def test_the_readme_has_the_commands_of_getting_started():
    ours = manual.blocks(manual.section("README.md", "Install on a server"))
    steps = [command for block in manual.blocks((ROOT / GETTING_STARTED).read_text()) for command in block]
    commands = [command for block in ours for command in block]
    assert len(commands) > 8 and commands == steps[: len(commands)]


def test_the_readme_takes_its_figures_from_the_performance_page():
    def figures(text):
        return set(re.findall(r"\d+(?:[.,]\d+)*", text))

    source = (ROOT / "docs/internals/performance.md").read_text()
    assert figures(manual.section("README.md", "Performance")) - figures(source) == set()
