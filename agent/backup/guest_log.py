"""A guest's part of a backup log, with the lines of vzdump that monitoring tools parse."""

import time
from collections.abc import Sequence

from agent.tasks import TaskHandle

_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


class GuestLog:
    """Writes the lines to the task log. Parsers expect `start`, then `finish` or `fail`, before the next guest."""

    def __init__(self, handle: TaskHandle, vmid: int) -> None:
        self._handle = handle
        self._vmid = vmid
        self._began_s = self._archive_began_s = time.monotonic()
        self.has_succeeded = False
        self._has_failed = False
        # The local time of each line.
        self._times: dict[str, str] = {}

    def start(self, kind: str, name: str, mode: str) -> None:
        self._began_s = time.monotonic()
        self._log(f"INFO: Starting Backup of VM {self._vmid} ({kind})")
        self._log(f"INFO: Backup started at {_now()}")
        if name:
            self._log(f"INFO: {'VM' if kind == 'qemu' else 'CT'} Name: {name}")
        self._log(f"INFO: backup mode: {mode}")

    def creating(self, archive: str) -> None:
        self._archive_began_s = time.monotonic()
        self._log(f"INFO: creating vzdump archive '{archive}'")

    def written(self, size_bytes: int) -> None:
        seconds = max(1, round(time.monotonic() - self._archive_began_s))
        self._log(f"INFO: transferred {_size(size_bytes)} in {seconds} seconds ({_size(size_bytes / seconds)}/s)")
        self._log(f"INFO: archive file size: {_size(size_bytes).replace(' ', '').replace('i', '')}")

    def finish(self) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self._began_s), 60)
        self.has_succeeded = True
        self._log(f"INFO: Finished Backup of VM {self._vmid} ({minutes // 60:02}:{minutes % 60:02}:{seconds:02})")
        self._log(f"INFO: Backup finished at {_now()}")

    def fail(self, reason: str) -> None:
        """Log the failure, unless one is logged already."""
        if self._has_failed:
            return
        self._has_failed = True
        self._log(f"ERROR: Backup of VM {self._vmid} failed - {reason}")
        self._log(f"INFO: Failed at {_now()}")

    def file_text(self, task_lines: Sequence[str]) -> str:
        """Return the log file for the guest's part of the task log. A full task log lacks some of this class's lines."""
        present = set(task_lines)
        lines = [*task_lines, *(line for line in self._times if line not in present)]
        return "".join(f"{self._times[line]} {line}\n" if line in self._times else f"{line}\n" for line in lines)

    def _log(self, text: str) -> None:
        line = " ".join(text.splitlines())
        self._times[line] = _now()
        self._handle.log(line)


def _now() -> str:
    return time.strftime("%F %T")


def _size(size_bytes: float) -> str:
    power = min(max(0, (int(size_bytes).bit_length() - 1) // 10), len(_UNITS) - 1)
    return f"{size_bytes / 1024**power:.2f} {_UNITS[power]}"
