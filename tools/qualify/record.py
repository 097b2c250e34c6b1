"""Read and write the file that holds the latest run of each piece."""

import json
import os
import re
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from tools.qualify.plan import MAX_MINUTES, QualifyError, Run

NAME = "qualification.json"
TEMPORARY = f"{NAME}.new"
MAX_BYTES = 2**20
# A piece that is stopped takes some more time to clean up.
MAX_SECONDS = 2 * MAX_MINUTES * 60


def read(root: Path) -> dict[str, Run]:
    path = root / NAME
    try:
        if path.stat().st_size > MAX_BYTES:
            raise ValueError("the file is larger than 1 MiB")
        entries = json.loads(path.read_bytes(), object_pairs_hook=_without_duplicates)
        if not isinstance(entries, dict):
            raise ValueError("expected an object with an entry for each piece")
        return {name: _parse_run(name, entry) for name, entry in entries.items()}
    except FileNotFoundError:
        return {}
    except (ValueError, RecursionError) as error:
        raise QualifyError(
            f"{NAME} is damaged: {error}. Restore it with `git checkout HEAD -- {NAME}`, or delete it to start again"
        ) from error


def write(root: Path, runs: Mapping[str, Run]) -> None:
    """Replace the file atomically. Each piece has one line, which keeps differences readable."""
    lines = [f"\n  {json.dumps(name)}: {json.dumps(asdict(run))}" for name, run in sorted(runs.items())]
    with (root / TEMPORARY).open("w") as stream:
        stream.write("{" + ",".join(lines) + "\n}\n")
        stream.flush()
        os.fsync(stream.fileno())
    (root / TEMPORARY).replace(root / NAME)


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = {}
    for key, value in pairs:
        if key in found:
            raise ValueError(f"{key!r} appears twice")
        found[key] = value
    return found


def _parse_run(name: str, entry: object) -> Run:
    if not isinstance(entry, dict) or entry.keys() != {"commit", "result", "seconds"}:
        raise ValueError(f"{name!r} must have exactly the fields commit, result and seconds")
    if not isinstance(entry["commit"], str) or not re.fullmatch(r"[0-9a-f]{40}", entry["commit"]):
        raise ValueError(f"the commit of {name!r} must be 40 lower-case hexadecimal digits")
    if entry["result"] not in ("passed", "failed"):
        raise ValueError(f"the result of {name!r} must be passed or failed")
    if type(entry["seconds"]) is not int or not 0 <= entry["seconds"] <= MAX_SECONDS:
        raise ValueError(f"the seconds of {name!r} must be a whole number from 0 to {MAX_SECONDS}")
    return Run(**entry)
