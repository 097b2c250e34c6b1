"""Backup retention: the `prune-backups` setting and the choice of backups to keep."""

from collections.abc import Iterable, Mapping
from datetime import datetime

from kvorum.config.problems import did_you_mean
from kvorum.config.properties import parse_bool, parse_int, parse_properties
from kvorum.errors import InvalidInput

# The rules in the order in which they apply, each with the time format that identifies its period.
_PERIODS = {
    "keep-last": "%F %T",
    "keep-hourly": "%F %H",
    "keep-daily": "%F",
    "keep-weekly": "%G %V",
    "keep-monthly": "%Y %m",
    "keep-yearly": "%Y",
}


def parse_retention(text: str, field: str = "prune-backups") -> dict[str, int]:
    """Return the rules with a positive count. Without any, all backups are kept."""
    values = parse_properties(text, field=field)
    keeps_all = parse_bool(values.pop("keep-all", "0"), field=field)
    for key in values.keys() - _PERIODS.keys():
        raise InvalidInput(f"unknown retention rule {key[:40]!r}{did_you_mean(key, _PERIODS)}", field=field)
    rules = {key: count for key, value in values.items() if (count := parse_int(value, field=field, minimum=0))}
    if keeps_all and rules:
        raise InvalidInput("keep-all cannot be combined with other retention rules", field=field)
    return rules


def select_kept(times: Iterable[datetime], rules: Mapping[str, int]) -> set[datetime]:
    """Choose among one guest's backups. Each rule keeps the newest backup of periods that no earlier rule covers."""
    remaining = sorted(times, reverse=True)
    kept = set() if rules else set(remaining)
    for rule, period in _PERIODS.items():
        covered, chosen = {format(one, period) for one in kept}, set[str]()
        for time in remaining:
            if len(chosen) < rules.get(rule, 0) and (name := format(time, period)) not in covered:
                covered.add(name)
                chosen.add(name)
                kept.add(time)
        # Older backups in a chosen period are dropped. Those in a covered one remain eligible for later rules.
        remaining = [time for time in remaining if format(time, period) not in chosen]
    return kept
