"""Refreshes apt's package lists, and reads pending updates, installed versions and changelogs.

Everything follows apt's own configuration, including proxies, pins, holds and `APT_CONFIG`.
"""

import asyncio
import json
import re
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Literal

from agent.host.commands import last_line, run
from kvorum.errors import CommandFailed, InvalidInput, NotFound

from .lines import read_lines
from .source_files import without_login

REFRESH_TIMEOUT_S = 900.0
# apt's daily timer may hold the lock on the lists, and apt-get does not wait for that one.
LOCK_WAIT_S = 120.0
QUERY_TIMEOUT_S = 100.0
CHANGELOG_TIMEOUT_S = 25.0
CHANGELOG_MAX = 1 << 20
_QUERY = Path(__file__).with_name("apt_query.py")
_NAME = re.compile(r"[a-z0-9][a-z0-9+.-]{1,200}(:[a-z0-9-]{1,30})?")
_VERSION = re.compile(r"[0-9][A-Za-z0-9.+:~-]{0,200}")

Action = Literal["upgrade", "install", "downgrade", "remove", "keep", ""]


@dataclass(frozen=True, slots=True, kw_only=True)
class Package:
    name: str
    # The version that apt would install, and the installed one (empty if there is none).
    version: str
    old_version: str = ""
    # What `apt-get dist-upgrade` would do. `keep` means that a newer version exists but is held back.
    action: Action = ""
    arch: str = ""
    origin: str = ""
    section: str = ""
    priority: str = ""
    title: str = ""
    description: str = ""
    is_security: bool = False
    # dpkg's state, such as Installed or HalfConfigured.
    state: str = ""
    # Whether any source has a version of it.
    is_offered: bool = True


async def refresh(log: Callable[[str], None] = lambda line: None) -> None:
    """Download the package lists and pass each line of output to `log`. Raises CommandFailed if any source fails."""
    deadline = time.monotonic() + LOCK_WAIT_S
    while error := await _update(log):
        if "Could not get lock" not in error or time.monotonic() > deadline:
            raise CommandFailed(
                f"cannot refresh the package lists: {error}",
                remedy="check the network and the repository, or disable it with 'kvorum node repository disable'",
            )
        await asyncio.sleep(5)


async def _update(log: Callable[[str], None]) -> str:
    """Run `apt-get update` once and return its first error, or "" if it succeeds."""
    errors: list[bytes] = []

    def on_output(line: bytes) -> None:
        log(without_login(line.decode(errors="replace")))

    def on_error(line: bytes) -> None:
        errors.append(line)
        on_output(line)

    # By default, an unreachable source is only a warning.
    command = ["apt-get", "update", "-q", "--error-on=any"]
    has_failed = await read_lines(command, on_output, on_error, timeout_s=REFRESH_TIMEOUT_S)
    return first_error(b"\n".join(errors)) if has_failed else ""


def first_error(stderr: bytes) -> str:
    """Return the cause of an apt command's failure. The later errors only name its consequences."""
    match = re.search(r"^E: (.*)", stderr.decode(errors="replace"), re.MULTILINE)
    # Some errors quote a source with its password.
    return without_login(match[1] if match else last_line(stderr)) or "apt-get failed"


async def updates() -> list[Package]:
    """Return what a dist-upgrade would change or hold back, by name. The package lists are not refreshed."""
    return (await _query("updates"))[0]


async def installed(patterns: Sequence[str]) -> list[Package]:
    """Return the installed packages whose names match one of the shell patterns, by name."""
    return (await _query("installed", *patterns))[0]


def in_order(packages: Sequence[Package], patterns: Sequence[str]) -> list[Package]:
    """Sort packages by the first pattern that each matches."""
    return sorted(
        packages, key=lambda one: [fnmatchcase(one.name.partition(":")[0], each) for each in patterns].index(True)
    )


async def _query(*arguments: str) -> tuple[list[Package], list[str]]:
    done = await run(
        ["/usr/bin/python3", "-I", _QUERY, *arguments],
        timeout_s=QUERY_TIMEOUT_S,
        # apt converts descriptions to the locale's encoding.
        env={"LC_ALL": "C.UTF-8"},
        ok_codes=(0, 1),
    )
    if done.returncode:
        raise CommandFailed(
            f"cannot read the packages: {first_error(done.stderr)}",
            remedy="run 'apt-get check' on the node, and check that python3-apt is installed",
        )
    answer = json.loads(done.stdout)
    return sorted((Package(**one) for one in answer["packages"]), key=lambda one: one.name), answer["inputs"]


class PackageCache:
    """Answers like `updates` and `installed`, but asks apt only after its files change. Monitoring tools poll both."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._inputs: list[str] = []
        self._answers: dict[tuple[str, ...], tuple[object, list[Package]]] = {}

    async def updates(self) -> list[Package]:
        return await self._get("updates")

    async def installed(self, patterns: Sequence[str]) -> list[Package]:
        return await self._get("installed", *patterns)

    async def _get(self, *arguments: str) -> list[Package]:
        async with self._lock:
            # Taken first, so that a change during the query invalidates its answer.
            stamp = await asyncio.to_thread(_stamp, self._inputs)
            if arguments not in self._answers or self._answers[arguments][0] != stamp:
                packages, self._inputs = await _query(*arguments)
                self._answers[arguments] = stamp, packages
            return self._answers[arguments][1]


def _stamp(inputs: Sequence[str]) -> dict[Path, tuple[int, int]]:
    stamp = {}
    for top in map(Path, inputs):
        for path in (top, *top.glob("*")):
            try:
                status = path.stat()
            except OSError:
                continue
            stamp[path] = status.st_ino, status.st_ctime_ns
    return stamp


async def changelog(name: str, version: str = "") -> str:
    """Return the first `CHANGELOG_MAX` bytes of a package's changelog. The default version is the one apt would install."""
    if not _NAME.fullmatch(name):
        raise InvalidInput(f"invalid package name: {name[:80]!r}", field="name")
    if version and not _VERSION.fullmatch(version):
        raise InvalidInput(f"invalid package version: {version[:80]!r}", field="version")
    package = f"{name}={version}" if version else name
    # Without Pattern-Only, apt-get reads an unknown name with a dot or plus sign as a regular expression.
    command = ["apt-get", "changelog", "-qq", "-o", "APT::Cmd::Pattern-Only=true", "--", package]
    done = await run(command, timeout_s=CHANGELOG_TIMEOUT_S, ok_codes=(0, 100))
    if done.returncode:
        raise NotFound(f"no changelog for {package}: {first_error(done.stderr)}")
    return done.stdout[:CHANGELOG_MAX].decode(errors="replace")


async def lacks_source(package: str) -> bool:
    """Return whether a package is installed, but the package lists have no version of it."""
    return any(not one.is_offered for one in await installed([package]))
