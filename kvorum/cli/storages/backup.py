"""`kvorum backup`: back up and restore guests, and manage backup jobs."""

import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import rich_click as click

from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.arguments import wait_option
from kvorum.cli.output import output_option, short
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.cli.storages.backup_common import (
    _finish_all,
    _run_as_job,
    given_values,
    result_texts,
    setting_options,
    show,
    time_text,
)
from kvorum.cli.storages.backup_upkeep import copy, copy_job, verify_job
from kvorum.cli.storages.volume import node_option
from kvorum.config.backup import (  # noqa: F401 - released names
    BACKUP_JOB_OPTIONS,
    BACKUP_OPTIONS,
    JOB_OPTIONS,
    NOT_APPLIED,
    OPTIONS,
    BackupOptions,
    parse_options,
)
from kvorum.errors import InvalidInput, KvorumError, NotFound, PermissionDenied, Refused

if TYPE_CHECKING:
    from kvorum.v1.backup_job_pb2 import BackupJob

_archive = click.argument("archive")
_storage = click.option("--storage", default="", help="Storage for the disks. Default: their original storages.")
_allow_damaged = click.option(
    "--allow-damaged", is_flag=True, help="Try a backup that has failed verification or is suspect."
)
_vmid = click.option("--vmid", default=0, type=click.IntRange(0, 999_999_999), help="Only this guest's backups.")


def _place(archive: str) -> str:
    """Return a volume ID unchanged, and a file name as an absolute path."""
    return archive if ":" in archive.partition("/")[0] else str(Path(archive).absolute())


def _show_jobs(jobs: Sequence["BackupJob"], output: str) -> None:
    rows = [
        (
            one.id,
            one.options.get("schedule", ""),
            one.options.get("storage", "(default)"),
            len(one.vmids),
            one.problem or time_text(one.next_run_time),
            *result_texts(one),
            one.last_result.message,
        )
        for one in jobs
    ]
    show(jobs, output, "job schedule storage guests next last success error", rows)


def _check_selection(session: Session, name: str) -> "BackupJob":
    """Return a job, and warn about listed guests that it does not cover. They may be created or restored later."""
    found = session.client.backups.jobs(name)[0]
    for vmid in () if found.problem else sorted(set(BackupOptions(found.options).guests()) - set(found.vmids)):
        click.echo(f"warning: job {name} lists guest {vmid}, which does not exist or is on another node", err=True)
    return found


def _run(session: Session, values: Mapping[str, str], node: str, *, wait: bool, output: str) -> None:
    """Start a backup on each node that has selected guests. One node's failure does not affect the others."""
    options, tasks, errors = parse_options(values), [], []
    owners = {
        short(one.node)
        for one in session.client.guests.list().guests
        if not options["vmid"] or one.vmid in options.guests()
    }
    for name in [node] if node or not owners else sorted(owners):
        try:
            tasks.append(session.client.backups.create(options, node=name))
        except KvorumError as error:
            errors.append(error)
    _finish_all(session, tasks, errors, wait=wait, output=output, quiet=options.flag("quiet"))
    if not any(tasks):
        raise NotFound("no guest matches the selection", remedy="see 'kvorum guest list'")


@click.group(cls=SynonymGroup)
def backup() -> None:
    """Back up and restore guests.

    \b
    Example:
      kvorum backup create 100 --compress zstd
    """


@backup.command("create")
@click.argument("vmids", nargs=-1)
@setting_options(BACKUP_OPTIONS)
@click.option("--node", default="", help="Only the guests on this node.")
@wait_option
@output_option
@click.pass_obj
def create(session: Session, /, vmids: tuple[str, ...], node: str, wait: bool, output: str, **given: Any) -> None:
    """Back up guests now.

    \b
    Example:
      kvorum backup create 100 101 --storage nas --compress zstd
    """
    given["vmid"] = ",".join(filter(None, (*vmids, given["vmid"])))
    _run(session, given_values(given), node, wait=wait, output=output)


@backup.command("defaults")
@click.option("--storage", default="", help="Show the retention of this storage.")
@node_option
@output_option
@click.pass_obj
def show_defaults(session: Session, storage: str, node: str, output: str) -> None:
    """Show a node's default backup options, including those from vzdump.conf.

    \b
    Example:
      kvorum backup defaults --node n2
    """
    found = session.client.backups.defaults(node=node, storage=storage)
    for warning in found.warnings:
        click.echo(f"warning: {warning}", err=True)
    options = dict(sorted(found.options.items()))
    show(options, output, "option value", [(key, " ".join(value.splitlines())) for key, value in options.items()])


@backup.command("list")
@click.argument("storage", default="local")
@_vmid
@click.option("--deleted", is_flag=True, help="List only the backups of deleted guests, with their former pools.")
@node_option
@output_option
@click.pass_obj
def list_backups(session: Session, storage: str, vmid: int, deleted: bool, node: str, output: str) -> None:
    """List the backups on STORAGE.

    \b
    Example:
      kvorum backup list nas --vmid 100
    """
    found = session.client.volumes.list(storage, node=node, content="backup", vmid=vmid)
    if deleted:
        found = [one for one in found if one.HasField("deleted_guest")]
        left = [
            (one.volid, f"{one.size_bytes / 2**20:.1f}M", one.deleted_guest.guest_name, one.deleted_guest.pool)
            for one in found
        ]
        show(found, output, "archive size guest pool", left)
        return
    rows = [
        (
            one.volid,
            f"{one.size_bytes / 2**20:.1f}M",
            "yes" if one.protected else "no",
            one.verification.state or "-",
            " ".join(one.notes.split()),
        )
        for one in found
    ]
    show(found, output, "archive size protected verified notes", rows)


@backup.command("restore")
@_archive
@click.argument("vmid", type=click.IntRange(100, 999_999_999))
@click.argument("settings", nargs=-1)
@_storage
@click.option("--force", is_flag=True, help="Replace an existing guest, including its snapshots.")
@click.option("--unique", is_flag=True, help="Generate new MAC addresses.")
@click.option("--start", is_flag=True, help="Start the guest afterwards.")
@click.option("--live-restore", "live", is_flag=True, help="Start a VM at once, and restore its disks while it runs.")
@click.option("--ignore-unpack-errors", is_flag=True, help="Skip a container's files that cannot be created.")
@_allow_damaged
@click.option("--pool", default="", help="Add the new guest to this pool.")
@click.option("--bwlimit", default=0, type=click.IntRange(0, 2**40), help="Limit in KiB/s.")
@node_option
@wait_option
@output_option
@click.pass_obj
def restore(
    session: Session,
    /,
    archive: str,
    vmid: int,
    settings: tuple[str, ...],
    bwlimit: int,
    wait: bool,
    output: str,
    **given: Any,
) -> None:
    """Restore ARCHIVE, a volume or a file on the node, as guest VMID. KEY=VALUE overrides a setting.

    \b
    Example:
      kvorum backup restore local:backup/vzdump-lxc-101-2026_01_31-21_00_00.tar.zst 201 --unique
    """
    if wrong := [one for one in settings if "=" not in one]:
        raise InvalidInput(f"invalid setting {wrong[0]!r}", remedy="use KEY=VALUE")
    config = dict(one.split("=", 1) for one in settings)
    upid = session.client.backups.restore(
        _place(archive), vmid, config=config, bytes_per_second=1024 * bwlimit, **given
    )
    finish(session, upid, wait=wait, output=output)


@backup.command("restore-disk")
@_archive
@click.argument("disk")
@click.argument("vmid", type=click.IntRange(100, 999_999_999))
@click.option("--storage", required=True, help="Storage for the new volume.")
@_allow_damaged
@click.option("--bwlimit", default=0, type=click.IntRange(0, 2**40), help="Limit in KiB/s.")
@wait_option
@output_option
@click.pass_obj
def restore_disk(
    session: Session, /, archive: str, disk: str, vmid: int, bwlimit: int, wait: bool, output: str, **given: Any
) -> None:
    """Add DISK from a VM's ARCHIVE to the existing VM VMID, as an unused disk.

    \b
    Example:
      kvorum backup restore-disk vault:backup/vzdump-qemu-100-2026_01_31-21_00_00.vma scsi1 100 --storage local
    """
    backups = session.client.backups
    upid = backups.restore_disk(_place(archive), disk, vmid, bytes_per_second=1024 * bwlimit, **given)
    finish(session, upid, wait=wait, output=output)


@backup.command("config")
@_archive
@node_option
@click.pass_obj
def show_config(session: Session, archive: str, node: str) -> None:
    """Print the guest config in ARCHIVE.

    \b
    Example:
      kvorum backup config local:backup/vzdump-lxc-101-2026_01_31-21_00_00.tar.zst
    """
    click.echo(session.client.backups.config(_place(archive), node=node), nl=False)


@backup.command("files")
@_archive
@click.argument("path", default="/")
@node_option
@output_option
@click.pass_obj
def files(session: Session, archive: str, path: str, node: str, output: str) -> None:
    """List a directory in a backup. A VM's file systems are under /DISK and /lvm.

    \b
    Example:
      kvorum backup files local:backup/vzdump-lxc-101-2026_01_31-21_00_00.tar.zst /etc
    """
    found = session.client.backups.files(_place(archive), path, node=node)
    rows = [(one.type, one.size_bytes, one.path.decode(errors="replace")) for one in found]
    show(found, output, "type size path", rows)


@backup.command("extract")
@_archive
@click.argument("path")
@node_option
@click.pass_obj
def extract(session: Session, archive: str, path: str, node: str) -> None:
    """Write a file from a backup to standard output, or a directory as a tar archive.

    \b
    Example:
      kvorum backup extract local:backup/vzdump-lxc-101-2026_01_31-21_00_00.tar.zst /etc/hosts > hosts
    """
    if sys.stdout.isatty():
        raise Refused("the output is a terminal", remedy="redirect it to a file or a pager")
    for chunk in session.client.backups.download(_place(archive), path, node=node):
        sys.stdout.buffer.write(chunk.data)


@backup.command("verify")
@click.argument("target")
@node_option
@wait_option
@output_option
@click.pass_obj
def verify(session: Session, target: str, node: str, wait: bool, output: str) -> None:
    """Read and check TARGET: an archive, or all backups on a storage.

    \b
    Example:
      kvorum backup verify nas
    """
    archive, storage = (_place(target), "") if "/" in target else ("", target)
    upid = session.client.backups.verify(archive=archive, storage=storage, node=node)
    finish(session, upid, wait=wait, output=output)


@backup.command("test")
@_archive
@_storage
@click.option("--command", default="", help="Shell command that must succeed in the copy.")
@click.option("--boot-timeout", "timeout_s", default=300, type=click.IntRange(1, 86400), help="Seconds to wait.")
@node_option
@wait_option
@output_option
@click.pass_obj
def run_test(session: Session, /, archive: str, node: str, wait: bool, output: str, **given: Any) -> None:
    """Restore ARCHIVE without network, boot it, record the result and remove the copy.

    \b
    Example:
      kvorum backup test local:backup/vzdump-lxc-101-2026_01_31-21_00_00.tar.zst --command pg_isready
    """
    upid = session.client.backups.test(archive, node=node, **given)
    finish(session, upid, wait=wait, output=output)


@backup.command("prune")
@click.argument("storage")
@click.argument("retention", default="")
@_vmid
@click.option("--dry-run", is_flag=True, help="Only show what would be removed.")
@node_option
@wait_option
@output_option
@click.pass_obj
def prune(
    session: Session, storage: str, retention: str, vmid: int, dry_run: bool, node: str, wait: bool, output: str
) -> None:
    """Remove the backups that RETENTION, by default the storage's, does not keep.

    \b
    Example:
      kvorum backup prune nas keep-daily=7,keep-monthly=6 --dry-run
    """
    if dry_run:
        marks = session.client.backups.plan_prune(storage, retention, vmid=vmid, node=node)
        show(marks, output, "archive mark", [*marks.items()])
        return
    upid = session.client.backups.prune(storage, retention, vmid=vmid, node=node)
    finish(session, upid, wait=wait, output=output)


@backup.command("status")
@output_option
@click.pass_obj
def status(session: Session, output: str) -> None:
    """Show the last result and last success of each guest and job, and each guest's last good restore test.

    \b
    Example:
      kvorum backup status
    """
    found = session.client.backups.coverage()
    rows = [
        (
            one.vmid,
            one.name,
            ",".join(one.jobs) or "NONE",
            *result_texts(one),
            time_text(one.restored_time),
            one.last_result.message or one.test_error,
        )
        for one in found
    ]
    show(found, output, "guest name jobs last success restored error", rows)
    with suppress(PermissionDenied):
        if output != "json" and (jobs := session.client.backups.jobs()):
            click.echo()
            _show_jobs(jobs, output)


@backup.command("restore-config")
@_archive
@click.option("--automation", is_flag=True, help="Restore HA and jobs, after the guests are back.")
@node_option
@wait_option
@output_option
@click.pass_obj
def restore_config(session: Session, archive: str, automation: bool, node: str, wait: bool, output: str) -> None:
    """Restore a lost cluster's settings into this new cluster.

    \b
    Example:
      kvorum backup restore-config nas:backup/vzdump-config-n1-2026_01_31-21_00_00.tar
    """
    upid = session.client.backups.restore_cluster_config(_place(archive), automation=automation, node=node)
    finish(session, upid, wait=wait, output=output)


@backup.group()
def job() -> None:
    """Manage scheduled backups.

    \b
    Example:
      kvorum backup job list
    """


@job.command("list")
@output_option
@click.pass_obj
def list_jobs(session: Session, output: str) -> None:
    """List backup jobs.

    \b
    Example:
      kvorum backup job list
    """
    _show_jobs(session.client.backups.jobs(), output)


@job.command("create")
@click.argument("name")
@setting_options(BACKUP_JOB_OPTIONS)
@click.pass_obj
def create_job(session: Session, /, name: str, **given: Any) -> None:
    """Create a backup job.

    \b
    Example:
      kvorum backup job create nightly --schedule 21:00 --all --storage nas --prune-backups keep-daily=7
    """
    session.client.backups.create_job(name, given_values(given))
    click.echo(f"next run: {time_text(_check_selection(session, name).next_run_time)}")


@job.command("set")
@click.argument("name")
@setting_options(BACKUP_JOB_OPTIONS)
@click.option("--delete", multiple=True, help="Option to remove (repeatable).")
@click.pass_obj
def set_job(session: Session, /, name: str, delete: tuple[str, ...], **given: Any) -> None:
    """Change a backup job.

    \b
    Example:
      kvorum backup job set nightly --enabled 0
    """
    session.client.backups.update_job(name, given_values(given), delete=delete)
    _check_selection(session, name)


@job.command("delete")
@click.argument("name")
@click.pass_obj
def delete_job(session: Session, name: str) -> None:
    """Delete a backup job. Its backups stay.

    \b
    Example:
      kvorum backup job delete nightly
    """
    session.client.backups.delete_job(name)


@job.command("run")
@click.argument("name")
@wait_option
@output_option
@click.pass_obj
def run_job(session: Session, name: str, wait: bool, output: str) -> None:
    """Run a backup job now, and record the result as its last run.

    \b
    Example:
      kvorum backup job run nightly
    """
    found = session.client.backups.jobs(name)[0]
    if found.problem:
        raise Refused(found.problem)
    if _run_as_job(session, name, "", "", wait=wait, output=output, quiet=BackupOptions(found.options).flag("quiet")):
        return
    options = {key: value for key, value in found.options.items() if key in BACKUP_OPTIONS}
    if "vmid" in options and found.vmids:  # without the guests that were deleted
        options["vmid"] = ",".join(map(str, found.vmids))
    _run(session, options, found.options.get("node", ""), wait=wait, output=output)


for _command in (copy, copy_job, verify_job):
    backup.add_command(_command)
