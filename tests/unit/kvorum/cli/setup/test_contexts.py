"""Named cluster contexts and their secrets."""

import json
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from kvorum.cli.session import Session
from kvorum.cli.setup.context import context
from kvorum.client import Credentials, endpoint
from kvorum.client.connection import choose
from kvorum.client.contexts import Contexts, change_contexts, known_authority, load_contexts
from kvorum.client.endpoint import endpoint_of, parse_addresses
from kvorum.client.trust import shown_authority
from kvorum.errors import ConfigError, InvalidInput, NotFound, PermissionDenied, Unauthenticated, Unreachable
from kvorum.node import ANY_NODE, ANY_NODE_FOR_PEOPLE
from kvorum.v1.access_pb2 import LoginResponse

HOME = Credentials(ca="CA", token="a@pve!ci=SECRET", addresses=["127.0.0.1:8005", "127.0.0.2:8005"], user="a@pve!ci")


@pytest.fixture(autouse=True)
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    path = tmp_path / "kvorum" / "contexts.json"
    monkeypatch.setenv("KVORUM_CONTEXTS", str(path))
    return path


def session(**how: str) -> Session:
    return Session(**{"target": "", "credentials": "", **how}, timeout_s=1.0)


def test_secrets_are_owner_only_and_not_shown(file: Path) -> None:
    Contexts().with_context("home", HOME, is_current=True).save()
    assert (file.stat().st_mode & 0o777, file.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    assert load_contexts().get("home") == HOME
    shown = CliRunner().invoke(context, ["list", "-o", "json"]).output
    assert "SECRET" not in shown + repr(load_contexts()) + repr(session().endpoint())
    assert json.loads(shown)[0]["context"] == "home"
    file.chmod(0o644)
    with pytest.raises(PermissionDenied, match="accessible to other users"):
        load_contexts()


def test_context_selects_target_and_identity() -> None:
    # gRPC needs a real certificate only on connect, and a token on a socket needs none.
    Contexts().with_context("home", HOME, is_current=True).save()
    assert session(target="unix:/run/x").endpoint().metadata == ()
    assert session(target="unix:/run/x", context="home").endpoint().metadata == (
        ("authorization", "PVEAPIToken=a@pve!ci=SECRET"),
    )
    with pytest.raises(NotFound, match="no context work"):
        session(context="work").endpoint()
    done = CliRunner().invoke(context, ["use", "-"])
    assert (done.exit_code, load_contexts().current) == (0, "")
    assert session().endpoint().target == "unix:/run/kvorum/agent.sock"
    assert CliRunner().invoke(context, ["remove", "home"]).exit_code == 0
    assert load_contexts().contexts == {}


def test_context_with_credentials_file_is_refused(tmp_path: Path) -> None:
    """KVORUM_CREDENTIALS of one cluster, --context of another."""
    Contexts().with_context("lab", HOME, is_current=False).save()
    HOME.save(tmp_path / "work.json")
    with pytest.raises(InvalidInput, match="both a context and a credentials file"):
        session(credentials=str(tmp_path / "work.json"), context="lab").endpoint()


def test_unused_fingerprint_is_refused() -> None:
    with pytest.raises(InvalidInput, match="mutually exclusive"):
        choose("n1", "a@pve!ci=SECRET", "CA", "00" * 32, None)
    with pytest.raises(InvalidInput, match="only be used with a token"):
        choose("n1", "", "", "00" * 32, HOME)


def test_concurrent_saves_keep_every_login() -> None:
    def add(number: int) -> None:
        def slowly(known: Contexts) -> Contexts:
            time.sleep(0.02)
            return known.with_context(f"c{number}", HOME, is_current=False)

        change_contexts(slowly)

    with ThreadPoolExecutor(5) as pool:
        list(pool.map(add, range(5)))
    assert len(load_contexts().contexts) == 5


def test_renewal_does_not_restore_removed_login(monkeypatch: pytest.MonkeyPatch) -> None:
    old = Credentials(ca="CA", ticket="PVE:x", ticket_ends=int(time.time()) + 60, addresses=["n1:8005"], user="a@pve")
    Contexts().with_context("home", old, is_current=True).save()

    def login(*_: object) -> LoginResponse:
        Contexts().save()  # by another command
        return LoginResponse(ticket="PVE:new")

    monkeypatch.setattr("kvorum.client.access.AccessApi.login", login)
    session().endpoint()
    assert load_contexts().contexts == {}


def test_expired_login_is_reported() -> None:
    old = Credentials(ca="CA", ticket="PVE:x", ticket_ends=int(time.time()) - 1, addresses=["n1:8005"], user="a@pve")
    Contexts().with_context("home", old, is_current=True).save()
    with pytest.raises(Unauthenticated, match="has expired"):
        session().endpoint()


def test_corrupt_file_is_error(file: Path) -> None:
    file.parent.mkdir()
    file.touch(mode=0o600)
    with pytest.raises(ConfigError, match="is corrupt"):
        load_contexts()


def test_ca_is_found_by_any_known_address(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("kvorum.client.contexts.CA_FILE", tmp_path / "none")
    Contexts().with_context("home", HOME, is_current=False).save()
    assert known_authority("127.0.0.9,127.0.0.2") == "CA"
    with pytest.raises(InvalidInput, match="not trusted yet"):
        known_authority("n3")


def test_dns_outage_does_not_block_ip_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint, "NAMES_S", 0.1)
    known, silent = socket.getaddrinfo, threading.Event()

    def ask(host: str, *arguments: Any, **options: Any) -> Any:
        if host.startswith("n"):
            silent.wait(5)
            raise socket.gaierror
        return known(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", ask)
    began = time.monotonic()
    assert endpoint_of("n1,n2,127.0.0.1", HOME).target == "ipv4:127.0.0.1:8005"
    assert time.monotonic() - began < 3
    silent.set()


def test_several_addresses_are_one_target() -> None:
    several = endpoint_of("127.0.0.1,127.0.0.2:9", Credentials(ca="", token="t"))
    assert several.target == "ipv4:127.0.0.1:8005,127.0.0.2:9"
    assert ("grpc.ssl_target_name_override", ANY_NODE_FOR_PEOPLE) in several.options
    assert ANY_NODE_FOR_PEOPLE.lower() == ANY_NODE != ANY_NODE_FOR_PEOPLE
    with pytest.raises(Unreachable, match="cannot resolve any of"):
        endpoint_of("n1..example,.example", Credentials(ca="", token="t"))
    with pytest.raises(InvalidInput, match="invalid host name"):
        shown_authority("n1..example")
    for wrong in ("n1:0", "n1:x", "a b", ":5"):
        with pytest.raises(InvalidInput):
            parse_addresses(wrong)
