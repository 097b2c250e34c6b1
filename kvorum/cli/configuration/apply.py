"""`kvorum apply`: apply YAML manifests to the cluster."""

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.configuration.diff import files_option
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.errors import KvorumError

if TYPE_CHECKING:
    from kvorum.client import Client
    from kvorum.manifest.planning import Step


@click.command()
@files_option
@click.option("--dry-run", is_flag=True, help="Validate the changes without applying them.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@click.option("--reason", default="", help="Reason to record in the change history.")
@output_option
@click.pass_obj
def apply(session: Session, paths: tuple[str, ...], dry_run: bool, yes: bool, reason: str, output: str) -> None:
    """Apply YAML manifests to the cluster.

    Manifests describe storages, users, groups, roles, ACLs, tokens, pools, HA resources, HA rules and guests. The diff
    is shown first. Objects and fields that no manifest mentions are left unchanged.

    Storages needed for guest disks are applied first, then guests one at a time, then everything else in one atomic
    change.

    \b
    Examples:
      kvorum apply -f cluster/
      kvorum apply -f web.yaml --dry-run
      kvorum get all -o yaml > cluster.yaml    export the current config
    """
    from kvorum.cli.configuration.applying import as_rows, show, steps_of

    client = session.client
    steps = steps_of(client, paths)
    if output != "json":
        show(steps)
    if not steps:
        click.echo("nothing to change", err=output == "json")
    # Validate everything first, so that a rejected step does not leave a partial apply.
    for step in steps:
        if step.is_guest:
            _apply_guest(session, step, is_dry_run=True)
    for warning in _apply_config(client, _checkable(steps), is_dry_run=True, reason=reason):
        click.echo(f"warning: {warning}", err=True)
    if steps and not dry_run:
        if not yes and output != "json" and "-" not in paths and sys.stdin.isatty() and sys.stdout.isatty():
            click.confirm("Apply these changes?", abort=True)
        needed = _storage_prerequisites(steps)
        _apply_config(client, needed, is_dry_run=False, reason=reason)
        for step in steps:
            if step.is_guest:
                _apply_guest(session, step, is_dry_run=False)
        _apply_config(client, [step for step in steps if step not in needed], is_dry_run=False, reason=reason)
    summary = f"{len(steps)} would change" if dry_run else f"{len(steps)} changed"
    print_result(output, as_rows(steps), lines=[summary] if steps else [])


def _storage_prerequisites(steps: "Sequence[Step]") -> "list[Step]":
    """Return the steps for storages that the guests' disks use."""
    disks = " ".join(str(step.after.get("config")) for step in steps if step.is_guest)
    return [step for step in steps if step.document.kind == "storage" and f"{step.document.name}:" in disks]


def _checkable(steps: "Sequence[Step]") -> "list[Step]":
    """Return the steps that can be validated now, excluding HA resources of guests that do not exist yet."""
    coming = {f"{step.document.kind}:{step.document.name}" for step in steps if step.is_guest and step.before is None}
    return [step for step in steps if not (step.document.kind == "ha-resource" and step.document.name in coming)]


def _apply_config(client: "Client", steps: "Sequence[Step]", *, is_dry_run: bool, reason: str) -> list[str]:
    """Apply the non-guest steps atomically and return warnings. Errors name the manifest file and line."""
    from kvorum.manifest.planning import blamed, requests

    changes = [change for _, change in requests(steps)]
    if not changes:
        return []
    try:
        return list(client.config.apply(changes, dry_run=is_dry_run, reason=reason).warnings)
    except KvorumError as error:
        raise blamed(error, steps) from error


def _apply_guest(session: Session, step: "Step", *, is_dry_run: bool) -> None:
    from kvorum.v1 import guest_pb2 as pb

    client, document = session.client, step.document
    vmid = int(document.name)
    config: Any = step.after.get("config", {})
    try:
        if step.before is None:
            kind = pb.GUEST_KIND_VM if document.kind == "vm" else pb.GUEST_KIND_CONTAINER
            upid = client.guests.create(
                vmid,
                kind,
                {key: value for key, value in config.items() if value is not None},
                node=str(step.after.get("node", "")),
                template=str(step.after.get("template", "")),
                start=bool(step.after.get("start", False)),
                validate_only=is_dry_run,
            )
            if not is_dry_run:
                finish(session, upid, wait=True, output="table")
        else:
            settings = {key: value for key, value in config.items() if value is not None}
            gone = [key for key in config if config[key] is None]
            client.guests.update(
                vmid, settings, delete_keys=gone, expected_version=step.version, validate_only=is_dry_run
            )
    except KvorumError as error:
        error.message = document.wrong(error.message, error.details.pop("field", "")).message
        raise
