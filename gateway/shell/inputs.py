"""Options whose command-line value differs from the API's: passwords to prompt for, and files to read."""

import base64
import os
import re
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from urllib.parse import quote

import rich_click as click

from gateway.parameters import BODY_MAX_BYTES
from gateway.schema import Schema
from gateway.shell.parser import Values
from kvorum.errors import InvalidInput

# No argument can contain NUL, so this marks a password option that was given without a value.
_PROMPT = "\0"
_PASSWORDS = ("password", "cipassword")
# Options that are not booleans, but for which 1 means "on".
SWITCHES = dict.fromkeys(("agent", "compress", "fleecing", "ha-managed", "hotplug", "stdout"), "1")
BARE = dict.fromkeys(_PASSWORDS, _PROMPT) | SWITCHES


def _read(name: str) -> bytes:
    with Path(name).open("rb") as file:
        content = file.read(BODY_MAX_BYTES + 1)
    if len(content) > BODY_MAX_BYTES:
        raise InvalidInput(f"{name} is larger than {BODY_MAX_BYTES // 1024} KiB")
    return content


def file_text(name: str) -> str:
    return _read(name).decode("utf-8-sig", errors="replace")


def _archive(name: str) -> str:
    """Return a volume ID unchanged, and a file name as an absolute path."""
    if name == "-":
        raise InvalidInput("an archive cannot be read from standard input", remedy="save it to a file first")
    return name if ":" in name.partition("/")[0] else str(Path(name).absolute())


_CONVERSIONS: dict[str, Callable[[str], str]] = {
    "sshkeys": lambda name: name if "%20" in name else quote(file_text(name), safe=""),
    "ssh-public-keys": file_text,
    "keyring": file_text,
    "encryption-key": lambda name: name if name == "autogen" else file_text(name),
    "master-pubkey": lambda name: base64.b64encode(_read(name)).decode(),
    "archive": _archive,
    "ostemplate": _archive,
    # The agent has another working directory.
    **dict.fromkeys(("dumpdir", "tmpdir"), lambda name: str(Path(name).absolute())),
}


def resolve_inputs(values: Values, parameters: Mapping[str, Schema]) -> Values:
    """Replace file names with their contents, and prompt for passwords. Raises InvalidInput or OSError."""
    resolved = dict(values)
    for name, value in values.items():
        if name in _CONVERSIONS and isinstance(value, str) and value:
            resolved[name] = _CONVERSIONS[name](value)
    for name in _PASSWORDS:
        if name in parameters and values.get(name, "" if parameters[name].optional else _PROMPT) == _PROMPT:
            resolved[name] = _read_password()
    return resolved


def _read_password() -> str:
    if sys.stdin.isatty():
        return str(click.prompt("Enter password", hide_input=True, confirmation_prompt="Retype password", err=True))
    first, second = (sys.stdin.readline().rstrip("\r\n") for _ in range(2))
    if not first:
        raise InvalidInput("standard input has no password")
    if second not in ("", first):
        raise InvalidInput("the passwords do not match")
    return first


def with_unit(size: str) -> str:
    """Return a disk size with its unit. That is bytes, unless the size is too small for it: Kvorum 0.2 took it as GiB."""
    if re.fullmatch(r"\+?[0-9]{1,4}(\.[0-9]+)?", size):
        click.echo(f"warning: {size} has no unit and is taken as {size}G; Proxmox VE would take it as bytes", err=True)
        return f"{size}G"
    if match := re.fullmatch(r"(\+?)([0-9]{5,18})", size):
        return f"{match[1]}{-(-int(match[2]) // 1024)}K"
    return size


def is_utf8() -> bool:
    """Return whether the locale is UTF-8. The environment decides, since Python replaces the C locale with one."""
    return "utf" in (os.environ.get("LC_ALL") or os.environ.get("LANG", "")).lower()
