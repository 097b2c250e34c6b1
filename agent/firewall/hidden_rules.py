"""Finds the rules that never apply because an earlier rule matches all their packets. Pure."""

from kvorum.firewall.values import Ranges, subtract

from .resolve import Directed, ResolvedFile
from .rules import Rule

# Per file, after expanding macros and groups. The search is quadratic.
CHECKED_MAX = 500


def hidden_rules(file: ResolvedFile) -> dict[tuple[str, int], int]:
    """Map the section and position of each hidden rule to the position of the first rule that hides it.

    A rule that only several earlier rules hide together is not found.
    """
    found: dict[tuple[str, int], int] = {}
    budget = CHECKED_MAX
    for section, entries in sorted(file.expansions.items(), key=lambda item: item[0] != "rules"):
        earlier: dict[int, Directed] = {}
        for position, rules in enumerate(entries):
            if (budget := budget - len(rules)) < 0:
                return found
            if rules:
                hiding = next((number for number, others in earlier.items() if _hides(others, rules)), None)
                if hiding is None:
                    earlier[position] = rules
                else:
                    found[section, position] = hiding
    return found


def _hides(earlier: Directed, later: Directed) -> bool:
    return all(any(way == direction and _covers(wide, rule) for way, wide in earlier) for direction, rule in later)


def _covers(wide: Rule, rule: Rule) -> bool:
    return (
        wide.protocol in (None, rule.protocol)
        and wide.icmp_type in (None, rule.icmp_type)
        and wide.icmp_code in (None, rule.icmp_code)
        and wide.interface in ("", rule.interface)
        and all(_includes(getattr(wide, name), getattr(rule, name)) for name in ("dport", "sport", "source", "dest"))
    )


def _includes(wide: Ranges | None, narrow: Ranges | None) -> bool:
    # An empty IP set is probably filled later, so nothing is assumed about it.
    return wide is None or (narrow is not None and narrow != () and not subtract(narrow, wide))
