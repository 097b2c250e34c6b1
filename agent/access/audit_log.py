"""The node's on-disk audit log of change requests. `kvorum.audit` defines the record format.

Each record is appended and synced before the response is sent. Full files are rotated and the oldest are deleted. A
failed write is reported in the agent log but does not fail the request, because a full or hung disk must not prevent
stopping a guest.
"""

import asyncio
import logging
import os
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from itertools import islice
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from kvorum.audit import Record, followed_by, parse
from kvorum.config.options import SECRETS
from kvorum.config.options.datacenter import DATACENTER
from kvorum.config.options.storage import STORAGE_SECRETS
from kvorum.rpc import is_reading

from .caller import Caller, CallerKind

log = logging.getLogger(__name__)

FILE_MAX_BYTES = 4 * 1024 * 1024
FILES_MAX = 16
VALUE_MAX = 200
FIELDS_MAX = 40
# How long a call waits for the write. A slower write completes in the background, in order.
WRITE_S = 5.0

# The field that holds the UPID of the task that a call started.
TASK_KEY = "started-task"
# Fields that a handler adds to the record of its call.
notes: ContextVar[dict[str, str]] = ContextVar("audit_notes")

_SERVICES = "/kvorum.v1."
# Not audited: locks are renewed every few seconds, and migration steps belong to the migration task.
_UNAUDITED = (
    "/kvorum.v1.MigrationService/",
    "/kvorum.v1.LockService/",
    # Opening a console is audited, but keystrokes are not.
    "/kvorum.v1.ConsoleService/AttachConsole",
    "/kvorum.v1.GuestService/SendGuestKeys",
)
_ALWAYS_AUDITED = "/kvorum.v1.LockService/BreakLock"
# Fields that are redacted because they are secret or large. A proto can mark others with `[debug_redact = true]`.
_SECRET = frozenset(
    {
        "password",
        "otp",
        "challenge",
        "uri",
        "code",
        "browser_key",
        "secret",
        "secrets",
        "content",
        "certificate_signing_request",
        "certificate_chain",
        "private_key",
        "binding_secret",
    }
)
# Fields that are secret only in certain messages: `token` is the name of an API token but the secret of a join token.
# Download and notification target URLs may contain credentials.
_SECRET_IN = frozenset(
    {
        ("JoinClusterRequest", "token"),
        ("FetchVolumeRequest", "url"),
        ("NotificationEntry", "options"),
        ("ExecuteInGuestRequest", "input"),
    }
)
# Secret guest, datacenter, storage and realm settings. Includes unsupported types, because rejected requests are audited too.
_SECRET_KEYS = frozenset({*SECRETS, *DATACENTER.secrets, *STORAGE_SECRETS, "client-key", "password"})


class AuditLog:
    """Writer and reader of the audit log. `index` returns the store's current log index, or 0 if unknown."""

    def __init__(self, directory: Path, *, node: Callable[[], str], index: Callable[[], Awaitable[int]]) -> None:
        self._directory = directory
        self._node = node
        self.index = index
        # A single thread keeps the writes in arrival order.
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="audit")
        self._last: Record | None = None
        self._is_read = False

    async def add(self, caller: Caller, method: str, request: Any, *, result: str, index_before: int) -> None:
        """Append a record for the call. Write errors are logged, not raised."""
        facts = {
            "time_ms": time.time_ns() // 1_000_000,
            "node": self._node(),
            "author": caller.author,
            "client": caller.client,
            "via": caller.via,
            "method": method.removeprefix(_SERVICES),
            "what": request_fields(request) | notes.get({}),
            "result": result,
            "index_before": index_before,
            "index_after": await self.index(),
        }
        writing = asyncio.get_running_loop().run_in_executor(self._thread, self._try_to_append, facts)
        written, _ = await asyncio.wait([writing], timeout=WRITE_S)
        if not written:
            log.error("audit record delayed by an unresponsive disk: %s by %s", method, caller.author)

    async def records(self, *, after: int, limit: int, latest: bool = False) -> list[Record]:
        """Return the first or `latest` `limit` records numbered above `after`, oldest first. Raises OSError."""
        read = self._read_latest if latest else self._read
        return await asyncio.get_running_loop().run_in_executor(self._thread, read, after, limit)

    @property
    def _current(self) -> Path:
        return self._directory / "audit.log"

    def _try_to_append(self, facts: Mapping[str, object]) -> None:
        try:
            self._append(facts)
        except OSError as error:
            log.error("cannot write the audit record for %s by %s: %s", facts["method"], facts["author"], error)

    def _append(self, facts: Mapping[str, object]) -> None:
        if not self._is_read:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._cut_torn_line()
            self._last = next(iter(self._backwards()), None)
            self._is_read = True
        record = followed_by(self._last, facts=facts)
        self._rotate()
        descriptor = os.open(self._current, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        try:
            content = record.render()
            if os.write(descriptor, content) != len(content):
                raise OSError("short write to the audit log")
            os.fsync(descriptor)
        except OSError:
            self._is_read = False  # re-read the file before the next append
            raise
        finally:
            os.close(descriptor)
        self._last = record

    def _rotate(self) -> None:
        if not self._current.exists() or self._current.stat().st_size < FILE_MAX_BYTES:
            return
        assert self._last is not None
        self._current.rename(self._directory / f"audit-{self._last.number:012d}.log")
        for old in self._closed()[: -(FILES_MAX - 1)]:
            old.unlink()

    def _closed(self) -> list[Path]:
        return sorted(self._directory.glob("audit-*.log"))

    def _cut_torn_line(self) -> None:
        """Truncate an incomplete last record, which a power failure can leave behind."""
        if not self._current.exists():
            return
        content = self._current.read_bytes()
        whole = content[: content.rfind(b"\n") + 1]
        if whole != content:
            log.warning("truncating an incomplete record at the end of the audit log")
            os.truncate(self._current, len(whole))

    def _backwards(self) -> Iterator[Record]:
        for path in [self._current, *reversed(self._closed())]:
            if path.exists():
                for line in reversed(path.read_bytes().splitlines()):
                    if record := parse(line):
                        yield record

    def _read_latest(self, after: int, limit: int) -> list[Record]:
        return [record for record in islice(self._backwards(), limit) if record.number > after][::-1]

    def _read(self, after: int, limit: int) -> list[Record]:
        found: list[Record] = []
        paths = [path for path in self._closed() if int(path.stem.rpartition("-")[2]) > after]
        for path in [*paths, self._current]:
            if not path.exists():
                continue
            for line in path.read_bytes().splitlines():
                record = parse(line)
                if record is not None and record.number > after:
                    found.append(record)
                    if len(found) == limit:
                        return found
        return found


def is_recorded(method: str, caller: Caller) -> bool:
    """Return whether to audit the call. Reads and a node's internal calls are not audited."""
    if caller.kind is CallerKind.node and not caller.via:
        return False
    if method == _ALWAYS_AUDITED:
        return True
    if not method.startswith(_SERVICES) or method.startswith(_UNAUDITED):
        return False
    return not is_reading(method.rpartition("/")[2])


def request_fields(request: Any) -> dict[str, str]:
    """Flatten a request into strings of bounded length, with secrets redacted."""
    found: dict[str, str] = {}
    if isinstance(request, Message):
        _flatten(request, "", found)
    return dict(list(found.items())[:FIELDS_MAX])


def _flatten(message: Message, prefix: str, found: dict[str, str]) -> None:
    for field, value in message.ListFields():
        name = f"{prefix}{field.name}"
        if (
            field.GetOptions().debug_redact
            or field.name in _SECRET
            or (message.DESCRIPTOR.name, field.name) in _SECRET_IN
        ):
            found[name] = "(not recorded)"
        elif isinstance(value, Message):
            _flatten(value, f"{name}.", found)
        elif hasattr(value, "items"):
            for key in sorted(value):
                found[f"{name}.{key}"[:VALUE_MAX]] = "(not recorded)" if key in _SECRET_KEYS else _short(value[key])
        elif field.message_type is not None:  # repeated message field; the container type does not show this
            for number, item in enumerate(value[:FIELDS_MAX]):
                _flatten(item, f"{name}.{number}.", found)
        elif not isinstance(value, str | bytes) and hasattr(value, "__iter__"):
            found[name] = _short(",".join(map(str, value)))
        else:
            found[name] = _short(value)


def _short(value: object) -> str:
    text = value.decode(errors="replace") if isinstance(value, bytes) else str(value)
    return text if len(text) <= VALUE_MAX else f"{text[:VALUE_MAX]}..."


def note_change(text: str) -> None:
    """Add what the current call changes to its record, for a request that identifies it only by position."""
    notes.get({})["change"] = text[:VALUE_MAX]


def note_task(response: object) -> None:
    """Add the task that the current call has started to its record."""
    upid = getattr(response, "task", "") or getattr(response, "upid", "")
    if isinstance(upid, str) and upid.startswith("UPID:"):
        notes.get({})[TASK_KEY] = upid
