"""apt's source files. The real apt decides whether an entry is enabled."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.system import repositories, source_files
from kvorum.errors import ConfigError, InvalidInput, NotFound, Refused, StaleVersion

LIST = """\
#deb cdrom:[Debian GNU/Linux 13.1.0 _Trixie_ #1]/ trixie main

# deb is the type of binary packages
# Größer
deb [ arch=amd64,i386 trusted=yes ] http://user:secret@a.invalid/debian\ttrixie main contrib # mirror
  ## deb-src http://b.invalid/debian trixie main
deb "http://c.invalid/flat" ./"""
SOURCES = """\
# Types: deb
# URIs: http://commented.invalid/

types: deb deb-src
URIs: http://d.invalid/debian
Suites: trixie
# A comment between the lines of a field
  trixie-updates
Components: main
Signed-By:
 -----BEGIN PGP PUBLIC KEY BLOCK-----
 .
 AAAA
 -----END PGP PUBLIC KEY BLOCK-----


Types: deb
URIs: http://e.invalid/debian
Suites: ./
Enabled: False"""


def hosts_of_apt(root):
    return set(re.findall(r"(\w+)\.invalid/", root.run("apt-get", "update", "--print-uris")))


def test_fields():
    cdrom, mirror, source, flat = source_files.parse(LIST, "list")
    assert (cdrom.enabled, cdrom.uris) == (False, ["cdrom:[Debian GNU/Linux 13.1.0 _Trixie_ #1]/"])
    assert mirror.options == {"arch": ["amd64", "i386"], "trusted": ["yes"]}
    assert (mirror.suites, mirror.components) == (["trixie"], ["main", "contrib"])
    assert mirror.comment == "deb is the type of binary packages\nGrößer\nmirror"
    assert source_files.without_login(mirror.uris[0]) == "http://a.invalid/debian"
    assert (source.enabled, source.types, flat.uris) == (False, ["deb-src"], ["http://c.invalid/flat"])
    first, second = source_files.parse(SOURCES, "sources")
    assert (first.types, first.suites, list(first.options)) == (
        ["deb", "deb-src"],
        ["trixie", "trixie-updates"],
        ["Signed-By"],
    )
    assert (first.enabled, second.enabled) == (True, False)
    assert [bool(source_files.warning(first, release)) for release in ("trixie", "bookworm")] == [False, True]


@pytest.mark.parametrize("login", ["token", "me@example.org:p@ss", "me:a/b==", "me:two words"])
def test_only_the_login_is_hidden(login):
    assert source_files.without_login(f"https://{login}@a.invalid/x") == "https://a.invalid/x"
    for text in ("https://a.invalid:8443/@scope", "http://[fd00::1]/@a", "see https://a.invalid or ask me@b.invalid"):
        assert source_files.without_login(text) == text


@pytest.mark.parametrize(
    "line", ["deb\xa0http://a.invalid/ x main", "\ufeffdeb http://a.invalid/ x main", "deb http://a.invalid/ x"]
)
def test_lines_that_apt_rejects(line):
    with pytest.raises(ConfigError):
        source_files.parse(line, "list")


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
async def test_apt_follows_each_change(root, newline):
    one, other = root.etc / "sources.list.d/one.list", root.etc / "sources.list.d/other.sources"
    one.write_text(LIST, newline=newline)
    other.write_text(SOURCES, newline=newline)
    other.chmod(0o640)
    one.with_suffix(".list.bak").write_text("deb http://ignored.invalid/ ./\n")
    assert [file.path.name for file in await repositories.load()] == ["sources.list", "one.list", "other.sources"]
    assert hosts_of_apt(root) == {"a", "c", "d"}

    for path, index, enabled in ((one, 1, False), (one, 2, True), (other, 0, False), (other, 1, True)):
        await repositories.set_enabled(str(path), index, enabled, repositories.digest_of(await repositories.load()))

    assert hosts_of_apt(root) == {"b", "c", "e"}
    assert one.read_text() == LIST.replace("deb [", "# deb [").replace("  ## ", "")
    assert other.read_text() == SOURCES.replace("types:", "Enabled: no\ntypes:").replace("False", "yes")
    assert other.stat().st_mode & 0o777 == 0o640


async def test_refused_changes_leave_the_files_alone(root):
    good, bad = root.etc / "sources.list.d/good.list", root.etc / "sources.list.d/bad.sources"
    text = "deb [signed-by=/a.gpg] http://a.invalid/ x main\n# deb [signed-by=/b.gpg] http://a.invalid/ x contrib\n"
    digest = repositories.digest_of(await repositories.load())
    good.write_text(text)
    with pytest.raises(StaleVersion):
        await repositories.set_enabled(str(good), 0, False, digest)
    with pytest.raises(InvalidInput, match="no entry 2"):
        await repositories.set_enabled(str(good), 2, False)
    with pytest.raises(NotFound):
        await repositories.set_enabled(str(root.root / "apt.conf"), 0, False)
    with pytest.raises(Refused, match=r"Conflicting values .* Signed-By"):
        await repositories.set_enabled(str(good), 1, True)
    bad.write_text("\nTypes: deb\nURIs: http://a.invalid/\n")
    with pytest.raises(Refused, match="line 2: the suite is missing"):
        await repositories.set_enabled(str(bad), 0, False)
    assert good.read_text() == text


@pytest.mark.parametrize(("form", "sample"), [("list", LIST), ("sources", SOURCES)])
@given(data=st.data())
def test_an_edit_changes_only_its_entry(form, sample, data):
    lines = st.sampled_from(sample.split("\n"))
    kept = [line for line in sample.split("\n") for line in data.draw(st.just([line]) | st.lists(lines, max_size=1))]
    text = "\n".join(kept)
    try:
        before = source_files.parse(text, form)
    except ConfigError as error:
        assert 1 <= int(error.details["line"]) <= len(kept)
        return
    for entry in before:
        after = source_files.parse(source_files.with_enabled(text, form, entry, False), form)
        assert [(one.uris, one.suites, one.enabled) for one in after] == [
            (one.uris, one.suites, one.enabled and one is not entry) for one in before
        ]


async def test_a_component_is_added_for_debians_mirrors_only(root):
    (root.etc / "sources.list").write_text(
        "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://a.invalid/debian trixie main\n"
        "deb http://a.invalid/debian-security/ trixie-security main\n"
        "deb [signed-by=/etc/vendor.gpg] http://b.invalid/debian trixie main\n"
    )
    for _ in range(2):
        await repositories.add("contrib")
    fetched = re.findall(r"'(\S+)/contrib/binary-amd64/Packages", root.run("apt-get", "update", "--print-uris"))
    assert fetched == ["http://a.invalid/debian/dists/trixie", "http://a.invalid/debian-security/dists/trixie-security"]
    with pytest.raises(InvalidInput, match="unknown repository"):
        await repositories.add("enterprise")
    (root.etc / "sources.list").write_text("")
    with pytest.raises(Refused, match="no source"):
        await repositories.add("non-free-firmware")
