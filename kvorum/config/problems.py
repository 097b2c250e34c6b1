"""Errors and warnings found in config files, shown as `FILE:LINE: cause`."""

import difflib
from collections.abc import Iterable
from dataclasses import dataclass, field

from kvorum.errors import ConfigError

_MAX_SUGGESTED_LENGTH = 64


@dataclass(frozen=True, slots=True, order=True)
class Problem:
    """A mistake in a config file. An error makes its entry unusable; a warning does not.

    `line` is 1-based, or 0 for the whole file. `entry` is the ID of the affected entry, if it is known.
    """

    path: str
    line: int
    cause: str
    entry: str = ""
    is_warning: bool = False
    # A warning about a valid setting that has no effect.
    is_notice: bool = field(default=False, compare=False)

    def __str__(self) -> str:
        location = ":".join(str(part) for part in (self.path, self.line) if part)
        return f"{location}: {self.cause}" if location else self.cause

    def error(self) -> ConfigError:
        """Return an exception whose message includes the location."""
        remedy = "correct the line, then run 'kvorum config check'"
        return ConfigError(str(self), path=self.path, line=self.line, remedy=remedy)


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """Return " (did you mean 'x'?)" for the closest known word, or an empty string."""
    by_lowercase = {name.lower(): name for name in known}
    close = difflib.get_close_matches(word[:_MAX_SUGGESTED_LENGTH].lower(), by_lowercase, n=1, cutoff=0.7)
    return f" (did you mean '{by_lowercase[close[0]]}'?)" if close else ""
