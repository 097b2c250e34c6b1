"""The lab's initial administrator account, with a password and an API token.

`python -m lab.admin_user` runs as root on a node and writes the account to the access files through the agent.
"""

import asyncio
import json
import secrets
import sys
import uuid

import msgspec

import kvorum
from agent.access.authn.passwords import hash_password
from agent.access.authn.secret_files import (
    SHADOW_CFG,
    TOKEN_CFG,
    hash_token,
    parse_shadow,
    parse_tokens,
    render_shadow,
    render_tokens,
)
from kvorum.client import Client
from kvorum.config.user_cfg import USER_CFG, Grant, Token, User, UserConfig
from kvorum.errors import NotFound
from lab.node import Node

USER = "admin@pve"
TOKEN_NAME = "lab"  # noqa: S105 - a name, not a secret
ROLE = "Administrator"


class AdminCredentials(msgspec.Struct, frozen=True, kw_only=True):
    user: str
    password: str
    # `user@realm!name=secret`, as used in the Authorization header.
    token: str


def make(node: Node) -> AdminCredentials:
    """Create the administrator account through the node and return its credentials. Raises CommandFailed."""
    done = node.run([sys.executable, "-Pm", "lab.admin_user"])
    return msgspec.json.decode(done.stdout, type=AdminCredentials)


def format_credentials(address: str, entrance: AdminCredentials) -> list[str]:
    """Format the URLs, the credentials and an example curl command, one per line."""
    return [
        f"web UI     https://{address}/",
        f"REST API   https://{address}/api2/json",
        f"login      {entrance.user} {entrance.password}",
        f"API token  {entrance.token}",
        f"try        curl -k -H 'Authorization: PVEAPIToken={entrance.token}' https://{address}/api2/json/cluster/status",
    ]


def main() -> None:
    entrance = AdminCredentials(
        user=USER,
        password=secrets.token_urlsafe(12),
        token=f"{USER}!{TOKEN_NAME}={uuid.UUID(bytes=secrets.token_bytes(16))}",
    )
    with kvorum.connect() as client:
        store_account(client, entrance)
    sys.stdout.write(json.dumps(msgspec.to_builtins(entrance)))


def store_account(client: Client, entrance: AdminCredentials) -> None:
    """Store the user, password, token and role. Secrets are written first, because they are harmless without a user."""
    token, _, secret = entrance.token.rpartition("=")
    hashed = asyncio.run(hash_password(entrance.password))
    name = entrance.user.partition("@")[0]
    _write(client, SHADOW_CFG, render_shadow({**parse_shadow(_read(client, SHADOW_CFG)), name: hashed}))
    _write(client, TOKEN_CFG, render_tokens({**parse_tokens(_read(client, TOKEN_CFG)), token: hash_token(secret)}))
    config = UserConfig.parse(_read(client, USER_CFG))
    config = config.with_item(User(entrance.user)).with_item(Token(token, is_separated=False))
    _write(client, USER_CFG, config.with_grant(Grant("/", entrance.user, ROLE)).render().encode())


def _read(client: Client, path: str) -> bytes:
    try:
        return client.store.get(path).content
    except NotFound:
        return b""


def _write(client: Client, path: str, content: bytes) -> None:
    client.store.write(path, content, parents=True, reason="create the lab administrator")


if __name__ == "__main__":
    main()
