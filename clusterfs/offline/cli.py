"""The `kvorum store verify|dump|export|import` commands for a stopped node, implemented in `database`."""

import json
import sys
from pathlib import Path

import rich_click as click

from kvorum import epochs
from kvorum.cli.output import output_option, print_json
from kvorum.errors import KvorumError, Refused
from kvorum.node import STATE

from . import database
from .database import LoadedStore

_state_dir = click.option(
    "--state-dir",
    type=click.Path(path_type=Path, file_okay=False),
    default=STATE,
    show_default=True,
    help="Directory with the node's identity, keys and data, or an archive such as clusterfs-retired-*.",
)


class _ProgressPrinter:
    """A progress indicator that prints only if stderr is a terminal."""

    def __init__(self, what: str) -> None:
        self._what = what
        self._shown = -1

    def __call__(self, done: int, total: int) -> None:
        percent = 100 * done // max(1, total)
        if percent != self._shown and sys.stderr.isatty():
            self._shown = percent
            end = "\n" if done >= total else ""
            click.echo(f"\r{self._what}: {percent} % ({done} of {total}){end}", err=True, nl=False)


@click.command()
@_state_dir
@output_option
def verify(state_dir: Path, output: str) -> None:
    """Verify this stopped node's log and snapshot, and print the state digest.

    Nodes at the same index have the same digest. This command is read-only.

    \b
    Examples:
      systemctl stop kvorum-clusterfs && kvorum store verify
      kvorum store verify --state-dir /mnt/rescue/var/lib/kvorum

    \b
    Exit codes: 0 intact, 1 damaged, 3 no store found, 4 the daemon is running.
    """
    with database.lock_data(state_dir) as data:
        loaded = database.load(data, progress=_ProgressPrinter("checked"))
        report = _report(loaded)
    if output == "json":
        print_json(report)
        return
    width = max(map(len, report))
    for name, value in report.items():
        click.echo(f"{name.replace('_', ' '):<{width}}  {value}")


def _report(loaded: LoadedStore) -> dict[str, object]:
    root = loaded.state.root
    return {
        "node": loaded.uid,
        "index": loaded.index,
        "digest": database.digest(loaded.state),
        "not_known_committed": loaded.last_index - loaded.index,
        "term": loaded.term,
        "entries": root.count,
        "bytes": root.size,
        "members": ", ".join(sorted(member.name for member in loaded.state.members.values())),
        "voters": ", ".join(sorted(loaded.configuration.voters)),
        "learners": ", ".join(sorted(loaded.configuration.learners)),
        "epoch": epochs.text(loaded.configuration.epoch),
        "snapshot_index": loaded.snapshot_index,
        "log": f"{loaded.base_index + 1} to {loaded.last_index} in {loaded.segments} segments",
        "torn_bytes": loaded.torn_bytes,
    }


@click.command()
@_state_dir
@click.option("--from", "first", default=0, help="First log index. With a range, only log entries are printed.")
@click.option("--to", "last", default=2**64, show_default="the end", help="Last log index.")
@click.option("--content", is_flag=True, help="Include file contents in base64. They may contain secrets.")
def dump(state_dir: Path, first: int, last: int, *, content: bool) -> None:
    """Print this stopped node's log as JSON, one record per line.

    \b
    Examples:
      kvorum store dump | tail -n 3
      kvorum store dump --from 1200 --to 1300 | jq 'select(.op.path == "storage.cfg")'
    """
    with database.lock_data(state_dir) as data:
        for record in database.dump(data, first=first, last=last, contents=content):
            click.echo(json.dumps(record))


@click.command("export")
@_state_dir
@click.option("--all", "everything", is_flag=True, help="Include log entries not known to be committed.")
@click.argument("target")
def export_tree(state_dir: Path, target: str, *, everything: bool) -> None:
    """Export this stopped node's files to TARGET, or as a tar archive to standard output if TARGET is '-'.

    Files in priv/ are readable only by root, as in the mount. Log entries not known to be committed are skipped, unless
    --all is given or this node is the only voter.

    \b
    Examples:
      kvorum store export /root/kvorum-rescue
      kvorum store export --state-dir /var/lib/kvorum/clusterfs-retired-20260101T120000Z-1 /root/kvorum-old
      kvorum store export - | ssh backup 'cat > kvorum.tar'
    """
    if target == "-" and sys.stdout.isatty():
        raise Refused("cannot write a tar archive to a terminal", remedy="redirect the output or specify a directory")
    with database.lock_data(state_dir) as data:
        loaded = database.load(data, everything=everything, progress=_ProgressPrinter("read"))
        if target == "-":
            count = database.export_tar(loaded.state, sys.stdout.buffer)
        else:
            count = database.export_files(loaded.state, Path(target), progress=_ProgressPrinter("written"))
    left = loaded.last_index - loaded.index
    click.echo(f"{count} entries as of index {loaded.index}", err=True)
    if left:
        click.echo(f"skipped {left} entries that are not known to be committed; use --all to include them", err=True)


@click.command("import")
@_state_dir
@click.argument("source", type=click.Path(path_type=Path, exists=True, file_okay=False))
def import_tree(state_dir: Path, source: Path) -> None:
    """Create a single-node store from the files in SOURCE.

    The node keeps its identity and keys. The command fails if a store already exists. Virtual entries (such as .version
    and the symlinks) and locks are skipped. The other nodes must join again.

    \b
    Examples:
      mv /var/lib/kvorum/clusterfs /var/lib/kvorum/clusterfs.old
      kvorum store import /root/kvorum-rescue
      systemctl start kvorum-clusterfs
    """
    with database.lock_data(state_dir) as data:
        try:
            count = database.import_files(source, state_dir, data, progress=_ProgressPrinter("imported"))
        except OSError as error:
            raise KvorumError(f"{source} cannot be imported: {error}") from error
    click.echo(f"{count} entries; start kvorum-clusterfs to use them")
