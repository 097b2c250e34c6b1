"""Chooses the watchdog device among those that can reset the host.

`python -m ha.keeper.watchdog_choice` exits with 1 if softdog should be loaded.
"""

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from ha.leases import WATCHDOG_MAX_S
from kvorum.node import KEEPER_DIR

# Environment variable with the operator's choice: a device path, a driver's identity, or `softdog`.
DEVICE_ENV = "KVORUM_WATCHDOG_DEVICE"
SOFTDOG = "Software Watchdog"
# linux/watchdog.h
WDIOF_ALARMONLY = 0x400
# Intel AMT's driver. Debian 12's kernel does not show the flags in sysfs, and opening a device would arm it.
_ALARM_ONLY = ("iamt_wdt",)


@dataclass(frozen=True, slots=True)
class Candidate:
    path: Path
    # Its sysfs directory. Older drivers, such as ipmi_watchdog, have none.
    facts: Path

    def fact(self, name: str) -> str:
        with suppress(OSError):
            return (self.facts / name).read_text().strip()
        return ""

    def is_named(self, name: str) -> bool:
        identity = self.fact("identity")
        return name in (str(self.path), f"/dev/{self.facts.name}", identity) or (name, identity) == ("softdog", SOFTDOG)

    def why_unusable(self) -> str:
        if int(self.fact("options") or "0", 0) & WDIOF_ALARMONLY or self.fact("identity") in _ALARM_ONLY:
            return "only raises an alarm"
        if int(self.fact("min_timeout") or "0") > WATCHDOG_MAX_S:
            return f"cannot fire within {WATCHDOG_MAX_S:g} s"
        return ""


@dataclass(frozen=True, slots=True)
class Devices:
    """The host's watchdog devices. Only tests override the locations."""

    dev: Path = Path("/dev")
    sysfs: Path = Path("/sys/class/watchdog")
    # Names the device that a keeper last chose in this boot.
    record: Path = KEEPER_DIR / "watchdog-device"

    def candidates(self) -> list[Candidate]:
        numbers = sorted(int(path.name.removeprefix("watchdog")) for path in self.sysfs.glob("watchdog[1-9]*"))
        found = [
            Candidate(self.dev / f"watchdog{number or ''}", self.sysfs / f"watchdog{number}")
            for number in (0, *numbers)
        ]
        return [one for one in found if one.path.is_char_device()]

    def choose(self) -> tuple[Candidate | None, str]:
        """Return the device to use, or None and the reason why the existing ones are not usable."""
        candidates, previous = self.candidates(), ""
        with suppress(OSError):
            previous = self.record.read_text()
        # A device that the previous keeper left armed would reset the host if the choice changed now.
        for one in candidates:
            if str(one.path) == previous and one.fact("state") == "active":
                return one, ""
        return choose(candidates, os.environ.get(DEVICE_ENV, ""))

    def remember(self, chosen: Candidate) -> None:
        with suppress(OSError):
            self.record.write_text(str(chosen.path))


def choose(candidates: Sequence[Candidate], name: str) -> tuple[Candidate | None, str]:
    """Return the first usable device that matches `name`, if given. Otherwise return None and the reason."""
    matching = [one for one in candidates if not name or one.is_named(name)]
    if usable := next((one for one in matching if not one.why_unusable()), None):
        return usable, ""
    if name and not matching:
        return None, f"no device matches {DEVICE_ENV}={name}"
    return None, "; ".join(f"{one.path} ({one.fact('identity')}) {one.why_unusable()}" for one in matching)


if __name__ == "__main__":
    sys.exit(Devices().choose()[0] is None and os.environ.get(DEVICE_ENV, "") in ("", "softdog", SOFTDOG))
