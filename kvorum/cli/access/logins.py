"""`kvorum session`: active login sessions and API tokens."""

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.output import local_time, output_option
from kvorum.cli.session import Session
from kvorum.config.user_cfg import user_of
from kvorum.errors import InvalidInput, NotFound


@click.group()
def session() -> None:
    """List and revoke login sessions.

    A session is a login and all tickets renewed from it. You can see your own sessions and those of the users that you
    manage.

    \b
    Examples:
      kvorum session list
      kvorum session end 65f0c2ab1b2c3d4e5f60718293
    """


@session.command("list")
@click.argument("user", default="", shell_complete=live_names.users)
@output_option
@click.pass_obj
def list_sessions(connection: Session, user: str, output: str) -> None:
    """List active sessions and API tokens, most recently used first.

    Pass USER to filter by user. The data may be a few seconds old.

    \b
    Example:
      kvorum session list alice@pve
    """
    found = [one for one in connection.client.access.sessions() if user in ("", user_of(one.user))]
    rows = (
        {
            "session": one.id or "API token",
            "user": one.user,
            "from": one.client,
            "node": one.node,
            "since": local_time(one.login_time) if one.id else "",
            "last used": local_time(one.last_use_time),
        }
        for one in found
    )
    print_result(output, found, rows=rows, columns=("session", "user", "from", "node", "since", "last used"))


@session.command()
@click.argument("ids", metavar="SESSION...", nargs=-1, required=True, shell_complete=live_names.sessions)
@click.pass_obj
def end(connection: Session, ids: tuple[str, ...]) -> None:
    """Revoke sessions immediately on all nodes.

    SESSION is a session ID or a unique prefix. The user's other sessions stay valid.

    \b
    Examples:
      kvorum session end 65f0c2ab1b2c3d4e5f60718293
      kvorum user logout alice@pve          revoke all of a user's sessions
      kvorum token delete 'alice@pve!ci'    revoke an API token
    """
    there = [one for one in connection.client.access.sessions() if one.id]
    chosen = []
    for id_ in ids:
        matching = [one for one in there if one.id.startswith(id_)]
        if not matching:
            raise NotFound(f"there is no session {id_[:40]!r} in use", remedy="see 'kvorum session list'")
        if len(matching) > 1:
            raise InvalidInput(
                f"{len(matching)} sessions begin with {id_!r}", field="SESSION", remedy="use a longer prefix"
            )
        chosen += matching
    for one in chosen:
        connection.client.access.end_session(one.user, one.id)
        click.echo(f"{one.user} is logged out of session {one.id}")
