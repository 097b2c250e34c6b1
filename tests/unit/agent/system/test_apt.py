"""Package queries against the real apt and dpkg in a private root."""

import hashlib

import pytest

from agent.system import apt
from kvorum.errors import CommandFailed, InvalidInput, KvorumError, NotFound


async def test_updates_are_what_a_dist_upgrade_does(root):
    for name in ("app", "held", "obsolete", "same"):
        root.publish(name, "1.0")
    root.install("app", "held", "obsolete", "same")
    root.run("apt-mark", "hold", "held")
    root.publish("app", "2.0", Depends="helper", Conflicts="obsolete", Replaces="obsolete", Priority="important",
                 Description="größer\n One\n two.", changelog="app (2.0) stable\n\n  * Größer.\n")  # fmt: skip
    root.publish("helper", "1.0", Depends="deeper")
    root.publish("deeper", "1.0")
    root.publish("held", "2.0")
    cache, lines = apt.PackageCache(), []
    assert await cache.updates() == await cache.updates() == []

    await apt.refresh(lines.append)

    found = await cache.updates()
    assert await cache.updates() is found
    assert any(str(root.repository) in line for line in lines)
    assert [(one.name, one.action, one.old_version, one.version) for one in found] == [
        ("app", "upgrade", "1.0", "2.0"),
        ("deeper", "install", "", "1.0"),
        ("held", "keep", "1.0", "2.0"),
        ("helper", "install", "", "1.0"),
        ("obsolete", "remove", "1.0", "1.0"),
    ]
    assert (found[0].title, found[0].description, found[0].origin) == ("größer", "One two.", "Test")
    assert "Größer" in await apt.changelog("app", "2.0")
    for name in ("held", "a.p"):
        with pytest.raises(NotFound, match=f"no changelog for {name}"):
            await apt.changelog(name)

    root.run("apt-get", "dist-upgrade", "--yes")
    assert [one.name for one in await cache.updates()] == ["held"]
    assert [(one.name, one.old_version) for one in await apt.installed(["a*", "obsolete"])] == [("app", "2.0")]
    assert root.version("app") == "2.0"


async def test_a_long_description_comes_from_the_translation_index(root):
    root.publish("app", "1.0")
    root.install("app")
    # As in Debian's archive, the package index has only the title and a checksum.
    checksum = hashlib.md5(b"new title\n New text.\n").hexdigest()
    root.publish("app", "2.0", **{"Description": "new title", "Description-md5": checksum})
    index = f"Package: app\nDescription-md5: {checksum}\nDescription-en: new title\n New text.\n".encode()
    (root.repository / "en").write_bytes(index)
    with (root.repository / "Release").open("a") as release:
        release.write(f" {hashlib.sha256(index).hexdigest()} {len(index)} en\n")
    await apt.refresh(lambda line: None)
    assert [(one.title, one.description) for one in await apt.PackageCache().updates()] == [("new title", "New text.")]


async def test_an_unreachable_source_fails_the_refresh(root):
    (root.etc / "apt.conf.d/test").write_text('Acquire::Retries "0";\nAcquire::http::Proxy "DIRECT";\n')
    (root.etc / "sources.list.d/down.list").write_text("deb http://127.0.0.1:1/debian stable main\n")
    with pytest.raises(CommandFailed, match=r"Failed to fetch http://127\.0\.0\.1:1/"):
        await apt.refresh()


async def test_a_malformed_source_is_named(root):
    (root.etc / "sources.list.d/bad.list").write_text("deb nonsense\n")
    with pytest.raises(CommandFailed, match=r"bad\.list"):
        await apt.updates()


async def test_errors_hide_the_password_of_a_source(root):
    (root.etc / "sources.list").write_text(
        "".join(f"deb [signed-by=/{key}.gpg] http://me:secret@127.0.0.1:1/ stable main\n" for key in "ab")
    )
    lines = []
    for call in (apt.refresh(lines.append), apt.installed(["apt"]), apt.changelog("apt")):
        with pytest.raises(KvorumError, match=r"regarding source http://127\.0\.0\.1:1/") as raised:
            await call
        assert "secret" not in f"{raised.value.details} {lines}"


@pytest.mark.parametrize(("name", "version"), [("-oX=y", ""), ("a*", ""), ("app\n", ""), ("app", "1 2"), ("app", "/x")])
async def test_changelog_refuses_patterns_and_options(root, name, version):
    with pytest.raises(InvalidInput):
        await apt.changelog(name, version)


async def test_a_package_that_no_source_offers_is_recognized(root):
    root.publish("app", "1.0")
    assert not await apt.lacks_source("app")
    root.install("app")
    assert not await apt.lacks_source("app")
    (root.etc / "sources.list").write_text("")
    assert await apt.lacks_source("app")
