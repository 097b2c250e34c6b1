"""Ask git how the files that a piece covers have changed."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

from tools.qualify import record
from tools.qualify.plan import Piece, QualifyError, Run, Status


@dataclass(frozen=True)
class Checkout:
    root: Path

    def head(self) -> str:
        return self._git("rev-parse", "HEAD").strip()

    def status(self, piece: Piece, run: Run | None) -> Status:
        if run is None:
            return Status(piece)
        time = self._git("log", "-1", "--ignore-missing", "--no-show-signature", "--format=%ct", run.commit, "--")
        if not time:
            return Status(piece, run)
        return Status(piece, run, bool(self.changed_since(run.commit, piece)), int(time))

    def changed_since(self, commit: str, piece: Piece) -> list[str]:
        """Return the covered files that differ between a commit and HEAD."""
        return self._files(piece, "diff-tree", "-r", "--name-only", commit, "HEAD")

    def uncommitted(self, piece: Piece) -> list[str]:
        """Return the covered files that are changed, staged or untracked."""
        lines = self._files(piece, "status", "--porcelain", "--no-renames", "--untracked-files=all")
        return [line[3:] for line in lines]

    def modification_times(self, piece: Piece) -> set[tuple[str, int]]:
        """Return the times of the covered files. They also reveal a change that was reverted."""
        paths = {name: self.root / name for name in self._files(piece, "ls-files")}
        return {(name, path.lstat().st_mtime_ns) for name, path in paths.items() if os.path.lexists(path)}

    def _files(self, piece: Piece, *arguments: str) -> list[str]:
        excluded = (f":!{record.NAME}", f":!{record.TEMPORARY}")
        return self._git(*arguments, "-z", "--", *piece.covers, *excluded).split("\0")[:-1]

    def _git(self, *arguments: str) -> str:
        command = ["git", "--no-optional-locks", "-c", f"safe.directory={self.root}", *arguments]
        done = subprocess.run(command, cwd=self.root, capture_output=True, check=False)
        if done.returncode:
            raise QualifyError(f"git {arguments[0]} failed in {self.root}: {os.fsdecode(done.stderr).strip()}")
        return os.fsdecode(done.stdout)
