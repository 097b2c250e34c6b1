"""`kvorum login`: log in from a remote machine with a password or API token."""

import sys
from typing import IO, TYPE_CHECKING

import rich_click as click

from kvorum.cli._text_files import TextFile
from kvorum.cli.session import Session
from kvorum.errors import AlreadyExists, InvalidInput, KvorumError, Unreachable

if TYPE_CHECKING:
    from kvorum.client import Client, Credentials
    from kvorum.client.contexts import Contexts


@click.command()
@click.argument("addresses", metavar="[HOST,...]", default="")
@click.option("--name", default="", metavar="NAME", help="Context name. Default: the cluster name.")
@click.option("--user", default="", metavar="USER@REALM", help="User ID. Default: the previous user, or root@pam.")
@click.option("--password-file", type=TextFile(), help="Read the password from a file (- for standard input).")
@click.option("--token-file", type=TextFile(), metavar="FILE",
              help="Read an API token (USER@REALM!NAME=SECRET) from a file (- for standard input).")  # fmt: skip
@click.option(
    "--fingerprint", default="", metavar="HEX", help="Expected CA fingerprint, from 'kvorum cluster fingerprint'."
)
@click.option("--ca", "ca_file", type=TextFile(), metavar="FILE", help="The cluster's CA certificate.")
@click.pass_obj
def login(
    session: Session,
    addresses: str,
    name: str,
    user: str,
    password_file: IO[str] | None,
    token_file: IO[str] | None,
    fingerprint: str,
    ca_file: IO[str] | None,
) -> None:
    """Log in to a remote cluster.

    The session is saved as the current context, readable only by you, and is renewed as you use it. The password is not
    stored.

    On the first login, compare the CA fingerprint shown with the output of 'kvorum cluster fingerprint' on a node.

    \b
    Examples:
      kvorum login n1,n2,n3
      kvorum login n1 --user alice@pve --name home
      kvorum login n1 --token-file token.txt --fingerprint 5f7c...
      kvorum login --name home      log in again after the session expires
    """
    from kvorum.client import Credentials
    from kvorum.client.contexts import change_contexts, load_contexts
    from kvorum.client.endpoint import parse_addresses

    known = load_contexts()
    before = known.contexts.get(name or ("" if addresses else known.current))
    where = parse_addresses(addresses) or list(before.addresses if before is not None else ())
    if not where:
        raise InvalidInput("there is no address to log in to", field="HOST", remedy="kvorum login n1,n2,n3")
    ca = _resolve_ca(known, where, fingerprint=fingerprint, ca_file=ca_file)
    user = user or (before.user.partition("!")[0] if before is not None else "") or "root@pam"
    if token_file is not None:
        credentials = Credentials(ca=ca, addresses=where, token=_token(token_file))
    else:
        credentials = _with_ticket(session, Credentials(ca=ca, addresses=where, user=user), password_file)
    credentials, cluster = _discover_cluster(session, credentials)
    if not name:
        name = (known.current if before is not None and not addresses else "") or cluster or "cluster"
        if name in known.contexts and known.contexts[name].ca.split() != ca.split():
            raise AlreadyExists(
                f"context {name} already exists for another cluster",
                remedy=f"use --name OTHER for a new context, or --name {name} to replace it",
            )
    change_contexts(lambda there: there.with_context(name, credentials, is_current=True))
    click.echo(f"logged in to {name} as {credentials.user}; 'kvorum context use -' switches back to the local node")


def _resolve_ca(known: "Contexts", where: list[str], *, fingerprint: str, ca_file: IO[str] | None) -> str:
    """Return the CA certificate from the options, a saved context, or the cluster after the user confirms it."""
    from kvorum.client.trust import fingerprint_of, shown_authority, trusted_authority

    target = ",".join(where)
    if ca_file is not None and fingerprint:
        raise InvalidInput(
            "--ca and --fingerprint are mutually exclusive", field="--ca", remedy="specify only one of them"
        )
    if ca_file is not None:
        ca = ca_file.read()
        try:
            fingerprint_of(ca)
        except ValueError as error:
            raise InvalidInput(f"invalid certificate in {ca_file.name}: {error}", field="--ca") from None
        return ca
    if fingerprint:
        return trusted_authority(target, fingerprint)
    for credentials in known.contexts.values():
        if set(where) & set(credentials.addresses):
            return credentials.ca
    ca, address = shown_authority(target)
    question = f"The cluster at {address} has a CA with the fingerprint\n  {fingerprint_of(ca)}\nTrust this CA?"
    if not sys.stdin.isatty():
        raise InvalidInput(
            f"the CA of the cluster at {address} is not trusted yet", field="--fingerprint",
            remedy="pass the output of 'kvorum cluster fingerprint' from a node",
        )  # fmt: skip
    click.confirm(question, abort=True, err=True)
    return ca


def _token(file: IO[str]) -> str:
    token = file.readline().strip()
    if "!" not in token or "=" not in token:
        raise InvalidInput(
            "invalid API token", field="--token-file", remedy="the file must contain USER@REALM!NAME=SECRET"
        )
    return token


def _with_ticket(session: Session, credentials: "Credentials", password_file: IO[str] | None) -> "Credentials":
    import msgspec

    if password_file is not None:
        password = password_file.readline().rstrip("\r\n")
    else:
        password = str(click.prompt(f"Password for {credentials.user}", hide_input=True, err=True))
    with _open(session, credentials) as client:
        answer = client.access.login(credentials.user, password)
        if answer.second_factors:
            code = str(click.prompt(f"Code ({' or '.join(answer.second_factors)})", err=True)).strip()
            answer = client.access.login(credentials.user, "", code=code, challenge=answer.ticket)
    return msgspec.structs.replace(
        credentials, user=answer.user, ticket=answer.ticket, ticket_ends=int(answer.expire_time.seconds)
    )


def _discover_cluster(session: Session, credentials: "Credentials") -> tuple["Credentials", str]:
    """Return the credentials with the canonical user ID and all node addresses, and the cluster name if visible.

    Raises Unauthenticated for an invalid token.
    """
    import msgspec

    from kvorum.client.endpoint import parse_addresses

    with _open(session, credentials) as client:
        user = client.access.verify().user
        others = parse_addresses(",".join(_bracketed(node.address) for node in client.cluster.nodes()))
        try:
            cluster = client.cluster.status().cluster_name
        except Unreachable:
            raise
        except KvorumError:
            cluster = ""
    addresses = list(dict.fromkeys([*credentials.addresses, *others]))
    return msgspec.structs.replace(credentials, user=user, addresses=addresses), cluster


def _bracketed(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def _open(session: Session, credentials: "Credentials") -> "Client":
    from kvorum.client import connect

    return connect(credentials=credentials, timeout_s=session.timeout_s)
