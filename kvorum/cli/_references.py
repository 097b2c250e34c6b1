"""Warns about what a removed object leaves behind in the configuration."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

import rich_click as click

from kvorum.cli.session import Session
from kvorum.errors import KvorumError

_NAMED_MAX = 10


@contextmanager
def naming_users(session: Session, kind: str, name: str) -> Iterator[None]:
    """After the block has removed an object, name the entries that referred to it, also those removed with it."""
    holders: list[str] = []
    # The caller may lack the privilege, and an older node the method.
    with suppress(KvorumError):
        holders = [*dict.fromkeys(one.holder for one in session.client.config.used_by(kind, name).references)]
    yield
    if holders:
        more = f" and {len(holders) - _NAMED_MAX} more" if len(holders) > _NAMED_MAX else ""
        named = ", ".join(holders[:_NAMED_MAX])
        click.echo(f"warning: {name} was used by {named}{more}; 'kvorum config check' lists what is left", err=True)
