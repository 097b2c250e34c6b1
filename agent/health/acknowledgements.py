"""The store file of acknowledged problems. Pure.

An acknowledgement names the time at which its problem began or last got worse, so it lapses without a further write.
"""

from collections.abc import Mapping

import msgspec

from .model import Finding

PATH = "health-acknowledgements.json"
COMMENT_MAX = 200


class Acknowledgement(msgspec.Struct, frozen=True):
    raised_s: float
    user: str
    time_s: int
    comment: str = ""


class _File(msgspec.Struct):
    version: int = 1
    problems: dict[str, Acknowledgement] = {}


def parse(content: bytes) -> dict[str, Acknowledgement]:
    """Return the acknowledgements by problem ID. An unreadable file has none, so it hides no problem."""
    try:
        return msgspec.json.decode(content, type=_File).problems
    except (msgspec.DecodeError, UnicodeDecodeError):
        return {}


def render(stored: Mapping[str, Acknowledgement]) -> bytes:
    return msgspec.json.encode(_File(problems=dict(sorted(stored.items())))) + b"\n"


def in_force(stored: Mapping[str, Acknowledgement], problems: Mapping[str, Finding]) -> dict[str, Acknowledgement]:
    return {id_: one for id_, one in stored.items() if id_ in problems and problems[id_].raised_s == one.raised_s}


def pruned(
    stored: Mapping[str, Acknowledgement], problems: Mapping[str, Finding], *, is_complete: bool
) -> dict[str, Acknowledgement]:
    """Drop the acknowledgements that have lapsed. Unless the list `is_complete`, a missing problem may still exist."""
    kept = in_force(stored, problems)
    return kept if is_complete else kept | {id_: one for id_, one in stored.items() if id_ not in problems}
