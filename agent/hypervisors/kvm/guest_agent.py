"""Pure encoding and decoding of QEMU guest agent JSON messages.

https://qemu.readthedocs.io/en/v7.2.0/interop/qemu-ga-ref.html
"""

import base64
import binascii
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from kvorum.errors import CommandFailed, InvalidInput

# Input and output limits in bytes for commands run in the guest. Each must fit in one message.
INPUT_MAX = 64 * 1024
OUTPUT_MAX = 1024 * 1024
PASSWORD_MIN, PASSWORD_MAX = 5, 1024


@dataclass(frozen=True, slots=True)
class ExecStatus:
    """The status of a command run in the guest. `exit_code` is None if it is running or was killed by a signal."""

    has_exited: bool
    exit_code: int | None = None
    signal: int | None = None
    output: bytes = b""
    error_output: bytes = b""
    is_output_cut: bool = False
    is_error_output_cut: bool = False


def command(name: str, **arguments: object) -> str:
    message: dict[str, object] = {"execute": name}
    return msgspec.json.encode(message | ({"arguments": arguments} if arguments else {})).decode()


def parse_response(text: str) -> Any:
    """Return the result from a guest agent response. Raises CommandFailed if the response is malformed."""
    try:
        message = msgspec.json.decode(text)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise CommandFailed(f"the guest agent returned invalid JSON: {error}") from error
    if not isinstance(message, dict) or "return" not in message:
        raise CommandFailed("the guest agent returned an unexpected response")
    return message["return"]


def execute(words: Sequence[str], content: bytes) -> str:
    """Encode a guest-exec request. Raises InvalidInput for an empty command or oversized input."""
    if not words or not words[0]:
        raise InvalidInput(
            "no command specified", field="command", remedy="pass the program and its arguments as separate values"
        )
    if len(content) > INPUT_MAX:
        raise InvalidInput(
            f"the input is longer than {INPUT_MAX} bytes",
            field="input",
            remedy="copy the data to a file in the guest instead",
        )
    arguments: dict[str, object] = {"path": words[0], "arg": list(words[1:]), "capture-output": True}
    if content:
        arguments["input-data"] = base64.b64encode(content).decode()
    return command("guest-exec", **arguments)


def set_password(user: str, password: str, *, is_crypted: bool) -> str:
    """Encode a guest-set-user-password request. Raises InvalidInput for text that would change another account."""
    if not user or any(one in user for one in ":\n\0"):
        raise InvalidInput("invalid user name", field="username", remedy="name a user of the guest")
    if not PASSWORD_MIN <= len(password) <= PASSWORD_MAX or any(one in password for one in "\n\0"):
        raise InvalidInput(
            "invalid password", field="password", remedy=f"use one line of {PASSWORD_MIN} to {PASSWORD_MAX} characters"
        )
    encoded = base64.b64encode(password.encode()).decode()
    return command("guest-set-user-password", username=user, password=encoded, crypted=is_crypted)


def parse_exec_pid(message: Any) -> int:
    """Return the PID from a guest-exec result. Raises CommandFailed if it is missing."""
    pid = message.get("pid") if isinstance(message, dict) else None
    if not isinstance(pid, int):
        raise CommandFailed("the guest agent did not return a PID")
    return pid


def parse_exec_status(message: Any) -> ExecStatus:
    """Parse a guest-exec-status result. Raises CommandFailed if it is malformed."""
    if not isinstance(message, dict):
        raise CommandFailed("the guest agent returned an invalid command status")
    output, is_output_cut = _output(message, "out")
    error_output, is_error_output_cut = _output(message, "err")
    return ExecStatus(
        has_exited=bool(message.get("exited")),
        exit_code=_number(message.get("exitcode")),
        signal=_number(message.get("signal")),
        output=output,
        error_output=error_output,
        is_output_cut=is_output_cut,
        is_error_output_cut=is_error_output_cut,
    )


def _number(value: object) -> int | None:
    """Convert to a signed 32-bit integer, since Windows exit codes are unsigned. Non-integers give None."""
    if not isinstance(value, int):
        return None
    value &= 0xFFFFFFFF
    return value - 2**32 if value >= 2**31 else value


def _output(message: Any, stream: str) -> tuple[bytes, bool]:
    try:
        content = base64.b64decode(str(message.get(f"{stream}-data", "")))
    except (binascii.Error, ValueError) as error:
        raise CommandFailed(f"cannot decode the command output from the guest agent: {error}") from error
    return content[:OUTPUT_MAX], bool(message.get(f"{stream}-truncated")) or len(content) > OUTPUT_MAX
