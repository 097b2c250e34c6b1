"""The commands `make qualify` and `make qualify-status`."""

import argparse
import fcntl
import math
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import IO

from tools.qualify import plan, process, record
from tools.qualify.checkout import Checkout
from tools.qualify.plan import Piece, QualifyError, Run, Status

LOGS = "build/qualify"
INTERRUPTS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Driver:
    def __init__(self, root: Path, pieces: Sequence[Piece], limit_s: float = plan.MAX_MINUTES * 60) -> None:
        self._root = root
        self._checkout = Checkout(root)
        self._pieces = pieces
        self._limit_s = limit_s

    def main(self, arguments: Sequence[str]) -> int:
        parser = argparse.ArgumentParser(prog="qualify", description=__doc__)
        parser.add_argument("command", choices=("run", "status"))
        parser.add_argument("--minutes", type=_minutes, default=math.inf, help="time budget of a run")
        parser.add_argument("--only", type=str.split, default=[], help="names or shell patterns, separated by spaces")
        options = parser.parse_args(arguments)
        for number in INTERRUPTS:
            if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # nohup
                signal.signal(number, _interrupt)
        try:
            pieces = plan.select(self._pieces, options.only)
            if options.command == "status":
                return self._show(pieces)
            return self._run(pieces, options.minutes, repeat_failed=bool(options.only))
        except (QualifyError, OSError) as error:
            print(f"qualify: {error}", file=sys.stderr)
            return 2
        except KeyboardInterrupt:
            print("qualify: interrupted; the next run continues with the unfinished piece", file=sys.stderr)
            return 130

    def _statuses(self, pieces: Sequence[Piece]) -> list[Status]:
        runs = record.read(self._root)
        return [self._checkout.status(piece, runs.get(piece.name)) for piece in pieces]

    def _show(self, pieces: Sequence[Piece]) -> int:
        statuses = self._statuses(pieces)
        width = max(len(piece.name) for piece in pieces)
        for status in statuses:
            last = f"{status.run.commit[:8]}  {status.run.seconds / 60:4.1f} min" if status.run else ""
            print(f"{status.piece.name:{width}}  {status.state:14}  {last}".rstrip())
        print(_summary(statuses))
        return int(any(status.state != "passed" for status in statuses))

    def _run(self, pieces: Sequence[Piece], minutes: float, *, repeat_failed: bool) -> int:
        deadline = time.monotonic() + minutes * 60
        waiting = list(pieces)
        all_recorded = True
        (self._root / LOGS).mkdir(parents=True, exist_ok=True)
        with (self._root / LOGS / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise QualifyError("another run is active in this checkout, or its piece is still stopping") from None
            while piece := plan.next_piece(self._statuses(waiting), minutes, repeat_failed=repeat_failed):
                waiting.remove(piece)
                all_recorded &= self._run_piece(piece, lock)
                minutes = (deadline - time.monotonic()) / 60
        statuses = self._statuses(pieces)
        print(_summary(statuses))
        if failed := [status.piece.name for status in statuses if status.state == "failed"]:
            print(f'To repeat what failed: make qualify ONLY="{" ".join(failed)}"')
        return int(bool(failed) or not all_recorded)

    def _run_piece(self, piece: Piece, lock: IO[str]) -> bool:
        """Run a piece, and return whether its result was recorded."""
        checkout = self._checkout
        commit = checkout.head()
        times = checkout.modification_times(piece)
        if changed := checkout.uncommitted(piece):
            raise QualifyError(f"{piece.name} covers uncommitted changes ({_some(changed)}): commit or remove them")
        log = f"{LOGS}/{piece.name}.log"
        print(f"{piece.name}: running, see {log}", flush=True)
        started = time.monotonic()
        failure = process.run(piece, self._root, self._root / log, lock, self._limit_s)
        seconds = min(round(time.monotonic() - started), record.MAX_SECONDS)
        verdict = f"failed: {failure}" if failure else "passed"
        print(f"{piece.name}: {verdict} ({seconds / 60:.1f} min)", flush=True)

        touched = [name for name, _ in times ^ checkout.modification_times(piece)]
        if changed := [*touched, *checkout.uncommitted(piece), *checkout.changed_since(commit, piece)]:
            print(f"{piece.name}: not recorded, because files changed during the run ({_some(changed)})", flush=True)
            return False
        runs = record.read(self._root) | {piece.name: Run(commit, "failed" if failure else "passed", seconds)}
        record.write(self._root, {known.name: runs[known.name] for known in self._pieces if known.name in runs})
        return True


def _summary(statuses: Sequence[Status]) -> str:
    left = [status.minutes for status in statuses if status.state != "passed"]
    text = f"{len(statuses) - len(left)} of {len(statuses)} pieces have passed on the code of HEAD."
    if left:
        text += f" The rest takes about {math.ceil(sum(left))} min; the shortest piece, {math.ceil(min(left))} min."
    return text


def _some(names: Sequence[str]) -> str:
    first, *others = sorted(set(names))
    return f"{first!r} and {len(others)} more" if others else repr(first)


def _minutes(text: str) -> float:
    try:
        if float(text) > 0:
            return float(text)
    except ValueError:
        pass
    raise argparse.ArgumentTypeError(f"expected a positive number of minutes, not {text!r}")


def _interrupt(*_: object) -> None:
    # A second interrupt must not end the wait for the piece's clean-up.
    for number in INTERRUPTS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt
