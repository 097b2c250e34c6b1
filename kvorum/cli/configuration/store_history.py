"""`kvorum store log`, `show`, `diff`, `blame`, `restore` and `forget`: the config store's history."""

import difflib
import sys
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.output import local_time, output_option, print_table
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput, KvorumError, NotFound, Refused

if TYPE_CHECKING:
    from kvorum.v1 import history_pb2 as pb

_KINDS = ("?", "write", "mkdir", "touch", "delete", "move", "unlock", "earlier")


@click.command("log")
@click.argument("path", default="")
@click.option(
    "-n", "--changes", "limit", default=50, show_default=True, type=click.IntRange(1), help="Number of changes to show."
)
@output_option
@click.pass_obj
def log(session: Session, path: str, limit: int, output: str) -> None:
    """Show the history of a file or directory, newest first.

    A file's history follows renames.

    \b
    Examples:
      kvorum store log                                  every change of the store
      kvorum store log storage.cfg
      kvorum store log nodes/n1/qemu-server -o json
    """
    found = list(islice(session.client.history.changes(path, page_size=min(limit, 500)), limit))
    print_result(output, found, text=lambda: _print_changes(session, found))


def _print_changes(session: Session, found: "list[pb.Change]") -> None:
    nodes = node_names(session) if found else {}
    rows = [
        {
            "index": change.index,
            "time": local_time(change.time),
            "author": change.author,
            "from": change.source,
            "node": nodes.get(change.node_uid, change.node_uid),
            "what": _KINDS[change.kind],
            "size": "" if change.gone or change.directory else change.size_bytes,
            "path": _path(change),
            "reason": change.reason,
        }
        for change in found
    ]
    print_table(rows, columns=("index", "time", "author", "from", "node", "what", "size", "path", "reason"))


@click.command("show")
@click.argument("place", metavar="PATH@INDEX")
@output_option
@click.pass_obj
def show(session: Session, place: str, output: str) -> None:
    """Print a file at a log index, or its latest version.

    \b
    Examples:
      kvorum store show storage.cfg@1042
      kvorum store show nodes/n1/qemu-server/100.conf    even if deleted
    """
    path, index = split_place(place)
    version = _version(session, path, index)
    print_result(output, version, text=lambda: sys.stdout.buffer.write(version.content))


@click.command("diff")
@click.argument("path")
@click.argument("old", type=click.IntRange(1), required=False)
@click.argument("new", type=click.IntRange(1), required=False)
@output_option
@click.pass_obj
def diff(session: Session, path: str, old: int | None, new: int | None, output: str) -> None:
    """Compare two versions of a file.

    OLD and NEW are log indexes. NEW defaults to the current version. With neither, the last change is shown.

    \b
    Examples:
      kvorum store diff storage.cfg                the last change
      kvorum store diff storage.cfg 1042           since then
      kvorum store diff storage.cfg 1042 2077      between the two
    """
    before, after = _pair(session, path, old, new)
    lines = list(unified(before, after, path))
    result = {"path": path, "old": _brief(before), "new": _brief(after), "diff": "".join(lines)}
    print_result(output, result, text=lambda: _print_diff(lines))


def _print_diff(lines: list[str]) -> None:
    for line in lines:
        colour = next((colour for start, colour in _COLOURS if line.startswith(start)), None)
        # click strips colours when the output is not a terminal.
        click.echo(click.style(line, fg=colour), nl=False)


@click.command("blame")
@click.argument("path")
@output_option
@click.pass_obj
def blame(session: Session, path: str, output: str) -> None:
    """Show the log index, time and author of each line in a file.

    \b
    Example:
      kvorum store blame storage.cfg
    """
    lines = session.client.history.blame(path)
    who = max((len(line.author) for line in lines), default=0)
    texts = (
        f"{line.index:>8} {local_time(line.time)} {line.author:<{who}}  "
        + line.text.decode(errors="replace").rstrip("\r\n")
        for line in lines
    )
    print_result(output, list(lines), lines=texts)


@click.command("restore")
@click.argument("place", metavar="PATH@INDEX")
@click.option("--reason", default="", help="Reason to record in the change history. Default: 'restore of INDEX'.")
@output_option
@click.pass_obj
def restore(session: Session, place: str, reason: str, output: str) -> None:
    """Restore a file or directory to a log index.

    Without an index, a deleted file is restored to its last version. A directory is restored atomically, and files
    created since are kept.

    \b
    Examples:
      kvorum store restore storage.cfg@1042
      kvorum store restore nodes/n1/qemu-server/100.conf
      kvorum store restore sdn@1042 --reason "back to last week"
    """
    path, index = split_place(place)
    entries = list(session.client.history.restore(path, index, reason=reason))
    lines = [f"{entry.path} is at version {entry.version}" for entry in entries]
    print_result(output, entries, lines=lines or [f"{path} already matches that version"])


@click.command("forget")
@click.argument("place", metavar="PATH[@INDEX]")
@click.option("--reason", default="", help="Reason to record in the store's log.")
@click.pass_obj
def forget(session: Session, place: str, reason: str) -> None:
    """Purge a file's old contents, such as a secret, from the history.

    Purges versions up to INDEX, or all previous versions. Identical content is purged throughout the history unless a
    current file still has it. Authors and timestamps are kept.

    The data stays on the nodes' disks until the next log compaction, and in archived copies of the store.

    \b
    Examples:
      kvorum store forget priv/storage/backup.pw
      kvorum store forget priv/shadow.cfg@1042 --reason "leaked"
    """
    path, index = split_place(place)
    count = session.client.history.forget(path, index, reason=reason)
    click.echo(f"purged {count} version{'' if count == 1 else 's'} of {path}")


COMMANDS = (log, show, diff, blame, restore, forget)

_COLOURS = (("--- ", None), ("+++ ", None), ("@@", "cyan"), ("-", "red"), ("+", "green"))


def node_names(session: Session) -> dict[str, str]:
    """Return node names by UID. On error, return an empty dict so that callers show UIDs."""
    try:
        return {node.uid: node.name.rpartition("/")[2] for node in session.client.cluster.nodes()}
    except KvorumError:
        return {}


def split_place(place: str) -> tuple[str, int]:
    """Split `PATH@INDEX` into a path and an index. An `@` without a number is part of the path."""
    path, at, digits = place.rpartition("@")
    if at and digits.isascii() and digits.isdigit():
        if not int(digits):
            raise InvalidInput("the log index must be at least 1", field="PATH@INDEX")
        return path, int(digits)
    return place, 0


def unified(before: "pb.Change | None", after: "pb.Change | None", path: str) -> Iterator[str]:
    """Yield the lines of a unified diff. None means that the file did not exist."""
    old, new = (_lines(before), _lines(after))
    lines = difflib.unified_diff(old, new, _label(before, path), _label(after, path))
    for line in lines:
        yield line if line.endswith("\n") else f"{line}\n\\ No newline at end of file\n"


def _pair(session: Session, path: str, old: int | None, new: int | None) -> "tuple[pb.Change | None, pb.Change | None]":
    if old is None:
        last = list(islice(session.client.history.changes(path, with_content=True, page_size=2), 2))
        if last and any(change.directory for change in last):
            raise Refused(f"{path} is a directory", remedy=f"see 'kvorum store log {path}'")
        if not last:
            raise NotFound(f"no history for {path}")
        return (last[1] if len(last) > 1 and not last[1].gone else None), (None if last[0].gone else last[0])
    after = _version_or_none(session, path, new) if new else _newest(session, path)
    return _version_or_none(session, path, old), after


def _newest(session: Session, path: str) -> "pb.Change | None":
    newest = next(iter(session.client.history.changes(path, with_content=True, page_size=1)), None)
    return None if newest is None or newest.gone else newest


def _version_or_none(session: Session, path: str, index: int) -> "pb.Change | None":
    try:
        version = session.client.history.version(path, index)
    except NotFound:
        return None
    return None if version.gone else version


def _version(session: Session, path: str, index: int) -> "pb.Change":
    version = session.client.history.version(path, index)
    if version.gone:
        raise NotFound(f"{path} was deleted or moved at {version.index}", remedy=f"see 'kvorum store log {path}'")
    if version.directory:
        raise Refused(f"{path} was a directory at {version.index}", remedy=f"see 'kvorum store log {path}'")
    return version


def _path(change: "pb.Change") -> str:
    slash = "/" if change.directory else ""
    if not change.other_path:
        return f"{change.path}{slash}"
    if change.gone:
        return f"{change.path}{slash} -> {change.other_path}{slash}"
    return f"{change.other_path}{slash} -> {change.path}{slash}"


def _lines(change: "pb.Change | None") -> Sequence[str]:
    # splitlines() would also split at characters that are ordinary text in a config file.
    text = change.content.decode(errors="replace") if change is not None else ""
    return [line for line in text.replace("\n", "\n\0").split("\0") if line]


def _label(change: "pb.Change | None", path: str) -> str:
    if change is None:
        return "/dev/null"
    return f"{change.path}@{change.index}\t{local_time(change.time)} {change.author}".rstrip()


def _brief(change: "pb.Change | None") -> dict[str, object] | None:
    if change is None:
        return None
    return {"path": change.path, "index": change.index, "author": change.author, "reason": change.reason}
