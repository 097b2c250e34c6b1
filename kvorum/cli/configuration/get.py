"""`kvorum get`: export the current config as manifests for `kvorum apply`."""

from collections.abc import Iterator
from typing import Any

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.configuration.applying import GUEST_KINDS, present
from kvorum.cli.output import as_yaml, asked_format, output_option
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput, NotFound

KINDS = ("storage", "role", "group", "user", "token", "pool", "acl", "ha-resource", "ha-rule", "vm", "ct")


_COMPLETE = {
    "storage": live_names.storages,
    "role": live_names.roles,
    "group": live_names.groups,
    "user": live_names.users,
    "token": live_names.tokens,
    "pool": live_names.pools,
    "ha-resource": live_names.resources,
    "ha-rule": live_names.rules,
    "vm": live_names.vms,
    "ct": live_names.cts,
}


def _names(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    known = _COMPLETE.get(ctx.params.get("kind", ""))
    return known(ctx, param, incomplete) if known is not None else []


@click.command()
@click.argument("kind", type=click.Choice([*KINDS, "all"]))
@click.argument("names", nargs=-1, metavar="[NAME]...", shell_complete=_names)
@output_option
@click.pass_obj
def get(session: Session, kind: str, names: tuple[str, ...], output: str) -> None:
    """List objects or export them as manifests.

    With -o yaml, the output is valid input for 'kvorum apply'. Passwords and token secrets are omitted.

    \b
    Examples:
      kvorum get vm 100 -o yaml > web.yaml
      kvorum get all -o yaml > cluster.yaml
      kvorum get user -o name
    """
    if kind == "all" and names:
        raise InvalidInput(
            "names cannot be combined with 'all'", field="NAME", remedy="specify a kind, as in: kvorum get vm 100"
        )
    kinds = KINDS if kind == "all" else (kind,)
    documents = list(_documents(session, kinds))
    if missing := sorted(set(names) - {document["name"] for document in documents}):
        raise NotFound(f"there is no {kind} {missing[0]}", remedy=f"see 'kvorum get {kind}'")
    if names:
        documents = [document for document in documents if document["name"] in names]
    if asked_format() == "yaml":
        click.echo("---\n".join(as_yaml(document) for document in documents), nl=False)
    elif asked_format() == "name":
        for document in documents:
            click.echo(document["name"])
    else:
        rows = ({**document, "fields": _short(document)} for document in documents)
        print_result(output, documents, rows=rows, columns=("kind", "name", "fields"))


def _documents(session: Session, kinds: tuple[str, ...]) -> Iterator[dict[str, Any]]:
    from kvorum.manifest.guests import SECRETS
    from kvorum.manifest.kinds import shown

    found = present(session.client, kinds)
    for kind in kinds:
        for name, fields in sorted(found[kind].items()):
            if kind in GUEST_KINDS:
                config: Any = fields["config"]
                shown_fields = {
                    "node": fields["node"],
                    "config": {key: config[key] for key in config if key not in SECRETS},
                }
            else:
                shown_fields = shown(kind, fields)
            yield {"kind": kind, "name": name, **shown_fields}


def _short(document: dict[str, Any]) -> str:
    """Summarize a document's fields in at most 100 characters."""
    fields = {**document, **document.get("config", {})}
    text = " ".join(f"{key}={value}" for key, value in fields.items() if key not in ("kind", "name", "config"))
    return text if len(text) <= 100 else f"{text[:99]}…"
